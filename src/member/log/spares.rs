//! Prepares the next segment file in the background.
//!
//! Overwriting existing blocks costs half as much as growing a file, because the file system only
//! has to store the data. So each segment file is either reused from an earlier segment, or filled
//! with zeros in advance by the thread in this module. Filling 64 MiB takes tens to hundreds of
//! milliseconds, which no write should wait for.
//!
//! The zeros are written at the pace of the log. At full speed, they would use up the bandwidth of a disk that has a
//! limit, as in a cloud, and the syncs of the log would wait until the limit allows more.
//!
//! Such a prepared file is a *spare*. A segment is *retired* once all its entries are removed from the log. Each
//! segment has a random *salt* in the checksums of its records, so the records of a file's earlier use are invalid.
//!
//! The content of a spare does not matter, because segments are salted. Its *name* does: a retired
//! segment is renamed, and the new name must be on disk before the file is overwritten. Otherwise,
//! after a power failure, the name of an old segment could refer to the data of a new one. Errors
//! in this module are logged. A failed fill is retried when the next spare is needed, and failed
//! recycling at the next start. Errors never reach the writer, which creates a small segment itself
//! if necessary.
//!
//! Limits: [`SPARES_MAX`] ready files, one thread, one buffer of [`FILL_CHUNK_BYTES`].

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::LogError;
use super::dir::{CrashPoint, Directory};
use crate::os::disk_space::DiskSpace;
use crate::os::large_file::{self, SYNC_EVERY_BYTES, Unlinked};

/// Maximum number of ready files. Only one is created in advance; the others are reused segments. Under steady large
/// writes, a truncation retires this many, and each that is not kept must be filled with zeros again.
pub(super) const SPARES_MAX: usize = 4;
/// The maximum if the disk has less free space than [`AMPLE_SEGMENTS`].
const SPARES_MAX_ON_SMALL_DISK: usize = 2;
const AMPLE_SEGMENTS: u64 = 16;
/// Zeros are written in chunks of this size, and each chunk is synced. So stopping the thread waits
/// for at most one chunk, or for freeing the space of one segment.
const FILL_CHUNK_BYTES: u64 = SYNC_EVERY_BYTES;
/// A chunk that is not due yet is checked again after this time.
const DUE_POLL: Duration = Duration::from_millis(4);
/// After this many checks, the chunk is written anyway. So an idle log gets its spare at 16 MiB per second.
const DUE_POLLS_MAX: u32 = 8;

/// No spare is created if the disk has less free space than this number of segments.
const FREE_SEGMENTS_MIN: u64 = 4;

/// The ready files, and the thread that provides them. Dropping this stops the thread.
#[derive(Debug)]
pub(super) struct Spares {
    shared: Arc<SparesState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct SparesState {
    dir: Arc<Directory>,
    segment_bytes: u64,
    state: Mutex<State>,
    changed: Condvar,
    /// The percentage of the next spare that should be written by now. A new segment does not lower it.
    due_percent: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    ready: Vec<PathBuf>,
    retired: Vec<PathBuf>,
    /// The size of the spare to create if none is ready.
    requested_bytes: Option<u64>,
    busy: bool,
    stop: bool,
    /// The number for the name of the next spare.
    next_number: u64,
}

impl Spares {
    /// Starts the thread. `found` has the number and path of each spare of an earlier process. Up to [`spares_max`] of
    /// the full size are reused, and the others are removed. `retired` are segments that still have to be recycled.
    pub(super) fn start(
        dir: Arc<Directory>,
        segment_bytes: u64,
        found: Vec<(u64, PathBuf)>,
        retired: Vec<PathBuf>,
    ) -> Result<Spares, LogError> {
        let next_number = found.iter().map(|(number, _)| number + 1).max().unwrap_or(1);
        let mut ready = Vec::new();
        let spares_max = spares_max(&dir, segment_bytes);
        for (_, path) in found {
            let right_size = fs::metadata(&path).is_ok_and(|m| m.len() == segment_bytes);
            if right_size && ready.len() < spares_max {
                ready.push(path);
            } else {
                remove_unused(&path);
            }
        }
        let state = State { ready, retired, next_number, ..State::default() };
        let shared = Arc::new(SparesState {
            dir,
            segment_bytes,
            state: Mutex::new(state),
            changed: Condvar::new(),
            due_percent: AtomicU64::new(0),
        });
        let worker = shared.clone();
        let thread = std::thread::Builder::new()
            .name("log-spares".to_owned())
            .spawn(move || worker.run())
            .map_err(|e| LogError::io("start a thread for", shared.dir.path(), e))?;
        Ok(Spares { shared, thread: Some(thread) })
    }

    /// Returns a file to reuse for the next segment, if one is ready. No segment name refers to it
    /// any more, not even after a power failure.
    pub(super) fn take(&self) -> Option<PathBuf> {
        self.shared.state.lock().ready.pop()
    }

    /// Requests a spare, which will be needed soon. It gets `bytes`, or the full size if that is less.
    pub(super) fn request(&self, bytes: u64) {
        let bytes = bytes.min(self.shared.segment_bytes);
        self.shared.state.lock().requested_bytes = Some(bytes);
        self.shared.changed.notify_all();
    }

    /// Sets the pace of the zeros: `used_bytes` of the current segment are written.
    pub(super) fn set_pace(&self, used_bytes: u64, capacity_bytes: u64) {
        let percent = due_percent(used_bytes, capacity_bytes);
        self.shared.due_percent.fetch_max(percent, Ordering::Relaxed);
    }

    /// Recycles segments whose entries were all removed from the log.
    pub(super) fn retire(&self, segments: impl IntoIterator<Item = PathBuf>) {
        self.shared.state.lock().retired.extend(segments);
        self.shared.changed.notify_all();
    }

    /// Waits until the thread has nothing to do. Returns the number of ready spares.
    #[cfg(test)]
    pub(super) fn settle(&self) -> usize {
        let mut state = self.shared.state.lock();
        while state.busy || state.requested_bytes.is_some() || !state.retired.is_empty() {
            self.shared.changed.wait(&mut state);
        }
        state.ready.len()
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.shared.state.lock().stop = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread can be ignored: its only state is files.
            let _ = thread.join();
        }
    }
}

/// How many ready files are kept on this disk.
fn spares_max(dir: &Directory, segment_bytes: u64) -> usize {
    let is_ample = has_free_space(dir, segment_bytes.saturating_mul(AMPLE_SEGMENTS));
    if is_ample { SPARES_MAX } else { SPARES_MAX_ON_SMALL_DISK }
}

/// A disk that reports no size counts as having the space.
fn has_free_space(dir: &Directory, bytes: u64) -> bool {
    DiskSpace::of(dir.path()).is_none_or(|space| space.free_bytes >= bytes)
}

/// A spare is begun when the current segment is half full, and should be complete at seven eighths.
fn due_percent(used_bytes: u64, capacity_bytes: u64) -> u64 {
    let since_half = used_bytes.saturating_sub(capacity_bytes / 2);
    since_half.saturating_mul(100) / (capacity_bytes / 8 * 3).max(1)
}

/// Removes a file that the log does not need. The log also works if the file stays.
pub(super) fn remove_unused(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        let path = path.display();
        tracing::warn!(%error, %path, "raft log: cannot remove an unused file; remove it to free its space");
    }
}

enum Job {
    Recycle(Vec<PathBuf>),
    Fill { number: u64, bytes: u64 },
}

impl SparesState {
    /// The loop of the background thread. A failed job is only logged, because the log also works without spares.
    fn run(&self) {
        while let Some(job) = self.next_job() {
            match job {
                Job::Recycle(segments) => {
                    if let Err(error) = self.recycle(segments) {
                        tracing::warn!(
                            %error,
                            "raft log: cannot recycle old segments; they use disk space until the \
                             next start. Check the disk"
                        );
                    }
                }
                Job::Fill { number, bytes } => {
                    if let Err(error) = self.fill(number, bytes) {
                        tracing::warn!(
                            %error,
                            "raft log: cannot prepare the next segment; writes continue, but may \
                             be slower. Check the disk"
                        );
                    }
                }
            }
        }
    }

    /// Waits for the next job. Returns `None` when the thread must stop. Recycling comes first, because a recycled
    /// segment can make a new spare unnecessary.
    fn next_job(&self) -> Option<Job> {
        let mut state = self.state.lock();
        loop {
            if state.stop {
                return None;
            }
            if !state.retired.is_empty() {
                state.busy = true;
                return Some(Job::Recycle(std::mem::take(&mut state.retired)));
            }
            if let Some(bytes) = state.requested_bytes.take()
                && state.ready.is_empty()
            {
                state.busy = true;
                state.next_number += 1;
                self.due_percent.store(0, Ordering::Relaxed);
                return Some(Job::Fill { number: state.next_number - 1, bytes });
            }
            // Tests wait in `settle` for this sign that the thread is idle.
            state.busy = false;
            self.changed.notify_all();
            self.changed.wait(&mut state);
        }
    }

    /// Turns retired segments of exactly the full size into spares, until enough are ready, and removes the
    /// others. A removed file stays open in `to_free`, so it keeps its space until the directory is synced.
    fn recycle(&self, segments: Vec<PathBuf>) -> Result<(), LogError> {
        let mut renamed = Vec::new();
        let mut to_free = Vec::new();
        let spares_max = spares_max(&self.dir, self.segment_bytes);
        for segment in segments {
            let metadata = fs::metadata(&segment).map_err(|e| LogError::io("stat", &segment, e))?;
            // The segment gets a number for its new name only if it is kept as a spare.
            let number = {
                let mut state = self.state.lock();
                let has_room = state.ready.len() + renamed.len() < spares_max;
                if has_room && metadata.len() == self.segment_bytes {
                    state.next_number += 1;
                    Some(state.next_number - 1)
                } else {
                    None
                }
            };
            if let Some(number) = number {
                let spare = self.dir.spare(number);
                fs::rename(&segment, &spare).map_err(|e| LogError::io("rename", &segment, e))?;
                renamed.push(spare);
            } else {
                let unlinked = large_file::unlink(&segment);
                to_free.push(unlinked.map_err(|e| LogError::io("remove", &segment, e))?);
            }
            self.dir.crash_point(CrashPoint::SegmentGone);
        }
        self.dir.sync()?;
        // The writer may overwrite the spares only now that their new names are on disk.
        self.state.lock().ready.append(&mut renamed);
        // Free the space only now. A power failure before the directory sync could bring the name
        // back, and the segment would then be shorter than before. `give_back` syncs, so it is
        // skipped without fsync; dropping the file then frees the space.
        if self.dir.fsync() {
            to_free.into_iter().for_each(Unlinked::give_back);
        }
        Ok(())
    }

    /// Creates a spare filled with zeros, and adds it to the ready ones. The file has a temporary name until it is
    /// complete, and is removed after an error or if the thread is stopped.
    fn fill(&self, number: u64, bytes: u64) -> Result<(), LogError> {
        let temporary = self.dir.temporary(&format!("spare-{number:016x}"));
        let spare = self.dir.spare(number);
        let created = self.write_zeros(&temporary, bytes).and_then(|is_complete| {
            if is_complete {
                fs::rename(&temporary, &spare)
                    .map_err(|e| LogError::io("rename", &temporary, e))?;
            }
            Ok(is_complete)
        });
        if matches!(created, Ok(true)) {
            self.state.lock().ready.push(spare);
        } else {
            // If the temporary file cannot be removed now, the next start removes it.
            let _ = fs::remove_file(&temporary);
        }
        created.map(drop)
    }

    /// Creates a file of `bytes` zeros. Returns `false` if the thread was stopped before the file was complete.
    fn write_zeros(&self, path: &Path, bytes: u64) -> Result<bool, LogError> {
        let failed = |e| LogError::io("write", path, e);
        // The writer, the checkpoint and clients need the remaining space more than a spare does.
        if !has_free_space(&self.dir, self.segment_bytes.saturating_mul(FREE_SEGMENTS_MIN)) {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        let mut file: File = self.dir.create(path)?;
        let zeros = vec![0; usize::try_from(FILL_CHUNK_BYTES.min(bytes)).unwrap_or(0)];
        let mut left = bytes;
        while left > 0 {
            self.wait_until_due((bytes - left).saturating_mul(100) / bytes);
            if self.state.lock().stop {
                return Ok(false);
            }
            let piece = left.min(zeros.len() as u64);
            file.write_all(zeros.get(..piece as usize).unwrap_or(&zeros)).map_err(failed)?;
            left -= piece;
            // A sync of the log also waits for the pending writes of other files on its file system. Syncing each chunk
            // keeps that wait short, while one large sync at the end would delay client writes.
            self.dir.sync_file(&file, path)?;
        }
        Ok(true)
    }

    /// Pauses while the zeros are ahead of the log. Without syncs, they cannot delay it.
    fn wait_until_due(&self, written_percent: u64) {
        for _ in 0..DUE_POLLS_MAX {
            let is_due = written_percent <= self.due_percent.load(Ordering::Relaxed);
            let has_other_job = !self.state.lock().retired.is_empty();
            if is_due || has_other_job || !self.dir.fsync() {
                return;
            }
            std::thread::sleep(DUE_POLL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_spare_is_due_between_half_and_seven_eighths_of_the_segment() {
        assert_eq!([0, 32, 44, 56].map(|used| due_percent(used, 64)), [0, 0, 50, 100]);
    }

    #[test]
    fn a_disk_with_little_free_space_keeps_fewer_spares() {
        let path = tempfile::tempdir().unwrap();
        let dir = Directory::open(path.path(), true).unwrap();
        let free_bytes = DiskSpace::of(path.path()).unwrap().free_bytes;
        assert_eq!([1, free_bytes].map(|segment_bytes| spares_max(&dir, segment_bytes)), [4, 2]);
    }

    #[test]
    fn an_idle_log_gets_its_spare_slowly() {
        const CHUNKS: u32 = 4;
        let bytes = u64::from(CHUNKS) * FILL_CHUNK_BYTES;
        let path = tempfile::tempdir().unwrap();
        let dir = Arc::new(Directory::open(path.path(), true).unwrap());
        let spares = Spares::start(dir, bytes, Vec::new(), Vec::new()).unwrap();
        let began = Instant::now();
        spares.request(bytes);
        assert_eq!(spares.settle(), 1);
        assert!(began.elapsed() >= (CHUNKS - 1) * DUE_POLLS_MAX * DUE_POLL);
    }
}
