//! Sorts the rows of a range by their values. Values may be on disk, so this happens after the state's
//! lock was released.

use bytes::Bytes;
use prost::Message as _;

use super::allowance::Allowance;
use crate::pb::mvccpb::KeyValue;
use crate::values::{Kv, ReadError, read_all};

/// Number of values that are read before the rows beyond the limit are dropped.
const ROWS_PER_STEP: usize = 256;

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
        costs.iter().rev().take(self.limit.saturating_mul(2).saturating_add(ROWS_PER_STEP)).sum()
    }

    /// Returns the first rows. Those with equal values stay in key order. Blocks if values are on disk.
    pub(super) fn sort(&self, rows: Vec<Kv>) -> Result<Vec<Kv>, ReadError> {
        let (mut rows, mut ranked) = (rows.into_iter(), Vec::new());
        for versions in self.versions.chunks(ROWS_PER_STEP) {
            // The store encoded them, or checked them when it read them.
            let value = |(kv, version): (Bytes, &Kv)| {
                let value = KeyValue::decode(kv).unwrap_or_default().value;
                // A slice would keep all that was read with it in memory.
                if version.in_memory().is_some() { value } else { Bytes::copy_from_slice(&value) }
            };
            let values = read_all(versions.to_vec())?.into_iter().zip(versions).map(value);
            ranked.extend(values.zip(&mut rows));
            if ranked.len() / 2 >= self.limit {
                self.cut(&mut ranked);
            }
        }
        self.cut(&mut ranked);
        Ok(ranked.into_iter().map(|(_, row)| row).collect())
    }

    fn cut(&self, ranked: &mut Vec<(Bytes, Kv)>) {
        ranked.sort_by(
            |(left, _), (right, _)| if self.descending { right.cmp(left) } else { left.cmp(right) },
        );
        ranked.truncate(self.limit);
    }
}
