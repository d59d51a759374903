//! Tells a leader how many voters are alive, but have no leader.
//!
//! A leader cannot tell a voter that is down from one that it does not reach. A follower can, if that voter asks it
//! for a vote. So each heartbeat response has the number of such candidates in `reject_hint`, which raft does not use
//! there. A field of its own would change the messages between the members of a cluster that is being upgraded.
//! [`stall`](super::stall) needs it, because a leader should give way only to a quorum that exists.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use super::Node;

/// A candidate counts for this many election timeouts. It repeats its request within two.
const CANDIDATE_TIMEOUTS: u64 = 3;

/// See the module documentation. The number of members bounds both maps.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// On a follower: the tick of each candidate's last request under the current leader.
    asked_at: BTreeMap<u64, u64>,
    /// On the leader: the number that each follower has reported last.
    reported: BTreeMap<u64, u64>,
}

impl Node {
    /// Records a vote request or a heartbeat response. Runs before raft sees the message.
    pub(super) fn note_candidates(&mut self, message: &Message) {
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                self.candidates.asked_at.insert(message.from, self.ticks);
            }
            MessageType::MsgHeartbeatResponse if message.term == self.term() => {
                self.candidates.reported.insert(message.from, message.reject_hint);
            }
            // The requests of the election that this leader has won say nothing about its term.
            MessageType::MsgHeartbeat | MessageType::MsgAppend if self.raw.raft.leader_id == 0 => {
                self.candidates = Candidates::default();
            }
            _ => {}
        }
    }

    /// Forgets old requests, and the members that were removed.
    pub(super) fn tick_candidates(&mut self) {
        let age_max = CANDIDATE_TIMEOUTS * self.election_ticks();
        let members = self.raw.raft.prs();
        let voters = members.conf().voters();
        self.candidates
            .asked_at
            .retain(|id, at| voters.contains(*id) && self.ticks - *at < age_max);
        self.candidates.reported.retain(|id, _| members.get(*id).is_some());
    }

    /// Puts the number of candidates into an outgoing heartbeat response.
    pub(super) fn add_candidates(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            message.reject_hint = self.candidates.asked_at.len() as u64;
        }
    }

    /// The number of candidates that a follower hears.
    pub(super) fn candidates_heard_by(&self, id: u64) -> u64 {
        self.candidates.reported.get(&id).copied().unwrap_or(0)
    }
}
