//! Sorts the rows of a range by their values. Values may be on disk, so this happens after the state's
//! lock was released.
//!
//! A *row* is a `KeyValue` of the response, and has no value with `keys_only`. So the sort reads the values from
//! `versions`, which has the full stored `KeyValue` of each row, in the same order.

use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message as _;

use super::allowance::Allowance;
use crate::error::Error;
use crate::error::advice::RESTORE;
use crate::invariant::Must as _;
use crate::pb::mvccpb::KeyValue;
use crate::values::{Kv, read_each};

/// Least number of rows beyond the limit that are dropped at once.
const ROWS_PER_STEP: usize = 256;
const HAS_VERSION: &str = "each row has a version";

/// Decodes the value of a record that may come from the version file. The record can be invalid, because startup
/// checks only the index of that file.
pub(super) fn value_in(kv: Bytes) -> Result<Bytes, Error> {
    KeyValue::decode(kv).map(|kv| kv.value).map_err(|error| {
        Error::Unreadable(format!(
            "the database has an invalid key revision ({error}). Replace this member; or, if it is \
             the only member, {RESTORE}"
        ))
    })
}

/// How to sort rows that are in key order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ByValue {
    /// The version of each row, with its value.
    pub(super) versions: Vec<Kv>,
    pub(super) descending: bool,
    /// The maximum number of rows in the result.
    pub(super) limit: usize,
}

impl ByValue {
    /// The most memory that [`ByValue::sort`] needs for values.
    pub(super) fn cost(&self) -> usize {
        let mut costs: Vec<usize> = self.versions.iter().map(Allowance::cost).collect();
        costs.sort_unstable();
        // Assume that the sort holds the largest values.
        costs.iter().rev().take(self.held_max()).sum()
    }

    /// The most values that the sort holds. With twice the limit, it need not sort after every step.
    fn held_max(&self) -> usize {
        self.limit.saturating_mul(2).saturating_add(ROWS_PER_STEP)
    }

    /// Returns the first `limit` rows by value. Rows with equal values stay in key order. Blocks if values are on
    /// disk.
    pub(super) fn sort(&self, rows: Vec<Kv>) -> Result<Vec<Kv>, Error> {
        let mut ranked: Vec<Ranked> = Vec::new();
        // The last row within the limit so far. No row after it can be in the result.
        let mut last: Option<Ranked> = None;
        let mut invalid = None;
        read_each(&self.versions, &mut |position, record| {
            let mut row = match value_in(record) {
                Ok(value) => Ranked { value, position },
                Err(error) => {
                    invalid = Some(error);
                    return;
                }
            };
            if last.as_ref().is_some_and(|last| self.order(&row, last).is_gt()) {
                return;
            }
            if self.versions.get(position).must(HAS_VERSION).in_memory().is_none() {
                // A slice would keep the whole read buffer in memory.
                row.value = Bytes::copy_from_slice(&row.value);
            }
            ranked.push(row);
            if ranked.len() >= self.held_max() {
                self.sort_and_truncate(&mut ranked);
                last = ranked.last().cloned();
            }
        })?;
        if let Some(error) = invalid {
            return Err(error);
        }
        self.sort_and_truncate(&mut ranked);
        Ok(ranked.iter().map(|row| rows.get(row.position).must(HAS_VERSION).clone()).collect())
    }

    fn order(&self, left: &Ranked, right: &Ranked) -> Ordering {
        let by_value = left.value.cmp(&right.value);
        let by_value = if self.descending { by_value.reverse() } else { by_value };
        by_value.then(left.position.cmp(&right.position))
    }

    fn sort_and_truncate(&self, ranked: &mut Vec<Ranked>) {
        ranked.sort_unstable_by(|left, right| self.order(left, right));
        ranked.truncate(self.limit);
    }
}

/// A row that may be in the result.
#[derive(Clone)]
struct Ranked {
    value: Bytes,
    /// Its position in key order.
    position: usize,
}
