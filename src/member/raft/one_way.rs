//! Moves the leadership away from a leader that does not hear one of its followers.
//!
//! If the link from a follower to its leader is blocked, for example by a large proposal and a wrong MTU, the leader
//! keeps its quorum through the others. The follower still gets heartbeats, so it never campaigns, and none of its
//! proposals arrives.
//!
//! ```text
//! leader ── heartbeat: "no response from you" ──▶ follower ── MsgTransferLeader ──▶ third voter
//!    ▲                                                                                  │
//!    └────────────────────────── MsgTransferLeader: "to me" ────────────────────────────┘
//! ```
//!
//! The follower does not ask for the leadership itself, because the fault may be in its own network. The result is an
//! ordinary leader transfer, which is safe at any time. The heartbeat has the number of silent ticks in `reject_hint`,
//! which raft does not use there.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Node;

/// A follower asks for a transfer after it has been unheard for this number of election timeouts. After a partition,
/// the two directions of a link reconnect up to a few seconds apart, which should cause none.
const FIRST_WAIT_TIMEOUTS: u64 = 4;
/// Each request doubles the wait, at most this often. No transfer helps if the follower's own link is the cause.
const DOUBLINGS_MAX: u32 = 4;
/// A blocked connection is replaced, and works until the next large message. A shorter gap than this number of
/// election timeouts therefore does not restart the wait.
const GAP_TIMEOUTS_MAX: u64 = 6;
/// A follower forgets its requests when it has been heard for this number of election timeouts.
const FORGET_TIMEOUTS: u64 = 20;

/// What a leader knows about its followers' responses, and what a follower knows about its own.
#[derive(Debug, Default)]
pub(super) struct OneWay {
    /// See [`Node::keep_leader_despite_one_way_links`].
    is_off: bool,
    /// On the leader: the ticks since the last heartbeat response of each other member.
    silent_ticks: BTreeMap<u64, u64>,
    /// On a follower: the tick in which a heartbeat last said that the leader does not hear it.
    unheard_at: Option<u64>,
    /// The number of such ticks since the last request.
    unheard_ticks: u64,
    /// The number of requests for a transfer.
    requests: u32,
}

impl Node {
    /// Stops this member from requesting a leader transfer when the leader does not hear it. etcd requests none either.
    pub(crate) fn keep_leader_despite_one_way_links(&mut self) {
        self.one_way.is_off = true;
    }

    /// Counts each follower's silent ticks on the leader, and resets the backoff on a follower that is heard again.
    pub(super) fn tick_one_way(&mut self) {
        let raft = &self.raw.raft;
        let silent_ticks = &mut self.one_way.silent_ticks;
        if raft.state == StateRole::Leader {
            silent_ticks.retain(|id, _| raft.prs().get(*id).is_some());
            for (id, _) in raft.prs().iter() {
                *silent_ticks.entry(*id).or_default() += 1;
            }
        } else {
            silent_ticks.clear();
        }
        // `unheard_at` is the tick of the last heartbeat that reported this follower as silent. Some time after it, the
        // wait before a transfer request restarts. Still later, the requests that have doubled that wait are forgotten.
        let Some(unheard_at) = self.one_way.unheard_at else { return };
        let heard_timeouts = (self.ticks - unheard_at) / self.election_ticks();
        if heard_timeouts >= GAP_TIMEOUTS_MAX {
            self.one_way.unheard_ticks = 0;
        }
        if heard_timeouts >= FORGET_TIMEOUTS {
            self.one_way.requests = 0;
        }
    }

    /// Puts the receiver's silent ticks into an outgoing heartbeat, if they exceed an election timeout.
    pub(super) fn add_silence(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat
            && let Some(ticks) = self.one_way.silent_ticks.get(&message.to)
            && *ticks > self.election_ticks()
        {
            message.reject_hint = *ticks;
        }
    }

    /// Records a heartbeat response, or a heartbeat that reports missing responses. Runs before raft sees the message.
    pub(super) fn note_silence(&mut self, message: &Message) {
        if message.term != self.term() {
            return;
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => {
                // The leader's count for this member restarts at 0.
                self.one_way.silent_ticks.remove(&message.from);
            }
            MessageType::MsgHeartbeat if message.reject_hint != 0 => {
                self.note_unheard(message.from);
            }
            _ => {}
        }
    }

    /// Handles a `MsgTransferLeader`. The leader transfers its leadership to the sender. A follower acts as the third
    /// voter, and asks the leader for a transfer to itself.
    pub(super) fn step_transfer_request(&mut self, request: &Message) {
        let raft = &self.raw.raft;
        if request.term != raft.term {
            return;
        }
        if raft.state == StateRole::Leader {
            // The leader refuses proposals during a transfer, so it begins only one that will be quick.
            if self.is_up_to_date(request.from) && !self.is_transferring() {
                self.transfer_leadership_to(request.from);
            }
        } else if raft.leader_id != 0 {
            self.send_transfer_request(raft.leader_id);
        }
    }

    /// Whether the leader streams entries to this member, and can send it the rest of the log at once from memory.
    fn is_up_to_date(&self, id: u64) -> bool {
        let Some(progress) = self.raw.raft.prs().get(id) else { return false };
        progress.state == ProgressState::Replicate && self.raw.store().is_near_end(progress.matched)
    }

    /// Counts a tick in which the leader does not hear this follower, and asks for a leader transfer after enough of them.
    fn note_unheard(&mut self, leader: u64) {
        // A learner takes no writes, so its link is no reason for another leader.
        if self.one_way.is_off || !self.raw.raft.promotable() {
            return;
        }
        // This member sends no responses until its term is on disk.
        if !self.is_term_on_disk() {
            return;
        }
        // A member that was paused gets many old heartbeats at once, so only one counts in each tick.
        if self.one_way.unheard_at == Some(self.ticks) {
            return;
        }
        self.one_way.unheard_at = Some(self.ticks);
        self.one_way.unheard_ticks += 1;
        let wait_timeouts = FIRST_WAIT_TIMEOUTS << self.one_way.requests.min(DOUBLINGS_MAX);
        if self.one_way.unheard_ticks < wait_timeouts * self.election_ticks() {
            return;
        }
        self.one_way.unheard_ticks = 0;
        if let Some(voter) = self.third_voter(leader) {
            tracing::warn!(
                leader = format!("{leader:x}"),
                "the leader does not receive this member's messages, asking {voter:x} to take \
                 over; check the MTU and the firewall between this member and the leader"
            );
            self.send_transfer_request(voter);
            self.one_way.requests = self.one_way.requests.saturating_add(1);
        }
    }

    /// The voter to ask to take over: one other than this member and the leader, or `None` if there is none. Successive
    /// requests go to these voters round-robin.
    fn third_voter(&self, leader: u64) -> Option<u64> {
        let raft = &self.raw.raft;
        let voters = raft.prs().conf().voters().ids();
        let mut others: Vec<u64> =
            voters.iter().filter(|id| *id != raft.id && *id != leader).collect();
        others.sort_unstable();
        let position = (self.one_way.requests as usize).checked_rem(others.len())?;
        others.get(position).copied()
    }

    /// Queues a `MsgTransferLeader`. It asks a leader to transfer to this member, and a follower to take over itself.
    fn send_transfer_request(&mut self, to: u64) {
        let raft = &mut self.raw.raft;
        let mut request = Message { from: raft.id, to, term: raft.term, ..Message::default() };
        request.set_msg_type(MessageType::MsgTransferLeader);
        raft.msgs.push(request);
    }
}
