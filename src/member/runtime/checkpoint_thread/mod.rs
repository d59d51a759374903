//! Checkpoints: writes the state in memory to the store in the background.
//!
//! The log holds every acknowledged write. A checkpoint only shortens the replay at the next start, so no request
//! waits for one. Changes are written in large batches, called *deltas*:
//!
//! ```text
//! apply thread ── delta (all changes up to index A) ──▶ checkpoint thread
//!                    versions, to sled or to the version file      │ write
//!                    one batch: last version, leases, head with A  │ write (atomic)
//!                    the store's file                              │ fsync  → A is durable
//! log thread   ◀── truncate to the last snapshot ≤ A − catch-up ──┘
//! ```
//!
//! The [`Store`] is the current checkpoint. A *record* is one stored version of a key. The *head* holds the
//! checkpoint's applied index and revision. The *version file* is an append-only file that takes the versions when
//! they *overflow* the size limit for sled. `shortage` tells other threads about disk space and unwritten changes.
//!
//! When a delta would leave too much compacted data in the checkpoint, the whole state, including the delta, is
//! written to a new checkpoint, and the old one is deleted: see `rewrite`.
//!
//! A *snapshot*, in the sense of `--snapshot-count`, is a delta after which the log is truncated. A snapshot is due
//! after that many entries, or after 256 MiB of entries. At shutdown, the last changes are written too if the
//! versions are in sled, unless they are only remaining TTLs of leases.
//!
//! Invariants:
//! * The head is written in one batch with all data other than versions. After a crash before that batch, the versions
//!   that were added for it are not part of the checkpoint.
//! * Versions removed by compaction stay in the checkpoint, and each start compacts them again,
//!   until the checkpoint is rewritten without them.
//! * The log is truncated only up to entries that a durable checkpoint includes.
//! * The head's index never decreases. Leases are updated in place, so an older head with newer
//!   leases would not match the state at any index.

mod checkpointer;
mod install;
mod layout;
mod replace;
mod retired;
mod rewrite;
mod store;
mod throttle;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use tokio::sync::oneshot;
// The same as std's, except in tests that control time.
use tokio::time::Instant;

pub(crate) use self::checkpointer::{Checkpointer, large_log_id};
pub(crate) use self::install::Installing;
use self::retired::ReclaimPacer;
pub(crate) use self::rewrite::Rewrite;
pub(crate) use self::store::Store;
use super::mailbox::Mailbox;
use super::messages::{ApplyTask, CheckpointReason, CheckpointTask, Flow, LogTask};
use super::shared::MemberHandles;
use super::space::{self, STORE_BYTES_PER_BYTE};
use crate::error::Error;
use crate::log::LogId;
use crate::snapshot::records;
use crate::snapshot::transfer::FillError;
use crate::state::Delta;
use crate::storage::{Generations, SledLimit, StorageError};
use crate::values::KvFile;

/// Backoff before a write to a full disk is retried.
pub const FULL_RETRY: Duration = Duration::from_secs(1);
/// While versions may be read from the files of earlier checkpoints, the thread checks this often
/// whether their space can be freed.
const RETIRED_POLL: Duration = Duration::from_millis(100);
/// After a start, the thread checks the values that the start did not read. It pauses for this time
/// between the steps, which limits the reads to 10 MiB per second.
const VERIFY_PAUSE: Duration = Duration::from_millis(25);
/// The thread checks this often whether any reader has found a damaged value: see `replace`.
/// Otherwise a snapshot for a follower would fail at the same value again and again.
const DAMAGE_POLL: Duration = Duration::from_secs(1);

/// Everything the checkpoint thread works with.
pub struct CheckpointThread {
    /// The current checkpoint.
    pub store: Store,
    /// Creates, switches and deletes checkpoints.
    pub generations: Box<dyn Generations>,
    /// The size above which versions move from sled to the version file. Low disk space reduces the limit.
    pub sled_limit: SledLimit,
    /// When a rewrite last moved the versions from the version file back to sled.
    pub returned_to_sled_at: Option<Instant>,
    /// The member's shared data. While the apply thread runs, this thread only reads the state.
    pub shared: MemberHandles,
    /// The thread's mailbox.
    pub tasks: Receiver<CheckpointTask>,
    /// Tells the log thread which entries it can delete.
    pub log: Sender<LogTask>,
    /// Sends installed snapshots and the disk locations of versions to the apply thread.
    pub apply: Mailbox<ApplyTask>,
    /// What is on disk.
    pub durable: Persisted,
    /// Set while a delta is being written; cleared by this thread.
    pub busy: Arc<AtomicBool>,
    /// The store's directory, for checking the free space; `None` when the store is in memory.
    pub directory: Option<PathBuf>,
    /// [`FULL_RETRY`], or a shorter time in tests.
    pub full_retry: Duration,
    /// Whether compaction removed data since the last rewrite, while the disk was short of space.
    pub has_compacted: bool,
    /// Whether a rewrite sorts old versions by key instead of by revision. Values may compress much better in one
    /// order, so after a rewrite has filled the disk, the retry uses the other order.
    pub sorts_by_key: bool,
    /// `--snapshot-catchup-entries`.
    pub catch_up_entries: u64,
    /// The version files of earlier checkpoints, from which versions may still be read.
    pub retired: Vec<Arc<KvFile>>,
    /// The rewrite in progress. Each turn continues it.
    pub rewrite: Option<Rewrite>,
}

/// Describes the checkpoint and the log on disk. The installation of a snapshot replaces both.
#[derive(Default)]
pub struct Persisted {
    /// The applied index of the checkpoint.
    pub index: u64,
    /// The revision of the checkpoint.
    pub revision: i64,
    /// Size of the checkpoint's data other than key versions (for example leases) at the last
    /// rewrite by this thread, in bytes; 0 before the first.
    pub overhead_bytes: u64,
    /// Snapshots whose entries are still in the log, oldest first. The log is only truncated at one of them.
    pub snapshots: VecDeque<LogId>,
    /// The index of the last snapshot that was installed or taken for [`CheckpointReason::LargeLog`];
    /// after a start, that of [`large_log_id`]. The next snapshot for that reason removes the
    /// entries up to it, however few are left.
    pub large_log_index: u64,
}

impl CheckpointThread {
    /// Runs until told to stop or the store fails.
    pub fn run(mut self) {
        if let Err(error) = self.run_until_stopped() {
            self.shared.fatal.raise("checkpoint", error);
        }
    }

    /// The thread's main loop. Each round completes a snapshot installation if one has begun, checks some stored
    /// versions for damage, and then runs a turn.
    fn run_until_stopped(&mut self) -> Result<(), CheckpointError> {
        let mut pending = PendingWork::default();
        self.rewrite_at_start_if_needed()?;
        loop {
            if let Some(installing) = pending.installing.take()
                && !self.finish_install(installing)
            {
                return Ok(());
            }
            let has_more_to_verify = self.verify_some()?;
            // Wait for a task, but only until the most urgent background work is due.
            let task = match pending.deferred.pop_front() {
                Some(task) => Ok(task),
                None if self.rewrite.is_some() => self.tasks.recv_timeout(Duration::ZERO),
                None if pending.delta.is_some() => self.tasks.recv_timeout(self.full_retry),
                None if has_more_to_verify => self.tasks.recv_timeout(VERIFY_PAUSE),
                None if !self.retired.is_empty() => self.tasks.recv_timeout(RETIRED_POLL),
                None => self.tasks.recv_timeout(DAMAGE_POLL),
            };
            if self.turn(task, &mut pending)? == Flow::Stop {
                return Ok(());
            }
        }
    }

    /// Handles one task or a timeout. Then frees space of retired files (the version files of earlier checkpoints),
    /// tries to write the pending delta, and continues the rewrite in progress.
    pub(crate) fn turn(
        &mut self,
        task: Result<CheckpointTask, RecvTimeoutError>,
        pending: &mut PendingWork,
    ) -> Result<Flow, CheckpointError> {
        match task {
            Ok(CheckpointTask::Write(mut delta, reason)) => {
                self.set_installed_if_ahead_of_log(&mut delta);
                pending.delta = Some(WaitingDelta { delta, reason, since: Instant::now() });
            }
            Ok(CheckpointTask::Rewrite(done)) => {
                // A client has asked for a defragmentation, so the old file's space is freed without throttling.
                pending.pacer.is_urgent = true;
                self.defragment_coalesced(done, &mut pending.deferred)?;
            }
            Ok(CheckpointTask::Install(install)) => {
                // The snapshot makes a rewrite obsolete. Its callers are served after the installation.
                pending
                    .deferred
                    .extend(self.cancel_rewrite().into_iter().map(CheckpointTask::Rewrite));
                match self.begin_install(*install)? {
                    Some(installing) => pending.installing = Some(installing),
                    None => return Ok(Flow::Stop),
                }
            }
            // The member shuts down, and its last changes are written before the thread ends.
            Ok(CheckpointTask::WriteLast) if pending.delta.is_none() => {
                self.cancel_rewrite();
                self.write_last_changes()?;
                return Ok(Flow::Stop);
            }
            // The thread ends without a write. A delta that waits for space is dropped, as the log has its changes.
            Ok(CheckpointTask::Stop | CheckpointTask::WriteLast)
            | Err(RecvTimeoutError::Disconnected) => {
                self.cancel_rewrite();
                return Ok(Flow::Stop);
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
        self.free_retired(&mut pending.pacer);
        if let Some(delta) = &pending.delta
            && self.write(delta)?
        {
            pending.delta = None;
        }
        if let Some(rewrite) = self.rewrite.take() {
            self.continue_rewrite(rewrite)?;
        }
        Ok(Flow::Continue)
    }

    /// Sets the `installed` flag if the delta includes entries that the local log has not synced yet. If a crash
    /// loses those entries, recovery treats the checkpoint as an installed snapshot instead of reporting a damaged
    /// log.
    fn set_installed_if_ahead_of_log(&self, delta: &mut Delta) {
        delta.head.installed = self.shared.published.is_ahead_of_log(delta.head.applied_index);
    }

    /// Serves all queued defragmentation requests with a single rewrite. Other queued tasks are moved to
    /// `deferred`, in order.
    fn defragment_coalesced(
        &mut self,
        first: oneshot::Sender<Result<(), Error>>,
        deferred: &mut VecDeque<CheckpointTask>,
    ) -> Result<(), StorageError> {
        let mut waiting = vec![first];
        deferred.extend(self.tasks.try_iter());
        for task in std::mem::take(deferred) {
            match task {
                CheckpointTask::Rewrite(done) => waiting.push(done),
                other => deferred.push_back(other),
            }
        }
        waiting.retain(|done| !done.is_closed());
        if waiting.is_empty() {
            return Ok(());
        }
        self.defragment(waiting)
    }

    /// Makes a delta durable, and truncates the log if the delta is a snapshot. Returns `false` if the caller must
    /// retry, usually for lack of disk space. No data is lost meanwhile: the log holds the changes, and writes that
    /// need space are rejected.
    fn write(&mut self, waiting: &WaitingDelta) -> Result<bool, StorageError> {
        let WaitingDelta { delta, reason, since } = waiting;
        // Either the checkpoint was rewritten while the delta waited and now includes it, or a
        // snapshot was installed and the log no longer reaches back to the delta.
        let is_superseded = delta.head.applied_index < self.durable.index;
        let delta_bytes = records::new_bytes(delta, self.durable.revision);
        if !is_superseded && !self.try_write_delta(delta, delta_bytes)? {
            // Report a shortage once, and not if the delta only waits for the rewrite of an unusable store.
            let waits_for_rewrite =
                matches!(self.store, Store::Damaged { .. }) && self.rewrite.is_some();
            // `set_checkpoint_waits` returns the previous value of the flag.
            if !waits_for_rewrite && !self.shared.shortage.set_checkpoint_waits(true) {
                tracing::error!(
                    needed_bytes = self.needed_bytes(delta_bytes),
                    "no disk space for the database, rejecting writes that need space; \
                     free space on the disk of --data-dir"
                );
            }
            return Ok(false);
        }
        if self.shared.shortage.set_checkpoint_waits(false) {
            tracing::info!("the database has enough disk space again");
        }
        self.shared.shortage.set_delta_bytes(0);
        // The apply thread may now take the next delta.
        self.busy.store(false, Ordering::Release);
        if !is_superseded {
            self.report_durable(delta, *reason, since.elapsed())?;
        }
        // Every reason other than `Dirty` makes the delta a snapshot. A delta that a rewrite has superseded is
        // durable too. Only a delta from before an installed snapshot is below `large_log_index`, and the log does
        // not have its entries any more.
        let log_id = LogId { index: delta.head.applied_index, term: delta.head.applied_term };
        if *reason != CheckpointReason::Dirty && log_id.index >= self.durable.large_log_index {
            self.truncate_log(log_id, *reason);
        }
        Ok(true)
    }

    /// Appends a delta to the checkpoint, or rewrites the checkpoint including it. Returns whether the delta is
    /// durable. `delta_bytes` is the size of the delta's records that the checkpoint lacks.
    fn try_write_delta(&mut self, delta: &Delta, delta_bytes: u64) -> Result<bool, StorageError> {
        // A complete rewrite includes the delta, so the delta is not written separately.
        let is_rewrite_due = self.is_worth_rewriting(delta_bytes, self.overflows_with(delta))?;
        if is_rewrite_due && self.rewrite_now_or_begin()? {
            return Ok(true);
        }
        // At the sled limit, a rewrite moves all versions to the version file, and includes the delta too.
        if self.move_to_file_at_limit(delta)? {
            return Ok(true);
        }
        let has_space_for = |bytes| self.has_free_space(self.needed_bytes(bytes));
        // The compressed size is expensive to compute, so it is used only if the uncompressed size does not fit.
        let fits = has_space_for(delta_bytes)
            || has_space_for(records::new_stored_bytes(delta, self.durable.revision));
        if fits {
            self.store.try_reopen(self.generations.as_mut());
            if self.store.is_open() {
                return self.append_delta(delta, delta_bytes);
            }
        }
        // The delta cannot be appended. After a compaction, a whole new checkpoint may still fit, and would include
        // the delta. Skip that if it was tried above, or if a rewrite is in progress: that rewrite may not include
        // the delta, which is retried in the next turn.
        if is_rewrite_due || self.rewrite.is_some() {
            return Ok(false);
        }
        self.try_rewrite_now()
    }

    /// Appends a delta to the current checkpoint, and recovers from a full disk or a damaged store. Returns whether
    /// the delta is durable.
    fn append_delta(&mut self, delta: &Delta, delta_bytes: u64) -> Result<bool, StorageError> {
        let overflows = self.overflows_with(delta);
        let Some(storage) = self.store.storage_mut() else { return Ok(false) };
        if overflows {
            // sled has reached its limit, so this delta and later ones go to the version file.
            storage.overflow();
        }
        let began = Instant::now();
        match records::write(storage, delta, self.durable.revision) {
            Ok(written) => {
                if !written.is_empty() {
                    // With their locations on disk, the apply thread can evict these values from memory. If it has
                    // ended, the locations are not needed.
                    let _ = self.apply.send(ApplyTask::Written(written));
                }
                // Rewrites are not measured: they take longer by design and would look like a
                // slow disk.
                let took = began.elapsed().as_secs_f64();
                self.shared.metrics.disk_backend_commit_duration_seconds.observe(took);
                self.durable.index = delta.head.applied_index;
                self.durable.revision = delta.head.revision;
                if let Some(rewrite) = &mut self.rewrite {
                    // The rewrite must copy this delta too, and enlarges its next step accordingly.
                    rewrite.grown_bytes += delta_bytes;
                }
                self.reclaim_if_disk_is_low(delta.dirty.removed)?;
                self.begin_rewrite_after_overflow()?;
                Ok(true)
            }
            Err(error) if error.is_full() => {
                tracing::error!(
                    %error,
                    "the database's disk is full; free space on the disk of --data-dir"
                );
                self.store.close_after_full_disk();
                Ok(false)
            }
            Err(error) if error.is_damage() => {
                // This call tries to replace the damaged store by a rewrite, and has three outcomes.
                self.replace_damaged(&error)?;
                // 1. The checkpoint is small and was rewritten at once. The new one includes the delta.
                if self.durable.index >= delta.head.applied_index {
                    return Ok(true);
                }
                // 2. The rewrite continues in later turns, or has no disk space. The damaged store is closed, so the
                // delta waits until a rewrite has replaced it.
                if !self.store.is_open() {
                    return Ok(false);
                }
                // 3. A rewrite that began before this delta has completed, so the new checkpoint lacks the delta.
                // `try_write_delta` retries it, and may call this function again. That call cannot get here, because
                // any rewrite that begins from now on includes the delta.
                let delta_bytes = records::new_bytes(delta, self.durable.revision);
                self.try_write_delta(delta, delta_bytes)
            }
            Err(error) => Err(error),
        }
    }

    /// Logs that a delta is durable, and updates the metrics.
    fn report_durable(
        &mut self,
        delta: &Delta,
        reason: CheckpointReason,
        took: Duration,
    ) -> Result<(), StorageError> {
        let index = delta.head.applied_index;
        let took = took.as_secs_f64();
        tracing::debug!(
            index,
            ?reason,
            took,
            records = delta.dirty.records.len(),
            "database is durable"
        );
        if let Some(storage) = self.store.storage() {
            self.shared
                .published
                .set_checkpoint_bytes(storage.size_uncompressed()?, storage.size_compressed()?);
        }
        // Every reason other than `Dirty` makes the delta a snapshot.
        if reason != CheckpointReason::Dirty {
            self.shared.metrics.debugging_snap_save_total_duration_seconds.observe(took);
            tracing::info!(snapshot_index = index, "saved snapshot");
        }
        Ok(())
    }

    /// Called when a snapshot is durable. Truncates the log to the newest snapshot that is at least
    /// `catch_up_entries` behind it, so that members slightly behind can still catch up from the
    /// log.
    fn truncate_log(&mut self, snapshot: LogId, reason: CheckpointReason) {
        // A snapshot that the log's size has triggered truncates at least up to the previous such snapshot, even if
        // fewer than `catch_up_entries` remain. For other snapshots, 0 sets no such minimum.
        let previous_large_log_index = match reason {
            CheckpointReason::LargeLog => {
                std::mem::replace(&mut self.durable.large_log_index, snapshot.index)
            }
            _ => 0,
        };
        self.durable.snapshots.push_back(snapshot);
        // A disk that is low on space keeps no entries for members that are behind. They are sent a
        // snapshot.
        let catch_up_entries =
            if self.shared.shortage.is_tight() { 0 } else { self.catch_up_entries };
        let truncate_index_max =
            snapshot.index.saturating_sub(catch_up_entries).max(previous_large_log_index);
        let mut to = None;
        while self
            .durable
            .snapshots
            .front()
            .is_some_and(|oldest| oldest.index <= truncate_index_max)
        {
            to = self.durable.snapshots.pop_front();
        }
        if let Some(to) = to {
            // When the server stops, the log thread may have stopped already.
            let _ = self.log.send(LogTask::Truncate(to));
        }
    }

    /// Free space needed to write this many bytes of records.
    fn needed_bytes(&self, records_bytes: u64) -> u64 {
        let spare_bytes = space::store_spare_bytes(self.reserve_bytes());
        records_bytes.saturating_mul(STORE_BYTES_PER_BYTE).saturating_add(spare_bytes)
    }

    /// The disk space that is kept in reserve at the current data size.
    fn reserve_bytes(&self) -> u64 {
        let data_bytes = self.shared.published.size_bytes();
        space::reserve_bytes_at(self.directory.as_deref(), data_bytes)
    }

    /// Whether the checkpoint's disk has `bytes` free. Also true if the free space is unknown.
    fn has_free_space(&self, bytes: u64) -> bool {
        let free = self.directory.as_deref().and_then(space::free_bytes);
        free.is_none_or(|free| free >= bytes)
    }
}

/// Why the checkpoint thread cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot install the received snapshot: {0}")]
    Install(#[from] FillError),
}

/// Work that continues after the current turn.
#[derive(Default)]
pub(crate) struct PendingWork {
    delta: Option<WaitingDelta>,
    pacer: ReclaimPacer,
    /// Tasks to handle before those still in the mailbox.
    deferred: VecDeque<CheckpointTask>,
    /// An installation in progress. No other task is handled before it is done.
    pub(crate) installing: Option<Installing>,
}

#[cfg(test)]
impl PendingWork {
    pub(crate) fn waits_for_space(&self) -> bool {
        self.delta.is_some()
    }

    /// The next task, if there is one.
    pub(crate) fn next(&mut self, tasks: &Receiver<CheckpointTask>) -> Option<CheckpointTask> {
        self.deferred.pop_front().or_else(|| tasks.try_recv().ok())
    }
}

/// A delta that is being written or waits for space.
struct WaitingDelta {
    delta: Box<Delta>,
    reason: CheckpointReason,
    since: Instant,
}

#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod store_tests;
#[cfg(test)]
mod tests;
