//! Keeps a leader that cannot commit from blocking the cluster.
//!
//! A link with a wrong MTU passes votes and heartbeats, and drops large entries. Raft's quorum check does not notice
//! that, and the longer log lets the same member win the next election. So such a leader steps down, and a member
//! that has led without committing lets the others campaign first.
//!
//! A member whose disk hangs responds to heartbeats too. A leader that needs such a member for its quorum steps down
//! if another leader might not need it. If every quorum has such a member, an election could only do harm: votes wait
//! for the disk as well.
//!
//! All of this is safe, because a leader may step down, and a member may stay a follower, at any time. The backoff
//! has a limit, so a cluster that needs this member's log still elects it.

use std::collections::{BTreeMap, BTreeSet};

use raft::{ProgressState, StateRole};

use super::Node;

/// A leader steps down after this number of election timeouts in which its entries have not arrived.
const UNDELIVERED_TIMEOUTS_MAX: u64 = 2;
/// The longest backoff, in election timeouts. The first one is one election timeout, and each further one doubles.
const BACKOFF_TIMEOUTS_MAX: u64 = 8;

/// The progress of commits, and the backoff of campaigns.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// The commit index at the last tick.
    committed: u64,
    /// Ticks for which this leader has had uncommitted entries, without a commit.
    uncommitted_ticks: u64,
    /// Ticks for which a majority of other voters has responded, but has received none of these entries.
    undelivered_ticks: u64,
    /// The last entry in a [receipt](super::receipt) of each member, while this member leads.
    received: BTreeMap<u64, u64>,
    /// For each member that has received more than it has acknowledged: its match index, and the tick since which it
    /// has had both that index and such entries.
    syncing: BTreeMap<u64, (u64, u64)>,
    /// Ticks for which this leader has needed a blocked disk that another leader might not need.
    blocked_ticks: u64,
    /// The last backoff in election timeouts; 0 if an entry was committed since.
    backoff_timeouts: u64,
    /// The election timer does not advance before this tick.
    backoff_until: u64,
}

impl Stall {
    pub(super) fn note_received(&mut self, from: u64, index: u64) {
        self.received.insert(from, index);
    }
}

impl Node {
    /// Counts the ticks without a commit, and makes a stalled leader step down. Runs before raft's own tick.
    pub(super) fn tick_stall(&mut self) {
        let committed = self.committed();
        // A new commit ends the stall and the backoff.
        if committed > self.stall.committed {
            self.stall.committed = committed;
            self.stall.uncommitted_ticks = 0;
            self.stall.undelivered_ticks = 0;
            self.stall.blocked_ticks = 0;
            self.stall.backoff_timeouts = 0;
            self.stall.backoff_until = 0;
        }
        if self.raw.raft.state != StateRole::Leader {
            // Only a leader counts these ticks, so this member has just lost its leadership with uncommitted entries.
            if self.stall.uncommitted_ticks > 0 {
                self.end_leadership();
            }
            self.stall.received.clear();
            self.stall.syncing.clear();
            self.stall.blocked_ticks = 0;
            return;
        }
        // This holds for an idle leader too, because the members that it does not reach have no leader.
        if self.tick_blocked_disks() >= self.election_ticks() {
            tracing::warn!(
                "too few members with a working disk respond, stepping down; check the network \
                 between the members, and the disks of the followers that are behind"
            );
            self.step_down();
            self.end_leadership();
            return;
        }
        // A leader without uncommitted entries is idle, not stalled.
        if self.last_index() == committed {
            return;
        }
        self.stall.uncommitted_ticks += 1;
        if self.majority_lacks_uncommitted() {
            self.stall.undelivered_ticks += 1;
        } else {
            self.stall.undelivered_ticks = 0;
        }
        if self.stall.undelivered_ticks >= UNDELIVERED_TIMEOUTS_MAX * self.election_ticks() {
            tracing::warn!(
                "the other members answer heartbeats but receive no entries, stepping down; check \
                 the MTU and the firewall of this member's network"
            );
            self.step_down();
            self.end_leadership();
        }
    }

    /// Returns for how many ticks this leader has needed a blocked disk that another leader might not need.
    fn tick_blocked_disks(&mut self) -> u64 {
        let Stall { received, syncing, .. } = &mut self.stall;
        let before = std::mem::take(syncing);
        for (id, progress) in self.raw.raft.prs().iter() {
            if received.get(id).is_some_and(|received| *received > progress.matched) {
                let unchanged = before.get(id).filter(|(matched, _)| *matched == progress.matched);
                syncing.insert(*id, unchanged.copied().unwrap_or((progress.matched, self.ticks)));
            }
        }
        if self.another_leader_may_avoid_blocked_disks() {
            self.stall.blocked_ticks += 1;
        } else {
            self.stall.blocked_ticks = 0;
        }
        self.stall.blocked_ticks
    }

    /// Whether a member responds, but has synced none of the entries that it has received for an election timeout.
    /// Without responses, its acknowledgement may just be lost.
    fn has_blocked_disk(&self, id: u64) -> bool {
        let Some((_, since)) = self.stall.syncing.get(&id) else { return false };
        self.leader_transfer.has_responded(id) && self.ticks - since >= self.election_ticks()
    }

    /// Whether too few voters without a blocked disk respond to this leader, but enough are alive for a quorum.
    fn another_leader_may_avoid_blocked_disks(&self) -> bool {
        let raft = &self.raw.raft;
        let voters = raft.prs().conf().voters().ids();
        // Without a blocked disk, the quorum check of raft-rs decides.
        if !voters.iter().any(|id| self.has_blocked_disk(id)) {
            return false;
        }
        let working = voters.iter().filter(|id| !self.has_blocked_disk(*id));
        let is_reached = |id: &u64| *id == raft.id || self.leader_transfer.has_responded(*id);
        let reached: BTreeSet<u64> = working.filter(is_reached).collect();
        // The silent voters may be down. An election would then need a vote from a blocked disk, and never end if that
        // disk is only slow. So a working follower must hear enough of them to form a quorum with this member's side.
        let followers = reached.iter().filter(|id| **id != raft.id);
        let candidates = followers.map(|id| self.candidates_heard_by(*id)).max().unwrap_or(0);
        let missing = (voters.iter().count() / 2 + 1).saturating_sub(reached.len());
        missing > 0 && candidates >= missing as u64
    }

    /// Whether this member stops its election timer, so that the others campaign first. The timer runs while a leader
    /// is known, because the member refuses votes until the timer shows that this leader is silent.
    pub(super) fn is_backing_off(&self) -> bool {
        self.ticks < self.stall.backoff_until && self.raw.raft.leader_id == 0
    }

    /// Called when this member has stopped leading with uncommitted entries. Resets the stall counters, and begins a
    /// backoff if the member had stalled and the others can elect a leader. The backoff doubles until the next commit.
    fn end_leadership(&mut self) {
        let election_ticks = self.election_ticks();
        // Entries are normally uncommitted for a moment, so only more than half an election timeout counts as a stall.
        let has_stalled = self.stall.uncommitted_ticks > election_ticks / 2;
        if has_stalled && self.others_are_a_majority() {
            let timeouts = (2 * self.stall.backoff_timeouts).clamp(1, BACKOFF_TIMEOUTS_MAX);
            self.stall.backoff_timeouts = timeouts;
            self.stall.backoff_until = self.ticks + timeouts * election_ticks;
        }
        self.stall.uncommitted_ticks = 0;
        self.stall.undelivered_ticks = 0;
    }

    /// Whether the other voters can win an election without this one. With two voters, they cannot.
    fn others_are_a_majority(&self) -> bool {
        let raft = &self.raw.raft;
        let others = raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != raft.id);
        raft.prs().has_quorum(&others.collect())
    }

    /// Whether a majority of the voters responds to this leader, but has none of its uncommitted entries. That majority
    /// could elect another leader. A member that is being sent a snapshot does not count. Neither does one with a slow
    /// disk, because it reports entries before it syncs them (`received`), nor one to which they are still on their way.
    fn majority_lacks_uncommitted(&self) -> bool {
        let raft = &self.raw.raft;
        let committed = self.committed();
        let lacking = raft.prs().iter().filter(|(id, progress)| {
            let received = self.stall.received.get(id).copied().unwrap_or(0);
            let has_some = progress.matched.max(received) > committed || self.is_receiving(**id);
            let needs_snapshot = progress.state == ProgressState::Snapshot;
            self.leader_transfer.has_responded(**id) && !has_some && !needs_snapshot
        });
        raft.prs().has_quorum(&lacking.map(|(id, _)| *id).collect())
    }
}
