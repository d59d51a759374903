//! Sorts the rows of a range by their values. Values may be on disk, so this happens after the state's
//! lock was released.
//!
//! A *row* is a `KeyValue` of the response, and has no value with `keys_only`. So the sort reads the values from
//! `versions`, which has the full stored `KeyValue` of each row, in the same order.

use bytes::Bytes;
use prost::Message as _;

use super::allowance::Allowance;
use crate::advice::RESTORE;
use crate::error::Error;
use crate::pb::mvccpb::KeyValue;
use crate::values::{Kv, read_all};

/// Number of values that are read before the rows beyond the limit are dropped.
const ROWS_PER_STEP: usize = 256;

/// Decodes the value of a record that may come from the version file. The record can be invalid, because startup
/// checks only the index of that file.
pub(super) fn value_in(kv: Bytes) -> Result<Bytes, Error> {
    KeyValue::decode(kv).map(|kv| kv.value).map_err(|error| {
        Error::Unreadable(format!(
            "the checkpoint has an invalid version of a key ({error}). Replace this member; or, if it is \
             the only member, {RESTORE}"
        ))
    })
}

/// How to sort rows that are in key order.
#[derive(Debug, Clone, PartialEq)]
pub struct ByValue {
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
        // The sort holds at most twice the limit, plus one step. Assume that these are the largest values.
        costs.iter().rev().take(self.limit.saturating_mul(2).saturating_add(ROWS_PER_STEP)).sum()
    }

    /// Returns the first `limit` rows by value. Rows with equal values stay in key order. Blocks if values are on
    /// disk.
    pub(super) fn sort(&self, rows: Vec<Kv>) -> Result<Vec<Kv>, Error> {
        let mut rows = rows.into_iter();
        // `ranked` pairs each row that may be in the result with its value, which is the sort key.
        let mut ranked = Vec::new();
        for versions in self.versions.chunks(ROWS_PER_STEP) {
            let records = read_all(versions.to_vec())?.into_iter().zip(versions);
            for ((record, version), row) in records.zip(&mut rows) {
                let mut value = value_in(record)?;
                if version.in_memory().is_none() {
                    // A slice would keep the whole read buffer in memory.
                    value = Bytes::copy_from_slice(&value);
                }
                ranked.push((value, row));
            }
            // Truncating at twice the limit bounds the memory without a sort after every step.
            if ranked.len() / 2 >= self.limit {
                self.sort_and_truncate(&mut ranked);
            }
        }
        self.sort_and_truncate(&mut ranked);
        Ok(ranked.into_iter().map(|(_, row)| row).collect())
    }

    fn sort_and_truncate(&self, ranked: &mut Vec<(Bytes, Kv)>) {
        ranked.sort_by(
            |(left, _), (right, _)| if self.descending { right.cmp(left) } else { left.cmp(right) },
        );
        ranked.truncate(self.limit);
    }
}
