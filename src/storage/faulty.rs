//! A simulated disk that fails on demand, for tests.
//!
//! Like [`SledStorage`](super::SledStorage), it has a database that takes batches, and an
//! append-only version file.
//!
//! ```text
//! database   batch batch(3 of the file) sync │ batch batch(5 of the file)      ── power failure
//! file       1 2 3                           │ 4 5        6 7
//!                                              └ the last surviving batch says how many of these
//!                                                count; the rest is overwritten
//! ```
//!
//! Records in the file are durable at once, but count only with the next batch. After a failure in
//! the middle, some records remain in the file and never count.

use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Batch, MemoryStorage, Placed, Storage, StorageError, Table, Visit, VisitVersion};
use crate::kv::Place;

/// The state that survives the storages opened on it, and the faults to inject. Clones share the
/// same disk.
#[derive(Debug, Clone, Default)]
pub struct FaultyDisk(Arc<Mutex<Disk>>);

/// A record of the version file: key and value.
type Record = (Bytes, Bytes);

#[derive(Debug, Default)]
struct Disk {
    /// The part of the database that certainly survives a power failure.
    synced: Database,
    /// Writes since the last sync, oldest first.
    unsynced: Vec<Write>,
    /// The database as reads see it: both of the above.
    current: Database,
    /// The version file.
    file: Vec<Record>,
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
    /// Number of records in the version file that count.
    frozen: usize,
}

impl Database {
    fn apply(&mut self, write: Write) {
        self.records.apply(write.batch);
        self.frozen = write.frozen.unwrap_or(self.frozen);
    }
}

/// A batch, and the new record count of the version file if it has grown.
#[derive(Debug)]
struct Write {
    batch: Batch,
    frozen: Option<usize>,
}

thread_local! {
    /// A deliberate bug for the simulator to find: records of the version file count although their
    /// batch was lost.
    pub(crate) static COUNTS_LEFTOVERS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    /// Another deliberate bug: records that do not count are not overwritten.
    pub(crate) static APPENDS_TO_LEFTOVERS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl FaultyDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> FaultyDisk {
        FaultyDisk::default()
    }

    /// Opens the storage on this disk.
    pub fn open(&self) -> FaultyStorage {
        let disk = self.0.lock();
        let frozen = if COUNTS_LEFTOVERS.get() { disk.file.len() } else { disk.current.frozen };
        let disk_of = Arc::clone(&self.0);
        FaultyStorage { disk: disk_of, opened_after_cuts: disk.cuts, frozen, frozen_grew: false }
    }

    /// Lets `count` more writes succeed. The next one and all that follow fail, until a power
    /// failure. The failing write may or may not have reached the disk. Each record of the version
    /// file is a write.
    pub fn fail_write_after(&self, count: u64) {
        self.0.lock().writes_left = Some(count);
    }

    /// Like [`FaultyDisk::fail_write_after`], but the disk is full: a storage that failed can be
    /// opened again.
    pub fn fill_after(&self, count: u64) {
        let mut disk = self.0.lock();
        disk.writes_left = Some(count);
        disk.full = true;
    }

    /// Lets `count` more syncs succeed. The next one and all that follow fail, until a power
    /// failure.
    pub fn fail_sync_after(&self, count: u64) {
        self.0.lock().syncs_left = Some(count);
    }

    /// Number of batches that have not been synced.
    pub fn unsynced_writes(&self) -> usize {
        self.0.lock().unsynced.len()
    }

    /// Simulates a power failure. The oldest `keep` batches since the last sync survive. Storages
    /// opened before no longer work, and planned faults are cancelled.
    pub fn power_cut(&self, keep: usize) {
        let mut disk = self.0.lock();
        let mut survivor = disk.synced.clone();
        for write in disk.unsynced.drain(..).take(keep) {
            survivor.apply(write);
        }
        *disk = Disk {
            synced: survivor.clone(),
            current: survivor,
            file: std::mem::take(&mut disk.file),
            cuts: disk.cuts + 1,
            ..Disk::default()
        };
    }
}

/// A [`Storage`] on a [`FaultyDisk`].
#[derive(Debug)]
pub struct FaultyStorage {
    disk: Arc<Mutex<Disk>>,
    opened_after_cuts: u64,
    /// Number of records in the version file, including those that do not count yet.
    frozen: usize,
    /// Whether the database does not know the new number yet.
    frozen_grew: bool,
}

impl FaultyStorage {
    fn with_disk<T>(
        &self,
        act: impl FnOnce(&mut Disk) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut disk = self.disk.lock();
        if disk.failed || disk.cuts != self.opened_after_cuts {
            return Err(StorageError::Failed { dir: dir() });
        }
        act(&mut disk)
    }

    /// The records of the version file if it belongs to this table. They come before all others.
    fn frozen_of(&self, disk: &Disk, table: Table) -> Result<Vec<Record>, StorageError> {
        if table != Table::Mvcc {
            return Ok(Vec::new());
        }
        let frozen = disk.file.get(..self.frozen).ok_or_else(|| damaged("it is too short"))?;
        let is_sorted = frozen.is_sorted_by(|(before, _), (after, _)| before < after);
        if is_sorted { Ok(frozen.to_vec()) } else { Err(damaged("its keys are not in order")) }
    }

    /// Appends a record to the version file.
    fn append(&mut self, record: Record) -> Result<(), StorageError> {
        let is_in_order = self.last_version().is_none_or(|last| last < record.0);
        self.with_disk(|disk| {
            let fails = is_used_up(&mut disk.writes_left);
            disk.failed = fails || !is_in_order;
            disk.file.push(record);
            match (fails, is_in_order) {
                (true, _) => Err(fault("write the version file", disk.full)),
                (_, false) => Err(StorageError::VersionOrder),
                _ => Ok(()),
            }
        })?;
        self.frozen += 1;
        self.frozen_grew = true;
        Ok(())
    }
}

impl Storage for FaultyStorage {
    fn write(&mut self, batch: Batch) -> Result<(), StorageError> {
        batch.check(self.last_version().as_deref())?;
        let frozen = self.frozen_grew.then_some(self.frozen);
        self.with_disk(|disk| {
            let fails = is_used_up(&mut disk.writes_left);
            disk.failed = fails;
            disk.unsynced.push(Write { batch: batch.clone(), frozen });
            if fails {
                return Err(fault("write", disk.full));
            }
            disk.current.apply(Write { batch, frozen });
            Ok(())
        })?;
        self.frozen_grew = false;
        Ok(())
    }

    fn append_versions_at(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, Vec<u8>)>,
        placed: &mut Placed<'_>,
    ) -> Result<(), StorageError> {
        if self.with_disk(|disk| Ok(disk.current.records.has_versions()))? {
            return Err(StorageError::VersionOrder);
        }
        if !APPENDS_TO_LEFTOVERS.get() {
            self.with_disk(|disk| {
                disk.file.truncate(self.frozen);
                Ok(())
            })?;
        }
        for (key, value) in records {
            let value = Bytes::from(value);
            self.append((key, value.clone()))?;
            placed(place_of(&value));
        }
        Ok(())
    }

    fn scan_versions(&self, visit: &mut VisitVersion<'_>) -> Result<(), StorageError> {
        self.scan(Table::Mvcc, b"", b"", &mut |key, value| {
            let place = place_of(&value);
            visit(key, value, Some(place))
        })
    }

    fn last_version(&self) -> Option<Bytes> {
        let last = self.frozen.checked_sub(1)?;
        self.disk.lock().file.get(last).map(|(key, _)| key.clone())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.with_disk(|disk| {
            if is_used_up(&mut disk.syncs_left) {
                (disk.failed, disk.sync_failed) = (true, true);
                return Err(fault("sync", disk.full));
            }
            disk.unsynced.clear();
            disk.synced = disk.current.clone();
            Ok(())
        })
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.with_disk(|disk| {
            let frozen = self.frozen_of(disk, table)?;
            let found = frozen.into_iter().find(|(found, _)| found == key);
            found.map_or_else(|| disk.current.records.get(table, key), |(_, value)| Ok(Some(value)))
        })
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        // This uses a copy, so that `visit` can use the disk.
        let (frozen, records) = self
            .with_disk(|disk| Ok((self.frozen_of(disk, table)?, disk.current.records.clone())))?;
        for (key, value) in frozen {
            let is_meant = key >= from && (to.is_empty() || key < to);
            if is_meant && visit(&key, value) == ControlFlow::Break(()) {
                return Ok(());
            }
        }
        records.scan(table, from, to, visit)
    }

    fn may_be_reopened(&mut self) -> bool {
        let disk = self.disk.lock();
        disk.full && !disk.sync_failed
    }

    fn size_on_disk(&self) -> Result<u64, StorageError> {
        self.with_disk(|disk| {
            let file_bytes = disk.file.iter().map(|(key, value)| (key.len() + value.len()) as u64);
            Ok(file_bytes.sum::<u64>() + disk.current.records.size_on_disk()?)
        })
    }
}

fn place_of(value: &Bytes) -> Place {
    Place::simulated(value.slice(super::VERSION_FLAGS_BYTES.min(value.len())..))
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

fn fault(action: &'static str, full: bool) -> StorageError {
    let kind = if full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
    let source = io::Error::new(kind, "fault injected by a test");
    StorageError::Io { dir: dir(), action, source }
}

fn damaged(what: &str) -> StorageError {
    StorageError::Damaged { dir: dir(), detail: format!("version file: {what}") }
}

fn dir() -> PathBuf {
    PathBuf::from("(faulty disk)")
}
