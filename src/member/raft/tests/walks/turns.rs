//! The turns of members. A turn has the order of the raft thread: inputs, then ticks, then effects.

use std::collections::btree_map;

use super::disk::Disk;
use super::member::Write;
use super::network::{Packet, Snapshot};
use super::walk::{Situation, Walk};
use crate::raft::{Kind, Malformed, message};

/// Maximum number of inputs in a turn.
const INPUTS_MAX: usize = 8;
/// A new member starts within this many turns after it was added.
const JOIN_TURNS_MAX: usize = 30;

#[derive(Debug, Clone, Copy)]
enum Input {
    Message,
    Sync,
    Apply,
    /// The results of other threads: snapshots, their transfers, and reads of the log.
    Results,
    Request,
    Checkpoint,
}

impl Walk {
    /// Lets a random member take a turn, and perhaps begins a fault there.
    pub(super) fn take_random_turn(&mut self) {
        self.advance();
        let ids = self.running_ids();
        if ids.is_empty() {
            return;
        }
        let id = self.random.pick(&ids);
        if self.running[&id].paused_until > self.now {
            return;
        }
        for _ in 0..=self.random.below(INPUTS_MAX) {
            let input = self.pick_input(id);
            self.handle(id, input);
        }
        // A member that is late makes up a tick.
        for _ in 0..self.random.weighted(&[12, 3, 1]) {
            self.print(id, format_args!("ticks"));
            self.node(id).tick();
        }
        self.carry_out_effects(id);
        if self.running[&id].state.is_removed(id) && self.random.one_in(2) {
            self.stop_removed(id, id);
        } else {
            self.perhaps_begin_fault(id);
        }
    }

    fn pick_input(&mut self, id: u64) -> Input {
        let member = &self.running[&id];
        let inputs = [
            (Input::Message, 30),
            (Input::Sync, member.disk_speed),
            (Input::Apply, member.apply_speed),
            (Input::Results, 4),
            (Input::Request, 6),
            (Input::Checkpoint, 1),
        ];
        inputs[self.random.weighted(&inputs.map(|(_, weight)| weight))].0
    }

    fn handle(&mut self, id: u64, input: Input) {
        let member = &self.running[&id];
        let disk_hangs = member.disk_hangs_until > self.now;
        let is_blocked = member.blocked_until > self.now;
        match input {
            Input::Message => {
                self.receive(id);
            }
            Input::Sync if !disk_hangs => {
                let count = self.random.pick(&[1, 1, 2, usize::MAX]);
                self.sync(id, count);
            }
            Input::Apply if !is_blocked => {
                let count = self.random.pick(&[1, 4, usize::MAX]);
                self.apply(id, count);
            }
            Input::Results if !disk_hangs => self.report_results(id),
            Input::Request => {
                let request = self.random.pick(&self.settings.requests);
                self.request(id, request);
            }
            Input::Checkpoint if !disk_hangs => self.checkpoint(id),
            Input::Sync | Input::Apply | Input::Results | Input::Checkpoint => {}
        }
    }

    /// Delivers a message. Returns whether there was one.
    pub(super) fn receive(&mut self, id: u64) -> bool {
        let disorder_percent = self.settings.disorder_percent;
        let packet = self.network.receive(id, self.now, disorder_percent, &mut self.random);
        let Some(Packet { from, message, snapshot, sent_at }) = packet else { return false };
        if self.running[&id].state.is_removed(from) {
            // The transport refuses a removed member, which then stops.
            self.stop_removed(from, id);
            return true;
        }
        self.print_message(id, &message.bytes);
        if let Some(snapshot) = snapshot {
            self.receive_snapshot(id, &message.bytes, snapshot);
            return true;
        }
        if message.kind == Kind::Urgent {
            let term = self.node(id).term();
            self.history.note_arrival(&message::decode(&message.bytes).unwrap(), sent_at, term);
        }
        check_not_fatal(self.node(id).step(&message.bytes));
        true
    }

    fn receive_snapshot(&mut self, id: u64, message: &[u8], snapshot: Snapshot) {
        if !self.node(id).step_snapshot(message).unwrap() {
            return;
        }
        let mut arrived = Some(snapshot);
        self.carry_out_effects_with(id, &mut arrived);
        if let Some(unused) = arrived
            && self.node(id).committed() >= unused.state.applied.index
        {
            // The sender may have crashed.
            let _ = unused.installed.send(());
        }
    }

    /// Syncs up to `count` writes, and reports the last one to the node. Returns whether there was one.
    pub(super) fn sync(&mut self, id: u64, count: usize) -> bool {
        let count = count.min(self.running[&id].unsynced.len());
        let mut last_number = None;
        for _ in 0..count {
            last_number = self.write_to_disk(id).or(last_number);
        }
        if let Some(number) = last_number {
            self.node(id).persisted(number);
            self.member(id).check_configuration();
        }
        count > 0
    }

    /// Makes the oldest write durable. Returns its number, if the node waits for it.
    pub(super) fn write_to_disk(&mut self, id: u64) -> Option<u64> {
        let member = self.running.get_mut(&id).unwrap();
        let disk = self.disks.get_mut(&id).unwrap();
        let number = match member.unsynced.pop_front()? {
            Write::Append(append) => {
                for entry in append.entries {
                    if entry.index <= disk.last_index() {
                        self.reached.insert(Situation::EntriesReplaced);
                    }
                    self.history.check_log_matching(&entry, disk);
                    disk.append(entry);
                }
                if let Some(hard_state) = append.hard_state {
                    disk.set_hard_state(hard_state);
                }
                Some(append.number)
            }
            Write::Checkpoint(state) => {
                disk.checkpoint = state.clone();
                member.replace_state(state, self.now);
                None
            }
            Write::ResetLog(install, installed) => {
                disk.reset_log(install.hard_state);
                self.reached.insert(Situation::SnapshotInstalled);
                // The sender may have crashed.
                let _ = installed.send(());
                Some(install.number)
            }
        };
        let disk = &self.disks[&id];
        self.print(id, format_args!("syncs {:?}, last {}", disk.hard_state, disk.last_index()));
        number
    }

    /// Applies up to `count` entries. Returns whether there was one.
    pub(super) fn apply(&mut self, id: u64, count: usize) -> bool {
        let member = self.running.get_mut(&id).unwrap();
        let count = count.min(member.unapplied.len());
        for _ in 0..count {
            member.apply(self.now);
        }
        if member.state.applied.index > self.membership.applied.index {
            self.membership = member.state.clone();
            self.create_new_members();
        }
        count > 0
    }

    fn create_new_members(&mut self) {
        for id in self.membership.members() {
            if let btree_map::Entry::Vacant(vacant) = self.disks.entry(id) {
                vacant.insert(Disk::default());
                self.down.insert(id, self.now + self.random.below(JOIN_TURNS_MAX) as u64);
            }
        }
    }

    pub(super) fn report_results(&mut self, id: u64) {
        let member = self.running.get_mut(&id).unwrap();
        member.make_snapshots();
        member.report_transfers();
        while let Some(read) = member.log_reads.pop_front() {
            let disk = &self.disks[&id];
            assert!(*read.indexes.end() <= disk.last_index(), "{read:?} is not on disk");
            // The entries are small, so a number stands in for the limit of their size.
            let entries = disk.read(&read.indexes, self.random.pick(&[1, 2, 10]));
            if !entries.is_empty() {
                self.reached.insert(Situation::EntriesSentFromDisk);
            }
            member.node.send_read(read.to, &entries);
        }
    }

    /// Writes a checkpoint, and compacts the log as far as the node allows.
    fn checkpoint(&mut self, id: u64) {
        let member = &self.running[&id];
        // The thread that writes checkpoints is busy during an installation.
        if member.unsynced.iter().any(|write| matches!(write, Write::ResetLog(..))) {
            return;
        }
        let state = member.state.clone();
        let kept_after = member.node.kept_on_disk_after().map_or(u64::MAX, |after| after.index);
        let compacted = state.applied.index.min(member.node.logged()).min(kept_after);
        self.print(id, format_args!("writes the checkpoint {:?}", state.applied));
        self.disk(id).checkpoint = state;
        self.disk(id).compact(compacted);
    }
}

/// A healthy member may get a message that it must ignore, but none that stops it.
fn check_not_fatal(stepped: Result<(), Malformed>) {
    if let Err(malformed) = stepped {
        assert!(!malformed.is_fatal(), "a member stops: {malformed}");
    }
}
