//! Storage in a map, for tests and for members without a disk.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Batch, Order, Placed, Storage, StorageError, Table, VersionValue, Visit, in_order};

/// A [`Storage`] in memory. All data is lost when it is dropped. A clone is an independent copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryStorage {
    records: BTreeMap<(Table, Bytes), Bytes>,
}

impl MemoryStorage {
    /// Creates an empty storage.
    pub fn new() -> MemoryStorage {
        MemoryStorage::default()
    }

    /// Applies a batch whose keys have been checked.
    pub(super) fn apply(&mut self, batch: Batch) {
        for (key, value) in batch.changes {
            match value {
                Some(value) => self.records.insert(key, value),
                None => self.records.remove(&key),
            };
        }
    }
}

impl Storage for MemoryStorage {
    fn write(&mut self, batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        self.apply(batch);
        Ok(())
    }

    fn append_versions_at(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        _placed: &mut Placed<'_>,
    ) -> Result<(), StorageError> {
        for record in in_order(records, order, self.last_version()) {
            let (key, value) = record?;
            self.records.insert((Table::Mvcc, key), value.parts().concat().into());
        }
        Ok(())
    }

    fn last_version(&self) -> Option<Bytes> {
        let (from, to) = ((Table::Mvcc, Bytes::new()), (Table::Lease, Bytes::new()));
        self.records.range(from..to).next_back().map(|((_, key), _)| key.clone())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.records.get(&(table, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        if !to.is_empty() && from >= to {
            return Ok(());
        }
        let start = (table, Bytes::copy_from_slice(from));
        let end = match to {
            b"" => Unbounded,
            _ => Excluded((table, Bytes::copy_from_slice(to))),
        };
        for ((found, key), value) in self.records.range((Included(start), end)) {
            if *found != table || visit(key, value.clone()) == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }

    fn may_be_reopened(&mut self) -> bool {
        false
    }

    fn size_compressed(&self) -> Result<u64, StorageError> {
        Ok(self.records.iter().map(|((_, key), value)| (key.len() + value.len()) as u64).sum())
    }
}
