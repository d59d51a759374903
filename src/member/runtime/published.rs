//! The progress of the raft and apply threads, for all other parts.
//!
//! Plain numbers can be read at any time. Callers that wait can subscribe to the role (is there a
//! leader?), the applied index, and the end of the raft thread.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::os::boot_clock::BootClock;
use crate::pb::kvorumpb::FollowerLag;
use crate::raft::{Progress, Role};
use crate::state::StateMachine;

/// See the module documentation. Each value has one writer: the raft thread writes `role`, `role_changed_at`,
/// `committed`, `logged`, `last_removed`, `lone_leader`, `confirmed`, `progress`, `commit_wait` and `stopped`; the apply
/// thread writes `applied`, `applied_term`, `members`, `removed_below`, `size_bytes`, `learner`, `removed` and
/// `auth_enabled`; the checkpoint thread writes `checkpoint_bytes` and `checkpoint_stored_bytes`; `lag_watch` writes
/// `lags`; and the engine writes `caught_up`.
#[derive(Debug)]
pub struct Published {
    /// The current leader, as far as this member knows.
    pub role: watch::Sender<Role>,
    /// When `role` last changed.
    role_changed_at: Mutex<Option<Instant>>,
    /// The highest index whose entry is applied and visible.
    pub applied: watch::Sender<u64>,
    /// The highest compact revision up to which physical compaction is complete; -1 before the
    /// first.
    pub removed_below: watch::Sender<i64>,
    /// Counts membership changes; increased when a change is applied and visible.
    pub members: watch::Sender<u64>,
    /// Whether the raft thread has ended. Then nothing more is committed or confirmed.
    pub stopped: watch::Sender<bool>,
    /// The replication progress of each member at the last tick; empty unless this member leads.
    pub progress: watch::Sender<Vec<Progress>>,
    /// How far the other members are behind; empty unless this member leads.
    pub lags: watch::Sender<Vec<FollowerLag>>,
    /// Size of the checkpoint without compression, as of its last write.
    pub checkpoint_bytes: watch::Sender<u64>,
    /// Size of the checkpoint on disk.
    checkpoint_stored_bytes: AtomicU64,
    applied_term: AtomicU64,
    // These three change with every write. Nobody waits for them, and an atomic takes no lock.
    committed: AtomicU64,
    /// The last committed index that is on this member's disk.
    logged: AtomicU64,
    size_bytes: AtomicU64,
    last_removed: AtomicU64,
    lone_leader: AtomicBool,
    boot_clock: BootClock,
    /// When leadership was last confirmed, by `boot_clock`.
    confirmed: Mutex<Option<Duration>>,
    commit_wait: Mutex<CommitWait>,
    learner: AtomicBool,
    caught_up: AtomicBool,
    removed: RwLock<BTreeSet<u64>>,
    auth_enabled: AtomicBool,
}

/// How long the entry after the commit index has been in this member's log.
#[derive(Debug, Default)]
struct CommitWait {
    committed: u64,
    /// A sum of ticks, so that a pause of this member does not count.
    waited: Duration,
}

impl Published {
    /// The values at the start: `applied` and its term were recovered from disk.
    pub(crate) fn new(applied: u64, applied_term: u64, boot_clock: BootClock) -> Published {
        Published {
            boot_clock,
            role: watch::Sender::new(Role::default()),
            role_changed_at: Mutex::default(),
            applied: watch::Sender::new(applied),
            // No compaction has been completed yet.
            removed_below: watch::Sender::new(-1),
            members: watch::Sender::new(0),
            stopped: watch::Sender::new(false),
            applied_term: AtomicU64::new(applied_term),
            committed: AtomicU64::new(applied),
            // All that is applied at the start comes from disk, so `is_ahead_of_log` is false for every index until
            // the raft thread publishes the real one.
            logged: AtomicU64::new(u64::MAX),
            last_removed: AtomicU64::new(0),
            lone_leader: AtomicBool::new(false),
            confirmed: Mutex::default(),
            commit_wait: Mutex::default(),
            progress: watch::Sender::default(),
            lags: watch::Sender::default(),
            learner: AtomicBool::new(false),
            caught_up: AtomicBool::new(false),
            removed: RwLock::default(),
            auth_enabled: AtomicBool::new(false),
            size_bytes: AtomicU64::new(0),
            checkpoint_bytes: watch::Sender::new(0),
            checkpoint_stored_bytes: AtomicU64::new(0),
        }
    }

    /// The term of the last applied entry; etcd calls it `raft_term` in headers.
    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Relaxed)
    }

    /// Whether this member leads, or has ever applied an entry or a snapshot of a leader.
    pub fn has_data(&self) -> bool {
        // A new cluster starts in the bootstrap term without a leader, so every leader's entry has a later term.
        self.applied_term() > crate::log::BOOTSTRAP.term || self.role.borrow().is_leader
    }

    /// The term in which this member leads, as far as it knows.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let role = *self.role.borrow();
        if role.is_leader { Some(role.term) } else { None }
    }

    /// The time of the last change of the role, such as the loss or the election of a leader.
    pub fn role_changed_at(&self) -> Option<Instant> {
        *self.role_changed_at.lock()
    }

    /// Publishes a new role, and returns the previous one. Called by the raft thread.
    pub(super) fn set_role(&self, role: Role, now: Instant) -> Role {
        *self.role_changed_at.lock() = Some(now);
        self.role.send_replace(role)
    }

    /// The commit index.
    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// How long this member has waited for the commit of the entry after `committed`. Zero if it has no such entry.
    pub(crate) fn commit_awaited_for(&self, committed: u64) -> Duration {
        let wait = self.commit_wait.lock();
        if wait.committed == committed { wait.waited } else { Duration::ZERO }
    }

    /// Counts a tick of the raft thread towards [`Published::commit_awaited_for`].
    pub(super) fn count_commit_wait(&self, tick: Duration, committed: u64, last_index: u64) {
        let mut wait = self.commit_wait.lock();
        if wait.committed == committed && committed < last_index {
            wait.waited += tick;
        } else {
            *wait = CommitWait { committed, waited: Duration::ZERO };
        }
    }

    /// Whether the applied entry at `index` may still be missing from the local log on disk. A quorum has persisted
    /// it.
    pub(crate) fn is_ahead_of_log(&self, index: u64) -> bool {
        index > self.logged.load(Ordering::Acquire)
    }

    /// Publishes the last committed index that is on the local disk. The raft thread calls this before it passes
    /// entries to the apply thread.
    pub(super) fn set_logged(&self, index: u64) {
        self.logged.store(index, Ordering::Release);
    }

    /// The ID of the member that the log's last removal entry removes, or 0 if there is no such entry. The entry need
    /// not be committed yet.
    pub fn last_removed(&self) -> u64 {
        self.last_removed.load(Ordering::Relaxed)
    }

    pub(super) fn set_last_removed(&self, member: Option<u64>) {
        self.last_removed.store(member.unwrap_or(0), Ordering::Relaxed);
    }

    /// Total size of all records in the state; the quota applies to it.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Estimates the disk space of a snapshot: the checkpoint's size on disk, minus its compacted data. The compacted
    /// data is assumed to compress like the rest or, with `is_lower_bound`, not at all.
    pub(crate) fn snapshot_stored_bytes(&self, is_lower_bound: bool) -> u64 {
        let all_bytes = u128::from(*self.checkpoint_bytes.borrow()).max(1);
        let stored_bytes = u128::from(self.checkpoint_stored_bytes.load(Ordering::Relaxed));
        // `all_bytes` and `size_bytes` are the uncompressed sizes of the checkpoint and of the data that is in use.
        let compacted_bytes = all_bytes.saturating_sub(self.size_bytes().into());
        let compacted_stored_bytes = if is_lower_bound {
            compacted_bytes
        } else {
            stored_bytes * compacted_bytes / all_bytes
        };
        stored_bytes.saturating_sub(compacted_stored_bytes) as u64
    }

    /// Sets the size of the checkpoint without compression, and on disk.
    pub(super) fn set_checkpoint_bytes(&self, bytes: u64, stored_bytes: u64) {
        self.checkpoint_bytes.send_replace(bytes);
        self.checkpoint_stored_bytes.store(stored_bytes, Ordering::Relaxed);
    }

    /// Whether this member has applied every acknowledged write, so that a linearizable read needs no ReadIndex. This
    /// requires that the member:
    ///
    /// - is the leader and the only member, and so applies each new write before it is acknowledged;
    /// - has applied an entry of its term, and with it all writes that were acknowledged in earlier runs;
    /// - has applied everything that removed members may have received, and could have acknowledged.
    pub(crate) fn is_lone_leader(&self) -> bool {
        self.lone_leader.load(Ordering::Acquire)
    }

    /// The time since a quorum last confirmed this member as leader, as far as it knows,
    /// including time for which the machine was suspended. A leader that was suspended does not
    /// notice it, and must not answer clients from its stale state.
    pub(crate) fn confirmed_ago(&self) -> Option<Duration> {
        let confirmed = *self.confirmed.lock();
        confirmed.map(|at| self.boot_clock.now().saturating_sub(at))
    }

    /// The clock for the time passed to [`Published::set_confirmed`].
    pub(super) fn boot_clock(&self) -> &BootClock {
        &self.boot_clock
    }

    /// Whether this member is a learner as of the last applied entry.
    pub(crate) fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Relaxed)
    }

    /// Whether this member has applied all entries that were committed before its start.
    pub fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// Called by the engine when it has applied a command of this run.
    pub(crate) fn set_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Whether the member with this ID was removed, as of the last applied entry. Called for every
    /// message from a peer, so it does not wait for the state's lock.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.read().contains(&id)
    }

    /// Whether authentication is enabled as of the last applied entry. Every write asks, so it does
    /// not wait for the state's lock.
    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Relaxed)
    }

    /// Publishes whether authentication is enabled. Called with the state's lock held, and by the server at its start.
    pub(super) fn set_auth_enabled(&self, is_enabled: bool) {
        self.auth_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Publishes the membership of `state`, and wakes the subscribers of `members`. Called by the apply thread, and
    /// by the server when it starts.
    pub(crate) fn set_members(&self, state: &StateMachine) {
        self.learner.store(state.is_learner(), Ordering::Relaxed);
        *self.removed.write() = state.members().removed().into_iter().collect();
        self.members.send_modify(|changes| *changes += 1);
    }

    pub(super) fn set_lone_leader(&self, lone_leader: bool) {
        self.lone_leader.store(lone_leader, Ordering::Release);
    }

    /// Sets when leadership was last confirmed; `None` when the role has changed.
    pub(super) fn set_confirmed(&self, at: Option<Duration>) {
        *self.confirmed.lock() = at;
    }

    /// Called by the raft thread when it ends.
    pub fn set_stopped(&self) {
        self.set_lone_leader(false);
        self.stopped.send_replace(true);
    }

    pub(super) fn set_committed(&self, index: u64) {
        self.committed.store(index, Ordering::Relaxed);
    }

    pub(super) fn set_size(&self, bytes: u64) {
        self.size_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn set_applied(&self, index: u64, term: u64) {
        self.applied_term.store(term, Ordering::Relaxed);
        self.applied.send_replace(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_that_stays_uncommitted_counts_as_a_wait() {
        let published = Published::new(0, 0, BootClock::System);
        // The commit index, the last index, and the wait in ticks.
        for (committed, last_index, ticks) in
            [(5, 5, 0), (5, 5, 0), (5, 6, 1), (5, 9, 2), (6, 9, 0), (7, 9, 0), (7, 9, 1), (7, 7, 0)]
        {
            published.count_commit_wait(Duration::from_secs(1), committed, last_index);
            assert_eq!(published.commit_awaited_for(committed).as_secs(), ticks);
            assert_eq!(published.commit_awaited_for(committed + 1), Duration::ZERO);
        }
    }

    #[test]
    fn the_lowest_size_of_a_snapshot_leaves_out_all_that_compacted_data_can_take() {
        let published = Published::new(0, 0, BootClock::System);
        published.set_checkpoint_bytes(300, 40);
        for (in_use, sizes) in [(300, [40, 40]), (270, [36, 10]), (150, [20, 0])] {
            published.set_size(in_use);
            assert_eq!([false, true].map(|least| published.snapshot_stored_bytes(least)), sizes);
        }
    }
}
