//! Transfers leadership to a voter that can take over now.
//!
//! A leader does this before it stops, before it is removed, and when its disk hangs. It asks the
//! voter with the longest log among those that currently respond. If that voter does not take over
//! within [`TRANSFER_TIMEOUT_TICKS`], or becomes unreachable, the leader asks the next one.
//!
//! Raft refuses proposals from the first request until another member leads, or until an election
//! timeout has passed since the last request.
//!
//! `asked` lists the voters that were tried, and ends with the current target. It is empty if the caller has chosen the
//! target, and no other voter is tried then.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};

use super::Node;

/// A voter that has not responded within this number of heartbeat intervals is not asked to lead.
const RESPONSE_TIMEOUT_TICKS: u64 = 3;
/// If a voter has not taken over after this number of heartbeat intervals, the next one is asked.
const TRANSFER_TIMEOUT_TICKS: u64 = 3;

/// The state of a leadership transfer.
#[derive(Debug, Default)]
pub(super) struct LeaderTransfer {
    /// The tick in which each member last responded. Only the last [`RESPONSE_TIMEOUT_TICKS`] ticks.
    answered: BTreeMap<u64, u64>,
    /// Voters asked to take over since [`Node::transfer_leadership`].
    asked: Vec<u64>,
    /// The tick in which the last of them was asked.
    asked_at: u64,
    /// The term of the last election that a leader transfer has caused.
    transfer_term: u64,
}

impl LeaderTransfer {
    /// Whether a member has responded within the last [`RESPONSE_TIMEOUT_TICKS`].
    pub(super) fn has_responded(&self, id: u64) -> bool {
        self.answered.contains_key(&id)
    }
}

impl Node {
    /// Transfers leadership to a voter as soon as it has the whole log. Proposals are refused until
    /// then. The transfer is cancelled after an election timeout. Does nothing if this node is not
    /// the leader.
    pub(crate) fn transfer_leadership_to(&mut self, to: u64) {
        if self.raw.raft.state == StateRole::Leader {
            // An explicit target has no alternatives.
            self.leader_transfer.asked.clear();
            self.raw.transfer_leader(to);
        }
    }

    /// Transfers leadership to the voter that can take over soonest. Returns `false` if this node
    /// is not the leader, or no other voter responds.
    pub(crate) fn transfer_leadership(&mut self) -> bool {
        self.leader_transfer.asked.clear();
        self.ask_next()
    }

    /// Whether a leader transfer, and not a timeout, has begun this term.
    pub(crate) fn began_with_transfer(&self, term: u64) -> bool {
        self.leader_transfer.transfer_term == term
    }

    /// Records the term of a leader transfer, if the message begins its election.
    pub(super) fn note_transfer(&mut self, message: &Message) {
        match message.get_msg_type() {
            // This member is the target, and will campaign in the next term.
            MessageType::MsgTimeoutNow => self.leader_transfer.transfer_term = message.term + 1,
            MessageType::MsgRequestVote if message.context == CAMPAIGN_TRANSFER => {
                self.leader_transfer.transfer_term = message.term;
            }
            _ => {}
        }
    }

    /// Begins a transfer to the responding voter with the longest log that was not asked yet. Returns `false` if there
    /// is none, or if this node is not the leader.
    fn ask_next(&mut self) -> bool {
        let Some(successor) = self.successor() else { return false };
        self.leader_transfer.asked.push(successor);
        self.leader_transfer.asked_at = self.ticks;
        self.raw.transfer_leader(successor);
        true
    }

    /// The other voter with the longest log among those that respond and were not asked yet. `None` on a non-leader.
    fn successor(&self) -> Option<u64> {
        let voters = self.raw.raft.prs().conf().voters();
        let others = self.progress().into_iter().filter(|progress| {
            progress.id != self.raw.raft.id
                && voters.contains(progress.id)
                && self.leader_transfer.has_responded(progress.id)
                && !self.leader_transfer.asked.contains(&progress.id)
        });
        others.max_by_key(|progress| (progress.matched, progress.id)).map(|progress| progress.id)
    }

    /// Records the tick of a member's response to a heartbeat, append or vote request. Only a member with a recent
    /// response is chosen to take over.
    pub(super) fn note_response(&mut self, from: u64, kind: MessageType) {
        let is_answer = matches!(
            kind,
            MessageType::MsgHeartbeatResponse
                | MessageType::MsgAppendResponse
                | MessageType::MsgRequestVoteResponse
        );
        if is_answer && self.raw.raft.prs().get(from).is_some() {
            self.leader_transfer.answered.insert(from, self.ticks);
        }
    }

    /// Forgets the last response of an unreachable member. If that member was asked to take over,
    /// asks the next one.
    pub(super) fn forget_response(&mut self, id: u64) {
        self.leader_transfer.answered.remove(&id);
        if self.leader_transfer.asked.last() == Some(&id) && self.is_transferring() {
            self.ask_next();
        }
    }

    /// Called on each tick. Forgets old responses, and asks the next voter if the last one did not take over in time.
    pub(super) fn tick_leader_transfer(&mut self) {
        let now = self.ticks;
        self.leader_transfer
            .answered
            .retain(|_, answered| now - *answered < RESPONSE_TIMEOUT_TICKS);
        if !self.is_transferring() {
            self.leader_transfer.asked.clear();
        } else if !self.leader_transfer.asked.is_empty()
            && now - self.leader_transfer.asked_at >= TRANSFER_TIMEOUT_TICKS
        {
            self.ask_next();
        }
    }

    pub(super) fn is_transferring(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && raft.lead_transferee.is_some()
    }
}
