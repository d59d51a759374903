//! The thread that applies committed entries. It is the only writer of the state.
//!
//! In each turn, the thread decodes the queued entries and applies them, holding the write lock for about a
//! millisecond at most. Clients rely on the order of the next steps: first the state becomes visible, then watchers
//! are notified, then proposers get their responses.
//!
//! Between batches, the thread does all other work that changes the state in memory: physical compaction in small
//! steps, eviction of values that are on disk, and taking deltas for the checkpoint.
//!
//! *Physical compaction* removes the versions that a `Compact` command has made obsolete, except those that a reader
//! has *pinned*. A *delta* holds the changes since the previous delta. `resident` is the cache of values that are
//! both in memory and on disk. The *rolling hash* covers the applied entries, and members compare it to detect
//! divergence.
//!
//! While the thread sleeps, the sender of a few short commands applies them itself, which is faster than a wake-up.
//! This is a *quick turn* ([`mailbox`]).

mod install;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

// The same as std's, except in tests that control time.
use tokio::time::Instant;

use super::checkpoint_thread::Checkpointer;
use super::mailbox::{self, Inbox, Mailbox, QUICK_BYTES_MAX, QUICK_ITEMS_MAX, Worker};
use super::messages::{ApplyTask, Flow, RaftInput};
use super::resident::{Resident, VERSIONS_PER_STEP};
use super::shared::MemberHandles;
use super::waiters::Answer;
use super::watch_hub::Feed;
use crate::error::Error;
use crate::invariant::invariant;
use crate::log::{Entry, LogId};
use crate::metrics::Op;
use crate::pb::etcdserverpb::{PutRequest, request_op::Request as Operation};
use crate::pb::kvorumpb::{Command, CommandHeader, command::Request};
use crate::raft;
use crate::snapshot::hashes::{HashJob, HashQueue};
use crate::snapshot::rolling_hashes::At;
use crate::snapshot::state_lock::WriteGuard;
use crate::state::answer::{OpAnswer, TxnAnswer};
use crate::state::protocol::{self, Unknown};
use crate::state::txn::NeededValues;
use crate::state::{Effects, LeaseChange, Outcome, Response, StateMachine, check};
use crate::values;

/// Maximum entries applied per hold of the write lock.
const ENTRIES_PER_LOCK: usize = 256;
/// Maximum time per hold of the write lock, however many entries wait.
const LOCK_HELD_MAX: Duration = Duration::from_millis(1);
/// A quick turn checks the permission for at most this many keys of a lease.
const QUICK_LEASE_KEYS_MAX: usize = 1024;
/// Delay before the applied index is reported to the raft thread, unless raft is waiting for it. Such a report only
/// frees the memory of entries, which is not worth waking two threads for a few writes.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// Entries of this total size, in bytes, are reported at once.
const UNREPORTED_BYTES_MAX: usize = 128 << 10;
/// While a reader still needs versions that are due for removal, the thread checks again after this
/// time, or after `--compaction-sleep-interval` if that is longer.
const PINNED_PAUSE: Duration = Duration::from_millis(10);
/// Maximum pause between the parts of a step of physical compaction, for each key of a part. A whole step
/// can take a millisecond, and other threads may have to wait for it: see [`crate::os::time_slice`].
const PAUSE_PER_KEY_MAX: Duration = Duration::from_micros(4);

/// Limits of physical compaction: `--compaction-batch-limit`, `--compaction-sleep-interval`.
#[derive(Debug, Clone, Copy)]
pub struct CompactionPace {
    /// Maximum keys examined per step.
    pub keys_per_step: usize,
    /// The total of the pauses for each step.
    pub pause: Duration,
}

impl CompactionPace {
    /// Returns the pause after a part of `keys` keys, when earlier parts of the step covered `before` keys.
    ///
    /// A whole step can occupy a processor for a millisecond, while writes and other threads wait. So a step is split
    /// into parts, with a pause after each. The pauses of a step add up to `pause`.
    fn pause_after(self, before: usize, keys: usize) -> Duration {
        let count = |keys: usize| u32::try_from(keys).unwrap_or(u32::MAX);
        // The cap moves most of a long `pause` to the end of the step. So a compaction of less than one step finishes
        // soon, however long `--compaction-sleep-interval` is.
        let per_key = (self.pause / count(self.keys_per_step).max(1)).min(PAUSE_PER_KEY_MAX);
        if before + keys < self.keys_per_step {
            per_key * count(keys)
        } else {
            // The last part of a step gets all of the pause that the earlier parts have not used.
            self.pause.saturating_sub(per_key * count(before))
        }
    }
}

/// Everything the apply thread works with.
pub struct ApplyThread {
    /// The member's shared data. Only this thread writes to the state.
    pub shared: MemberHandles,
    /// The thread's mailbox.
    pub tasks: Inbox<ApplyTask>,
    /// Notified of applied entries.
    pub raft: Mailbox<RaftInput>,
    /// Publishes changes to the watch hub.
    pub feed: Feed,
    /// The log's last index when this member started. Compactions up to there are not hashed again,
    /// as in etcd.
    pub recovered_index: u64,
    /// Queue for hashing compactions.
    pub hashes: HashQueue,
    /// Receives deltas.
    pub checkpointer: Checkpointer,
    /// Evicts values that are on disk from memory.
    pub resident: Resident,
    /// Speed of physical compaction.
    pub pace: CompactionPace,
    /// Applying entries for longer than this logs a warning: `--warning-apply-duration`.
    pub slow_apply: Duration,
}

/// Unfinished work that is carried from one turn to the next.
#[derive(Default)]
struct ApplyProgress {
    /// Committed entries that are not applied yet.
    entries: VecDeque<Entry>,
    /// When the next part of a step of physical compaction is due; `None` when there is nothing to remove.
    compact_at: Option<Instant>,
    /// The physical compaction in progress.
    compaction: Option<PhysicalCompaction>,
    /// The number of changes that compaction has examined in the current step.
    examined: usize,
    /// The number of keys that this turn has changed.
    changed: usize,
    /// The last applied index, if the raft thread does not know it yet, and when to report it.
    unreported_applied: Option<(u64, Instant)>,
    /// The size of the applied entries that the raft thread does not know of.
    unreported_bytes: usize,
}

/// Progress of a physical compaction.
struct PhysicalCompaction {
    began: Instant,
    /// The number of records removed so far.
    records: usize,
}

/// A decoded entry.
struct Decoded {
    entry: LogId,
    /// `None` for an empty entry, such as the one that a new leader appends.
    command: Option<Command>,
    /// Whether the entry also changes raft's configuration, provided that the state machine accepts it.
    is_conf_change: bool,
    /// The size of the entry's data.
    bytes: usize,
}

/// An applied command, with its result and the data for metrics.
struct Applied {
    header: Option<CommandHeader>,
    outcome: Outcome,
    op: Option<Op>,
    took: Duration,
    /// Number of keys changed.
    changed: usize,
}

/// The apply thread with its unfinished work: the [`Worker`] that the mailbox drives.
pub(crate) struct Running {
    thread: ApplyThread,
    progress: ApplyProgress,
}

impl Running {
    /// Handles the waiting work without waiting for more. The simulator calls this instead of
    /// [`ApplyThread::run`]. Returns whether more work waits.
    #[cfg(test)]
    pub(crate) fn simulated_turn(&mut self) -> Result<bool, ApplyError> {
        let Running { thread, progress } = self;
        thread.take_turn(progress)?;
        let more = !progress.entries.is_empty();
        if !more {
            // The real thread would send this report after `REPORT_DELAY`.
            thread.report_applied(progress);
        }
        Ok(more)
    }

    /// Stops the member after an error.
    fn stop_on_error(&self, turn: Result<Flow, ApplyError>) -> Flow {
        turn.unwrap_or_else(|error| {
            self.thread.shared.fatal.raise("apply", error);
            Flow::Stop
        })
    }
}

impl Worker<ApplyTask> for Running {
    fn turn(&mut self) -> Flow {
        let turn = self.thread.take_turn(&mut self.progress);
        self.stop_on_error(turn)
    }

    /// Applies a few cheap entries on the sender's thread. Returns the tasks to the caller if they could block or
    /// take long, or if earlier entries are still queued.
    fn quick_turn(&mut self, tasks: Vec<ApplyTask>) -> Result<Flow, Vec<ApplyTask>> {
        let Running { thread, progress } = self;
        let [ApplyTask::Entries(entries)] = tasks.as_slice() else { return Err(tasks) };
        let Some(mut decoded) = decode_if_quick(entries) else { return Err(tasks) };
        if !progress.entries.is_empty() {
            return Err(tasks);
        }
        let lock = Arc::clone(&thread.shared.state);
        let Some(state) = lock.try_write() else { return Err(tasks) };
        if may_check_many_keys(&state, &decoded) {
            return Err(tasks);
        }
        thread.checkpointer.count(decoded.iter().map(|decoded| decoded.bytes).sum());
        // The entries are few, so the lock needs no time limit. No delta is taken here: if one becomes due, `due_at`
        // reports it, and the mailbox wakes the thread.
        let turn = thread.apply_under_lock(state, Duration::MAX, &mut decoded, progress);
        let turn = turn.map(|()| Flow::Continue);
        Ok(self.stop_on_error(turn))
    }

    /// When the thread needs a turn even if no task arrives; `None` if it can sleep until one does.
    ///
    /// A turn is due now if entries are queued or the value cache is over its memory limit. Otherwise it is due at
    /// the earliest of three timers: for physical compaction, for the next delta, and for the report of the applied
    /// index to the raft thread.
    fn due_at(&self) -> Option<std::time::Instant> {
        let Running { thread, progress } = self;
        let has_work = !progress.entries.is_empty() || thread.resident.is_over_limit();
        let work_at = if has_work { Some(Instant::now()) } else { None };
        let report_at = progress.unreported_applied.map(|(_, due)| due);
        let due = [work_at, progress.compact_at, thread.checkpointer.due_at(), report_at];
        due.into_iter().flatten().min().map(Instant::into_std)
    }
}

impl ApplyThread {
    /// Runs until told to stop, or until an entry cannot be applied. Then all waiting callers get an error.
    pub fn run(self) {
        let waiters = Arc::clone(&self.shared.waiters);
        // `mailbox::run` drops the inbox at its end. The raft thread then sees that this thread has ended, and
        // responds to later proposals itself.
        mailbox::run(&self.tasks.mailbox(), Box::new(self.begin()));
        waiters.fail_all(&Error::Stopped);
    }

    /// Prepares the thread for its first turn.
    pub(crate) fn begin(self) -> Running {
        // The recovered state may hold versions that a compaction had not removed yet.
        let compact_at = Some(Instant::now() + self.pace.pause);
        let progress = ApplyProgress { compact_at, ..ApplyProgress::default() };
        Running { thread: self, progress }
    }

    /// Applies one batch of queued entries, and then does the background work that is due.
    fn take_turn(&mut self, progress: &mut ApplyProgress) -> Result<Flow, ApplyError> {
        let mut flow = Flow::Continue;
        while flow == Flow::Continue
            && progress.entries.len() < ENTRIES_PER_LOCK
            && let Some(task) = self.tasks.next()
        {
            flow = self.handle_task(task, progress);
        }
        let batch = progress.entries.drain(..progress.entries.len().min(ENTRIES_PER_LOCK));
        let decoded = batch.map(|entry| decode(&entry)).collect::<Result<_, _>>()?;
        self.prefetch(&decoded);
        self.apply_all(decoded, progress)?;
        if flow == Flow::Stop {
            return Ok(flow);
        }
        if progress.unreported_applied.is_some_and(|(_, due)| due <= Instant::now()) {
            self.report_applied(progress);
        }
        // Compact even while entries keep coming, because compacted versions take memory. The budget for compaction
        // and eviction grows with the number of changed keys, so that both keep up with any load.
        let budget = VERSIONS_PER_STEP + std::mem::take(&mut progress.changed);
        self.compact(progress, budget);
        self.resident.evict_oldest(&self.shared.state, budget);
        self.shared.metrics.kvorum_value_cache_bytes.set(self.resident.size_bytes());
        self.checkpointer.checkpoint_if_due(&self.shared.state);
        Ok(flow)
    }

    /// Handles one message from the mailbox. Entries are only queued here, and the caller applies them.
    fn handle_task(&mut self, task: ApplyTask, progress: &mut ApplyProgress) -> Flow {
        match task {
            ApplyTask::Entries(entries) => progress.entries.extend(entries),
            // The checkpoint thread has written these versions to disk, so their values may now be evicted.
            ApplyTask::Written(written) => self.resident.add(written),
            // A rewrite of the checkpoint has changed where these versions are stored.
            ApplyTask::Moved(moved) => self.resident.relocate(moved, &self.shared.state),
            ApplyTask::Install(replacement) => {
                // Flush the pending report first: after the installation, its index would be stale.
                self.report_applied(progress);
                self.install(*replacement, progress);
            }
            ApplyTask::Stop => return Flow::Stop,
        }
        Flow::Continue
    }

    /// Applies entries and reports the results. The write lock is released at intervals to let readers in, and a
    /// delta is taken then if one is due.
    fn apply_all(
        &mut self,
        mut decoded: VecDeque<Decoded>,
        progress: &mut ApplyProgress,
    ) -> Result<(), ApplyError> {
        self.checkpointer.count(decoded.iter().map(|decoded| decoded.bytes).sum());
        let lock = Arc::clone(&self.shared.state);
        while !decoded.is_empty() {
            self.apply_under_lock(lock.write(), LOCK_HELD_MAX, &mut decoded, progress)?;
            self.checkpointer.checkpoint_if_due(&lock);
        }
        Ok(())
    }

    /// Reads the values that the commands need into the page cache, so that applying them does not wait for the
    /// disk under the write lock. For example, a comparison of values and a put with `ignore_value` need the current
    /// value of their key.
    fn prefetch(&self, decoded: &VecDeque<Decoded>) {
        let commands = decoded.iter().filter_map(|decoded| decoded.command.as_ref());
        for Command { request, identity, .. } in commands {
            let mut needed = NeededValues::default();
            let Some(request) = request else { continue };
            match request {
                Request::Put(put) => needed.add_put(put),
                Request::Txn(txn) => needed.add_txn(txn),
                _ => {}
            }
            if needed.is_empty() {
                continue;
            }
            let state = self.shared.state.blocking_read();
            // A command without permission will be rejected, so it must not cause disk reads.
            if state.authorize_command(identity.as_ref(), request).is_ok() {
                let kvs = needed.on_disk(state.store());
                drop(state);
                values::prefetch(&kvs);
            }
        }
    }

    /// Applies entries until none are left or the lock has been held for `held_max`. Then releases the lock, and
    /// notifies readers, watchers, proposers and raft, in that order.
    fn apply_under_lock(
        &mut self,
        mut state: WriteGuard<'_>,
        held_max: Duration,
        decoded: &mut VecDeque<Decoded>,
        progress: &mut ApplyProgress,
    ) -> Result<(), ApplyError> {
        let mut effects = Effects::default();
        let mut applied = Vec::with_capacity(decoded.len());
        let mut rolling_hashes = Vec::with_capacity(decoded.len());
        let mut last = LogId::default();
        // The raft thread waits until these entries are applied, so they are reported at once: the empty first entry
        // of a term, a configuration change, and the entries that are replayed at a start.
        let mut raft_is_waiting = false;
        let began = Instant::now();

        let revision_before = state.store().revision();
        let mut held = Duration::ZERO;
        while let Some(Decoded { entry, command, is_conf_change, bytes }) = decoded.pop_front() {
            let next = state.applied().index + 1;
            invariant!(entry.index == next, "entry {next} is applied next, not {}", entry.index);
            last = entry;
            progress.unreported_bytes += bytes;
            raft_is_waiting |=
                is_conf_change || command.is_none() || entry.index <= self.recovered_index;
            let Some(command) = command else {
                state.apply_empty(entry);
                rolling_hashes.push(At { index: entry.index, hash: state.rolling_hash() });
                continue;
            };
            let header = command.header;
            let op = command.request.as_ref().map(Op::from);
            let changes_before = effects.changes.len();
            // Drop the lease's deadline before the revocation is applied. Applying can take long, another member
            // may acknowledge the revocation first, and no renewal may succeed after that.
            if let Some(id) = state.will_revoke(&command) {
                self.shared.leases.apply_changes(&[LeaseChange::Revoked(id)], state.lessor());
            }
            let outcome = state.apply(entry, command, &mut effects);
            if let Err(Error::Unreadable(error)) = outcome {
                // The failure is local: other members can apply the entry, so skipping it would diverge.
                return Err(ApplyError::Unreadable(error));
            }
            rolling_hashes.push(At { index: entry.index, hash: state.rolling_hash() });
            let changed = effects.changes.len() - changes_before;
            if is_conf_change {
                // Raft changes its configuration only if the state machine has accepted the change.
                let input = RaftInput::Changed { index: entry.index, is_accepted: outcome.is_ok() };
                let _ = self.raft.send(input);
            }
            if entry.index <= self.recovered_index {
                // As in etcd, compactions that are replayed at a start are not hashed again.
                effects.compactions.clear();
            }
            // One reading of the clock gives both this command's duration and the time for which the lock is held.
            let elapsed = began.elapsed();
            let took = elapsed.saturating_sub(held);
            held = elapsed;
            applied.push(Applied { header, outcome, op, took, changed });
            if held >= held_max {
                break;
            }
        }
        let revision = state.store().revision();
        self.publish_under_lock(&state, &mut effects);
        drop(state);

        self.shared.rolling_hashes.extend(&rolling_hashes);
        self.shared.published.set_applied(last.index, last.term);
        progress.changed += effects.changes.len();
        self.record_metrics(&applied, &effects, last);
        if effects.has_jumped {
            // A message without changes makes the hub read the history, where it finds its watches compacted.
            self.feed.publish(revision, revision, Arc::default());
        } else if !effects.changes.is_empty() {
            self.feed.publish(revision_before, revision, Arc::from(effects.changes));
        }
        self.warn_if_slow(began.elapsed(), applied.len());
        self.respond_to_proposers(applied, began, progress);
        // Pending proposals of earlier terms can no longer commit, so their proposers may retry.
        self.shared.waiters.overtake(last.term);
        // The report to raft is delayed to cover several batches. A pending report keeps its deadline, so that steady
        // writes cannot postpone it.
        let due = progress.unreported_applied.map_or(began + REPORT_DELAY, |(_, due)| due);
        progress.unreported_applied = Some((last.index, due));
        if raft_is_waiting || progress.unreported_bytes >= UNREPORTED_BYTES_MAX {
            self.report_applied(progress);
        }
        Ok(())
    }

    /// Updates the data that is derived from the state, before readers can see the applied entries.
    fn publish_under_lock(&mut self, state: &WriteGuard<'_>, effects: &mut Effects) {
        self.checkpointer.track_changes(state);
        self.shared.leases.apply_changes(&effects.leases, state.lessor());
        self.shared.published.set_size(state.size_in_use_bytes());
        self.shared.published.set_auth_enabled(state.auth().is_enabled());
        let (before, auth) = (&self.shared.state.outline().auth, state.auth());
        if before.revision() != auth.revision() || before.is_enabled() != auth.is_enabled() {
            // The watches are checked against the outline.
            state.publish();
            self.feed.publish_auth_change();
        }
        // Keepalives are authorized with this summary of each lease's keys, which needs no lock on the state.
        self.shared.lease_keys.note(state, effects);
        if effects.members_changed {
            // The outline is a copy of the state without keys and leases. It is published first, because the tasks
            // that `set_members` wakes read it.
            state.publish();
            self.shared.published.set_members(state);
        }
        for hash in std::mem::take(&mut effects.compactions) {
            if self.hashes.wants(state.store().size_bytes()) {
                // Pin the revision before compaction can remove anything that the hash reads.
                self.hashes.push(HashJob::new(hash, &self.shared.pins));
            }
        }
    }

    fn warn_if_slow(&self, took: Duration, entries: usize) {
        if took >= self.slow_apply {
            self.shared.metrics.server_slow_apply_total.inc();
            tracing::warn!(
                took = ?took,
                expected = ?self.slow_apply,
                entries,
                "apply request took too long"
            );
        }
    }

    /// Reports the applied index to the raft thread, if it has advanced.
    fn report_applied(&self, progress: &mut ApplyProgress) {
        progress.unreported_bytes = 0;
        if let Some((index, _)) = progress.unreported_applied.take() {
            // If the raft thread has ended, it does not need this message.
            let _ = self.raft.send(RaftInput::Applied(index));
        }
    }

    /// Sends each result to its proposer, if that proposer waits on this member, and schedules physical compaction
    /// after a `Compact` command. `began` is the start of the batch, for tracing.
    fn respond_to_proposers(
        &self,
        applied: Vec<Applied>,
        began: Instant,
        progress: &mut ApplyProgress,
    ) {
        for Applied { header, outcome, .. } in applied {
            if matches!(outcome, Ok(Response::Compact(_))) {
                progress.compact_at = Some(Instant::now());
                progress.compaction.get_or_insert_with(PhysicalCompaction::begin);
            }
            if let Some(waiter) = header.and_then(|header| self.shared.waiters.take(&header)) {
                if let Some(trace) = &waiter.trace {
                    // Dropping the span ends it, so it covers the time from `began` until now.
                    drop(trace.stage_since("apply", SystemTime::now() - began.elapsed()));
                }
                waiter.answer(Answer::Applied(outcome));
            }
        }
    }

    /// Updates the metrics of applied commands. As in etcd, puts are counted by key, and deletes by operation.
    fn record_metrics(&self, applied: &[Applied], effects: &Effects, last: LogId) {
        let metrics = &self.shared.metrics;
        metrics.server_proposals_applied_total.set(last.index as i64);

        let (mut puts, mut put_bytes) = (0, 0);
        for change in effects.changes.iter().filter(|change| !change.deleted) {
            puts += 1;
            put_bytes += change.key.len() + change.value_len();
        }
        metrics.mvcc_put_total.inc_by(puts);
        metrics.debugging_mvcc_total_put_size_in_bytes.add(put_bytes as i64);

        let mut deletes = 0;
        for Applied { outcome, op, took, changed, .. } in applied {
            if let Some(op) = *op {
                // As in etcd, a request for a compacted revision counts as a success.
                let success = matches!(outcome, Ok(_) | Err(Error::Compacted));
                metrics.server_apply_duration_seconds.observe(op, success, *took);
                deletes += match outcome {
                    Ok(Response::DeleteRange(_)) => 1,
                    Ok(Response::Txn(answer)) => deletes_in(answer),
                    // Revoking a lease deletes its keys one by one.
                    _ if op == Op::LeaseRevoke => *changed as u64,
                    _ => 0,
                };
            }
            if let Ok(Response::LeaseGrant(response)) = outcome {
                metrics.debugging_lease_granted_total.inc();
                metrics.debugging_lease_ttl_total.observe(response.ttl as f64);
            }
        }
        metrics.mvcc_delete_total.inc_by(deletes);
        let revoked =
            effects.leases.iter().filter(|change| matches!(change, LeaseChange::Revoked(_)));
        metrics.debugging_lease_revoked_total.inc_by(revoked.count() as u64);
    }

    /// Runs the next part of physical compaction, if it is due, and schedules the following one.
    ///
    /// A *step* examines `keys_per_step` changes, and is split into *parts* of up to `budget` changes. Entries are
    /// applied between the parts, so a write does not wait for a whole step.
    fn compact(&mut self, progress: &mut ApplyProgress, budget: usize) {
        if progress.compact_at.is_none_or(|due| due > Instant::now()) {
            return;
        }
        // Compaction waits while a reader has pinned the versions that are next to be removed. The check takes only
        // the read lock, so that it does not block readers.
        if self
            .shared
            .state
            .blocking_read()
            .store()
            .is_compaction_pinned(self.lowest_pinned_revision())
        {
            progress.compact_at = Some(Instant::now() + self.pace.pause.max(PINNED_PAUSE));
            return;
        }
        let began = Instant::now();
        let mut state = self.shared.state.write();
        // The pins are read again, because a reader may have added one before the write lock was taken.
        let lowest_pinned_revision = self.lowest_pinned_revision();
        let removed_before = state.dirty().removed;
        // A part ends with its step at the latest.
        let budget = budget.min(self.pace.keys_per_step - progress.examined);
        let done = state.compact_step(lowest_pinned_revision, budget);
        let removed = state.dirty().removed - removed_before;
        let compact_revision = state.store().compact_revision();
        self.checkpointer.track_changes(&state);
        self.shared.published.set_size(state.size_in_use_bytes());
        drop(state);
        let metrics = &self.shared.metrics;
        metrics
            .debugging_mvcc_db_compaction_pause_duration_milliseconds
            .observe(milliseconds(began.elapsed()));
        metrics.debugging_mvcc_db_compaction_keys_total.inc_by(removed as u64);
        if removed > 0 {
            progress.compaction.get_or_insert_with(PhysicalCompaction::begin).records += removed;
        }
        let pause = self.pace.pause_after(progress.examined, budget);
        progress.compact_at = if done { None } else { Some(Instant::now() + pause) };
        progress.examined += budget;
        if done || progress.examined >= self.pace.keys_per_step {
            // The next part begins a new step.
            progress.examined = 0;
        }
        if done {
            if let Some(PhysicalCompaction { began, records }) = progress.compaction.take() {
                let took = began.elapsed();
                metrics
                    .debugging_mvcc_db_compaction_total_duration_milliseconds
                    .observe(milliseconds(took));
                metrics.debugging_mvcc_db_compaction_last.set(unix_seconds());
                tracing::info!(compact_revision, ?took, records, "finished scheduled compaction");
            }
            // This wakes the requests that wait for physical compaction to finish.
            self.shared.published.removed_below.send_replace(compact_revision);
        }
    }

    /// The lowest pinned revision. Compaction must keep what a reader of that revision needs.
    fn lowest_pinned_revision(&self) -> i64 {
        self.shared.pins.lowest().unwrap_or(i64::MAX)
    }
}

impl PhysicalCompaction {
    fn begin() -> PhysicalCompaction {
        PhysicalCompaction { began: Instant::now(), records: 0 }
    }
}

/// Why a committed entry cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    /// The entry is not a valid command. Its checksum is correct, so another program or a newer version wrote it.
    #[error(
        "entry {index} of the raft log is not a command that this version can decode ({error}); \
         start the version that wrote it, or restore from a snapshot"
    )]
    Corrupt { index: u64, error: Unknown },
    /// The entry needs a value that cannot be read from disk.
    #[error("{0}")]
    Unreadable(String),
}

/// Decodes the command of an entry, if it has one. Fails if this version of kvorum does not understand it.
fn decode(entry: &Entry) -> Result<Decoded, ApplyError> {
    let log_id = LogId { index: entry.index, term: entry.term };
    let is_conf_change = raft::is_change(entry);
    let command = raft::command(entry).map(protocol::decode);
    let command =
        command.transpose().map_err(|error| ApplyError::Corrupt { index: log_id.index, error })?;
    Ok(Decoded { entry: log_id, command, is_conf_change, bytes: entry.data.len() })
}

/// Decodes entries for a quick turn. Returns `None` unless they are few and small, and applying them takes only
/// microseconds and no disk read.
fn decode_if_quick(entries: &[Entry]) -> Option<VecDeque<Decoded>> {
    let is_quick =
        |decoded: &Decoded| match decoded.command.as_ref().map(|command| &command.request) {
            // With `ignore_value`, a put reads the current value, which may be on disk.
            Some(Some(Request::Put(put))) => !put.ignore_value,
            // An empty `range_end` means a single key.
            Some(Some(Request::DeleteRange(delete))) => delete.range_end.is_empty(),
            Some(Some(Request::Txn(txn))) => check::is_txn_quick(txn),
            Some(Some(Request::LeaseGrant(_))) => true,
            _ => false,
        };
    let is_small = entries.len() <= QUICK_ITEMS_MAX
        && entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= QUICK_BYTES_MAX;
    if !is_small {
        return None;
    }
    // An entry that cannot be decoded also gives `None`. The apply thread's own turn then reports the error.
    entries.iter().map(|entry| decode(entry).ok().filter(is_quick)).collect()
}

/// Whether authorizing these commands may be too slow for a quick turn: a put with a lease needs permission for
/// every key of that lease.
fn may_check_many_keys(state: &StateMachine, decoded: &VecDeque<Decoded>) -> bool {
    if !state.auth().is_enabled() {
        return false;
    }
    let is_large = |put: &PutRequest| {
        state.lessor().get(put.lease).is_some_and(|lease| lease.key_count() > QUICK_LEASE_KEYS_MAX)
    };
    let mut requests = decoded.iter().filter_map(|entry| entry.command.as_ref()?.request.as_ref());
    requests.any(|request| match request {
        Request::Put(put) => is_large(put),
        Request::Txn(txn) => txn
            .success
            .iter()
            .chain(&txn.failure)
            .any(|op| matches!(&op.request, Some(Operation::RequestPut(put)) if is_large(put))),
        _ => false,
    })
}

/// Number of delete operations that a transaction carried out.
fn deletes_in(answer: &TxnAnswer) -> u64 {
    let deletes = answer.operations.iter().map(|operation| match operation {
        OpAnswer::Delete(_) => 1,
        OpAnswer::Txn(inner) => deletes_in(inner),
        _ => 0,
    });
    deletes.sum()
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn unix_seconds() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
