//! One lasting fault of links or disks, beside which a connected majority must commit large writes.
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
use super::clients::put;
use super::event::Event;
use super::{SECOND, World};
use crate::pb::kvorumpb::command::Request;
use crate::runtime::messages::RaftInput;

/// The phases, in election timeouts since the start.
const FAULT_AT: u64 = 5;
const COUNTED_FROM: u64 = 35;
pub(super) const FAULT_UNTIL: u64 = 45;
/// A link with a wrong MTU drops larger messages.
const MTU_BYTES: usize = 1000;
/// After a message that never arrives, TCP delivers no later ones. The connection is replaced after this number of
/// election timeouts.
const BLOCKED_TIMEOUTS: u64 = 4;
/// A large append takes this many tenths of an election timeout on a thin link. A leader that took it for lost would
/// step down after two timeouts.
const THIN_LINK_TENTHS: u64 = 25;
/// A slow disk takes up to this number of election timeouts for a sync, but less than the timeout of a request.
const SLOW_SYNC_TIMEOUTS: u64 = 5;
const SLOW_SYNC_US_MAX: u64 = 4 * SECOND;

/// What is wrong with the faulty member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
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
    /// Its disk hangs.
    HungDisk,
    /// It leads five members and is connected to only two, and the disk of one of these hangs.
    HungDiskOfNeighbour,
    /// It leads, and its links have little bandwidth. Small messages overtake the appends, as on a bypass.
    ThinLinks,
    /// It leads, and the disks of all others are slow.
    SlowDisksOfOthers,
}

pub(in crate::simulation) const FAULT_COUNT: u64 = FAULTS.len() as u64;
const FAULTS: [Fault; 11] = [
    Fault::BlocksLarge,
    Fault::BlocksLargeInbound,
    Fault::LosesLargeOutbound,
    Fault::Deaf,
    Fault::Mute,
    Fault::DeafToOne,
    Fault::OneNeighbour,
    Fault::HungDisk,
    Fault::HungDiskOfNeighbour,
    Fault::ThinLinks,
    Fault::SlowDisksOfOthers,
];

impl Fault {
    /// Consecutive seeds have different faults, so that a few seeds have each one.
    pub(super) fn of_seed(seed: u64) -> Fault {
        FAULTS[(seed % FAULT_COUNT) as usize]
    }

    pub(super) fn members_min(self) -> usize {
        if self == Fault::HungDiskOfNeighbour { 5 } else { 3 }
    }

    /// Whether the leader can still commit, so that an election would only do harm.
    fn keeps_leader(self) -> bool {
        matches!(self, Fault::ThinLinks | Fault::SlowDisksOfOthers)
    }

    /// Whether it blocks all messages in one direction. Members are numbered from the faulty one, which is 0.
    fn cuts(self, from: usize, to: usize) -> bool {
        let neighbours = match self {
            Fault::Deaf => return to == 0,
            Fault::Mute => return from == 0,
            Fault::DeafToOne => return from == 1 && to == 0,
            Fault::OneNeighbour => 1,
            Fault::HungDiskOfNeighbour => 2,
            _ => return false,
        };
        from.min(to) == 0 && from.max(to) > neighbours
    }
}

/// The fault of a seed, once it has begun.
#[derive(Debug)]
pub(super) struct Lasting {
    fault: Fault,
    member: usize,
    /// The members at which clients write.
    writers: Vec<usize>,
    /// The number of terms that had a leader when the fault began.
    terms_before: usize,
    /// For each sender and receiver, the time until which the connection is blocked.
    blocked_until: Vec<Vec<u64>>,
    /// For each receiver, the time at which the last append on its thin link arrives.
    busy_until: Vec<u64>,
    /// The members that have acknowledged a counted write.
    served: Arc<Mutex<BTreeSet<usize>>>,
}

impl World {
    pub(super) fn schedule_lasting(&mut self) {
        self.schedule(FAULT_AT * self.nature.election_us(), Event::Lasting);
    }

    /// Begins the fault, usually at the leader.
    pub(super) fn begin_lasting(&mut self) {
        let fault = self.nature.lasting_fault.expect("a seed with a lasting fault");
        let Some(leader) = self.leader() else {
            return self.schedule(self.nature.election_us(), Event::Lasting);
        };
        let members = self.machines.len();
        let needs_leader = fault.keeps_leader() || fault == Fault::HungDiskOfNeighbour;
        let member = if needs_leader || self.random.chance(800) {
            leader
        } else {
            self.random.index(members)
        };
        let nth = |number: usize| (member + number) % members;
        for from in 0..members {
            for to in 0..members {
                self.cut[nth(from)][nth(to)] = fault.cuts(from, to);
            }
        }
        let mut writers: Vec<usize> = (1..members).map(nth).collect();
        match fault {
            Fault::HungDisk => self.machines[member].has_hung_disk = true,
            Fault::HungDiskOfNeighbour => self.machines[writers.remove(1)].has_hung_disk = true,
            Fault::SlowDisksOfOthers => {
                let sync_us = SLOW_SYNC_US_MAX.min(SLOW_SYNC_TIMEOUTS * self.nature.election_us());
                for other in &writers {
                    self.machines[*other].slowness = sync_us / self.nature.fsync_us;
                }
            }
            _ => {}
        }
        // With one writer, the leader keeps its quorum through the members that forward nothing. Thin links have no
        // time for the writes of more.
        if fault == Fault::ThinLinks || self.random.chance(500) {
            writers.truncate(1);
        }
        self.lasting = Some(Lasting {
            fault,
            member,
            writers,
            terms_before: self.judge.leaders.len(),
            blocked_until: vec![vec![0; members]; members],
            busy_until: vec![0; members],
            served: Arc::default(),
        });
    }

    /// Whether the fault drops a message of this size.
    pub(super) fn link_drops(&mut self, from: usize, to: usize, bytes: usize) -> bool {
        let Some(lasting) = &mut self.lasting else { return false };
        if self.now < lasting.blocked_until[from][to] {
            return true;
        }
        if bytes <= MTU_BYTES {
            return false;
        }
        let blocks = match lasting.fault {
            Fault::BlocksLarge => from == lasting.member || to == lasting.member,
            Fault::BlocksLargeInbound => to == lasting.member,
            Fault::LosesLargeOutbound => return from == lasting.member,
            _ => false,
        };
        if blocks {
            let blocked_us = BLOCKED_TIMEOUTS * self.nature.election_us();
            lasting.blocked_until[from][to] = self.now + blocked_us;
        }
        blocks
    }

    /// Queues an append of this size on a thin link, and returns the time until it arrives. `None` if the link is not
    /// thin.
    pub(super) fn queue_on_thin_link(
        &mut self,
        from: usize,
        to: usize,
        bytes: usize,
    ) -> Option<u64> {
        let lasting = self.lasting.as_mut()?;
        if lasting.fault != Fault::ThinLinks || from != lasting.member {
            return None;
        }
        let transfer_us =
            (bytes / MTU_BYTES) as u64 * self.nature.election_us() * THIN_LINK_TENTHS / 10;
        let busy_until = &mut lasting.busy_until[to];
        *busy_until = self.now.max(*busy_until) + transfer_us;
        Some(*busy_until - self.now + self.nature.min_delay_us)
    }

    /// Tells a member which of its thin links are busy, as the transport does.
    pub(super) fn report_thin_links(&mut self, member: usize) {
        let Some(lasting) = self.lasting.as_ref().filter(|lasting| lasting.member == member) else {
            return;
        };
        for (to, busy_until) in lasting.busy_until.clone().into_iter().enumerate() {
            if busy_until > self.now {
                self.tell(member, RaftInput::Receiving(self.machines[to].id));
            }
        }
    }

    /// Sends a large write to one of the writers.
    pub(super) fn write_large(&mut self) {
        let Some(lasting) = &self.lasting else { return };
        // A thin link would fall behind for ever.
        if lasting.fault == Fault::ThinLinks && !self.ops.is_empty() {
            return;
        }
        let member = lasting.writers[self.random.index(lasting.writers.len())];
        let Some(life) = &self.machines[member].life else { return };
        let (proposer, served) = (Arc::clone(&life.proposer), Arc::clone(&lasting.served));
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
    pub(super) fn end_lasting(&mut self) -> Result<(), Failure> {
        let Some(Lasting { fault, member, writers, terms_before, served, .. }) =
            self.lasting.take()
        else {
            return Err(Failure::Violation("a cluster without faults elects a leader".to_owned()));
        };
        let elections = self.judge.leaders.len() - terms_before;
        if fault.keeps_leader() && elections > 0 {
            return Err(Failure::Violation(format!(
                "a leader that can commit stays: {fault:?} has caused {elections} elections"
            )));
        }
        let served = served.lock();
        let is_served = match fault {
            // The member can stay the leader of its neighbour, and then the third one has no leader.
            Fault::OneNeighbour => !served.is_empty(),
            _ => writers.iter().all(|writer| served.contains(writer)),
        };
        if is_served {
            return Ok(());
        }
        Err(Failure::Violation(format!(
            "a connected majority commits: with {fault:?} at member {member}, of the members \
             {writers:?} only {served:?} have acknowledged a write"
        )))
    }
}
