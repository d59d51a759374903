//! What can be in the event queue: turns of members, packets, clients' operations and faults.

use bytes::Bytes;

use super::super::member::Transfer;
use super::lease_event::LeaseEvent;
use crate::pb::kvorumpb::{Refusal, SnapshotBegin};
use crate::runtime::messages::Proposal;

/// A scheduled turn of a member; valid only in the run for which it was scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Raft,
    Log,
    Apply,
    Checkpoint,
    Tasks,
    Tick,
}

/// A packet on the network. `SnapshotSent` tells the run that sent a snapshot how the transfer
/// ended. `Removed` tells a run that its member was removed.
#[derive(Debug)]
pub(super) enum Packet {
    Raft { from: usize, to: usize, bytes: Bytes },
    Forward { from: usize, boot: u64, to: usize, term: u64, proposal: Proposal },
    Refusal { to: usize, boot: u64, refusal: Refusal },
    Snapshot { transfer: Transfer, to: usize, begin: SnapshotBegin, chunks: Vec<Bytes> },
    SnapshotSent { transfer: Transfer, is_installed: bool },
    Removed { to: usize, boot: u64 },
}

impl Packet {
    /// The machine that handles it.
    fn receiver(&self) -> usize {
        match self {
            Packet::Raft { to, .. }
            | Packet::Forward { to, .. }
            | Packet::Refusal { to, .. }
            | Packet::Snapshot { to, .. }
            | Packet::SnapshotSent { transfer: Transfer { from: to, .. }, .. }
            | Packet::Removed { to, .. } => *to,
        }
    }
}

#[derive(Debug)]
pub(super) enum Event {
    Turn { member: usize, boot: u64, turn: Turn },
    Packet(Packet),
    Client,
    Lease(LeaseEvent),
    Fault,
    Lasting,
    Change,
    Farewell { member: usize, boot: u64 },
    Start(usize),
    Crash(usize),
    Wake { member: usize, suspended: bool },
    Heal,
    FastAgain(usize),
    Calm,
}

impl Event {
    /// The machine that cannot handle the event while it is paused.
    pub(super) fn machine(&self) -> Option<usize> {
        match self {
            Event::Turn { member, .. } => Some(*member),
            Event::Packet(packet) => Some(packet.receiver()),
            _ => None,
        }
    }
}
