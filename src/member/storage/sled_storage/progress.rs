//! The record that each batch stores about the state after it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use crate::storage::record::STORED_COUNT_MAX;
use crate::storage::{Layout, Table};

/// The key of this record, in the storage's own table.
pub(super) const PROGRESS_KEY: &[u8] = b"progress";

/// A checkpoint of [`Layout::File`] stores only the first two fields.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Progress {
    /// The number of batches written so far.
    #[prost(uint64, tag = "1")]
    pub(super) writes: u64,
    /// The number of records in each table.
    #[prost(btree_map = "uint32, uint64", tag = "2")]
    pub(super) counts: BTreeMap<u32, u64>,
    /// The XOR of the checksums of their envelopes. It detects an earlier copy of a record.
    #[prost(btree_map = "uint32, fixed32", tag = "3")]
    pub(super) checksums: BTreeMap<u32, u32>,
    /// The size of all keys and values, with a fixed amount for each deleted record.
    #[prost(uint64, tag = "4")]
    pub(super) bytes: u64,
    /// About how much the versions in sled would take in the version file.
    #[prost(uint64, tag = "5")]
    pub(super) compressed_bytes: u64,
    /// The key of the last version in sled.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub(super) last_version: Option<Bytes>,
    /// After an overflow, the two values of `VersionFile::encode`.
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub(super) version_file: Vec<Vec<u8>>,
}

/// The records of a table, or those that a reader has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Total {
    pub(super) count: u64,
    pub(super) checksum: u32,
}

impl Total {
    pub(super) fn add(&mut self, checksum: u32) {
        *self = Total { count: self.count.saturating_add(1), checksum: self.checksum ^ checksum };
    }

    pub(super) fn remove(&mut self, checksum: u32) {
        *self = Total { count: self.count.saturating_sub(1), checksum: self.checksum ^ checksum };
    }
}

impl Progress {
    pub(super) fn total(&self, table: Table) -> Total {
        Total {
            count: self.counts.get(&(table as u32)).copied().unwrap_or(0),
            checksum: self.checksums.get(&(table as u32)).copied().unwrap_or(0),
        }
    }

    pub(super) fn set_total(&mut self, table: Table, total: Total) {
        self.counts.insert(table as u32, total.count);
        self.checksums.insert(table as u32, total.checksum);
    }

    /// Counts a new record with this checksum of its envelope, and this size of its key and value.
    pub(super) fn add(&mut self, table: Table, checksum: u32, bytes: usize) {
        let mut total = self.total(table);
        total.add(checksum);
        self.set_total(table, total);
        self.bytes += bytes as u64;
    }

    pub(super) fn encode_for(&self, layout: Layout) -> Vec<u8> {
        if layout == Layout::Sled {
            return self.encode_to_vec();
        }
        let mut encoded = self.writes.to_le_bytes().to_vec();
        for (table, count) in &self.counts {
            encoded.push(*table as u8);
            encoded.extend_from_slice(&count.to_le_bytes());
        }
        encoded
    }

    pub(super) fn decode_for(layout: Layout, encoded: &[u8]) -> Option<Progress> {
        let progress = match layout {
            Layout::Sled => Progress::decode(encoded).ok()?,
            Layout::File => Progress::decode_counts(encoded)?,
        };
        let count = progress.counts.values().copied().fold(0, u64::saturating_add);
        if count.max(progress.bytes).max(progress.compressed_bytes) > STORED_COUNT_MAX {
            return None;
        }
        Some(progress)
    }

    fn decode_counts(encoded: &[u8]) -> Option<Progress> {
        let (writes, counts) = encoded.split_first_chunk::<8>()?;
        let counts = counts.chunks(9).map(|entry| {
            let (table, count) = entry.split_first()?;
            Some((u32::from(*table), u64::from_le_bytes(count.try_into().ok()?)))
        });
        Some(Progress {
            writes: u64::from_le_bytes(*writes),
            counts: counts.collect::<Option<_>>()?,
            ..Progress::default()
        })
    }
}
