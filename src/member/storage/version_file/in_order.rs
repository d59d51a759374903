//! Puts the records of the version file into revision order again: see [`crate::values::RUN_BYTES`].

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::values::{RUN_BYTES, bytes_in_run};

/// The records that were read and not yet taken.
///
/// The file does not say where a run ends. But records of more than [`RUN_BYTES`] include the rest of the
/// first run, so the smallest of them is the next one.
pub(super) struct InOrder<T> {
    held: BTreeMap<Bytes, (usize, T)>,
    bytes: usize,
}

impl<T> InOrder<T> {
    pub(super) fn new() -> InOrder<T> {
        InOrder { held: BTreeMap::new(), bytes: 0 }
    }

    /// Adds the next record of the file. Returns `false` if it has replaced one with the same key.
    pub(super) fn push(&mut self, key: Bytes, kv_len: usize, record: T) -> bool {
        let replaced = self.held.insert(key, (bytes_in_run(kv_len), record));
        self.bytes += bytes_in_run(kv_len);
        replaced.map(|(bytes, _)| self.bytes -= bytes).is_none()
    }

    /// Takes the next record, if it is known. At the end of the file, all are known.
    pub(super) fn pop(&mut self, is_at_end: bool) -> Option<(Bytes, T)> {
        let first = self.held.first_entry().filter(|_| is_at_end || self.bytes > RUN_BYTES)?;
        let (key, (bytes, record)) = first.remove_entry();
        self.bytes -= bytes;
        Some((key, record))
    }
}
