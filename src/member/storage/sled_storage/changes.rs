//! Builds one batch for sled, and the [`Progress`] after it.

use super::database::Database;
use super::encoded::{Encoded, wrap};
use super::envelope::Stamp;
use super::progress::{PROGRESS_KEY, Progress};
use crate::storage::layout::RECORD_BYTES;
use crate::storage::record::{Head, OWN_TABLE, encode_head, piece_key, stored_key};
use crate::storage::version_file::VersionFile;
use crate::storage::{StorageError, Table};

/// The keys of the two values of [`VersionFile::encode`] in a checkpoint without envelopes.
pub(super) const VERSION_FILE_KEYS: [&[u8]; 2] = [b"frozen", b"index"];

/// A batch that is not applied yet.
pub(super) struct Changes<'a> {
    db: &'a Database,
    batch: sled::Batch,
    progress: Progress,
}

impl<'a> Changes<'a> {
    /// Begins the batch that follows this state.
    pub(super) fn after(db: &'a Database, progress: &Progress) -> Changes<'a> {
        let progress = Progress { writes: progress.writes.saturating_add(1), ..progress.clone() };
        Changes { db, batch: sled::Batch::default(), progress }
    }

    /// Adds the record with the format. It never has an envelope, because each version must be able to read it.
    pub(super) fn put_format(&mut self, key: &[u8], value: &[u8]) {
        self.batch.insert(key, encode_head(key, &Head::Whole(value)));
    }

    /// Replaces or deletes a record.
    pub(super) fn set(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StorageError> {
        let key = stored_key(table as u8, key);
        let stored = self.db.call("read", |db| db.get(&key))?;
        let pieces_before =
            match stored.as_deref().map(|it| self.db.head_of(&key, it)).transpose()? {
                None => 0,
                // After a restart, renewals reset remaining TTLs that only the log had. sled would read a page for each.
                Some(Some((Head::Whole(old), _)))
                    if Some(old) == value && table == Table::Lease =>
                {
                    return Ok(());
                }
                Some(old) => self.forget(table, &key, old),
            };
        let mut pieces_after = 0;
        if let Some(value) = value {
            let encoded = Encoded::record(self.stamp(), &key, &[], value);
            self.progress.add(table, encoded.checksum, key.len() + value.len());
            self.batch.insert(&key[..], encoded.head);
            for (key, piece) in encoded.pieces {
                self.batch.insert(key, piece);
                pieces_after += 1;
            }
        } else if self.db.id.is_some() {
            // Without this envelope, a search would take an earlier copy for the record. A rewrite removes it.
            self.insert(&key, Vec::new());
            self.progress.bytes += RECORD_BYTES;
        } else {
            self.batch.remove(&key[..]);
        }
        for number in pieces_after..pieces_before {
            self.batch.remove(piece_key(&key, number));
        }
        Ok(())
    }

    /// Makes the current length of the version file count.
    pub(super) fn register(&mut self, version_file: &VersionFile) {
        if self.db.id.is_some() {
            self.progress.version_file = version_file.encode().into();
            return;
        }
        for (key, value) in VERSION_FILE_KEYS.into_iter().zip(version_file.encode()) {
            self.put_own(key, &value);
        }
    }

    pub(super) fn finish(mut self) -> (sled::Batch, Progress) {
        self.put_own(PROGRESS_KEY, &self.progress.encode_for(self.db.layout()));
        (self.batch, self.progress)
    }

    /// Takes a stored record out of the progress; `None` is the envelope of a deleted one. Returns the number of its
    /// pieces.
    fn forget(&mut self, table: Table, key: &[u8], old: Option<(Head<'_>, u32)>) -> u64 {
        let Some((head, checksum)) = old else {
            self.progress.bytes = self.progress.bytes.saturating_sub(RECORD_BYTES);
            return 0;
        };
        let mut total = self.progress.total(table);
        total.remove(checksum);
        self.progress.set_total(table, total);
        let (value_bytes, pieces) = match head {
            Head::Whole(value) => (value.len() as u64, 0),
            Head::InPieces(pieces) => (pieces.len, pieces.count()),
        };
        self.progress.bytes = self.progress.bytes.saturating_sub(key.len() as u64 + value_bytes);
        pieces
    }

    fn put_own(&mut self, key: &[u8], value: &[u8]) {
        let key = stored_key(OWN_TABLE, key);
        self.insert(&key, encode_head(&key, &Head::Whole(value)));
    }

    fn insert(&mut self, key: &[u8], body: Vec<u8>) {
        let (stored, _) = wrap(self.stamp(), key, &[], body);
        self.batch.insert(key, stored);
    }

    /// The stamp for the envelopes of this batch, if the checkpoint has envelopes.
    fn stamp(&self) -> Option<Stamp> {
        self.db.id.map(|id| Stamp { id, write: self.progress.writes })
    }
}
