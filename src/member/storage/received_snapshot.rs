//! Stores a received snapshot: on disk, or in memory for a member without a disk.
//!
//! ```text
//! member/snap/incoming-7.image/     being received, or waiting for the sender to resume
//! ```
//!
//! The snapshot is verified while it arrives. Its key versions go to a version file in that directory. The
//! new checkpoint gets a hard link to that file, so the data is written only once. On a file system without
//! hard links, or if the versions fit into sled, it gets a copy. The other records stay in memory, where the state will have them too.
//!
//! The directory is deleted when the received snapshot is dropped. The next start removes what a crash left
//! behind; the sender then starts again. Threads free the space of deleted files. They end before the last
//! [`ReceivedSnapshots`] or [`ReceivedSnapshot`] of a directory is gone.

use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::{fs, io, iter};

use bytes::Bytes;
use parking_lot::Mutex;

use super::snapshot_stream::{SnapshotError, SnapshotReader, SnapshotRecord};
use super::version_file::{ExtendError, VersionFile};
use super::{Order, Storage, StorageError, Table, counted_bytes};
use crate::os::{files, large_file};

/// Maximum number of received snapshots at a time. Each can become as large as the whole state.
/// At the limit, the oldest inactive one is removed, or the sender is refused.
pub(crate) const RECEIVED_SNAPSHOTS_MAX: usize = 2;
/// Versions that cannot be linked are copied in steps of this size, in bytes.
const COPY_STEP_BYTES: usize = 4 << 20;
const PREFIX: &str = "incoming-";
const SUFFIX: &str = ".image";

/// Creates received snapshots. Clones share their limit.
#[derive(Debug, Clone)]
pub struct ReceivedSnapshots {
    /// `None`: received snapshots are kept in memory.
    dir: Option<PathBuf>,
    live: Arc<Live>,
}

/// What received snapshots share. The last of them, or of their [`ReceivedSnapshots`], drops it.
#[derive(Debug, Default)]
struct Live {
    count: AtomicUsize,
    /// The number in the name of the newest directory.
    newest: AtomicU64,
    /// The threads that free the space of deleted files.
    freeing: Mutex<Vec<JoinHandle<()>>>,
}

impl Live {
    /// Removes the directory of a snapshot. Threads free the space of the files that have no other name.
    fn remove(self: &Arc<Self>, dir: &Path) -> io::Result<()> {
        for unlinked in files::entries(dir)?.iter().flat_map(|path| large_file::unlink(path)) {
            let live = Arc::downgrade(self);
            let thread = unlinked.give_back_later(move || live.strong_count() > 0);
            let mut freeing = self.freeing.lock();
            freeing.retain(|thread| !thread.is_finished());
            freeing.extend(thread);
        }
        fs::remove_dir_all(dir)
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        // The threads see that there is no `Live`, and end after the current step.
        for thread in self.freeing.get_mut().drain(..) {
            let _ = thread.join();
        }
    }
}

/// The disk space that a snapshot needs until it is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceNeeded {
    /// The size of its data.
    pub(crate) data_bytes: u64,
    /// What is yet to be written to version files.
    pub(crate) versions_bytes: u64,
    /// The size of the records that are yet to be written to sled.
    pub(crate) records_bytes: u64,
}

/// A received snapshot, complete or partial.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    reader: SnapshotReader,
    /// After a failure, further bytes are only counted.
    failure: Option<SnapshotError>,
    dir: Option<PathBuf>,
    /// The key versions, if there is a directory.
    versions: Option<VersionFile>,
    /// Whether a checkpoint can link the files, and needs no copy.
    has_links: bool,
    /// Whether the files are complete and synced.
    is_durable: bool,
    /// Whether a checkpoint may use the files. They must not be emptied then.
    is_shared: bool,
    /// The other records.
    records: Vec<(Table, Bytes, Bytes)>,
    records_bytes: u64,
    counted_bytes: u64,
    len: u64,
    live: Arc<Live>,
}

impl ReceivedSnapshots {
    /// Stores received snapshots in `dir`, or in memory if it is `None`. Creates the directory if
    /// necessary, and removes files left by an earlier process.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(dir: Option<&Path>) -> io::Result<ReceivedSnapshots> {
        let live = Arc::<Live>::default();
        if let Some(dir) = dir {
            files::create_directory(dir)?;
            for path in files::entries(dir)? {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if name.starts_with(PREFIX)
                    && name.ends_with(SUFFIX)
                    // Earlier versions of kvorum left a file.
                    && let Err(error) = fs::remove_file(&path).or_else(|_| live.remove(&path))
                    // FUSE and NFS give an open file a hidden name. The next start removes the directory.
                    && error.kind() != io::ErrorKind::DirectoryNotEmpty
                {
                    let path = path.display();
                    tracing::warn!(%error, %path, "cannot remove an unused snapshot; remove it to free its space");
                }
            }
        }
        Ok(ReceivedSnapshots { dir: dir.map(Path::to_owned), live })
    }

    /// Creates an empty received snapshot; `None` if there are already [`RECEIVED_SNAPSHOTS_MAX`].
    ///
    /// # Errors
    /// An I/O error.
    pub fn begin(&self) -> io::Result<Option<ReceivedSnapshot>> {
        let admit = |live| (live < RECEIVED_SNAPSHOTS_MAX).then_some(live + 1);
        if self.live.count.fetch_update(Ordering::AcqRel, Ordering::Acquire, admit).is_err() {
            return Ok(None);
        }
        // From here on, dropping the received snapshot decrements the count.
        let mut received_snapshot = ReceivedSnapshot {
            reader: SnapshotReader::default(),
            failure: None,
            dir: None,
            versions: None,
            has_links: false,
            is_durable: false,
            is_shared: false,
            records: Vec::new(),
            records_bytes: 0,
            counted_bytes: 0,
            len: 0,
            live: Arc::clone(&self.live),
        };
        if let Some(dir) = &self.dir {
            let dir = loop {
                let number = self.live.newest.fetch_add(1, Ordering::Relaxed) + 1;
                let dir = dir.join(format!("{PREFIX}{number}{SUFFIX}"));
                // One that could not be removed may share its files with the current checkpoint.
                if !dir.try_exists()? {
                    break received_snapshot.dir.insert(dir).as_path();
                }
            };
            files::create_directory(dir)?;
            received_snapshot.has_links = has_links(dir)?;
            received_snapshot.versions = Some(VersionFile::create(dir, false)?);
        }
        Ok(Some(received_snapshot))
    }
}

impl ReceivedSnapshot {
    /// Appends bytes. [`ReceivedSnapshot::verify`] reports if they are damaged. Blocks on disk I/O.
    ///
    /// # Errors
    /// An I/O error. The received snapshot cannot be completed then.
    pub fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        self.len += bytes.len() as u64;
        if self.failure.is_some() {
            return Ok(());
        }
        let ReceivedSnapshot {
            reader,
            versions,
            records,
            records_bytes,
            counted_bytes: counted,
            ..
        } = self;
        let pushed = reader.push(&bytes, &mut |(table, key, value): SnapshotRecord<'_>| {
            *counted += counted_bytes(1, (key.len() + value.len()) as u64);
            if let Some(versions) = versions.as_mut().filter(|_| table == Table::Mvcc) {
                return versions.push(key, value).map_err(not_stored);
            }
            *records_bytes += (key.len() + value.len()) as u64;
            records.push((table, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(())
        });
        self.failure = pushed.err();
        match &self.failure {
            Some(SnapshotError::Io(cause)) => Err(io::Error::other(cause.clone())),
            _ => Ok(()),
        }
    }

    /// The number of bytes received.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The space that their records take in a checkpoint.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.records_bytes + self.versions.as_ref().map_or(0, VersionFile::stored_bytes)
    }

    /// What their records count for a [`SledLimit`](super::SledLimit).
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.counted_bytes
    }

    /// The space that is needed if `more_bytes` are stored before the installation.
    pub(crate) fn space_needed(&self, more_bytes: u64) -> SpaceNeeded {
        let data_bytes = self.stored_bytes().saturating_add(more_bytes);
        let copy_bytes = if self.has_links { 0 } else { data_bytes - self.records_bytes };
        let versions_bytes = more_bytes.saturating_add(copy_bytes);
        SpaceNeeded { data_bytes, versions_bytes, records_bytes: self.records_bytes }
    }

    /// Checks that the snapshot is complete and undamaged, and makes its files durable. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`SnapshotError`]: it is incomplete or damaged, or cannot be stored.
    pub fn verify(&mut self) -> Result<(), SnapshotError> {
        self.failure.clone().map_or_else(|| self.reader.end(), Err)?;
        if let Some(versions) = self.versions.as_mut().filter(|_| !self.is_durable) {
            let synced = versions.extend(&mut iter::empty(), Order::Revisions, &mut drop);
            synced.map_err(|error| self.failure.insert(not_stored(error)).clone())?;
            self.is_durable = true;
        }
        Ok(())
    }

    /// Adds the key versions of a verified snapshot to an empty checkpoint. Returns `false` if `is_stopped`
    /// has ended that. Blocks on disk I/O.
    ///
    /// # Errors
    /// The checkpoint fails, or the snapshot cannot be read.
    pub(crate) fn add_versions_to(
        &mut self,
        storage: &mut dyn Storage,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<bool, StorageError> {
        let (Some(versions), Some(dir)) = (&self.versions, &self.dir) else {
            let versions = self.records.iter().filter(|(table, ..)| *table == Table::Mvcc);
            let versions = versions.take_while(|_| !is_stopped());
            storage.append_versions(
                &mut versions.map(|(_, key, kv)| (key.clone(), kv.clone().into())),
            )?;
            return Ok(!is_stopped());
        };
        if versions.last().is_empty() {
            return Ok(true);
        }
        let was_shared = std::mem::replace(&mut self.is_shared, true);
        if storage.link_versions(versions)? {
            return Ok(true);
        }
        self.is_shared = was_shared;
        let (mut step, mut step_bytes, mut copied) = (Vec::new(), 0, Ok(()));
        let scanned = versions.scan(b"", b"", &mut |key, value| {
            step_bytes += key.len() + value.len();
            step.push((Bytes::copy_from_slice(key), value.into()));
            if step_bytes >= COPY_STEP_BYTES || key == versions.last() {
                (copied, step_bytes) = (storage.append_versions(&mut step.drain(..)), 0);
            }
            if copied.is_err() || is_stopped() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        copied?;
        Ok(scanned.map_err(|error| StorageError::io(dir, "read it", error))?.is_continue())
    }

    /// The records that are not key versions: table, key and value.
    pub(crate) fn other_records(&self) -> impl Iterator<Item = &(Table, Bytes, Bytes)> {
        self.records.iter().filter(|(table, ..)| *table != Table::Mvcc)
    }
}

/// Whether files in the directory of a snapshot can get a second name in the member's directory.
fn has_links(dir: &Path) -> io::Result<bool> {
    let (file, link) = (dir.join("probe"), dir.join("link"));
    let device = files::create(&file)?.metadata()?.dev();
    let is_linked = fs::hard_link(&file, &link).is_ok();
    files::if_there(fs::remove_file(link))?;
    fs::remove_file(file)?;
    let member_dir = dir.ancestors().nth(2).and_then(|dir| dir.metadata().ok());
    Ok(is_linked && member_dir.is_some_and(|dir| dir.dev() == device))
}

fn not_stored(error: ExtendError) -> SnapshotError {
    SnapshotError::Io(error.to_string())
}

impl Drop for ReceivedSnapshot {
    fn drop(&mut self) {
        self.versions = None;
        // What cannot be deleted is deleted by the next start.
        if let Some(dir) = &self.dir {
            let _ = if self.is_shared { fs::remove_dir_all(dir) } else { self.live.remove(dir) };
        }
        self.live.count.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::super::failpoint::{Operation, PLAN};
    use super::super::snapshot_stream::SnapshotWriter;
    use super::super::{Batch, Layout, SledStorage};
    use super::*;
    use crate::random::Rng;

    fn snapshot_of(values: &[Vec<u8>]) -> Vec<u8> {
        let mut writer = SnapshotWriter::default();
        for (key, value) in values.iter().enumerate() {
            writer.put(Table::Mvcc, &key.to_be_bytes(), [b"", value]);
        }
        writer.end(b"head", b"the head");
        iter::from_fn(|| writer.take()).collect::<Vec<_>>().concat()
    }

    fn snapshot() -> Vec<u8> {
        snapshot_of(&[vec![7; 1000]])
    }

    fn received_in(dir: &Path, values: &[Vec<u8>]) -> ReceivedSnapshot {
        let mut received = ReceivedSnapshots::open(Some(dir)).unwrap().begin().unwrap().unwrap();
        received.append(snapshot_of(values).into()).unwrap();
        received.verify().unwrap();
        received
    }

    /// More than a step of copying, syncing or freeing, after compression too.
    fn large_values() -> Vec<Vec<u8>> {
        let mut rng = Rng::new(1);
        let value: Vec<u8> = (0..8_000).flat_map(|_| rng.next().to_le_bytes()).collect();
        vec![value; 100]
    }

    fn version_file(received: &ReceivedSnapshot) -> PathBuf {
        received.dir.as_ref().unwrap().join("frozen")
    }

    #[test]
    fn a_checkpoint_shares_or_copies_the_versions_and_keeps_them_without_the_snapshot() {
        for has_links in [true, false] {
            let (dir, values) = (tempfile::tempdir().unwrap(), large_values());
            let mut received = received_in(&dir.path().join("snap"), &values);
            // The first attempt is given up, as on a full disk.
            let [first, second] = ["ckpt-1", "ckpt-2"].map(|name| dir.path().join(name));
            for path in [&first, &second] {
                let mut storage = SledStorage::open_or_create(path, Layout::File).unwrap();
                let mut refusal = (!has_links).then_some(io::ErrorKind::CrossesDevices);
                PLAN.set(Some(Box::new(move |it| refusal.take_if(|_| it == Operation::Open))));
                assert!(received.add_versions_to(&mut storage, &|| false).unwrap());
                storage.write(Batch::new()).unwrap();
                storage.sync().unwrap();
            }
            fs::remove_dir_all(first).unwrap();
            let inodes = [version_file(&received), second.join("frozen")];
            let [ours, theirs] = inodes.map(|path| path.metadata().unwrap().ino());
            assert_eq!(ours == theirs, has_links);
            let live = Arc::clone(&received.live);
            drop(received);
            live.freeing.lock().drain(..).for_each(|thread| thread.join().unwrap());
            assert_eq!(files::entries(&dir.path().join("snap")).unwrap(), [] as [PathBuf; 0]);

            let mut found = Vec::new();
            let mut keep = |_: &[u8], value: Bytes| {
                found.push(value);
                ControlFlow::Continue(())
            };
            SledStorage::open(&second).unwrap().scan(Table::Mvcc, b"", b"", &mut keep).unwrap();
            assert!(found == values, "with links: {has_links}");
        }
    }

    #[test]
    fn a_start_empties_what_a_crash_has_left_unless_a_checkpoint_has_it() {
        for is_linked in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let snap = dir.path().join("snap");
            let received = received_in(&snap, &large_values());
            let file = File::open(version_file(&received)).unwrap();
            let len = file.metadata().unwrap().len();
            if is_linked {
                fs::hard_link(version_file(&received), dir.path().join("frozen")).unwrap();
            }
            std::mem::forget(received);
            let started = ReceivedSnapshots::open(Some(&snap)).unwrap();
            started.live.freeing.lock().drain(..).for_each(|thread| thread.join().unwrap());
            assert_eq!(files::entries(&snap).unwrap(), [] as [PathBuf; 0]);
            assert_eq!(file.metadata().unwrap().len(), if is_linked { len } else { 0 });
        }
    }

    #[test]
    fn a_snapshot_whose_write_has_failed_is_never_whole() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = ReceivedSnapshots::open(Some(dir.path())).unwrap();
        let mut received = snapshots.begin().unwrap().unwrap();
        let mut failure = Some(io::ErrorKind::StorageFull);
        PLAN.set(Some(Box::new(move |_| failure.take())));
        let snapshot = snapshot_of(&large_values());
        let appended = snapshot.chunks(100_000).map(|it| received.append(it.to_vec().into()));
        assert_eq!(appended.filter(Result::is_err).count(), 1);
        assert!(matches!(received.verify(), Err(SnapshotError::Io(_))));
    }

    #[test]
    fn what_was_spooled_is_read_back_and_vanishes_with_the_spool() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = || fs::read_dir(dir.path()).expect("the directory").count();
        for dir in [None, Some(dir.path())] {
            let received_snapshots = ReceivedSnapshots::open(dir).expect("opened");
            let mut received_snapshot =
                received_snapshots.begin().expect("the disk works").expect("there is room");
            assert!(received_snapshot.len == 0 && received_snapshot.verify().is_err());
            let snapshot = snapshot();
            for piece in snapshot.chunks(100) {
                assert!(received_snapshot.verify().is_err());
                received_snapshot.append(Bytes::copy_from_slice(piece)).expect("appended");
            }
            assert_eq!(received_snapshot.len(), snapshot.len() as u64);
            received_snapshot.verify().expect("all of it");
            received_snapshot.verify().expect("and once more");
        }
        assert_eq!(files(), 0);
    }

    #[test]
    fn stored_versions_need_more_space_only_without_hard_links() {
        let dir = tempfile::tempdir().unwrap();
        let mut received = received_in(&dir.path().join("snap"), &large_values());
        assert_eq!(received.space_needed(7).versions_bytes, 7);
        received.has_links = false;
        let stored_bytes = received.versions.as_ref().unwrap().stored_bytes();
        assert_eq!(received.space_needed(7).versions_bytes, stored_bytes + 14);
        assert_eq!(received.space_needed(u64::MAX).versions_bytes, u64::MAX);
    }

    #[test]
    fn data_that_compresses_takes_little_space() {
        let dir = tempfile::tempdir().expect("a directory");
        let received = received_in(dir.path(), &[vec![7; 1 << 20]]);
        assert!(version_file(&received).metadata().unwrap().len() < received.stored_bytes());
        assert!(received.stored_bytes() < received.len() / 50, "{}", received.stored_bytes());
    }

    #[test]
    fn no_thread_frees_space_after_the_last_one_is_gone() {
        let dir = tempfile::tempdir().expect("a directory");
        let received_snapshots = ReceivedSnapshots::open(Some(dir.path())).expect("opened");
        let received_snapshot =
            received_snapshots.begin().expect("created").expect("there is room");
        let file = File::options().write(true).open(version_file(&received_snapshot)).unwrap();
        // So long that a thread needs seconds to free it in steps.
        file.set_len(1 << 40).expect("a sparse file");
        let len = || file.metadata().expect("its length").len();
        drop(received_snapshot);
        drop(received_snapshots);
        let left = len();
        std::thread::sleep(std::time::Duration::from_millis(100));
        assert_eq!(len(), left, "a thread still frees space");
    }

    #[test]
    fn there_are_few_at_a_time_and_none_outlives_the_process() {
        let dir = tempfile::tempdir().expect("a directory");
        let received_snapshots = ReceivedSnapshots::open(Some(dir.path())).expect("opened");
        let begin = || received_snapshots.begin().expect("the disk works");
        let live: Vec<ReceivedSnapshot> =
            (0..RECEIVED_SNAPSHOTS_MAX).map(|_| begin().expect("there is room")).collect();
        assert!(begin().is_none());
        drop(live);
        let left_behind = begin().expect("there is room again");
        std::mem::forget(left_behind);
        fs::write(dir.path().join("incoming-99.image"), "of an earlier version").expect("written");
        fs::write(dir.path().join("another file"), "stays").expect("written");
        ReceivedSnapshots::open(Some(dir.path())).expect("opened");
        let left: Vec<_> = fs::read_dir(dir.path()).expect("the directory").flatten().collect();
        assert_eq!(left.len(), 1, "{left:?}");
    }
}
