//! Storage on disk with sled 0.34.7, and the checks that make sled safe to use.
//!
//! - sled's `flush` writes data only to the operating system. [`Storage::sync`] flushes and then
//!   syncs sled's file through a separate descriptor. That descriptor was opened before the first
//!   write, so it reports every disk error.
//! - sled may panic, or not close. [`database`] limits the consequences.
//! - The checksum of each record ([`super::record`]) detects damage that sled misses. Record counts
//!   detect lost records: each batch stores the number of records in each table. If sled opens an
//!   old state as the newest one, the synced-write counter ([`super::sync_count`]) detects it.
//! - If the header of sled's last segment is damaged, sled opens, accepts writes, and lacks them when
//!   it is opened again. So each start tests whether a write is kept ([`SledStorage::probe`]).
//! - sled would write values that are too large for its pages to files that it never syncs. Such
//!   values are stored in pieces, and each sync checks that no such file exists.
//! - Only sled's own thread reclaims free space, therefore `flush_every_ms` is set. The file never
//!   shrinks, but free space in it is reused.
//! - sled uses much more space than its records. The records of [`Table::Mvcc`] are therefore
//!   stored in a plain file, and sled stores only its length, record count and last key
//!   ([`super::version_file`]).
//!
//! Opening a new directory takes a few milliseconds. Opening one with a million records of 300
//! bytes takes a third of a second. sled uses about as much memory as disk space, whatever its
//! cache size is.

mod database;
pub(super) mod salvage;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Bound::{Excluded, Included};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;

use self::database::Database;
use super::failpoint::{self, Operation};
use super::record::{
    Head, OWN_TABLE, PIECE_BYTES, Pieces, decode_head, encode_head, piece_key, pieces_of, seal,
    stored_key,
};
use super::sync_count::SyncCount;
use super::version_file::{self, ExtendError, VersionFile};
use super::{Batch, Order, Placed, Storage, StorageError, Table, Visit, VisitVersion};
use crate::invariant::invariant;
use crate::os::{files, large_file};
use crate::values::{KvFile, ReadError};

/// The format described in [`super::record`]. Format 3 is the same, but its version file has no runs.
const FORMAT: u32 = 4;
/// The same format, but the version file has no runs, no compression and no index. A checkpoint keeps its
/// format until it is rewritten. No release used format 1.
const FORMAT_PLAIN: u32 = 2;
const FORMAT_KEY: &[u8] = b"format";
const FORMAT_MAGIC: &[u8] = b"kvorum checkpoint ";
const PROGRESS_KEY: &[u8] = b"progress";
const VERSION_FILE_KEY: &[u8] = b"frozen";
const INDEX_KEY: &[u8] = b"index";
/// The file with the number of synced writes.
const SYNC_COUNT_FILE: &str = "synced";

/// A [`Storage`] in a separate directory.
#[derive(Debug)]
pub struct SledStorage {
    db: Database,
    format: u32,
    /// sled's file, for syncing.
    file: File,
    /// Whether a sync failed. The kernel reports lost pages only once.
    sync_failed: bool,
    /// Whether the directory and its entry in the parent directory have been synced.
    names_synced: bool,
    progress: Progress,
    /// The number of synced writes.
    sync_count: SyncCount,
    /// The version file, if it exists.
    version_file: Option<VersionFile>,
    /// Whether the version file has records that are not yet registered in sled.
    version_file_grew: bool,
    /// Whether the next sync only passes the data to the operating system.
    pub(crate) skips_next_sync: bool,
}

/// Stored with every batch: describes the state after the batch.
#[derive(Debug, Default)]
struct Progress {
    /// Number of batches written so far.
    writes: u64,
    /// Number of records in each table.
    counts: BTreeMap<u8, u64>,
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        let mut encoded = self.writes.to_le_bytes().to_vec();
        for (table, count) in &self.counts {
            encoded.push(*table);
            encoded.extend_from_slice(&count.to_le_bytes());
        }
        encoded
    }

    fn decode(encoded: &[u8]) -> Option<Progress> {
        let (writes, counts) = encoded.split_first_chunk::<8>()?;
        let counts = counts.chunks(9).map(|entry| {
            let (table, count) = entry.split_first()?;
            Some((*table, u64::from_le_bytes(count.try_into().ok()?)))
        });
        Some(Progress {
            writes: u64::from_le_bytes(*writes),
            counts: counts.collect::<Option<_>>()?,
        })
    }
}

impl SledStorage {
    /// Opens the checkpoint in `dir`, or creates it in a directory that only the owner can read.
    /// Waits up to two seconds if another process has it open.
    ///
    /// # Errors
    /// See [`StorageError`]. Each error says what to do.
    pub fn open(dir: &Path) -> Result<SledStorage, StorageError> {
        files::create_directory(dir)
            .map_err(|error| StorageError::io(dir, "create the directory", error))?;
        let (db, is_empty) = Database::open(dir)?;
        // On a full disk, sled has not noticed the error yet and would retry its writes forever.
        // `db.io` and `db.fail` prevent that.
        let file =
            File::open(dir.join("db")).map_err(|error| db.io("open the sled file", error))?;
        let count_path = dir.join(SYNC_COUNT_FILE);
        let sync_count = match SyncCount::open(&count_path)
            .map_err(|error| db.io("open write counter", error))?
        {
            Some(sync_count) => sync_count,
            None if is_empty => SyncCount::create(&count_path)
                .map_err(|error| db.io("create write counter", error))?,
            None => {
                db.fail();
                let detail = format!("a sled database without a file {SYNC_COUNT_FILE:?}");
                return Err(StorageError::Foreign { dir: dir.to_path_buf(), detail });
            }
        };
        let mut storage = SledStorage {
            db,
            format: FORMAT,
            file,
            sync_failed: false,
            // 0 means that no sync has ever succeeded, so the names may not be durable.
            names_synced: sync_count.number() > 0,
            progress: Progress::default(),
            sync_count,
            version_file: None,
            version_file_grew: false,
            skips_next_sync: false,
        };
        if is_empty && storage.sync_count.number() == 0 {
            storage.begin()?;
            return Ok(storage);
        }
        if !is_empty {
            storage.format = storage.read_format()?;
            storage.progress = storage.read_progress()?;
            storage.version_file = storage.open_version_file()?;
        }
        let (writes, synced) = (storage.progress.writes, storage.sync_count.number());
        if writes < synced {
            return Err(storage.db.damaged(format!("found only {writes} of {synced} writes")));
        }
        Ok(storage)
    }

    /// Makes a write that changes no record, and that the synced-write counter does not know. Returns
    /// the number for [`SledStorage::check_probe`].
    pub(super) fn probe(&mut self) -> Result<u64, StorageError> {
        self.write(Batch::new())?;
        self.db.flush()?;
        Ok(self.progress.writes)
    }

    /// Refuses all writes if the checkpoint was opened again and lacks that of [`SledStorage::probe`].
    /// The log is then not truncated until another checkpoint has replaced this one.
    pub(super) fn check_probe(&self, writes: u64) {
        if self.progress.writes < writes {
            self.db.fail();
        }
    }

    /// Frees the disk space of an unused checkpoint, even if sled never closed and still has its
    /// file open. Removing only the name would keep the space in use until the process ends. The
    /// version file keeps its content, because versions may still be read from it.
    pub(super) fn give_back_space(dir: &Path) {
        // Ignore errors: a missing file uses no space, and the caller removes the directory anyway.
        let file = fs::File::options().write(true).open(dir.join("db"));
        let _ = file.and_then(|file| large_file::empty(&file));
    }

    /// Writes the format record to an empty checkpoint. It becomes durable with the first sync,
    /// because a checkpoint without any synced data can be discarded.
    fn begin(&mut self) -> Result<(), StorageError> {
        let key = stored_key(OWN_TABLE, FORMAT_KEY);
        let mut format = FORMAT_MAGIC.to_vec();
        format.extend_from_slice(&FORMAT.to_le_bytes());
        let mut batch = sled::Batch::default();
        batch.insert(key.clone(), encode_head(&key, &Head::Whole(&format)));
        self.names_synced = false;
        self.apply(batch, BTreeMap::new())
    }

    /// For a new checkpoint, makes the directory entries of its files durable.
    fn sync_names(&mut self) -> io::Result<()> {
        if self.names_synced {
            return Ok(());
        }
        File::open(self.db.dir.join("conf"))?.sync_all()?;
        files::sync_directory(&self.db.dir)?;
        files::sync_parent(&self.db.dir)?;
        self.names_synced = true;
        Ok(())
    }

    fn read_format(&self) -> Result<u32, StorageError> {
        let foreign = |detail: &str| StorageError::Foreign {
            dir: self.db.dir.clone(),
            detail: detail.into(),
        };
        let key = stored_key(OWN_TABLE, FORMAT_KEY);
        let stored = self.db.call("read", |db| db.get(&key))?;
        let stored = stored.ok_or_else(|| foreign("a sled database without a format record"))?;
        let Some(Head::Whole(format)) = decode_head(&key, &stored) else {
            return Err(self.db.damaged("invalid format record".into()));
        };
        let version = format.strip_prefix(FORMAT_MAGIC).and_then(|rest| rest.try_into().ok());
        let found = u32::from_le_bytes(version.ok_or_else(|| foreign("an unknown format"))?);
        if found > FORMAT {
            return Err(StorageError::NewerFormat {
                dir: self.db.dir.clone(),
                found,
                known: FORMAT,
            });
        }
        if found < FORMAT_PLAIN {
            return Err(foreign("a format that was never released"));
        }
        Ok(found)
    }

    fn read_progress(&self) -> Result<Progress, StorageError> {
        let key = stored_key(OWN_TABLE, PROGRESS_KEY);
        let stored = self.db.call("read", |db| db.get(&key))?;
        let progress = stored.as_ref().and_then(|stored| match decode_head(&key, stored)? {
            Head::Whole(progress) => Progress::decode(progress),
            Head::InPieces(_) => None,
        });
        progress.ok_or_else(|| self.db.damaged("invalid progress record".into()))
    }

    fn open_version_file(&self) -> Result<Option<VersionFile>, StorageError> {
        let encoded = self.db.get(&stored_key(OWN_TABLE, VERSION_FILE_KEY))?;
        let of_index = self.db.get(&stored_key(OWN_TABLE, INDEX_KEY))?;
        let opened = encoded
            .map(|of_data| VersionFile::open(self.db.dir.as_path(), &of_data, of_index.as_deref()));
        opened.transpose().map_err(|error| self.unreadable(error))
    }

    fn unreadable(&self, error: io::Error) -> StorageError {
        match error.kind() {
            io::ErrorKind::InvalidData => self.db.damaged(error.to_string()),
            io::ErrorKind::UnexpectedEof => {
                self.unreadable(version_file::damaged("unexpected end of file"))
            }
            // A bad sector.
            _ if Errno::from_io_error(&error) == Some(Errno::IO) => {
                self.unreadable(version_file::damaged(&error.to_string()))
            }
            _ => self.db.io("read the version file", error),
        }
    }

    /// Applies changes. `counts` is the number of records in each table afterwards.
    fn apply(
        &mut self,
        mut changes: sled::Batch,
        counts: BTreeMap<u8, u64>,
    ) -> Result<(), StorageError> {
        let progress = Progress { writes: self.progress.writes.saturating_add(1), counts };
        let mut insert_own = |key: &[u8], value: &[u8]| {
            let key = stored_key(OWN_TABLE, key);
            let sealed = encode_head(&key, &Head::Whole(value));
            changes.insert(key, sealed);
        };
        insert_own(PROGRESS_KEY, &progress.encode());
        if let Some(version_file) = self.version_file.as_ref().filter(|_| self.version_file_grew) {
            let [of_data, of_index] = version_file.encode();
            insert_own(VERSION_FILE_KEY, &of_data);
            insert_own(INDEX_KEY, &of_index);
        }
        self.db.call("write", |db| {
            failpoint::reach(Operation::Write)?;
            db.apply_batch(changes)
        })?;
        self.progress = progress;
        self.version_file_grew = false;
        Ok(())
    }

    /// Scans the records in sled: see [`Storage::scan`].
    fn scan_sled(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let start = stored_key(table as u8, from);
        let end = match to {
            b"" => vec![(table as u8).saturating_add(1)],
            _ => stored_key(table as u8, to),
        };
        let mut records =
            self.db.call("read", |db| Ok(db.range((Included(start), Excluded(end)))))?;
        let mut seen = 0_u64;
        while let Some((key, stored)) = self.db.call("read", |_| records.next().transpose())? {
            let value = self.db.value_of(&key, &stored)?;
            seen = seen.saturating_add(1);
            if visit(key.get(1..).unwrap_or_default(), value) == ControlFlow::Break(()) {
                return Ok(());
            }
        }
        let written = self.progress.counts.get(&(table as u8)).copied().unwrap_or(0);
        if from.is_empty() && to.is_empty() && seen != written {
            let detail = format!("table {table:?} has {seen} records instead of {written}");
            return Err(self.db.damaged(detail));
        }
        Ok(())
    }

    /// Appends records to the version file, and creates it if necessary. It stays in `version_file` after an
    /// error, because versions are still read from it.
    fn extend_version_file(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, Vec<u8>)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), ExtendError> {
        if let Some(version_file) = &mut self.version_file {
            return version_file.extend(records, order, placed);
        }
        // The file name must be durable before sled refers to the file.
        self.names_synced = false;
        let version_file = VersionFile::create(self.db.dir.as_path(), self.format == FORMAT_PLAIN)?;
        self.sync_names()?;
        self.version_file.insert(version_file).extend(records, order, placed)
    }

    /// The version file, if it belongs to this table. Its keys are smaller than those in sled.
    fn version_file_of(&self, table: Table) -> Option<&VersionFile> {
        self.version_file.as_ref().filter(|_| table == Table::Mvcc)
    }
}

impl Storage for SledStorage {
    fn write(&mut self, batch: Batch) -> Result<(), StorageError> {
        batch.check(self.last_version().as_deref())?;
        let mut counts = self.progress.counts.clone();
        let mut changes = sled::Batch::default();
        for ((table, key), value) in batch.changes {
            let key = stored_key(table as u8, &key);
            let before = self.db.pieces_at(&key)?;
            let pieces = value.as_deref().and_then(pieces_of);
            if let Some(value) = &value {
                let head = pieces.map_or(Head::Whole(value), Head::InPieces);
                changes.insert(&key[..], encode_head(&key, &head));
                if pieces.is_some() {
                    for (number, piece) in (0..).zip(value.chunks(PIECE_BYTES)) {
                        let key = piece_key(&key, number);
                        let sealed = seal(&key, &[piece]);
                        changes.insert(key, sealed);
                    }
                }
            } else {
                changes.remove(&key[..]);
            }
            let needed = pieces.map_or(0, Pieces::count);
            let present = before.flatten().map_or(0, Pieces::count);
            for number in needed..present {
                changes.remove(piece_key(&key, number));
            }
            let count = counts.entry(table as u8).or_default();
            match (before.is_some(), value.is_some()) {
                (false, true) => *count = count.saturating_add(1),
                (true, false) => *count = count.saturating_sub(1),
                _ => {}
            }
        }
        self.apply(changes, counts)
    }

    fn sync_often(&mut self, is_on: bool) {
        if let Some(version_file) = &mut self.version_file {
            version_file.sync_often(is_on);
        }
    }

    fn append_versions_at(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, Vec<u8>)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), StorageError> {
        let in_sled = self.progress.counts.get(&(Table::Mvcc as u8)).copied().unwrap_or(0);
        if in_sled > 0 {
            return Err(StorageError::VersionOrder);
        }
        self.db.usable()?;
        let mut records = records.peekable();
        if records.peek().is_none() {
            return Ok(());
        }
        match self.extend_version_file(&mut records, order, placed) {
            Ok(()) => {}
            Err(ExtendError::OutOfOrder) => {
                self.db.fail();
                return Err(StorageError::VersionOrder);
            }
            Err(ExtendError::Io(source)) => {
                let error = self.db.io("write the version file", source);
                // A full disk did not affect any data that sled refers to.
                self.sync_failed |= !error.is_full();
                return Err(error);
            }
        }
        self.version_file_grew = true;
        Ok(())
    }

    fn link_versions(&mut self, file: &VersionFile) -> Result<bool, StorageError> {
        invariant!(self.version_file.is_none(), "only a new checkpoint links a version file");
        self.db.usable()?;
        // The file names must be durable before sled refers to the files.
        self.names_synced = false;
        let linked = file.link(&self.db.dir).and_then(|linked| self.sync_names().map(|()| linked));
        self.version_file = linked.map_err(|error| self.db.io("link the version file", error))?;
        self.version_file_grew = self.version_file.is_some();
        Ok(self.version_file_grew)
    }

    fn last_version(&self) -> Option<Bytes> {
        self.version_file.as_ref().map(|version_file| Bytes::copy_from_slice(version_file.last()))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.db.flush()?;
        if std::mem::take(&mut self.skips_next_sync) {
            return Ok(());
        }
        if let Err(source) = failpoint::reach(Operation::Sync).and_then(|()| self.file.sync_data())
        {
            self.sync_failed = true;
            return Err(self.db.io("sync", source));
        }
        let blobs = files::entries(&self.db.dir.join("blobs"))
            .map_err(|source| self.db.io("list the blobs directory", source))?;
        if !blobs.is_empty() {
            // sled never syncs this file, and this code cannot do it either.
            let source = io::Error::other("sled wrote a page to a separate file");
            return Err(self.db.io("sync", source));
        }
        if let Err(source) = self.sync_names() {
            self.sync_failed = true;
            return Err(self.db.io("sync the directory", source));
        }
        if let Err(source) = self.sync_count.advance(self.progress.writes) {
            self.sync_failed = true;
            return Err(self.db.io("sync write counter", source));
        }
        Ok(())
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if let Some(version_file) =
            self.version_file_of(table).filter(|version_file| key <= version_file.last())
        {
            let mut found = None;
            let scanned = version_file.scan(key, b"", &mut |at, value| {
                found = (at == key).then_some(value);
                ControlFlow::Break(())
            });
            return scanned.map(|_| found).map_err(|error| self.unreadable(error));
        }
        self.db.get(&stored_key(table as u8, key))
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
        if let Some(version_file) = self.version_file_of(table)
            && version_file
                .scan(from, to, visit)
                .map_err(|error| self.unreadable(error))?
                .is_break()
        {
            return Ok(());
        }
        self.scan_sled(table, from, to, visit)
    }

    fn scan_versions(&self, visit: &mut VisitVersion<'_>) -> Result<(), StorageError> {
        if let Some(version_file) = &self.version_file {
            let scanned = version_file.scan_places(visit);
            if scanned.map_err(|error| self.unreadable(error))?.is_break() {
                return Ok(());
            }
        }
        self.scan_sled(Table::Mvcc, b"", b"", &mut |key, value| visit(key, value, None))
    }

    fn kv_file(&self) -> Option<Arc<KvFile>> {
        self.version_file.as_ref().map(|version_file| Arc::clone(version_file.reader()))
    }

    fn keep_kv_file(&mut self, earlier: Option<Arc<KvFile>>) {
        if let Some((version_file, earlier)) = self.version_file.as_mut().zip(earlier) {
            version_file.set_reader(earlier);
        }
    }

    fn may_be_reopened(&mut self) -> bool {
        // This descriptor has been open since before the first write, so it reports every page that
        // did not reach the disk.
        !self.db.has_panicked() && !self.sync_failed && self.file.sync_data().is_ok()
    }

    fn size_uncompressed(&self) -> Result<u64, StorageError> {
        let bytes = self.size_on_disk()?;
        Ok(self
            .version_file
            .as_ref()
            .map_or(bytes, |version_file| version_file.uncompressed(bytes)))
    }

    fn is_usable(&self) -> bool {
        self.db.usable().is_ok()
    }

    fn suspect(&self, is_only_copy: bool) -> Option<&Path> {
        self.version_file.as_ref()?.is_suspect(is_only_copy).then_some(&self.db.dir)
    }

    fn is_outdated(&self) -> bool {
        self.format == FORMAT_PLAIN
            || self.version_file.as_ref().is_some_and(|version_file| !version_file.has_index())
    }

    fn verify_some(&mut self) -> Result<bool, ReadError> {
        self.version_file.as_mut().map_or(Ok(false), VersionFile::verify_some)
    }

    fn size_on_disk(&self) -> Result<u64, StorageError> {
        let sizes = || -> io::Result<u64> {
            let mut total_bytes = 0_u64;
            for entry in fs::read_dir(&self.db.dir)? {
                // sled renames and removes its own files.
                let metadata = files::if_there(entry?.metadata())?;
                let file = metadata.filter(fs::Metadata::is_file);
                total_bytes = total_bytes.saturating_add(file.map_or(0, |file| file.len()));
            }
            Ok(total_bytes)
        };
        sizes().map_err(|error| StorageError::io(&self.db.dir, "measure the size", error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_panic_sled_is_left_alone() {
        let dir = tempfile::TempDir::new().unwrap();
        let mut storage = SledStorage::open(&dir.path().join("ckpt-1")).unwrap();
        let error =
            storage.db.call::<()>("read", |_| panic!("a page of no known kind")).unwrap_err();
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
        assert!(error.to_string().contains("a page of no known kind"), "{error}");
        assert!(matches!(storage.get(Table::Head, b""), Err(StorageError::Failed { .. })));
        assert!(matches!(storage.write(Batch::new()), Err(StorageError::Failed { .. })));
        assert!(matches!(storage.sync(), Err(StorageError::Failed { .. })));
        drop(storage);
        let error = SledStorage::open(&dir.path().join("ckpt-1")).unwrap_err();
        assert!(matches!(error, StorageError::Locked { .. }), "never closed: {error}");
    }

    #[test]
    fn a_failed_sync_is_not_tried_again() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("ckpt-1");
        let mut storage = SledStorage::open(&path).unwrap();
        // sled creates such a file for a page that is too large.
        fs::write(path.join("blobs").join("1"), "page").unwrap();
        assert!(matches!(storage.sync(), Err(StorageError::Io { .. })));
        fs::remove_file(path.join("blobs").join("1")).unwrap();
        assert!(matches!(storage.sync(), Err(StorageError::Failed { .. })));
    }
}
