//! Rewrites the checkpoint without compacted data: decides when, and writes the whole state to the
//! next checkpoint. The old one stays in use until the new one is complete and durable.
//!
//! A large rewrite takes minutes, and the changes of that time would not fit into memory. So the rewrite runs in
//! steps. Between them, deltas go to the old checkpoint as usual, and the new one catches up at the end.
//!
//! In the version file, versions below the compact revision are sorted by key, in runs of [`RUN_BYTES`]. A rewrite
//! yields the processor often and pauses ([`Throttle`]), to keep the latency of requests low. A defragmentation pauses
//! only once a client has written.
//!
//! A *record* is one stored version of a key, and `kept_bytes` is the size of the records that compaction keeps. The
//! *callers* of a rewrite are the clients that wait for it as a defragmentation. `generations` manages the
//! checkpoints on disk: `switch` makes the new one current, and `discard` deletes all but the current one.

use std::io;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::CheckpointThread;
use super::throttle::{DutyCycle, Throttle};
use crate::error::Error;
use crate::mvcc::record_bytes;
use crate::runtime::space;
use crate::snapshot::records::{self, Records};
use crate::state::Delta;
use crate::storage::{Pace, Storage, StorageError};
use crate::values::RUN_BYTES;

/// Limits the scan that measures the live data for each delta, to a million compacted changes or about 100 ms. If
/// there are more, the checkpoint is rewritten later.
const KEPT_STEPS_MAX: usize = 256;

/// A step writes this fraction of [`space::REWRITE_FLOOR_BYTES`] (an eighth), and twice the deltas since
/// the last step.
const STEP_DIVISOR: u64 = 8;

/// The caller of a defragmentation.
type Caller = oneshot::Sender<Result<(), Error>>;
/// The outer error is fatal. The inner error means too little disk space, and is returned to clients.
type RewriteResult = Result<Result<(), Error>, StorageError>;

/// The result of one step of a rewrite.
#[derive(PartialEq, Eq)]
pub(super) enum RewriteStep {
    Continues,
    Done,
    NoSpace,
}

/// A rewrite in progress.
pub struct Rewrite {
    /// The new checkpoint.
    next: Box<dyn Storage>,
    /// The versions that remain to be copied.
    records: Records,
    /// Everything but the versions (head, leases and so on), as of the last record of `records`.
    metadata: Delta,
    written_bytes: u64,
    /// The size of the deltas since the last step.
    pub(super) grown_bytes: u64,
    /// The free space that was required at the beginning.
    needed_bytes: u64,
    pub(super) duty_cycle: DutyCycle,
    callers: Vec<Caller>,
    began: Instant,
    /// The commit index when it began.
    committed: u64,
}

impl CheckpointThread {
    /// Rewrites the checkpoint if the disk is short of space and most of the checkpoint is
    /// compacted data, also if the checkpoint is too small for a rewrite otherwise.
    /// `removed` is the number of versions that compaction has removed in the delta that was just written.
    pub(super) fn reclaim_if_disk_is_low(&mut self, removed: usize) -> Result<(), StorageError> {
        // The flag outlasts this delta, until a rewrite completes or the disk has enough space.
        self.has_compacted |= removed > 0;
        if !self.has_compacted || self.rewrite.is_some() {
            return Ok(());
        }
        // The disk counts as short of space below twice the reserve.
        if self.has_free_space(self.reserve_bytes().saturating_mul(2)) {
            self.has_compacted = false;
            return Ok(());
        }
        let Some(storage) = self.store.storage() else { return Ok(()) };
        let kept_bytes = records::kept_bytes(&self.shared.state, usize::MAX);
        // The rewrite is worthwhile if the new checkpoint needs less than half the size of the current one.
        if storage.size_uncompressed()? / 2 > self.needed_bytes(kept_bytes) {
            // Without space for the rewrite, the next delta tries again.
            self.rewrite_now_or_begin()?;
        }
        Ok(())
    }

    /// Runs a rewrite to completion: writes the whole state to a new checkpoint, switches to it, and deletes the
    /// old one. The rewrite is rejected if it would leave the log without space. After a rejection or an error, the
    /// old checkpoint stays in use. Returns whether the rewrite is complete.
    pub(super) fn try_rewrite_now(&mut self) -> Result<bool, StorageError> {
        if self.begin_rewrite()?.is_err() {
            return Ok(false);
        }
        while let Some(rewrite) = self.rewrite.take() {
            if self.continue_rewrite(rewrite)? == RewriteStep::Done {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rewrites a small checkpoint synchronously. For a large one, begins a rewrite that later turns continue. Does
    /// nothing without disk space. Returns whether the rewrite is complete.
    pub(super) fn rewrite_now_or_begin(&mut self) -> Result<bool, StorageError> {
        let kept_bytes = records::kept_bytes(&self.shared.state, KEPT_STEPS_MAX);
        // The limit for "small" is the usual minimum size for a rewrite. `None` leaves out its reduction on small
        // disks.
        if kept_bytes > space::rewrite_floor_bytes(None) {
            return self.begin_rewrite().map(|_| false);
        }
        self.try_rewrite_now()
    }

    /// Starts a rewrite or joins the one in progress. The callers get their response when it ends.
    pub(super) fn defragment(&mut self, mut callers: Vec<Caller>) -> Result<(), StorageError> {
        // Restart a rewrite that would not free the space of the last compaction.
        if self.rewrite.as_ref().is_some_and(|rewrite| self.predates_compaction(rewrite)) {
            callers.extend(self.cancel_rewrite());
        }
        let begun = self.begin_rewrite()?;
        let Some(rewrite) = &mut self.rewrite else {
            // The rewrite was rejected for lack of disk space, and `begun` holds that error.
            self.respond(callers, Duration::ZERO, &begun);
            return Ok(());
        };
        rewrite.callers.retain(|caller| !caller.is_closed());
        rewrite.callers.extend(callers);
        self.shared.metrics.disk_defrag_inflight.set(1);
        // The rewrite has already begun, so this call only completes it if the checkpoint is small.
        self.rewrite_now_or_begin().map(drop)
    }

    /// Whether a rewrite began before the last compaction.
    fn predates_compaction(&self, rewrite: &Rewrite) -> bool {
        rewrite.records.compact_revision()
            < self.shared.state.blocking_read().store().compact_revision()
    }

    /// Ends the rewrite in progress, if there is one. Returns the callers that wait for it.
    pub(super) fn cancel_rewrite(&mut self) -> Vec<Caller> {
        let Some(Rewrite { next, callers, .. }) = self.rewrite.take() else { return Vec::new() };
        drop(next);
        self.generations.discard();
        self.shared.metrics.disk_defrag_inflight.set(0);
        callers
    }

    /// Sends the result of a rewrite to the clients that requested a defragmentation.
    fn respond(&self, callers: Vec<Caller>, took: Duration, result: &Result<(), Error>) {
        if !callers.is_empty() {
            self.shared.metrics.disk_defrag_inflight.set(0);
            self.shared.metrics.disk_backend_defrag_duration_seconds.observe(took.as_secs_f64());
        }
        for caller in callers {
            // The caller may have gone.
            let _ = caller.send(result.clone());
        }
    }

    /// Begins a rewrite, unless one is in progress: creates an empty checkpoint, and pins the current state for later
    /// steps to copy. The inner error means too little disk space, and the outer one is fatal.
    pub(super) fn begin_rewrite(&mut self) -> RewriteResult {
        if self.rewrite.is_some() {
            return Ok(Ok(()));
        }
        let kept_bytes = records::kept_bytes(&self.shared.state, usize::MAX);
        let needed_bytes =
            space::new_checkpoint_bytes(self.rewritten_bytes(kept_bytes)?, self.reserve_bytes());
        if !self.has_free_space(needed_bytes) {
            let free_bytes = self.directory.as_deref().and_then(space::free_bytes);
            tracing::debug!(
                needed_bytes,
                free_bytes,
                "not enough disk space to rewrite the database"
            );
            return Ok(Err(no_space(needed_bytes)));
        }
        let began = Instant::now();
        let next = match self.generations.begin(self.next_layout(kept_bytes)) {
            Ok(next) => next,
            Err(error) => return self.abort_rewrite(error, needed_bytes),
        };
        let (metadata, records) = records::snapshot(&self.shared.state, &self.shared.pins);
        self.rewrite = Some(Rewrite {
            next,
            records,
            metadata,
            written_bytes: 0,
            grown_bytes: 0,
            needed_bytes,
            duty_cycle: DutyCycle::Half,
            callers: Vec::new(),
            began,
            committed: self.shared.published.committed(),
        });
        Ok(Ok(()))
    }

    /// Runs one step of the rewrite in progress. If the rewrite ends, responds to its callers.
    pub(super) fn continue_rewrite(
        &mut self,
        mut rewrite: Rewrite,
    ) -> Result<RewriteStep, StorageError> {
        let result = match self.write_step(&mut rewrite) {
            Ok(false) => {
                self.rewrite = Some(rewrite);
                return Ok(RewriteStep::Continues);
            }
            // The new checkpoint is complete, and is already the current one on disk.
            Ok(true) => {
                drop(rewrite.records);
                self.note_next_layout(rewrite.next.usage().layout);
                // Closes the old store, so that its space can be freed.
                self.replace_storage(rewrite.next);
                self.generations.discard();
                self.send_new_locations(rewrite.duty_cycle)?;
                self.has_compacted = false;
                // The next rewrite uses the default order again, even if a full disk has changed it for this one.
                self.sorts_by_key = true;
                Ok(())
            }
            // The unreadable version may have been compacted since the rewrite began, so start over.
            Err(StorageError::Read(_)) if self.predates_compaction(&rewrite) => {
                drop((rewrite.next, rewrite.records));
                self.generations.discard();
                let begun = self.begin_rewrite()?;
                if let Some(retry) = &mut self.rewrite {
                    retry.callers = rewrite.callers;
                    return Ok(RewriteStep::Continues);
                }
                // The new attempt was rejected for lack of disk space, and the callers get that error.
                begun
            }
            Err(error) => {
                drop(rewrite.next);
                self.abort_rewrite(error, rewrite.needed_bytes)?
            }
        };
        self.respond(rewrite.callers, rewrite.began.elapsed(), &result);
        Ok(if result.is_ok() { RewriteStep::Done } else { RewriteStep::NoSpace })
    }

    /// Cleans up after a failed rewrite. A full disk only rejects the rewrite; other errors are fatal.
    fn abort_rewrite(&mut self, error: StorageError, needed_bytes: u64) -> RewriteResult {
        if !error.is_full() {
            // An unreadable version can lead to a repair with a peer's state. The incomplete checkpoint is deleted
            // first, because the repair would keep it as a damaged one.
            if matches!(error, StorageError::Read(_)) {
                self.generations.discard();
            }
            return Err(error);
        }
        self.generations.discard();
        // The next attempt uses the other order (by key or by revision), in which the values may compress better.
        self.sorts_by_key = !self.sorts_by_key;
        tracing::warn!(
            %error,
            "not enough disk space to rewrite the database; compact, delete keys or free space on \
             the disk"
        );
        Ok(Err(no_space(needed_bytes)))
    }

    /// Estimates the disk space for the records of a new checkpoint. The compression ratio is unknown, so the
    /// estimate is capped at their current size on disk, plus unwritten changes. Each step checks the space again.
    fn rewritten_bytes(&self, kept_bytes: u64) -> Result<u64, StorageError> {
        let bytes = space::rewritten_bytes(kept_bytes);
        let Some(storage) = self.store.storage() else { return Ok(bytes) };
        Ok(bytes.min(storage.size_compressed()?.saturating_add(self.shared.shortage.owed_bytes())))
    }

    /// Whether the checkpoint would take much more space than needed after adding a delta of `delta_bytes`. If the
    /// delta `overflows` the sled limit, no minimum size applies, because a rewrite may let the versions stay in
    /// sled.
    pub(super) fn is_worth_rewriting(
        &self,
        delta_bytes: u64,
        overflows: bool,
    ) -> Result<bool, StorageError> {
        let (Some(storage), None) = (self.store.storage(), &self.rewrite) else { return Ok(false) };
        let on_disk_bytes = storage.size_uncompressed()?.saturating_add(delta_bytes);
        let floor_bytes =
            if overflows { 0 } else { space::rewrite_floor_bytes(self.directory.as_deref()) };
        let is_due = |kept_bytes| {
            space::is_rewrite_due(
                on_disk_bytes,
                kept_bytes,
                self.durable.overhead_bytes,
                floor_bytes,
            )
        };
        // Counting the kept bytes takes a scan. If no rewrite is due even with nothing kept, the scan is skipped.
        // Otherwise `KEPT_STEPS_MAX` limits its time.
        if !is_due(0) {
            return Ok(false);
        }
        let kept_bytes = records::kept_bytes(&self.shared.state, KEPT_STEPS_MAX);
        let is_worth_it = is_due(kept_bytes);
        if is_worth_it {
            tracing::debug!(
                on_disk_bytes,
                kept_bytes,
                "the database takes too much space, rewriting it"
            );
        }
        Ok(is_worth_it)
    }

    /// Writes more records. After the last one, completes the new checkpoint, switches to it and returns
    /// `true`.
    fn write_step(&mut self, rewrite: &mut Rewrite) -> Result<bool, StorageError> {
        let is_complete = self.copy_records(rewrite)?;
        if is_complete {
            self.commit_rewrite(rewrite)?;
        }
        Ok(is_complete)
    }

    /// Copies one step's share of the records to the new checkpoint. Returns whether all records are copied.
    fn copy_records(&self, rewrite: &mut Rewrite) -> Result<bool, StorageError> {
        let duty_cycle = rewrite.duty_cycle;
        let pace = self.pace_of(rewrite);
        let committed = rewrite.committed;
        let Rewrite { next, records, metadata, written_bytes, grown_bytes, .. } = rewrite;
        // Clients may have used the space that was free at the beginning. The log must keep some.
        if *written_bytes > 0
            && !self.has_free_space(space::log_spare_bytes(self.reserve_bytes()) + 2 * *grown_bytes)
        {
            let dir = self.directory.clone().unwrap_or_default();
            return Err(StorageError::io(&dir, "rewrite it", io::ErrorKind::StorageFull.into()));
        }
        // `grown_bytes` is the size of the deltas since the last step. If they take the new checkpoint over the sled
        // limit, its further versions go to the version file.
        if self.current_sled_limit().is_exceeded(next.usage(), *grown_bytes) {
            next.overflow();
        }
        // Copy faster than the deltas add data, so that the rewrite ends under any load.
        let step_bytes =
            space::rewrite_floor_bytes(None) / STEP_DIVISOR + 2 * std::mem::take(grown_bytes);
        let end_bytes = *written_bytes + step_bytes;
        // While few changes wait and the disks have space, the rewrite yields the processor to delay requests less.
        records.yields = self.shared.shortage.has_time_to_spare();
        next.set_pace(pace);
        let mut throttle = Throttle::begin(duty_cycle, records.yielded());
        // A write can arrive during the step.
        let is_alone = || pace == Pace::Full && self.shared.published.committed() == committed;
        let skips_pause = || is_alone() || self.has_waiting_work();

        // Phase 1 copies the versions below the compact revision, in runs that are sorted by key. A step writes as many
        // whole runs as fit into its budget, and at least one. Without `sorts_by_key`, phase 2 copies these too.
        let run_bytes = RUN_BYTES.min(step_bytes as usize).max(1);
        let mut runs_left = (step_bytes as usize / run_bytes).max(1);
        let mut has_more_runs = self.sorts_by_key;
        while has_more_runs && runs_left > 0 {
            runs_left -= 1;
            has_more_runs =
                records.append_run(next.as_mut(), run_bytes, &mut |kv_len, yielded| {
                    *written_bytes += record_bytes(kv_len);
                    throttle.add_and_pause(kv_len, yielded, skips_pause);
                })?;
        }
        if has_more_runs {
            // The unused budget goes to the next step. It is halved here, because that step doubles `grown_bytes`.
            *grown_bytes = end_bytes.saturating_sub(*written_bytes) / 2;
        }

        // Phase 2 begins after the last run, and copies the remaining versions in revision order. The iterator ends
        // when the step's budget is used up, or when the new checkpoint has caught up with the old one.
        let mut is_complete = false;
        let mut step = std::iter::from_fn(|| {
            while !has_more_runs && *written_bytes <= end_bytes && !is_complete {
                if let Some(record) = records.next() {
                    let (_, _, kv) = &record;
                    let kv_len = kv.len();
                    *written_bytes += record_bytes(kv_len);
                    throttle.add_and_pause(kv_len, records.yielded(), skips_pause);
                    return Some(record);
                }
                // The log may be truncated up to the old checkpoint, so the new one must reach as far.
                is_complete = metadata.head.applied_index >= self.durable.index;
                if !is_complete {
                    // This extends `records` to the current state, and returns the metadata of that state.
                    *metadata = records.catch_up();
                }
            }
            None
        });
        records::append(next.as_mut(), &mut step)?;
        next.set_pace(Pace::Usual);
        // The iterator cannot return a read error, so it stores the error instead.
        if let Some(error) = records.error.take() {
            return Err(error.into());
        }
        Ok(is_complete)
    }

    /// The pace of the next step. Pauses and small syncs keep the disk free for writes, so a defragmentation needs
    /// neither until a client writes. It still yields the processor to reads.
    pub(super) fn pace_of(&self, rewrite: &Rewrite) -> Pace {
        let is_awaited = !rewrite.callers.is_empty();
        if is_awaited && self.shared.published.committed() == rewrite.committed {
            Pace::Full
        } else if !is_awaited && self.shared.shortage.has_time_to_spare() {
            Pace::Gentle
        } else {
            Pace::Usual
        }
    }

    /// Whether a delta is late or the member stops. The thread then makes no pauses.
    pub(super) fn has_waiting_work(&self) -> bool {
        self.shared.shortage.is_next_delta_late() || *self.shared.published.stopped.borrow()
    }

    /// Writes the metadata to the new checkpoint, and durably makes that checkpoint the current one.
    fn commit_rewrite(&mut self, rewrite: &mut Rewrite) -> Result<(), StorageError> {
        let Rewrite { next, metadata, written_bytes, .. } = rewrite;
        // The state may include entries that the log has not synced. If a crash loses them, this flag makes recovery
        // treat the checkpoint as an installed snapshot.
        self.set_installed_if_ahead_of_log(metadata);
        records::fill(next.as_mut(), metadata)?;
        let size_bytes = next.size_uncompressed()?;
        let stored_bytes = next.size_compressed()?;
        // Nothing may fail after this: the caller would go on with the old checkpoint.
        self.generations.switch()?;
        self.shared.published.set_checkpoint_bytes(size_bytes, stored_bytes);
        // Another rewrite would not free the space beyond the records, so `is_worth_rewriting` counts it as needed.
        self.durable.overhead_bytes =
            size_bytes.saturating_sub(space::rewritten_bytes(*written_bytes));
        self.durable.index = metadata.head.applied_index;
        self.durable.revision = metadata.head.revision;
        let layout = next.usage().layout;
        tracing::info!(applied_index = self.durable.index, ?layout, "rewrote the database");
        Ok(())
    }
}

fn no_space(needed_bytes: u64) -> Error {
    Error::DiskFull(format!(
        "a new database beside the present one needs {needed_bytes} bytes of free disk space. \
         Compact, delete keys or free space on the disk, and try again"
    ))
}
