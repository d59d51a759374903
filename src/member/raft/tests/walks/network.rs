//! The messages in transit. The network loses, delays and reorders them. Like the real transport, it repeats none.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::Sender;

use super::state::State;
use crate::raft::{Kind, Outgoing};
use crate::random::Rng;

/// A link with this many messages in transit takes no more.
const QUEUE_MAX: usize = 64;

pub(super) struct Packet {
    pub(super) from: u64,
    pub(super) message: Outgoing,
    pub(super) snapshot: Option<Snapshot>,
    /// The turn in which it was sent.
    pub(super) sent_at: u64,
}

pub(super) struct Snapshot {
    pub(super) state: State,
    /// Tells the sender of success.
    pub(super) installed: Sender<()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkFault {
    LosesAll,
    /// Only small messages pass, as with a wrong MTU.
    LosesEntries,
    /// The messages arrive after the fault has ended.
    Delays,
}

/// One direction between two members.
#[derive(Default)]
struct Link {
    queue: VecDeque<Packet>,
    /// The last fault, and the turn in which it ends.
    fault: Option<(LinkFault, u64)>,
}

impl Link {
    fn fault(&self, now: u64) -> Option<LinkFault> {
        let (fault, until) = self.fault?;
        if now < until { Some(fault) } else { None }
    }
}

#[derive(Default)]
pub(super) struct Network {
    /// The links by receiver, and then by sender.
    links: BTreeMap<u64, BTreeMap<u64, Link>>,
}

impl Network {
    /// Returns `false` if the queue is full. The sender does not notice other losses.
    pub(super) fn send(&mut self, packet: Packet) -> bool {
        let link = self.link(packet.from, packet.message.to);
        let is_lost = match link.fault(packet.sent_at) {
            Some(LinkFault::LosesAll) => true,
            Some(LinkFault::LosesEntries) => {
                matches!(packet.message.kind, Kind::Log | Kind::Snapshot(_))
            }
            Some(LinkFault::Delays) | None => false,
        };
        if link.queue.len() >= QUEUE_MAX {
            return false;
        }
        if !is_lost {
            link.queue.push_back(packet);
        }
        true
    }

    /// Takes a message for a member from any link that has one.
    pub(super) fn receive(
        &mut self,
        to: u64,
        now: u64,
        disorder_percent: u64,
        random: &mut Rng,
    ) -> Option<Packet> {
        let links = self.links.get_mut(&to)?.values_mut();
        let mut ready: Vec<&mut Link> = links
            .filter(|link| !link.queue.is_empty() && link.fault(now) != Some(LinkFault::Delays))
            .collect();
        let chosen = random.below(ready.len());
        let queue = &mut ready.get_mut(chosen)?.queue;
        if random.chance(disorder_percent) {
            queue.pop_front();
        }
        let position = if random.chance(disorder_percent) {
            random.below(queue.len())
        } else if random.one_in(2) {
            // Urgent messages have their own lane.
            queue.iter().position(|packet| packet.message.kind == Kind::Urgent).unwrap_or(0)
        } else {
            0
        };
        queue.remove(position)
    }

    pub(super) fn set_fault(&mut self, from: u64, to: u64, fault: LinkFault, until: u64) {
        self.link(from, to).fault = Some((fault, until));
    }

    /// Loses the messages between two members.
    pub(super) fn disconnect(&mut self, one: u64, other: u64) {
        self.link(one, other).queue.clear();
        self.link(other, one).queue.clear();
    }

    /// Loses the messages for a member.
    pub(super) fn close(&mut self, to: u64) {
        self.links.remove(&to);
    }

    fn link(&mut self, from: u64, to: u64) -> &mut Link {
        self.links.entry(to).or_default().entry(from).or_default()
    }
}
