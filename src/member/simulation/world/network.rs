//! The network between the members: it delays, loses and repeats packets until the faults end.

use bytes::Bytes;

use super::super::member::Transfer;
use super::event::{Event, Packet, Turn};
use super::{MS, World};
use crate::log::LogId;
use crate::pb::kvorumpb::SnapshotBegin;
use crate::raft::{Kind, Outgoing};
use crate::runtime::messages::RaftInput;

impl World {
    pub(super) fn send(&mut self, packet: Packet) {
        let mut delay = self.nature.min_delay_us + self.random.below(self.nature.delay_us);
        if !self.calm {
            // The other packets belong to calls, which detect failures themselves.
            if let Packet::Raft { from, to, .. } | Packet::Forward { from, to, .. } = &packet {
                delay += self.lag[*from][*to];
            }
            if self.random.chance(self.nature.loss) {
                return;
            }
            if self.random.chance(self.nature.strays) {
                delay += self.random.below(600 * MS);
            }
        }
        self.schedule(delay, Event::Packet(packet));
    }

    /// Sends a message of raft, sometimes twice.
    pub(super) fn send_message(&mut self, from: usize, message: Outgoing) {
        let Outgoing { to: id, bytes, kind, .. } = message;
        if let Kind::Snapshot(mark) = kind {
            return self.send_snapshot(from, id, mark, bytes);
        }
        let Some(to) = self.member_of(id) else { return };
        if kind == Kind::Log
            && let Some(delay) = self.queue_on_thin_link(from, to, bytes.len())
        {
            return self.schedule(delay, Event::Packet(Packet::Raft { from, to, bytes }));
        }
        if self.random.chance(self.nature.duplicates) && !self.calm {
            self.send(Packet::Raft { from, to, bytes: bytes.clone() });
        }
        self.send(Packet::Raft { from, to, bytes });
    }

    /// Sends a snapshot with raft's message, or lets the transfer fail.
    fn send_snapshot(&mut self, member: usize, id: u64, mark: LogId, message: Bytes) {
        let to = self.member_of(id);
        let Some(life) = &mut self.machines[member].life else { return };
        let fails = !self.calm && self.random.chance(200);
        let delay = self.random.between(1, 300) * MS;
        let (transfer, chunks) = life.send_snapshot(member, id, mark);
        match to.zip(chunks.filter(|_| !fails)) {
            Some((to, chunks)) => {
                let LogId { index, term } = mark;
                let begin =
                    SnapshotBegin { id: transfer.snapshot, index, term, message, stored_bytes: 0 };
                let packet = Packet::Snapshot { transfer, to, begin, chunks };
                self.schedule(delay, Event::Packet(packet));
            }
            None => self.snapshot_sent(delay, transfer, false),
        }
    }

    /// Reports the result of a transfer to the sender.
    pub(super) fn snapshot_sent(&mut self, after: u64, transfer: Transfer, is_installed: bool) {
        self.schedule(after, Event::Packet(Packet::SnapshotSent { transfer, is_installed }));
    }

    pub(super) fn deliver(&mut self, packet: Packet) {
        match packet {
            Packet::Raft { from, to, bytes } => {
                if self.link_drops(from, to, bytes.len()) {
                    return;
                }
                if self.cut[from][to] || self.refuses(to, from, true) {
                    return;
                }
                if let Some(life) = &mut self.machines[to].life {
                    self.backlogged_messages += u64::from(life.raft.lock().node().has_backlog());
                    life.receive(RaftInput::Message(bytes), self.now);
                    let turn = if life.to_raft.has_work() { Turn::Raft } else { Turn::Tasks };
                    let after = self.random.below(MS / 4);
                    self.turn_later(to, turn, after);
                }
            }
            Packet::Forward { from, boot, to, term, proposal } => {
                if self.link_drops(from, to, proposal.command.len()) {
                    return;
                }
                if self.cut[from][to] || self.refuses(to, from, false) {
                    return;
                }
                let from = self.machines[from].id;
                if let Some(life) = &mut self.machines[to].life {
                    let (refusals, receiver) = tokio::sync::mpsc::unbounded_channel();
                    let input = RaftInput::Forwarded { proposal, term, refusals };
                    life.receive(input, self.now);
                    life.refusals.push((from, boot, receiver));
                    let turn = if life.to_raft.has_work() { Turn::Raft } else { Turn::Tasks };
                    self.turn_later(to, turn, 0);
                }
            }
            Packet::Snapshot { transfer, to, begin, chunks } => {
                let from = transfer.from;
                let reaches =
                    !self.cut[from][to] && !self.cut[to][from] && !self.refuses(to, from, false);
                let life = self.machines[to].life.as_mut().filter(|_| reaches);
                if life.is_some_and(|life| life.receive_snapshot(transfer, begin, chunks)) {
                    self.turn_later(to, Turn::Raft, 0);
                } else {
                    self.snapshot_sent(MS, transfer, false);
                }
            }
            Packet::Removed { to, boot } => self.leave(to, boot),
            Packet::SnapshotSent { transfer, is_installed } => {
                let Transfer { from, boot, .. } = transfer;
                if let Some(life) = self.machines[from].life.as_mut().filter(|l| l.boot == boot) {
                    life.snapshot_sent(transfer, is_installed);
                    self.turn_later(from, Turn::Raft, 0);
                }
            }
            Packet::Refusal { to, boot, refusal } => {
                if let Some(life) = self.machines[to].life.as_ref().filter(|l| l.boot == boot) {
                    let reason = refusal.reason();
                    life.shared.waiters.refuse(refusal.sequence, reason);
                    self.turn_later(to, Turn::Tasks, 0);
                }
            }
        }
    }
}
