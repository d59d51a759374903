//! Forwards commands to the leader.
//!
//! A command proposed on a follower goes to the leader on the stream that carries raft's messages.
//! The forwarder sends a command once. If the leader rejects the command, or it was never sent, the proposer is
//! notified and retries. If the result is unknown, the proposer waits until the command is applied or a later term
//! overtakes it ([`Waiters`]).

use std::sync::Arc;

use super::messages::Proposal;
use super::proposer::Forwarder;
use super::waiters::Waiters;
use crate::pb::kvorumpb;
use crate::peer::Peers;
use crate::raft::Refused;

/// See the module documentation.
pub struct PeerForwarder {
    /// The connections to the other members.
    pub peers: Peers,
    /// Notified of commands that could not be sent.
    pub waiters: Arc<Waiters>,
}

impl Forwarder for PeerForwarder {
    /// Queues the command for `leader`, without waiting. If that member is not a known peer, the waiting proposer gets
    /// `NotLeader` at once.
    fn forward(&self, leader: u64, term: u64, proposal: Proposal) {
        let Proposal { command, change, sequence, traced } = proposal;
        let checked_at = change.and_then(|change| change.checked_at);
        let traceparent = traced.map(|traced| traced.trace.traceparent()).unwrap_or_default();
        let proposal = kvorumpb::Proposal { command, sequence, term, traceparent, checked_at };
        if !self.peers.propose(leader, proposal) {
            self.waiters.refuse(sequence, Refused::NotLeader);
        }
    }
}
