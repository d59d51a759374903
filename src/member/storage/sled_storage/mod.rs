//! Storage on disk with sled 0.34.7, and the checks that make sled safe to use.
//!
//! - sled's `flush` writes data only to the operating system. [`Storage::sync`] flushes and then
//!   syncs sled's file ([`syncer`]).
//! - sled keeps in memory what it has written. [`cache`] evicts the versions.
//! - sled may panic, or not close. [`database`] limits the consequences.
//! - The checksum of each record ([`super::record`]) detects damage that sled misses. Record counts
//!   detect lost records: each batch stores the number of records in each table. If sled opens an
//!   old state as the newest one, the synced-write counter ([`super::sync_count`]) detects it.
//! - If the header of sled's last segment is damaged, sled opens, accepts writes, and lacks them when
//!   it is opened again. So each start tests whether a write is kept ([`SledStorage::probe`]).
//! - sled would write values that are too large for its pages to files that it never syncs. Such
//!   values are stored in pieces, and each sync checks that no such file exists.
//! - sled reuses a segment of its file without syncing the pages that it has moved out of it. With the versions in
//!   sled, its thread for that work is therefore off. Pages then move only during writes, between which the file
//!   is synced, and a rewrite of the checkpoint frees the remaining space.
//! - sled overwrites the data that follows damage when it opens its file. If it has the versions, the file is
//!   therefore checked first ([`segments`]), and each record can be found without sled ([`envelope`]).
//!
//! A checkpoint has its versions in sled or in the version file: see [`super::layout`]. For the version file, sled
//! stores its length, record count and last key. After an overflow, its versions follow those in sled.
//!
//! Another program can open the checkpoint of a stopped member with sled 0.34.7 and `segment_size(4 << 20)`. It
//! must open a copy, because sled writes to it. In the default tree, each key that begins with the byte 2 has one
//! or more versions in envelopes. After a crash, the last of these keys can be empty.

mod appender;
mod cache;
mod changes;
mod database;
mod encoded;
mod envelope;
mod progress;
pub(super) mod salvage;
mod search;
mod segments;
mod syncer;
mod versions;

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;

use self::appender::Appender;
use self::changes::{Changes, VERSION_FILE_KEYS};
use self::database::Database;
use self::envelope::Envelope;
use self::progress::{PROGRESS_KEY, Progress, Total};
use self::syncer::Syncer;
use super::record::{Head, OWN_TABLE, decode_head, stored_key};
use super::sync_count::{LogEnd, SyncCount, Synced};
use super::version_file::{self, ExtendError, VersionFile};
use super::{
    Batch, Layout, Order, Pace, Placed, Storage, StorageError, Table, Usage, VersionValue, Visit,
    VisitVersion, counted_bytes,
};
use crate::invariant::invariant;
use crate::os::{files, large_file};
use crate::values::{KvFile, ReadError};

/// The format of [`Layout::Sled`]: that of [`FORMAT_FILE`] with envelopes.
const FORMAT_SLED: u32 = 5;
/// The format of [`Layout::File`], described in [`super::record`]. Format 3 is the same, but its version file has no
/// runs.
const FORMAT_FILE: u32 = 4;
/// The same format, but the version file has no runs, no compression and no index. A checkpoint keeps its
/// format until it is rewritten. No release used format 1.
const FORMAT_PLAIN: u32 = 2;
const FORMAT_KEY: &[u8] = b"format";
const FORMAT_MAGIC: &[u8] = b"kvorum checkpoint ";
/// With the versions, sled's file usually has less than this multiple of the records, and these bytes. What it has
/// beyond that counts like compacted data, so that a rewrite frees it.
const FILE_TIMES_RECORDS: u64 = 5;
const FILE_SPARE_BYTES: u64 = 16 << 20;
/// The file with the number of synced writes.
const SYNC_COUNT_FILE: &str = "synced";

/// A [`Storage`] in a separate directory.
#[derive(Debug)]
pub struct SledStorage {
    db: Database,
    format: u32,
    syncer: Syncer,
    /// Whether the directory and its entry in the parent directory have been synced.
    names_synced: bool,
    /// The state after the last batch, with the versions that were added to sled since.
    progress: Progress,
    /// The number of synced writes.
    sync_count: SyncCount,
    appender: Appender,
    pace: Pace,
    /// Whether new versions go to the version file.
    uses_file: bool,
    /// The version file, if it exists.
    version_file: Option<VersionFile>,
    /// Whether the version file has records that are not yet registered in sled.
    version_file_grew: bool,
    /// Whether a batch was written since the last sync.
    has_unsynced_batch: bool,
    /// Whether the next sync only passes the data to the operating system.
    pub(crate) skips_next_sync: bool,
}

impl SledStorage {
    /// Opens the checkpoint in `dir`, or creates it in a directory that only the owner can read.
    /// Waits up to two seconds if another process has it open.
    ///
    /// # Errors
    /// See [`StorageError`]. Each error says what to do.
    pub fn open(dir: &Path) -> Result<SledStorage, StorageError> {
        check_file(dir)?;
        SledStorage::reopen(dir)
    }

    /// Like [`SledStorage::open`], for a checkpoint that this process has checked or written.
    pub(super) fn reopen(dir: &Path) -> Result<SledStorage, StorageError> {
        let synced = Synced::read(&dir.join(SYNC_COUNT_FILE));
        let has_no_envelopes = synced.is_some_and(|it| it.writes > 0 && it.log.is_none());
        SledStorage::open_or_create(dir, if has_no_envelopes { Layout::File } else { Layout::Sled })
    }

    /// Creates a checkpoint with this layout in `dir`, or opens the one that is there without a check of its file.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open_or_create(dir: &Path, layout: Layout) -> Result<SledStorage, StorageError> {
        files::create_directory(dir)
            .map_err(|error| StorageError::io(dir, "create the directory", error))?;
        let (db, is_empty) = Database::open(dir, layout)?;
        // On a full disk, sled has not noticed the error yet and would retry its writes forever.
        // `db.io` and `db.fail` prevent that.
        let syncer = Syncer::open(&db)?;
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
            format: FORMAT_FILE,
            syncer,
            // 0 means that no sync has ever succeeded, so the names may not be durable.
            names_synced: sync_count.number() > 0,
            progress: Progress::default(),
            sync_count,
            appender: Appender::default(),
            pace: Pace::default(),
            uses_file: layout == Layout::File,
            version_file: None,
            version_file_grew: false,
            has_unsynced_batch: false,
            skips_next_sync: false,
        };
        if is_empty && storage.sync_count.number() == 0 {
            storage.begin(layout)?;
            return Ok(storage);
        }
        if !is_empty {
            storage.format = storage.read_format()?;
            (storage.db.id, storage.progress) = storage.read_progress()?;
            storage.version_file = storage.open_version_file()?;
            storage.uses_file = storage.db.id.is_none() || storage.version_file.is_some();
        }
        let (writes, synced) = (storage.progress.writes, storage.sync_count.number());
        if writes < synced {
            return Err(storage.db.damaged(format!("found only {writes} of {synced} writes")));
        }
        Ok(storage)
    }

    /// Whether the checkpoint in `dir`, which may be open, has lost synced versions from sled's file.
    pub(crate) fn has_lost_data(dir: &Path) -> bool {
        let problem =
            || check_file(dir).err().filter(StorageError::is_damage).map(|it| it.to_string());
        // A write during the check can look like damage, but not twice in the same place.
        problem().is_some_and(|first| problem() == Some(first))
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
    fn begin(&mut self, layout: Layout) -> Result<(), StorageError> {
        if layout == Layout::Sled {
            let id =
                getrandom::u64().map_err(|error| self.db.io("get random numbers", error.into()))?;
            (self.format, self.db.id) = (FORMAT_SLED, Some(id));
        }
        let mut changes = Changes::after(&self.db, &self.progress);
        let format = [FORMAT_MAGIC, &self.format.to_le_bytes()].concat();
        changes.put_format(&stored_key(OWN_TABLE, FORMAT_KEY), &format);
        self.names_synced = false;
        self.apply(changes.finish())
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
        if found > FORMAT_SLED {
            return Err(StorageError::NewerFormat {
                dir: self.db.dir.clone(),
                found,
                known: FORMAT_SLED,
            });
        }
        if found < FORMAT_PLAIN {
            return Err(foreign("a format that was never released"));
        }
        Ok(found)
    }

    /// Also returns the ID in the envelopes, if the format has them.
    fn read_progress(&self) -> Result<(Option<u64>, Progress), StorageError> {
        let key = stored_key(OWN_TABLE, PROGRESS_KEY);
        let stored = self.db.call("read", |db| db.get(&key))?;
        let decode = |stored: &[u8]| {
            let (id, layout, body) = match self.format {
                FORMAT_SLED => {
                    Envelope::decode(stored).map(|it| (Some(it.stamp.id), Layout::Sled, it.body))?
                }
                _ => (None, Layout::File, stored),
            };
            let Head::Whole(progress) = decode_head(&key, body)? else { return None };
            Some((id, Progress::decode_for(layout, progress)?))
        };
        stored
            .as_deref()
            .and_then(decode)
            .ok_or_else(|| self.db.damaged("invalid progress record".into()))
    }

    fn open_version_file(&self) -> Result<Option<VersionFile>, StorageError> {
        let mut encoded = self.progress.version_file.clone();
        if self.db.layout() == Layout::File {
            for key in VERSION_FILE_KEYS {
                encoded.extend(self.db.get(&stored_key(OWN_TABLE, key))?.map(Vec::from));
            }
        }
        let (dir, of_index) = (self.db.dir.as_path(), encoded.get(1).map(Vec::as_slice));
        let opened = encoded.first().map(|of_data| VersionFile::open(dir, of_data, of_index));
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
            _ => self.db.io("read the value file", error),
        }
    }

    fn apply(&mut self, (batch, progress): (sled::Batch, Progress)) -> Result<(), StorageError> {
        self.db.write(|db| db.apply_batch(batch))?;
        database::free_garbage();
        self.progress = progress;
        self.version_file_grew = false;
        self.has_unsynced_batch = true;
        Ok(())
    }

    /// Scans the records in sled: see [`Storage::scan`].
    fn scan_sled(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let next_table = stored_key(table as u8 + 1, b"");
        // The key of a version can be inside an earlier value, so their scan ignores `from`.
        let keys = match (table, self.db.layout()) {
            (Table::Mvcc, Layout::Sled) => versions::counted_keys(&self.progress),
            (Table::Mvcc, Layout::File) => stored_key(table as u8, b"")..next_table,
            _ => stored_key(table as u8, from)..next_table,
        };
        let mut records = self.db.call("read", |db| Ok(db.range(keys)))?;
        let mut seen = Total::default();
        let mut cached_bytes = 0;
        while let Some((key, stored)) = self.db.call("read", |_| records.next().transpose())? {
            for (key, stored) in envelope::split(&key, &stored) {
                let name = key.get(1..).unwrap_or_default();
                if !to.is_empty() && name >= to {
                    return Ok(ControlFlow::Break(()));
                }
                let Some((value, checksum)) = self.db.value_of(key, stored)? else { continue };
                seen.add(checksum);
                cached_bytes += value.len();
                if table == Table::Mvcc && cached_bytes >= cache::EVICT_AFTER_BYTES {
                    cache::evict_without_writing(&self.db)?;
                    cached_bytes = 0;
                }
                if name >= from && visit(name, value).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        let written = self.progress.total(table);
        if !from.is_empty() || seen == written {
            return Ok(ControlFlow::Continue(()));
        }
        Err(self.db.damaged(if seen.count == written.count {
            format!("the checksum of table {table:?} does not match its records")
        } else {
            format!("table {table:?} has {} records instead of {}", seen.count, written.count)
        }))
    }

    /// The size of the files in its directory.
    fn files_bytes(&self) -> Result<u64, StorageError> {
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

    /// The number of versions in the version file, and their size.
    fn in_file(&self) -> (u64, u64) {
        self.version_file.as_ref().map(VersionFile::records).unwrap_or_default()
    }

    /// Appends records to the version file, and creates it if necessary. It stays in `version_file` after an
    /// error, because versions are still read from it.
    fn extend_version_file(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), ExtendError> {
        let version_file = match &mut self.version_file {
            Some(version_file) => version_file,
            None => {
                // The file name must be durable before sled refers to the file.
                self.names_synced = false;
                let created =
                    VersionFile::create(self.db.dir.as_path(), self.format == FORMAT_PLAIN)?;
                self.sync_names()?;
                self.version_file.insert(created)
            }
        };
        version_file.set_pace(self.pace);
        version_file.extend(records, order, placed)
    }

    /// The version file, if it belongs to this table. Its keys are greater than those in sled.
    fn version_file_of(&self, table: Table) -> Option<&VersionFile> {
        self.version_file.as_ref().filter(|_| table == Table::Mvcc)
    }
}

/// Checks sled's file, if the checkpoint has envelopes and was synced.
fn check_file(dir: &Path) -> Result<(), StorageError> {
    let Some(Synced { log: Some(log), .. }) = Synced::read(&dir.join(SYNC_COUNT_FILE)) else {
        return Ok(());
    };
    let found = segments::check(dir, log.position)
        .map_err(|error| StorageError::io(dir, "read sled's file", error))?;
    found.map_or(Ok(()), |detail| Err(StorageError::Damaged { dir: dir.to_owned(), detail }))
}

impl Storage for SledStorage {
    fn write(&mut self, batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        self.syncer.wait_for_file_system();
        // The flushed position must stand still during the reads below, because they can write too. This flush also
        // keeps a hanging disk from taking one more of sled's threads for each batch.
        if self.has_unsynced_batch {
            self.db.flush()?;
        }
        self.syncer.sync_flushed(&self.db)?;
        let mut changes = Changes::after(&self.db, &self.progress);
        for ((table, key), value) in batch.changes {
            changes.set(table, &key, value.as_deref()).inspect_err(|_| self.db.fail())?;
        }
        if let Some(version_file) = self.version_file.as_ref().filter(|_| self.version_file_grew) {
            changes.register(version_file);
        }
        let batch = changes.finish();
        // A batch begins by flushing what is in sled's buffer, and then relies on it without a sync. That can be a
        // split or a merge that a read has completed or, beside a version file, pages that sled's own thread has moved.
        self.db.flush()?;
        self.syncer.sync_flushed(&self.db)?;
        self.apply(batch)
    }

    fn usage(&self) -> Usage {
        let (layout, (count, bytes)) = (self.db.layout(), self.in_file());
        let count = count + self.progress.counts.values().sum::<u64>();
        Usage {
            layout,
            has_overflowed: layout == Layout::Sled && self.uses_file,
            counted_bytes: counted_bytes(count, bytes + self.progress.bytes),
        }
    }

    fn overflow(&mut self) {
        self.uses_file = true;
    }

    fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    fn append_versions_at(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), StorageError> {
        self.db.usable()?;
        if !self.uses_file {
            let SledStorage { appender, db, syncer, progress, pace, .. } = self;
            return appender.append(db, syncer, progress, records, order, *pace);
        }
        let mut records = records.peekable();
        let Some((first, _)) = records.peek() else { return Ok(()) };
        if self.last_version().is_some_and(|last| *first <= last) {
            self.db.fail();
            return Err(StorageError::VersionOrder);
        }
        match self.extend_version_file(&mut records, order, placed) {
            Ok(()) => {}
            Err(ExtendError::OutOfOrder) => {
                self.db.fail();
                return Err(StorageError::VersionOrder);
            }
            Err(ExtendError::Io(source)) => {
                let error = self.db.io("write the value file", source);
                // A full disk did not affect any data that sled refers to.
                self.syncer.has_failed |= !error.is_full();
                return Err(error);
            }
        }
        self.version_file_grew = true;
        Ok(())
    }

    fn link_versions(&mut self, file: &VersionFile) -> Result<bool, StorageError> {
        invariant!(self.version_file.is_none(), "only a new checkpoint links a version file");
        self.db.usable()?;
        if !self.uses_file {
            return Ok(false);
        }
        // The file names must be durable before sled refers to the files.
        self.names_synced = false;
        let linked = file.link(&self.db.dir).and_then(|linked| self.sync_names().map(|()| linked));
        self.version_file = linked.map_err(|error| self.db.io("link the value file", error))?;
        self.version_file_grew = self.version_file.is_some();
        Ok(self.version_file_grew)
    }

    fn last_version(&self) -> Option<Bytes> {
        let in_file = self.version_file.as_ref().map(|file| Bytes::copy_from_slice(file.last()));
        in_file.max(self.progress.last_version.clone())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.db.flush()?;
        self.has_unsynced_batch = false;
        if std::mem::take(&mut self.skips_next_sync) {
            return Ok(());
        }
        let position = self.db.flushed_position()?;
        self.syncer.sync(&self.db)?;
        let blobs = files::entries(&self.db.dir.join("blobs"))
            .map_err(|source| self.db.io("list the blobs directory", source))?;
        if !blobs.is_empty() {
            // sled never syncs this file, and this code cannot do it either.
            let source = io::Error::other("sled wrote a page to a separate file");
            return Err(self.db.io("sync", source));
        }
        if let Err(source) = self.sync_names() {
            self.syncer.has_failed = true;
            return Err(self.db.io("sync the directory", source));
        }
        let log = self.db.id.map(|id| LogEnd { id, position });
        if let Err(source) = self.sync_count.advance(Synced { writes: self.progress.writes, log }) {
            self.syncer.has_failed = true;
            return Err(self.db.io("sync write counter", source));
        }
        Ok(())
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if table == Table::Head && self.db.layout() == Layout::Sled {
            // Only a scan detects an earlier copy of a record, and a start does not scan this table.
            self.scan(table, b"", b"", &mut |_, _| ControlFlow::Continue(()))?;
        }
        if table != Table::Mvcc {
            return self.db.get(&stored_key(table as u8, key));
        }
        let mut found = None;
        self.scan(table, key, b"", &mut |at, value| {
            found = (at == key).then_some(value);
            ControlFlow::Break(())
        })?;
        Ok(found)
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
        if self.scan_sled(table, from, to, visit)?.is_continue()
            && let Some(version_file) = self.version_file_of(table)
        {
            return version_file
                .scan(from, to, visit)
                .map(drop)
                .map_err(|error| self.unreadable(error));
        }
        Ok(())
    }

    fn scan_versions(&self, visit: &mut VisitVersion<'_>) -> Result<(), StorageError> {
        if self
            .scan_sled(Table::Mvcc, b"", b"", &mut |key, value| visit(key, value, None))?
            .is_continue()
            && let Some(version_file) = &self.version_file
        {
            return version_file
                .scan_places(visit)
                .map(drop)
                .map_err(|error| self.unreadable(error));
        }
        Ok(())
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
        !self.db.has_panicked() && self.syncer.is_all_durable()
    }

    fn size_uncompressed(&self) -> Result<u64, StorageError> {
        if self.db.layout() == Layout::Sled {
            let usual_bytes = self.usage().counted_bytes * FILE_TIMES_RECORDS + FILE_SPARE_BYTES;
            let excess_bytes = self.files_bytes()?.saturating_sub(usual_bytes);
            return Ok(self.progress.bytes + self.in_file().1 + excess_bytes);
        }
        let bytes = self.files_bytes()?;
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

    fn size_compressed(&self) -> Result<u64, StorageError> {
        let in_file = self.version_file.as_ref().map_or(0, VersionFile::stored_bytes);
        match self.db.layout() {
            Layout::Sled => Ok(self.progress.compressed_bytes + in_file),
            Layout::File => self.files_bytes(),
        }
    }
}

#[cfg(test)]
mod tests;
