//! The apply thread's part of checkpoints: decides when to take a delta. Takes the next one only
//! after the checkpoint thread has written the previous one.
//!
//! A *delta* holds the changes since the previous delta; until it is taken, those changes are *dirty*. A *snapshot*
//! is a delta after which the log is truncated, which is the case for every `CheckpointReason` other than `Dirty`.
//! `busy` is set here when a delta is sent, and the checkpoint thread clears it when that delta is durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

// The same as std's, except in tests that control time.
use tokio::time::Instant;

use crate::log::LogId;
use crate::runtime::messages::{CheckpointReason, CheckpointTask};
use crate::runtime::space::Shortage;
use crate::snapshot::state_lock::StateLock;
use crate::state::StateMachine;

/// Maximum age of changes before a checkpoint of them starts.
const DIRTY_AGE_MAX: Duration = Duration::from_secs(1);
/// Changes of this size are written without waiting for that age.
const DIRTY_BYTES_SOON: usize = 4 * 1024 * 1024;
/// Entries of this total size trigger a snapshot before `--snapshot-count` does, because a start verifies the whole
/// log. The log is truncated to where this limit was last reached; a start keeps the newest 256 MiB.
/// `--snapshot-catchup-entries` or a full disk may leave less.
const SNAPSHOT_BYTES: usize = 256 * 1024 * 1024;
/// While there are changes, the apply thread checks this often whether a delta has become due
/// because a disk is low on space.
const SHORTAGE_POLL: Duration = Duration::from_millis(100);
/// While a delta is due but the previous one is still being written, the apply thread checks again
/// after this time.
const BUSY_RETRY: Duration = Duration::from_millis(10);

/// Where the first snapshot after a start truncates a large log: the newest entry that is followed by at least
/// `SNAPSHOT_BYTES` of entries, or `None` if the log is smaller. `applied` yields the applied entries with their
/// sizes, oldest first.
pub(crate) fn large_log_id(
    applied: impl DoubleEndedIterator<Item = (LogId, usize)>,
) -> Option<LogId> {
    let mut kept_bytes = 0;
    for (log_id, bytes) in applied.rev() {
        if kept_bytes >= SNAPSHOT_BYTES {
            return Some(log_id);
        }
        kept_bytes += bytes;
    }
    None
}

/// Decides when a delta is due, and sends it to the checkpoint thread.
pub struct Checkpointer {
    tasks: Sender<CheckpointTask>,
    busy: Arc<AtomicBool>,
    snapshot_count: u64,
    /// Applied index of the last delta that was a snapshot.
    snapshot_index: u64,
    applied_index: u64,
    /// Size of the records that have changed since the last delta.
    dirty_bytes: usize,
    /// Size of the deltas since the last snapshot. With `dirty_bytes`, it estimates how much the log has grown, so that
    /// a disk that is low on space gets an earlier snapshot.
    delta_bytes: usize,
    /// Size of the applied entries since the last [`CheckpointReason::LargeLog`].
    entry_bytes: usize,
    /// Time of the first change since the last delta.
    dirty_since: Option<Instant>,
    shortage: Arc<Shortage>,
}

impl Checkpointer {
    /// `snapshot_index` is the index of the last snapshot, as far as known. `applied_index` is the
    /// recovered index. `busy` and `shortage` are shared with the checkpoint thread.
    pub(crate) fn new(
        tasks: Sender<CheckpointTask>,
        busy: Arc<AtomicBool>,
        shortage: Arc<Shortage>,
        snapshot_count: u64,
        snapshot_index: u64,
        applied_index: u64,
    ) -> Checkpointer {
        Checkpointer {
            tasks,
            busy,
            shortage,
            snapshot_count,
            snapshot_index,
            applied_index,
            dirty_bytes: 0,
            delta_bytes: 0,
            entry_bytes: 0,
            dirty_since: None,
        }
    }

    /// Records the applied index, and the size and age of the dirty changes, which decide when a delta is due.
    pub(crate) fn track_changes(&mut self, state: &StateMachine) {
        let dirty = state.dirty();
        self.applied_index = state.applied().index;
        self.dirty_bytes = dirty.records_bytes;
        self.shortage.set_dirty_bytes(dirty.records_bytes);
        if !dirty.is_empty() && self.dirty_since.is_none() {
            self.dirty_since = Some(Instant::now());
        }
    }

    /// Adds applied entries to the size of the log. Entries that change nothing and recovered entries count too.
    pub(crate) fn count(&mut self, entry_bytes: usize) {
        self.entry_bytes += entry_bytes;
    }

    /// When to call [`Checkpointer::checkpoint_if_due`] again if nothing else happens. `None` if no delta is due and
    /// nothing has changed since the last one.
    pub(crate) fn due_at(&self) -> Option<Instant> {
        let due = if self.reason_now().is_some() {
            Instant::now()
        } else {
            // The changes become due by age. Low disk space can make them due earlier without waking the apply
            // thread, so that thread polls.
            (self.dirty_since? + DIRTY_AGE_MAX).min(Instant::now() + SHORTAGE_POLL)
        };
        // No delta can be taken while the previous one is being written. The delay keeps the apply thread from
        // spinning until then.
        Some(if self.busy.load(Ordering::Acquire) {
            due.max(Instant::now() + BUSY_RETRY)
        } else {
            due
        })
    }

    /// Takes a delta and sends it to the checkpoint thread if one is due and the previous one is
    /// written.
    pub(crate) fn checkpoint_if_due(&mut self, state: &StateLock) {
        let is_old = self.dirty_since.is_some_and(|since| since.elapsed() >= DIRTY_AGE_MAX);
        let reason = match self.reason_now() {
            Some(reason) => reason,
            None if is_old => CheckpointReason::Dirty,
            None => return,
        };
        // If the flag was already set, the previous delta is not durable yet. `due_at` then schedules a retry.
        if self.busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let delta = Box::new(state.write().take_delta());
        // Only a `LargeLog` snapshot limits the log's size. Other snapshots usually keep `--snapshot-catchup-entries`
        // entries, however large those are, so they must not restart the count.
        if reason == CheckpointReason::LargeLog {
            self.entry_bytes = 0;
        }
        if reason != CheckpointReason::Dirty {
            tracing::info!(
                snapshot_index = self.snapshot_index,
                applied_index = delta.head.applied_index,
                snapshot_count = self.snapshot_count,
                "triggering snapshot"
            );
            self.snapshot_index = delta.head.applied_index;
            self.delta_bytes = 0;
        } else {
            // This delta does not truncate the log, so `reason_now` keeps counting its changes as growth of the log.
            self.delta_bytes = self.delta_bytes.saturating_add(delta.dirty.records_bytes);
        }
        // The bytes move from the dirty changes to the delta, and count as unwritten until that is durable.
        self.shortage.set_delta_bytes(delta.dirty.records_bytes);
        self.shortage.set_dirty_bytes(0);
        self.dirty_bytes = 0;
        self.dirty_since = None;
        // The checkpoint thread ends only when told to, or after it reported a fatal error.
        let _ = self.tasks.send(CheckpointTask::Write(delta, reason));
    }

    /// Resets the counters after the state was replaced. Its checkpoint is durable, and counts as a snapshot.
    pub(crate) fn on_snapshot_installed(&mut self, state: &StateMachine) {
        self.snapshot_index = state.applied().index;
        self.entry_bytes = 0;
        self.delta_bytes = 0;
        self.dirty_since = None;
        self.track_changes(state);
    }

    /// The reason for a delta that is due by size or entry count, regardless of the age of the changes.
    fn reason_now(&self) -> Option<CheckpointReason> {
        // The changes since the last snapshot estimate the log's growth, which low disk space limits.
        let log_bytes = self.delta_bytes.saturating_add(self.dirty_bytes);
        if self.entry_bytes > SNAPSHOT_BYTES {
            Some(CheckpointReason::LargeLog)
        } else if self.applied_index.saturating_sub(self.snapshot_index) > self.snapshot_count
            || self.shortage.is_log_too_long(log_bytes)
        {
            Some(CheckpointReason::Snapshot)
        } else if self.dirty_bytes >= DIRTY_BYTES_SOON {
            Some(CheckpointReason::Dirty)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_with_a_large_log_keeps_entries_for_followers() {
        let index = |count| {
            let entries = (1..=count).map(|index| (LogId { index, term: 1 }, SNAPSHOT_BYTES / 4));
            large_log_id(entries).map(|log_id| log_id.index)
        };
        assert_eq!([0, 4, 5, 9].map(index), [None, None, Some(1), Some(5)]);
    }

    #[test]
    fn few_large_entries_cause_a_snapshot() {
        let (tasks, _) = std::sync::mpsc::channel();
        let mut checkpointer =
            Checkpointer::new(tasks, Arc::default(), Arc::default(), 10_000, 0, 300);
        checkpointer.count(SNAPSHOT_BYTES);
        assert_eq!(checkpointer.reason_now(), None);
        checkpointer.count(1);
        assert_eq!(checkpointer.reason_now(), Some(CheckpointReason::LargeLog));
    }
}
