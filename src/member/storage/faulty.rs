//! A simulated disk that fails on demand, for tests.
//!
//! Like [`SledStorage`](super::SledStorage), it has a database that takes batches, and a
//! [`VersionFile`] with its index. The database is a map. The version file is the real one, in
//! simulated files.
//!
//! ```text
//! database   batch batch(3 of the file) sync │ batch batch(5 of the file)      ── power failure
//! file       1 2 3                           │ 4 5        6 7
//!                                              └ the last surviving batch says how many of these
//!                                                count; the rest is overwritten
//! ```

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::record_file::Directory;
use super::version_file::{ExtendError, INDEX, VersionFile};
use super::{
    Batch, Layout, MemoryStorage, Order, Placed, Storage, StorageError, Table, Usage, VersionValue,
    Visit, VisitVersion, counted_bytes, in_order,
};
use crate::values::{DataFile, KvFile};

/// The state that survives the storages opened on it, and the faults to inject. Clones share the
/// same disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultyDisk(Arc<Mutex<Disk>>);

/// The values of [`VersionFile::encode`].
type VersionFileRecords = [Vec<u8>; 2];

#[derive(Debug, Default)]
struct Disk {
    layout: Layout,
    /// The part of the database that certainly survives a power failure.
    synced: Database,
    /// Writes since the last sync, oldest first.
    unsynced: Vec<Write>,
    /// The database as reads see it: both of the above.
    current: Database,
    files: BTreeMap<&'static str, Arc<Content>>,
    /// The version file after it was last extended, whether that counts or not.
    extended: Option<VersionFileRecords>,
    /// Number of power failures so far. A storage opened before the last one no longer works.
    cuts: u64,
    /// Number of writes that still succeed.
    writes_left: Option<u64>,
    /// Number of syncs that still succeed.
    syncs_left: Option<u64>,
    /// Whether a write or sync has failed since the last power failure.
    failed: bool,
    /// Whether a sync has failed: the kernel may have dropped earlier writes.
    sync_failed: bool,
    /// Whether injected failures report a full disk.
    full: bool,
}

#[derive(Debug, Clone, Default)]
struct Database {
    records: MemoryStorage,
    /// The part of the version file that counts.
    version_file: Option<VersionFileRecords>,
}

impl Database {
    fn apply(&mut self, write: Write) {
        self.records.apply(write.batch);
        self.version_file = write.version_file.or(self.version_file.take());
    }
}

/// A batch, and the version file if it has grown.
#[derive(Debug)]
struct Write {
    batch: Batch,
    version_file: Option<VersionFileRecords>,
}

/// The content of a file, to which data is only appended.
#[derive(Debug, Default)]
struct Content {
    bytes: Mutex<Vec<u8>>,
    synced_len: AtomicU64,
}

/// An open file. It can still be read after a failure.
#[derive(Debug)]
struct FaultyFile {
    disk: FaultyDisk,
    content: Arc<Content>,
}

thread_local! {
    /// A deliberate bug for the simulator to find: records of the version file count although their
    /// batch was lost.
    pub(crate) static COUNTS_LEFTOVERS: Cell<bool> = const { Cell::new(false) };
    /// Another deliberate bug: records that do not count are not overwritten.
    pub(crate) static APPENDS_TO_LEFTOVERS: Cell<bool> = const { Cell::new(false) };
    /// Another deliberate bug: a version file that is opened again gets a second [`KvFile`].
    pub(crate) static FORGETS_READERS: Cell<bool> = const { Cell::new(false) };
}

impl Disk {
    fn count_write(&mut self) -> io::Result<()> {
        self.failed |= is_used_up(&mut self.writes_left);
        self.result()
    }

    fn count_sync(&mut self) -> io::Result<()> {
        self.sync_failed |= is_used_up(&mut self.syncs_left);
        self.failed |= self.sync_failed;
        self.result()
    }

    fn result(&self) -> io::Result<()> {
        let kind = if self.full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
        if self.failed { Err(io::Error::new(kind, "fault injected by a test")) } else { Ok(()) }
    }
}

impl FaultyDisk {
    /// Creates an empty disk without faults.
    pub(crate) fn new() -> FaultyDisk {
        FaultyDisk::default()
    }

    /// Like [`FaultyDisk::new`], for a checkpoint with this layout.
    pub(crate) fn with(layout: Layout) -> FaultyDisk {
        FaultyDisk(Arc::new(Mutex::new(Disk { layout, ..Disk::default() })))
    }

    /// Opens the storage on this disk.
    pub(crate) fn open(&self) -> FaultyStorage {
        let disk = self.0.lock();
        let encoded =
            if COUNTS_LEFTOVERS.get() { &disk.extended } else { &disk.current.version_file };
        let (encoded, opened_after_cuts) = (encoded.clone(), disk.cuts);
        let uses_file = disk.layout == Layout::File || encoded.is_some();
        drop(disk);
        let version_file = encoded.map(|[of_data, of_index]| {
            VersionFile::open(self, &of_data, Some(&of_index)).expect("an intact version file")
        });
        FaultyStorage {
            disk: self.clone(),
            opened_after_cuts,
            appended: Batch::new(),
            uses_file,
            version_file,
            version_file_grew: false,
        }
    }

    /// Removes the index of the version file.
    pub(crate) fn lose_index(&self) {
        self.0.lock().files.remove(INDEX);
    }

    /// Lets `count` more writes succeed. The next one and all that follow fail, until a power
    /// failure. The failing write may or may not have reached the disk. Each block of a file is a
    /// write.
    pub(crate) fn fail_write_after(&self, count: u64) {
        self.0.lock().writes_left = Some(count);
    }

    /// Like [`FaultyDisk::fail_write_after`], but the disk is full: a storage that failed can be
    /// opened again.
    pub(crate) fn fill_after(&self, count: u64) {
        let mut disk = self.0.lock();
        disk.writes_left = Some(count);
        disk.full = true;
    }

    /// Lets `count` more syncs succeed. The next one and all that follow fail, until a power
    /// failure.
    pub(crate) fn fail_sync_after(&self, count: u64) {
        self.0.lock().syncs_left = Some(count);
    }

    /// Number of batches that have not been synced.
    pub(crate) fn unsynced_writes(&self) -> usize {
        self.0.lock().unsynced.len()
    }

    /// Simulates a power failure. The oldest `keep` batches since the last sync survive. Every
    /// other time, so do the unsynced ends of files. Storages
    /// opened before no longer work, and planned faults are cancelled.
    pub(crate) fn power_cut(&self, keep: usize) {
        let mut disk = self.0.lock();
        let mut survivor = disk.synced.clone();
        for write in disk.unsynced.drain(..).take(keep) {
            survivor.apply(write);
        }
        for content in disk.files.values().filter(|_| disk.cuts % 2 == 1) {
            content.bytes.lock().truncate(content.synced_len.load(Ordering::Relaxed) as usize);
        }
        *disk = Disk {
            layout: disk.layout,
            synced: survivor.clone(),
            current: survivor,
            files: std::mem::take(&mut disk.files),
            extended: disk.extended.take(),
            cuts: disk.cuts + 1,
            ..Disk::default()
        };
    }
}

impl Directory for FaultyDisk {
    fn path(&self) -> &Path {
        dir()
    }

    fn create(&self, name: &'static str) -> io::Result<Arc<dyn DataFile>> {
        self.0.lock().files.insert(name, Arc::default());
        Directory::open(self, name)
    }

    fn open(&self, name: &'static str) -> io::Result<Arc<dyn DataFile>> {
        let content = self.0.lock().files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(FaultyFile { disk: self.clone(), content }))
    }
}

impl DataFile for FaultyFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.content.bytes.read_exact_at(buffer, offset)
    }

    /// A write that fails writes half of the bytes.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let counted = self.disk.0.lock().count_write();
        let len = if counted.is_ok() { bytes.len() } else { bytes.len() / 2 };
        let offset = if APPENDS_TO_LEFTOVERS.get() { self.size_bytes()? } else { offset };
        self.content.bytes.write_all_at(&bytes[..len], offset).and(counted)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.content.bytes.size_bytes()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if APPENDS_TO_LEFTOVERS.get() {
            return Ok(());
        }
        self.content.synced_len.fetch_min(len, Ordering::Relaxed);
        self.content.bytes.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.0.lock().count_sync()?;
        self.content.synced_len.store(self.size_bytes()?, Ordering::Relaxed);
        Ok(())
    }
}

/// A [`Storage`] on a [`FaultyDisk`].
#[derive(Debug)]
pub(crate) struct FaultyStorage {
    disk: FaultyDisk,
    opened_after_cuts: u64,
    /// The versions that the next batch adds to the database.
    appended: Batch,
    uses_file: bool,
    version_file: Option<VersionFile>,
    /// Whether the version file has records that the database does not know yet.
    version_file_grew: bool,
}

impl FaultyStorage {
    fn with_disk<T>(
        &self,
        act: impl FnOnce(&mut Disk) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut disk = self.disk.0.lock();
        if disk.failed || disk.cuts != self.opened_after_cuts {
            return Err(StorageError::Failed { dir: dir().to_owned() });
        }
        act(&mut disk)
    }

    /// A copy of the database, so that the visitor of a scan can use the disk.
    fn records(&self) -> Result<MemoryStorage, StorageError> {
        self.with_disk(|disk| Ok(disk.current.records.clone()))
    }
}

impl Storage for FaultyStorage {
    fn usage(&self) -> Usage {
        let (mut count, mut bytes) =
            self.version_file.as_ref().map(VersionFile::records).unwrap_or_default();
        let disk = self.disk.0.lock();
        let _ = disk.current.records.scan_versions(&mut |key, value, _| {
            (count, bytes) = (count + 1, bytes + (key.len() + value.len()) as u64);
            ControlFlow::Continue(())
        });
        let has_overflowed = disk.layout == Layout::Sled && self.uses_file;
        Usage { layout: disk.layout, has_overflowed, counted_bytes: counted_bytes(count, bytes) }
    }

    fn overflow(&mut self) {
        self.uses_file = true;
    }

    fn write(&mut self, mut batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        batch.changes.extend(std::mem::take(&mut self.appended).changes);
        let version_file =
            self.version_file.as_ref().filter(|_| self.version_file_grew).map(VersionFile::encode);
        self.with_disk(|disk| {
            disk.unsynced.push(Write { batch: batch.clone(), version_file: version_file.clone() });
            disk.count_write().map_err(|error| StorageError::io(dir(), "write", error))?;
            disk.current.apply(Write { batch, version_file });
            Ok(())
        })?;
        self.version_file_grew = false;
        Ok(())
    }

    fn append_versions_at(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), StorageError> {
        self.with_disk(|_| Ok(()))?;
        if !self.uses_file {
            return in_order(records, order, self.last_version()).try_for_each(|record| {
                record
                    .map(|(key, value)| self.appended.put(Table::Mvcc, key, value.parts().concat()))
            });
        }
        let mut records = records.peekable();
        if records.peek().is_none() {
            return Ok(());
        }
        let failed = |error| StorageError::io(dir(), "write the version file", error);
        let version_file = match &mut self.version_file {
            Some(version_file) => version_file,
            none => none.insert(VersionFile::create(&self.disk, false).map_err(failed)?),
        };
        version_file.extend(&mut records, order, placed).map_err(|error| match error {
            ExtendError::Io(error) => failed(error),
            ExtendError::OutOfOrder => StorageError::VersionOrder,
        })?;
        self.disk.0.lock().extended = Some(version_file.encode());
        self.version_file_grew = true;
        Ok(())
    }

    fn scan_versions(&self, visit: &mut VisitVersion<'_>) -> Result<(), StorageError> {
        let mut flow = ControlFlow::Continue(());
        self.records()?.scan_versions(&mut |key, value, place| {
            flow = visit(key, value, place);
            flow
        })?;
        let version_file = self.version_file.as_ref().filter(|_| flow.is_continue());
        version_file.map(|file| file.scan_places(visit)).transpose().map(drop).map_err(damaged)
    }

    fn kv_file(&self) -> Option<Arc<KvFile>> {
        self.version_file.as_ref().map(|version_file| Arc::clone(version_file.reader()))
    }

    fn keep_kv_file(&mut self, earlier: Option<Arc<KvFile>>) {
        if let Some((version_file, earlier)) = self.version_file.as_mut().zip(earlier)
            && !FORGETS_READERS.get()
        {
            version_file.set_reader(earlier);
        }
    }

    fn last_version(&self) -> Option<Bytes> {
        let in_file = self.version_file.as_ref().map(|file| Bytes::copy_from_slice(file.last()));
        let appended = self.appended.changes.last_key_value().map(|((_, key), _)| key.clone());
        in_file.max(appended).max(self.disk.0.lock().current.records.last_version())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.with_disk(|disk| {
            disk.count_sync().map_err(|error| StorageError::io(dir(), "sync", error))?;
            disk.unsynced.clear();
            disk.synced = disk.current.clone();
            Ok(())
        })
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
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
        let mut flow = ControlFlow::Continue(());
        self.records()?.scan(table, from, to, &mut |key, value| {
            flow = visit(key, value);
            flow
        })?;
        let version_file =
            self.version_file.as_ref().filter(|_| table == Table::Mvcc && flow.is_continue());
        version_file.map(|file| file.scan(from, to, visit)).transpose().map(drop).map_err(damaged)
    }

    fn may_be_reopened(&mut self) -> bool {
        let disk = self.disk.0.lock();
        disk.full && !disk.sync_failed
    }

    fn size_compressed(&self) -> Result<u64, StorageError> {
        self.with_disk(|disk| {
            let files = disk.files.values().map(|content| content.bytes.lock().len() as u64);
            Ok(files.sum::<u64>() + disk.current.records.size_compressed()?)
        })
    }

    fn size_uncompressed(&self) -> Result<u64, StorageError> {
        let bytes = self.size_compressed()?;
        Ok(self
            .version_file
            .as_ref()
            .map_or(bytes, |version_file| version_file.uncompressed(bytes)))
    }

    fn suspect(&self, is_only_copy: bool) -> Option<&Path> {
        self.version_file.as_ref()?.is_suspect(is_only_copy).then(dir)
    }

    fn is_outdated(&self) -> bool {
        self.version_file.as_ref().is_some_and(|version_file| !version_file.has_index())
    }
}

/// Counts down. Returns whether the count was already 0.
fn is_used_up(left: &mut Option<u64>) -> bool {
    match left {
        None => false,
        Some(0) => true,
        Some(count) => {
            *count -= 1;
            false
        }
    }
}

fn damaged(error: io::Error) -> StorageError {
    StorageError::Damaged { dir: dir().to_owned(), detail: error.to_string() }
}

fn dir() -> &'static Path {
    Path::new("(faulty disk)")
}
