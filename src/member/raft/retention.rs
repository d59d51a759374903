//! Decides which applied entries are kept for members that are behind.
//!
//! A follower keeps them too, because it may become the leader. So that it need not keep entries that nobody lacks,
//! each heartbeat has the last committed entry that all members have. That is in the field `index`, which raft does
//! not use in heartbeats. The cache stores it as `replicated`.
//!
//! A member that gets a snapshot also needs the entries after it. The leader keeps them during the transfer. Before and
//! after the transfer, the member's item in `kept_for` keeps them, until it expires or the member has caught up.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::{Configuration, Node};
use crate::invariant::invariant;
use crate::log::LogId;

/// The settings and members that decide which applied entries are kept.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// `--snapshot-catchup-entries`.
    pub(super) catch_up_entries: u64,
    /// As in [`Start`](super::Start).
    pub(super) resume_ticks: u64,
    /// Members that need a snapshot, or were sent one, until they have the log after it.
    pub(super) kept_for: BTreeMap<u64, KeptFor>,
    /// The members for which entries are being read from disk.
    pub(super) reading: BTreeSet<u64>,
    /// The members for which a read has begun since the last tick.
    pub(super) probed: BTreeSet<u64>,
    /// For each read whose entries are sent and not acknowledged: the member, and the last index.
    pub(super) reads_sent: Vec<(u64, u64)>,
}

/// How long to keep the log after a snapshot that is no longer being sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeptFor {
    /// The member needs the log after this index.
    pub(super) after_index: u64,
    /// Whether the member has installed the snapshot. If not, the snapshot is being created, or its
    /// transfer was interrupted and may resume.
    pub(super) is_installed: bool,
    /// The log is kept until this tick.
    until: u64,
}

impl Node {
    /// Offers a snapshot of the state as of `id` for a member. `configuration` is the
    /// configuration as of `id`. Raft sends the snapshot when it next finds that the member needs
    /// one.
    pub fn offer_snapshot(&mut self, to: u64, id: LogId, configuration: &Configuration) {
        self.raw.mut_store().offer_snapshot(to, id, configuration);
    }

    /// Reports whether a member installed the snapshot as of `index` that was sent to it. Until
    /// this call, raft sends that member nothing else. The call also removes the offer. The log
    /// after the snapshot is kept for a while, so that the member can catch up or the transfer can
    /// resume.
    pub fn report_snapshot(&mut self, to: u64, index: u64, is_installed: bool) {
        self.raw.mut_store().withdraw_offer(to, index);
        // The member may have acknowledged the snapshot already. Or this node may have lost and
        // regained leadership and sent it another snapshot, whose result is not known yet.
        if self.snapshot_in_flight(to) == Some(index) {
            self.keep_log_for(to, index, is_installed);
            let status =
                if is_installed { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            self.raw.report_snapshot(to, status);
        }
    }

    /// The last index of the snapshot that is being sent to a member.
    pub(super) fn snapshot_in_flight(&self, to: u64) -> Option<u64> {
        snapshot_index(self.raw.raft.prs().get(to)?)
    }

    /// Keeps the log after the index `after_index` for a member, for the next `resume_ticks`.
    pub(super) fn keep_log_for(&mut self, id: u64, after_index: u64, is_installed: bool) {
        let until = self.ticks + self.retention.resume_ticks;
        self.retention.kept_for.insert(id, KeptFor { after_index, is_installed, until });
    }

    /// Reports that all entries up to `index` are applied. The cache keeps the last ones, and those
    /// that a member needs because it is receiving a snapshot, has just received one, or may resume
    /// the transfer.
    pub fn applied(&mut self, index: u64) {
        if self.writes.installing.is_some() {
            // Raft ignores the applied index until the snapshot is installed. [`Node::persisted`]
            // then reports the snapshot's index.
            return;
        }
        let committed = self.committed();
        invariant!(index <= committed, "applied entries are committed: {index} of {committed}");
        self.committed.applied = index;
        // An entry can be applied before it is on this member's disk, but raft-rs must not learn that until it is.
        let index = self.committed.applied_and_logged();
        self.raw.advance_apply_to(index);
        self.evict_applied();
    }

    /// Limits the total size of the entries that are kept only on disk for members that are behind, in bytes. Before
    /// the first call, the limit is 0, or unlimited if the node keeps [`Start::unread`](super::Start::unread).
    pub(crate) fn keep_on_disk_at_most(&mut self, bytes: u64) {
        self.raw.mut_store().on_disk.bytes_max = bytes;
        self.evict_applied();
    }

    /// The entry after which the log on disk must not be truncated, because a member may need it. `None` if no snapshot
    /// receiver needs the log and all kept entries are in memory, or if the limit for entries on disk is 0.
    pub(crate) fn kept_on_disk_after(&self) -> Option<LogId> {
        let cache = self.raw.store();
        let is_needed = self.needed_after().is_some() || cache.log_start() != cache.start;
        if is_needed && cache.on_disk.bytes_max > 0 { Some(cache.log_start()) } else { None }
    }

    /// Adds the index that all members have to a message, if it is a heartbeat.
    pub(super) fn add_replicated(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            message.index = self.raw.store().replicated;
        }
    }

    /// Takes the index that all members have from a message, if it is a heartbeat of a current leader.
    pub(super) fn note_replicated(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= self.term() {
            self.raw.mut_store().replicated = message.index;
        }
    }

    /// On the leader, computes the index that all members have. It falls when a member is added, and after an
    /// election until each member has answered.
    fn update_replicated(&mut self) {
        if self.raw.raft.state == StateRole::Leader {
            let matched = self.raw.raft.prs().iter().map(|(_, progress)| progress.matched);
            self.raw.mut_store().replicated = matched.fold(self.committed(), u64::min);
        }
    }

    /// Evicts the applied entries that no member needs, or that exceed the limits of the cache.
    fn evict_applied(&mut self) {
        self.update_replicated();
        let applied = self.raw.raft.raft_log.applied;
        // The entries after this index are the last `--snapshot-catchup-entries` applied ones.
        let catch_up_start = applied.saturating_sub(self.retention.catch_up_entries);
        let members = self.raw.raft.prs();
        let cache = self.raw.store();
        // Stop keeping the log for members that were removed, have caught up, or have been silent too long.
        self.retention.kept_for.retain(|id, kept| {
            let Some(progress) = members.get(*id) else { return false };
            // As the member catches up, it needs fewer of the kept entries.
            kept.after_index = kept.after_index.max(sends_after(progress));
            // A member has caught up once the ordinary catch-up entries in memory are enough for it.
            let has_caught_up = progress.state == ProgressState::Replicate
                && progress.matched >= catch_up_start
                && cache.is_near_end(progress.matched);
            !has_caught_up && self.ticks <= kept.until
        });
        let needed = self.needed_after();
        let evict_through = catch_up_start.min(needed.unwrap_or(u64::MAX));
        self.raw.mut_store().evict_applied(applied, evict_through, needed);
        // The size limits take precedence, so they may have evicted entries that were needed.
        if needed.is_some_and(|needed| needed < self.log_start()) {
            tracing::warn!(
                limit_bytes = self.raw.store().on_disk.bytes_max,
                "cannot keep more of the raft log for a member that catches up, so it will need \
                 another snapshot; check that its network and disk are faster than the writes, and \
                 that this member's disk has free space"
            );
        }
    }

    /// The lowest index after which the receiver of a snapshot needs the log, or `None` if no receiver needs it. A
    /// receiver whose entries are already dropped does not count, because it needs another snapshot anyway.
    fn needed_after(&self) -> Option<u64> {
        let sent = self.raw.raft.prs().iter().filter_map(|(_, progress)| snapshot_index(progress));
        let kept = self.retention.kept_for.values().map(|kept| kept.after_index);
        sent.chain(kept).filter(|index| *index >= self.log_start()).min()
    }

    /// The index before the first entry that a member can be sent. A snapshot must reach at least this
    /// index.
    pub(crate) fn log_start(&self) -> u64 {
        self.raw.store().log_start().index
    }

    /// Returns the members that need a snapshot. The caller creates one of the current state. The
    /// log after the current state is kept from now on; otherwise a busy cluster could drop it
    /// before the snapshot is ready.
    pub(super) fn take_wanted(&mut self) -> Vec<u64> {
        let wanted = self.raw.mut_store().take_wanted();
        for id in &wanted {
            let after_index = match self.retention.kept_for.get(id) {
                // An earlier snapshot is still being created, or its transfer can resume.
                Some(kept) if !kept.is_installed && kept.after_index >= self.log_start() => {
                    kept.after_index
                }
                _ => self.raw.raft.raft_log.applied,
            };
            // `false` says that the member has not installed the snapshot yet.
            self.keep_log_for(*id, after_index, false);
        }
        wanted
    }
}

/// The last index of the snapshot that is being sent.
fn snapshot_index(progress: &raft::Progress) -> Option<u64> {
    if progress.state == ProgressState::Snapshot { Some(progress.pending_snapshot) } else { None }
}

/// The index after which a member will be sent the log.
fn sends_after(progress: &raft::Progress) -> u64 {
    match progress.state {
        ProgressState::Snapshot => progress.pending_snapshot,
        ProgressState::Probe => progress.next_idx.saturating_sub(1),
        ProgressState::Replicate => progress.matched,
    }
}
