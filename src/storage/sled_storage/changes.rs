//! Builds one batch for sled, and the [`Progress`] after it.

use bytes::Bytes;

use super::database::Database;
use super::envelope::{Envelope, Stamp, Summary};
use super::progress::{PROGRESS_KEY, Progress};
use crate::storage::layout::RECORD_BYTES;
use crate::storage::record::{
    Head, OWN_TABLE, PIECE_BYTES, encode_head, piece_key, pieces_of, seal, stored_key,
};
use crate::storage::version_file::VersionFile;
use crate::storage::{StorageError, Table};
use crate::values::block;

/// The keys of the two values of [`VersionFile::encode`] in a checkpoint without envelopes.
pub(super) const VERSION_FILE_KEYS: [&[u8]; 2] = [b"frozen", b"index"];

/// Consecutive versions of a batch share one value in sled, under the key of the first, up to this size. Each of
/// sled's inserts copies a page, and the copies are freed only after the batch.
const GROUP_BYTES: usize = 8 << 10;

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

    /// Adds versions, whose keys are greater than all existing ones.
    pub(super) fn append_versions(&mut self, versions: Vec<(Bytes, Vec<u8>)>) {
        let records = versions.iter().map(|(key, value)| (key, &value[..]));
        self.progress.compressed_bytes += block::stored_bytes(records);
        let mut groups: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        for (name, value) in versions {
            let summary = Summary::encode(self.progress.total(Table::Mvcc).count, &value);
            let key = stored_key(Table::Mvcc as u8, &name);
            let (stored, _) = self.add(Table::Mvcc, &key, &summary, &value);
            match groups.last_mut().filter(|(_, group)| group.len() + stored.len() <= GROUP_BYTES) {
                Some((_, group)) => group.extend(stored),
                None => groups.push((key, stored)),
            }
            self.progress.last_version = Some(name);
        }
        groups.into_iter().for_each(|(key, group)| self.batch.insert(key, group));
    }

    /// Replaces or deletes a record.
    pub(super) fn set(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StorageError> {
        let key = stored_key(table as u8, key);
        let pieces_before = self.forget(table, &key)?;
        let added = value.map(|value| self.add(table, &key, &[], value));
        for number in added.as_ref().map_or(0, |(_, pieces)| *pieces)..pieces_before {
            self.batch.remove(piece_key(&key, number));
        }
        if let Some((stored, _)) = added {
            self.batch.insert(key, stored);
        } else if self.db.id.is_some() {
            // Without this envelope, a search would take an earlier copy for the record. A rewrite removes it.
            self.insert(&key, Vec::new());
            self.progress.bytes += RECORD_BYTES;
        } else {
            self.batch.remove(key);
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

    /// Takes what sled has under this key out of the progress. Returns the number of its pieces.
    fn forget(&mut self, table: Table, key: &[u8]) -> Result<u64, StorageError> {
        let Some(stored) = self.db.call("read", |db| db.get(key))? else { return Ok(0) };
        let Some((head, checksum)) = self.db.head_of(key, &stored)? else {
            self.progress.bytes = self.progress.bytes.saturating_sub(RECORD_BYTES);
            return Ok(0);
        };
        let mut total = self.progress.total(table);
        total.remove(checksum);
        self.progress.set_total(table, total);
        let (value_bytes, pieces) = match head {
            Head::Whole(value) => (value.len() as u64, 0),
            Head::InPieces(pieces) => (pieces.len, pieces.count()),
        };
        self.progress.bytes = self.progress.bytes.saturating_sub(key.len() as u64 + value_bytes);
        Ok(pieces)
    }

    /// Counts a new record, and adds its pieces. Returns what to store for its key, and the number of the pieces.
    fn add(&mut self, table: Table, key: &[u8], summary: &[u8], value: &[u8]) -> (Vec<u8>, u64) {
        let pieces = pieces_of(value);
        let head = pieces.map_or(Head::Whole(value), Head::InPieces);
        let (stored, checksum) = self.wrap(key, summary, encode_head(key, &head));
        let mut total = self.progress.total(table);
        total.add(checksum);
        self.progress.set_total(table, total);
        self.progress.bytes += (key.len() + value.len()) as u64;
        let Some(pieces) = pieces else { return (stored, 0) };
        for (number, piece) in (0..).zip(value.chunks(PIECE_BYTES)) {
            let key = piece_key(key, number);
            self.insert(&key, seal(&key, &[piece]));
        }
        (stored, pieces.count())
    }

    fn put_own(&mut self, key: &[u8], value: &[u8]) {
        let key = stored_key(OWN_TABLE, key);
        self.insert(&key, encode_head(&key, &Head::Whole(value)));
    }

    fn insert(&mut self, key: &[u8], body: Vec<u8>) {
        self.batch.insert(key, self.wrap(key, &[], body).0);
    }

    /// Returns the body in its envelope, and the checksum of that. Without envelopes, the checksum is 0.
    fn wrap(&self, key: &[u8], summary: &[u8], body: Vec<u8>) -> (Vec<u8>, u32) {
        let Some(id) = self.db.id else { return (body, 0) };
        Envelope::encode(Stamp { id, write: self.progress.writes }, key, summary, &body)
    }
}
