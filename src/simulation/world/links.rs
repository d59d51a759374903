//! One lasting fault of the links of one member, beside which a connected majority must commit large writes.
//!
//! ```text
//! 0 ── a leader is elected ──▶ the fault ── time to recover ──▶ writes are counted ──▶ all faults end
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::super::Failure;
use super::super::judge::Asked;
use super::World;
use super::clients::put;
use super::event::Event;
use crate::pb::kvorumpb::command::Request;

/// The phases, in election timeouts since the start.
const FAULT_AT: u64 = 5;
const COUNTED_FROM: u64 = 35;
pub(super) const FAULT_UNTIL: u64 = 45;
/// A link with a wrong MTU drops larger messages.
const MTU_BYTES: usize = 1000;
/// After a message that never arrives, TCP delivers no later ones. The connection is replaced after this number of
/// election timeouts.
const BLOCKED_TIMEOUTS: u64 = 4;

/// What is wrong with the links of the faulty member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkFault {
    /// A large message in either direction blocks its connection.
    BlocksLarge,
    /// Only a large message to the member does.
    BlocksLargeInbound,
    /// The member's large messages are lost, and the next ones pass, as with a proxy that resets the connection.
    LosesLargeOutbound,
    /// Nothing reaches the member.
    Deaf,
    /// Nothing from the member arrives.
    Mute,
    /// Nothing from one other member reaches it.
    DeafToOne,
    /// It is connected to only one other member.
    OneNeighbour,
}

const FAULTS: [LinkFault; 7] = [
    LinkFault::BlocksLarge,
    LinkFault::BlocksLargeInbound,
    LinkFault::LosesLargeOutbound,
    LinkFault::Deaf,
    LinkFault::Mute,
    LinkFault::DeafToOne,
    LinkFault::OneNeighbour,
];

/// The fault of a seed, once it has begun.
#[derive(Debug)]
pub(super) struct BrokenLinks {
    fault: LinkFault,
    member: usize,
    /// The members at which clients write.
    writers: Vec<usize>,
    /// For each sender and receiver, the time until which the connection is blocked.
    blocked_until: Vec<Vec<u64>>,
    /// The members that have acknowledged a counted write.
    served: Arc<Mutex<BTreeSet<usize>>>,
}

impl World {
    pub(super) fn begin_links(&mut self) {
        self.schedule(FAULT_AT * self.nature.election_us(), Event::BreakLinks);
    }

    /// Begins the fault, usually at the leader.
    pub(super) fn break_links(&mut self) {
        let members = self.machines.len();
        let member = match self.leader() {
            Some(leader) if self.random.chance(800) => leader,
            _ => self.random.index(members),
        };
        let other = (member + 1) % members;
        let fault = FAULTS[self.random.index(FAULTS.len())];
        for from in 0..members {
            for to in 0..members {
                let is_of_member = from == member || to == member;
                self.cut[from][to] = match fault {
                    LinkFault::Deaf => to == member,
                    LinkFault::Mute => from == member,
                    LinkFault::DeafToOne => from == other && to == member,
                    LinkFault::OneNeighbour => is_of_member && from != other && to != other,
                    _ => false,
                };
            }
        }
        // With one writer, the leader keeps its quorum through the members that forward nothing.
        let writers = if self.random.chance(500) {
            vec![other]
        } else {
            (0..members).filter(|one| *one != member).collect()
        };
        let blocked_until = vec![vec![0; members]; members];
        let served = Arc::default();
        self.broken_links = Some(BrokenLinks { fault, member, writers, blocked_until, served });
    }

    /// Whether the fault drops a message of this size.
    pub(super) fn link_drops(&mut self, from: usize, to: usize, bytes: usize) -> bool {
        let Some(links) = &mut self.broken_links else { return false };
        if self.now < links.blocked_until[from][to] {
            return true;
        }
        if bytes <= MTU_BYTES {
            return false;
        }
        let blocks = match links.fault {
            LinkFault::BlocksLarge => from == links.member || to == links.member,
            LinkFault::BlocksLargeInbound => to == links.member,
            LinkFault::LosesLargeOutbound => return from == links.member,
            _ => false,
        };
        if blocks {
            links.blocked_until[from][to] = self.now + BLOCKED_TIMEOUTS * self.nature.election_us();
        }
        blocks
    }

    /// Sends a large write to one of the writers.
    pub(super) fn write_large(&mut self) {
        let Some(links) = &self.broken_links else { return };
        let member = links.writers[self.random.index(links.writers.len())];
        let Some(life) = &self.machines[member].life else { return };
        let (proposer, served) = (Arc::clone(&life.proposer), Arc::clone(&links.served));
        let is_counted = self.now >= COUNTED_FROM * self.nature.election_us();
        let request = Request::Put(put(Bytes::from(vec![b'k'; MTU_BYTES]), self.next_tag, 0));
        self.ask(member, Asked::Write, async move {
            let outcome = proposer.propose(request).await;
            if is_counted && outcome.is_ok() {
                served.lock().insert(member);
            }
            outcome
        });
    }

    /// Ends the fault, and checks that the connected members have served their clients.
    pub(super) fn end_links(&mut self) -> Result<(), Failure> {
        let Some(links) = self.broken_links.take() else { return Ok(()) };
        let served = links.served.lock();
        let is_served = match links.fault {
            // The member can stay the leader of its neighbour, and then the third one has no leader.
            LinkFault::OneNeighbour => !served.is_empty(),
            _ => links.writers.iter().all(|writer| served.contains(writer)),
        };
        if is_served {
            return Ok(());
        }
        let BrokenLinks { fault, member, writers, .. } = &links;
        Err(Failure::Violation(format!(
            "a connected majority commits: with {fault:?} at member {member}, of the members \
             {writers:?} only {served:?} have acknowledged a write"
        )))
    }
}
