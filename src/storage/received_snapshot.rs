//! Stores a received snapshot: in a file, or in memory for a member without a disk.
//!
//! ```text
//! member/snap/incoming-7.image      being received, or waiting for the sender to resume
//! ```
//!
//! The file consists of blocks (`values::block`) like those of the version file. So it takes about as
//! much space as the checkpoint that is made from it.
//!
//! Data is only appended to a received snapshot, and the file is deleted when the received snapshot
//! is dropped. The next start removes files that a crash left behind; the sender then starts again.
//! Threads free the space of deleted files. They end before the last [`ReceivedSnapshots`] or
//! [`ReceivedSnapshot`] of a directory is gone.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;

use super::snapshot_stream::{SnapshotError, SnapshotReader};
use crate::os::{files, large_file};
use crate::values::{DataFile as _, block};

/// Maximum number of received snapshots at a time. Each can become as large as the whole state.
/// At the limit, the oldest inactive one is removed, or the sender is refused.
pub const RECEIVED_SNAPSHOTS_MAX: usize = 2;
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
    /// The number in the name of the newest file.
    newest: AtomicU64,
    /// The threads that free the space of deleted files.
    freeing: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Live {
    fn drop(&mut self) {
        // The threads see that there is no `Live`, and end after the current step.
        for thread in self.freeing.get_mut().drain(..) {
            let _ = thread.join();
        }
    }
}

/// A received snapshot, complete or partial.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    content: Content,
    len: u64,
    stored_bytes: u64,
    live: Arc<Live>,
}

#[derive(Debug)]
enum Content {
    File { file: File, path: PathBuf },
    Memory(Vec<Bytes>),
}

impl ReceivedSnapshots {
    /// Stores received snapshots in `dir`, or in memory if it is `None`. Creates the directory if
    /// necessary, and removes files left by an earlier process.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(dir: Option<&Path>) -> io::Result<ReceivedSnapshots> {
        if let Some(dir) = dir {
            files::create_directory(dir)?;
            for path in files::entries(dir)? {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if name.starts_with(PREFIX)
                    && name.ends_with(SUFFIX)
                    && let Err(error) = fs::remove_file(&path)
                {
                    let path = path.display();
                    tracing::warn!(%error, %path, "cannot remove an unused snapshot; remove it to free its space");
                }
            }
        }
        Ok(ReceivedSnapshots { dir: dir.map(Path::to_owned), live: Arc::default() })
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
            content: Content::Memory(Vec::new()),
            len: 0,
            stored_bytes: 0,
            live: Arc::clone(&self.live),
        };
        if let Some(dir) = &self.dir {
            let number = self.live.newest.fetch_add(1, Ordering::Relaxed) + 1;
            let path = dir.join(format!("{PREFIX}{number}{SUFFIX}"));
            received_snapshot.content = Content::File { file: files::create(&path)?, path };
        }
        Ok(Some(received_snapshot))
    }
}

impl ReceivedSnapshot {
    /// Appends bytes. Blocks on disk I/O.
    ///
    /// # Errors
    /// An I/O error. The content of the received snapshot is then unchanged.
    pub fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        let added = bytes.len() as u64;
        match &mut self.content {
            Content::Memory(pieces) => {
                pieces.push(bytes);
                self.stored_bytes += added;
            }
            Content::File { file, .. } => {
                let mut stored = Vec::with_capacity(bytes.len());
                for content in bytes.chunks(block::CONTENT_BYTES) {
                    let offset = self.stored_bytes + stored.len() as u64;
                    stored.append(&mut block::encode(offset, content, true)?.0);
                }
                // This overwrites data from an earlier write that failed halfway.
                file.write_all_at(&stored, self.stored_bytes)?;
                self.stored_bytes += stored.len() as u64;
            }
        }
        self.len += added;
        Ok(())
    }

    /// The number of bytes received.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// The space that they take.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Whether nothing has been received yet.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Reads the snapshot from the beginning. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`SnapshotError`]: the received data is not a snapshot.
    pub fn read(&mut self) -> Result<SnapshotReader<Box<dyn Read + '_>>, SnapshotError> {
        let input = Pieces { snapshot: self, next: 0, rest: Bytes::new() };
        SnapshotReader::new(Box::new(input), self.len)
    }

    /// Reads everything to check that the snapshot is complete and undamaged. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`SnapshotError`]: it is incomplete or damaged.
    pub fn verify(&mut self) -> Result<(), SnapshotError> {
        let mut snapshot = self.read()?;
        while snapshot.next()?.is_some() {}
        Ok(())
    }
}

impl Drop for ReceivedSnapshot {
    fn drop(&mut self) {
        // If the file cannot be deleted, the next start deletes it.
        if let Content::File { path, .. } = &self.content
            && let Ok(unlinked) = large_file::unlink(path)
        {
            let live = Arc::downgrade(&self.live);
            let thread = unlinked.give_back_later(move || live.strong_count() > 0);
            let mut freeing = self.live.freeing.lock();
            freeing.retain(|thread| !thread.is_finished());
            freeing.extend(thread);
        }
        self.live.count.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Reads the buffers or blocks of a received snapshot as one stream.
struct Pieces<'a> {
    snapshot: &'a ReceivedSnapshot,
    /// The number of the next buffer, or the offset of the next block.
    next: u64,
    rest: Bytes,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let end = self.snapshot.stored_bytes;
        while self.rest.is_empty() {
            match &self.snapshot.content {
                Content::Memory(pieces) => {
                    let Some(piece) = pieces.get(self.next as usize) else { return Ok(0) };
                    self.rest = piece.clone();
                    self.next += 1;
                }
                Content::File { .. } if self.next == end => return Ok(0),
                Content::File { file, path } => {
                    let stored = block::read(file, self.next, end)?.unwrap_or_default();
                    self.rest = block::decode(self.next, &stored).ok_or_else(|| {
                        io::Error::other(format!("{} is damaged: check the disk", path.display()))
                    })?;
                    self.next += stored.len() as u64;
                }
            }
        }
        let len = self.rest.as_ref().read(buffer)?;
        self.rest.advance(len);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Table;
    use super::super::snapshot_stream::SnapshotWriter;
    use super::*;

    fn snapshot() -> Vec<u8> {
        let mut writer = SnapshotWriter::default();
        writer.put(Table::Mvcc, b"k", [b"", &[7; 1000]]);
        writer.end(b"head", b"the head");
        let mut bytes = Vec::new();
        while let Some(chunk) = writer.take() {
            bytes.extend_from_slice(&chunk);
        }
        bytes
    }

    #[test]
    fn what_was_spooled_is_read_back_and_vanishes_with_the_spool() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = || fs::read_dir(dir.path()).expect("the directory").count();
        for dir in [None, Some(dir.path())] {
            let received_snapshots = ReceivedSnapshots::open(dir).expect("opened");
            let mut received_snapshot =
                received_snapshots.begin().expect("the disk works").expect("there is room");
            assert!(received_snapshot.is_empty() && received_snapshot.verify().is_err());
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
    fn data_that_compresses_takes_little_space() {
        let dir = tempfile::tempdir().expect("a directory");
        let received_snapshots = ReceivedSnapshots::open(Some(dir.path())).expect("opened");
        let mut received = received_snapshots.begin().expect("created").expect("there is room");
        let mut writer = SnapshotWriter::default();
        writer.put(Table::Mvcc, b"k", [b"", &vec![7; 1 << 20]]);
        writer.end(b"head", b"the head");
        std::iter::from_fn(|| writer.take())
            .for_each(|chunk| received.append(chunk).expect("appended"));
        received.verify().expect("all of it");
        let Content::File { file, .. } = &received.content else { panic!("no file") };
        assert_eq!(file.size_bytes().expect("its length"), received.stored_bytes());
        assert!(received.stored_bytes() < received.len() / 50, "{}", received.stored_bytes());
        file.write_all_at(b"damage", received.stored_bytes() / 2).expect("written");
        received.verify().expect_err("it is damaged");
    }

    #[test]
    fn no_thread_frees_space_after_the_last_one_is_gone() {
        let dir = tempfile::tempdir().expect("a directory");
        let received_snapshots = ReceivedSnapshots::open(Some(dir.path())).expect("opened");
        let received_snapshot =
            received_snapshots.begin().expect("created").expect("there is room");
        let Content::File { file, .. } = &received_snapshot.content else { panic!("no file") };
        // So long that a thread needs seconds to free it in steps.
        file.set_len(1 << 40).expect("a sparse file");
        let same_file = file.try_clone().expect("a second descriptor");
        let len = || same_file.metadata().expect("its length").len();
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
        fs::write(dir.path().join("another file"), "stays").expect("written");
        ReceivedSnapshots::open(Some(dir.path())).expect("opened");
        let left: Vec<_> = fs::read_dir(dir.path()).expect("the directory").flatten().collect();
        assert_eq!(left.len(), 1, "{left:?}");
    }
}
