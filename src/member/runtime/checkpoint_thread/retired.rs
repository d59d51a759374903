//! The version files of earlier checkpoints.
//!
//! The state refers to versions in the checkpoint's version file. When another checkpoint replaces the current one,
//! the old file is *retired*: unlinked, but still open and read.
//!
//! ```text
//! 1  switch to the new checkpoint     versions are read from the old file
//! 2  tell the apply thread the new locations, in revision order, or the values that are now in sled
//! 3  nothing refers to the old file   its space is freed, in steps
//! ```
//!
//! Versions that were compacted are not in the new file. They refer to the old one until they are
//! removed from the state.
//!
//! Each truncation step delays concurrent writes. So while clients write and the space is not needed, a long pause
//! follows each step ([`ReclaimPacer`]).
//!
//! A file that still has a name is only closed. It may be a hard link of the operator, or the hidden name
//! that NFS and FUSE give a removed file until it is closed.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::CheckpointThread;
use super::throttle::{DutyCycle, Throttle};
use crate::os::large_file;
use crate::os::time_slice::TimeSlice;
use crate::runtime::messages::ApplyTask;
use crate::runtime::resident::{Moved, VERSIONS_PER_STEP, Waiting};
use crate::snapshot::records::{self, RecoverError};
use crate::storage::{Storage, StorageError};

/// Maximum messages with new locations that are in flight to the apply thread.
const MOVED_WAITING_MAX: usize = 4;
/// Poll interval while that limit is reached.
const MOVED_POLL: Duration = Duration::from_millis(1);
/// A turn frees space for this long. The next one continues, so that deltas need not wait.
const FREEING_MAX: Duration = Duration::from_millis(100);
/// Ratio of a pause to the preceding step, so that only 1% of the writes coincide with a step.
const PAUSE_FACTOR: u32 = 100;
/// Limit of a pause. Clients also count as writing for this time after their last write.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Paces the truncation of retired files.
#[derive(Default)]
pub(super) struct ReclaimPacer {
    /// Whether the space is needed now, for a defragmentation or a snapshot from the leader.
    pub(super) is_urgent: bool,
    /// The last commit index that was seen, and since when.
    committed: Option<(u64, Instant)>,
    paused_until: Option<Instant>,
}

impl ReclaimPacer {
    /// Creates a pacer that never pauses.
    pub(super) fn urgent() -> ReclaimPacer {
        ReclaimPacer { is_urgent: true, ..ReclaimPacer::default() }
    }

    /// Records the commit index, and returns whether it has changed within [`PAUSE_MAX`].
    fn has_writes(&mut self, committed: u64, now: Instant) -> bool {
        let changed_at = match self.committed {
            Some((seen, since)) if seen == committed => since,
            _ => now,
        };
        self.committed = Some((committed, changed_at));
        now < changed_at + PAUSE_MAX
    }

    /// Truncates `file` in steps until the deadline `until`. If `is_throttled`, does one step, or none during the
    /// pause that follows each step. Returns whether data is left.
    fn free(&mut self, file: &File, is_throttled: bool, until: Instant) -> io::Result<bool> {
        let began = Instant::now();
        if is_throttled && self.paused_until.is_some_and(|pause_end| began < pause_end) {
            return Ok(true);
        }
        let mut has_more = large_file::shrink(file)?;
        self.paused_until = Some(Instant::now() + (began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX));
        while has_more && !is_throttled && Instant::now() < until {
            has_more = large_file::shrink(file)?;
        }
        Ok(has_more)
    }
}

impl CheckpointThread {
    /// Replaces the open store with `next`, and retires the old version file.
    pub(super) fn replace_storage(&mut self, next: Box<dyn Storage>) {
        self.retired.extend(self.store.replace(next));
    }

    /// Tells the apply thread where the versions are in the new checkpoint, so that the state stops referring to the
    /// retired file.
    pub(super) fn send_new_locations(&self, duty_cycle: DutyCycle) -> Result<(), StorageError> {
        let Some(storage) = self.store.storage() else { return Ok(()) };
        // `kv_file` is the new checkpoint's version file, and that of the old checkpoint would be in `retired`.
        if self.retired.is_empty() && storage.kv_file().is_none() {
            // Both checkpoints have all versions in sled. Such versions always stay in memory too, so the state has no
            // location to update.
            return Ok(());
        }
        // This counts the batches that the apply thread has yet to handle. Each batch holds a `Waiting` guard, which
        // decrements the count when it is dropped.
        let waiting = Arc::new(AtomicUsize::new(0));
        let mut versions = Vec::new();
        let mut is_first = true;
        // Sends a batch, with backpressure from the apply thread. Breaks if the member stops.
        let mut send = |versions: Vec<_>| {
            let moved = Moved { versions, is_first, waiting: Waiting::new(&waiting) };
            is_first = false;
            let sent = self.apply.send(ApplyTask::Moved(moved));
            while sent.is_ok() && waiting.load(Ordering::Acquire) >= MOVED_WAITING_MAX {
                if *self.shared.published.stopped.borrow() {
                    return ControlFlow::Break(());
                }
                thread::sleep(MOVED_POLL);
            }
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let mut slice = TimeSlice::begin();
        let mut throttle = Throttle::begin(duty_cycle, slice.yielded());
        let read = records::places(storage, &mut |key, revision, kv| {
            if self.shared.shortage.has_time_to_spare() {
                slice.yield_if_over();
            }
            // Other rewrites can have any size, and a client may wait for their end.
            if duty_cycle == DutyCycle::Quarter {
                throttle.add_and_pause(kv.len(), slice.yielded(), || self.has_waiting_work());
            }
            versions.push((Box::from(key), revision, kv));
            if versions.len() < VERSIONS_PER_STEP {
                return ControlFlow::Continue(());
            }
            send(std::mem::take(&mut versions))
        });
        // The remaining versions are sent even if there are none, because this may be the only batch. The apply thread
        // needs a batch with `is_first` to forget the locations in the old checkpoint.
        let _ = send(versions);
        match read {
            Ok(()) => Ok(()),
            Err(RecoverError::Storage(error)) => Err(error),
            Err(error @ (RecoverError::Record { .. } | RecoverError::Later(_))) => {
                let dir = self.directory.clone().unwrap_or_default();
                Err(StorageError::Damaged { dir, detail: error.to_string() })
            }
        }
    }

    /// Frees the space of version files that nothing refers to any more. Returns whether the next call can
    /// free more.
    pub(super) fn free_retired(&mut self, pacer: &mut ReclaimPacer) -> bool {
        if self.retired.is_empty() {
            // A defragmentation stays urgent during its rewrite, which has yet to retire the old file.
            if self.rewrite.is_none() {
                pacer.is_urgent = false;
            }
            return false;
        }
        let now = Instant::now();
        let held_bytes: u64 = self.retired.iter().flat_map(|file| file.file().size_bytes()).sum();
        // Throttling protects the latency of writes, but takes minutes. So it is used only while clients write and
        // nothing waits: no defragmentation, rewrite, second retired file or backlog of changes. The disk must also
        // have enough space for the next rewrite and for other programs meanwhile.
        let is_throttled = pacer.has_writes(self.shared.published.committed(), now)
            && !pacer.is_urgent
            && self.rewrite.is_none()
            && self.retired.len() == 1
            && self.shared.shortage.has_time_to_spare()
            && self
                .has_free_space(self.needed_bytes(self.shared.published.size_bytes() + held_bytes));
        let count_before = self.retired.len();
        self.retired.retain(|file| {
            // Any reference besides this list's means that the file may still be read.
            if Arc::strong_count(file) > 1 {
                return true;
            }
            let Some(file) = file.file().on_disk() else {
                // A simulated file is emptied too, so that a reader that was overlooked fails.
                let _ = file.file().set_len(0);
                return false;
            };
            // A file that is still linked, or cannot be truncated, is just closed.
            let is_unlinked = file.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
            is_unlinked && pacer.free(file, is_throttled, now + FREEING_MAX).unwrap_or(false)
        });
        // An open file may have prevented the removal of its directory, so retry. During a rewrite, `discard` would
        // delete the new checkpoint; the end of the rewrite cleans up instead.
        if self.retired.len() < count_before && self.rewrite.is_none() {
            self.generations.discard();
        }
        // A file that only this list refers to still has data to free.
        self.retired.iter().any(|file| Arc::strong_count(file) == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_count_as_writing_for_a_while_after_a_commit() {
        let (mut pacer, start) = (ReclaimPacer::default(), Instant::now());
        for (committed, ms, has_writes) in
            [(5, 0, true), (5, 999, true), (5, 1000, false), (6, 5000, true), (6, 6000, false)]
        {
            let now = start + Duration::from_millis(ms);
            assert_eq!(pacer.has_writes(committed, now), has_writes, "at {ms} ms");
        }
    }

    #[test]
    fn a_pause_holds_only_while_pauses_are_wanted() {
        let (mut pacer, file) = (ReclaimPacer::default(), tempfile::tempfile().unwrap());
        let later = Instant::now() + Duration::from_secs(3600);
        let mib = || file.metadata().unwrap().len() >> 20;
        file.set_len(20 << 20).unwrap();
        assert!(pacer.free(&file, true, later).unwrap());
        assert_eq!(mib(), 16, "one step");
        pacer.paused_until.replace(later).expect("a pause follows");
        assert!(pacer.free(&file, true, later).unwrap());
        assert_eq!(mib(), 16);
        assert!(!pacer.free(&file, false, later).unwrap());
        assert_eq!(mib(), 0);
    }
}
