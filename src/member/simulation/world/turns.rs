//! Starts, runs and crashes members. After each turn the judge checks the member, and what the
//! member sent goes to the network.

use std::mem;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::oneshot;

use super::super::Failure;
use super::super::member::Life;
use super::event::{Event, Packet, Turn};
use super::{MS, World};
use crate::log::LogId;
use crate::random::scramble;
use crate::runtime::messages::RaftInput;

impl World {
    pub(super) fn start(&mut self, member: usize) -> Result<(), Failure> {
        let now = self.now;
        let machine = &mut self.machines[member];
        if machine.life.is_some() || machine.gone {
            return Ok(());
        }
        machine.boots += 1;
        // Different for every run.
        let boot = scramble(machine.id ^ scramble(machine.boots)) ^ self.random.next();
        let timing = &self.nature.timing_of(member);
        // A crash beside a lasting fault could leave no majority.
        let faults = !self.calm && self.nature.lasting_fault.is_none();
        let begun =
            Life::begin(&machine.disk, boot, timing, self.planted, faults, &mut self.random);
        let mut life = match begun {
            Ok(life) => life,
            Err(Failure::Crash) => {
                machine.disk.cut_power(&mut self.random);
                self.crashes += 1;
                self.schedule(50 * MS, Event::Start(member));
                return Ok(());
            }
            Err(failure) => return Err(failure),
        };
        life.behind_us = now;
        {
            let state = life.shared.state.blocking_read();
            self.judge.recovered(machine.id, &state)?;
            machine.last_revision = state.store().revision();
            machine.last_compact = state.store().compact_revision();
            machine.applied_seen = state.applied().index;
        }
        self.judge.note(7 ^ (member as u64) << 8 ^ machine.applied_seen << 16);
        machine.life = Some(life);
        machine.leaves = false;
        machine.scheduled = [false; 6];
        self.turn_later(member, Turn::Tick, 0);
        self.say_farewell(member);
        self.publish(member);
        self.look_after(member)
    }

    /// Crashes a member. Data that was not synced is lost.
    pub(super) fn crash(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let Some(life) = machine.life.take() else { return };
        let mut interrupted: Vec<_> = life.installs.iter().map(|(transfer, _)| *transfer).collect();
        drop(life);
        self.crashes += 1;
        self.judge.note(8 ^ (member as u64) << 8);
        machine.disk.cut_power(&mut self.random);
        machine.watching = None;
        machine.asleep = None;
        // Snapshots that were on their way to this member do not arrive either.
        interrupted.extend(machine.deferred.drain(..).filter_map(|event| match event {
            Event::Packet(Packet::Snapshot { transfer, .. }) => Some(transfer),
            _ => None,
        }));
        machine.scheduled = [false; 6];
        machine.slowness = 1;
        // The senders of these snapshots see their calls fail.
        for transfer in interrupted {
            self.snapshot_sent(5 * MS, transfer, false);
        }
        // Clients of this member get no answer.
        let boots = self.machines[member].boots;
        self.ops.retain(|_, op| op.at != (member, boots));
        if self.wrote_last {
            // The last writes have to be repeated.
            self.wrote_last = false;
            self.last_writes.clear();
            self.schedule(200 * MS, Event::Client);
        }
        if !self.machines[member].gone {
            let after = if self.calm { 10 * MS } else { self.random.between(10, 2000) * MS };
            self.schedule(after, Event::Start(member));
        }
        // Other members may notice that the connection broke.
        let id = self.machines[member].id;
        for other in 0..self.machines.len() {
            if other != member
                && self.random.chance(500)
                && let Some(life) = &self.machines[other].life
            {
                let _ = life.to_raft.send(RaftInput::Unreachable { id, campaigns_early: true });
                self.turn_later(other, Turn::Raft, MS);
            }
        }
    }

    pub(super) fn turn_later(&mut self, member: usize, turn: Turn, after: u64) {
        let machine = &mut self.machines[member];
        let Some(life) = &machine.life else { return };
        if mem::replace(&mut machine.scheduled[turn as usize], true) {
            return;
        }
        let boot = life.boot;
        self.schedule(after, Event::Turn { member, boot, turn });
    }

    pub(super) fn run_turn(&mut self, member: usize, boot: u64, turn: Turn) -> Result<(), Failure> {
        if matches!(turn, Turn::Apply) {
            // A packet's quick turn may have committed entries since the last turn. This one removes them from
            // the mailbox.
            self.check_committed(member)?;
        }
        let now = self.now;
        let machine = &mut self.machines[member];
        let Some(life) = machine.life.as_mut().filter(|life| life.boot == boot) else {
            return Ok(());
        };
        machine.scheduled[turn as usize] = false;
        self.judge.note(turn as u64 ^ (member as u64) << 8 ^ now << 16);
        let went = match turn {
            Turn::Raft => life.raft_turn(now),
            Turn::Log => {
                let turn = life.log_turn(now);
                self.log_reads += u64::from(life.has_entries_from_disk());
                turn
            }
            Turn::Checkpoint => life.checkpoint_turn(now),
            Turn::Apply => life.apply_turn(now).map(|has_more| {
                if has_more {
                    self.turn_later(member, Turn::Apply, 0);
                }
                self.turn_later(member, Turn::Checkpoint, 5 * MS);
            }),
            Turn::Tasks => {
                life.tasks_turn(now);
                Ok(())
            }
            Turn::Tick => {
                let tick = self.nature.timing.tick.as_micros() as u64;
                self.turn_later(member, Turn::Tick, tick);
                self.turn_later(member, Turn::Raft, 0);
                self.turn_later(member, Turn::Apply, 0);
                self.turn_later(member, Turn::Tasks, 0);
                self.report_thin_links(member);
                Ok(())
            }
        };
        if matches!(went, Err(Failure::Crash)) {
            self.crash(member);
            return Ok(());
        }
        went?;
        if matches!(turn, Turn::Raft | Turn::Apply) {
            let after = self.random.below(MS);
            self.turn_later(member, Turn::Tasks, after);
        }
        self.look_after(member)?;
        match turn {
            Turn::Raft => self.look_at_configuration(member),
            Turn::Apply => {
                self.look_at_state(member)?;
                self.say_farewell(member);
                Ok(())
            }
            Turn::Tasks => self.hear(member),
            Turn::Log | Turn::Checkpoint | Turn::Tick => Ok(()),
        }
    }

    /// Handles the results of a turn.
    fn look_after(&mut self, member: usize) -> Result<(), Failure> {
        let machine = &self.machines[member];
        let Some(life) = &machine.life else { return Ok(()) };
        if let Some(fatal) = life.shared.fatal.get() {
            return Err(Failure::Violation(format!("{:x} stops: {fatal}", machine.id)));
        }
        self.judge.leads(machine.id, life.role())?;
        let applies = self.commit(member)?;
        self.crash_after_removal(member);
        let machine = &mut self.machines[member];
        let Some(life) = machine.life.as_mut() else { return Ok(()) };
        life.make_snapshots();
        let mut installed = Vec::new();
        life.installs.retain_mut(|(transfer, receiver)| match receiver.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => true,
            ended => {
                installed.push((*transfer, ended.is_ok()));
                false
            }
        });
        let boot = life.boot;
        let (raft, log) = (life.to_raft.has_work(), life.log_has_work());
        let checkpoint = life.checkpoint_has_work();
        let has_hung_disk = machine.has_hung_disk;
        let is_alone = life.shared.published.is_lone_leader();
        let sent = mem::take(&mut *life.sent.lock());
        let forwards = mem::take(&mut *life.forwards.lock());
        let mut refusals = Vec::new();
        life.refusals.retain_mut(|(from, boot, receiver)| match receiver.try_recv() {
            Ok(refusal) => {
                refusals.push((*from, *boot, refusal));
                false
            }
            Err(error) => error == TryRecvError::Empty,
        });
        let slowness = machine.slowness;
        if raft {
            let mut after = self.random.below(MS / 2);
            if is_alone {
                // The turn includes the write of the log.
                after += (1 + self.random.below(self.nature.fsync_us)) * slowness;
            }
            self.turn_later(member, Turn::Raft, after);
        }
        if log && !has_hung_disk {
            let after = (1 + self.random.below(self.nature.fsync_us)) * slowness;
            self.turn_later(member, Turn::Log, after);
        }
        if applies {
            let after = self.random.below(self.nature.apply_us);
            self.turn_later(member, Turn::Apply, after);
        }
        if checkpoint && !has_hung_disk {
            let after = self.random.between(1, 50) * MS * slowness;
            self.turn_later(member, Turn::Checkpoint, after);
        }
        for message in sent {
            self.send_message(member, message);
        }
        for forward in forwards {
            if let Some(to) = self.member_of(forward.leader) {
                let (term, proposal) = (forward.term, forward.proposal);
                self.send(Packet::Forward { from: member, boot, to, term, proposal });
            }
        }
        for (transfer, is_installed) in installed {
            self.snapshot_sent(MS, transfer, is_installed);
        }
        for (from, boot, refusal) in refusals {
            if let Some(to) = self.member_of(from) {
                self.send(Packet::Refusal { to, boot, refusal });
            }
        }
        Ok(())
    }

    /// Has the judge check the entries that quick turns have applied, and those that wait for the apply thread.
    fn check_committed(&mut self, member: usize) -> Result<(), Failure> {
        let machine = &self.machines[member];
        let Some(life) = &machine.life else { return Ok(()) };
        let holders = |entry: LogId| {
            let holding = self.machines.iter().filter(|machine| machine.disk.holds(entry));
            holding.map(|machine| machine.id).collect()
        };
        // Entries that wait are checked again each time.
        let mut entries = [life.quick_turns.lock().applied.as_slice(), &life.unapplied()].concat();
        entries.sort_by_key(|entry| entry.index);
        self.judge.committed(machine.id, &entries, self.now, &holders)
    }

    /// Has the judge check the committed entries, before a client hears of them. Returns whether the apply
    /// thread has work.
    fn commit(&mut self, member: usize) -> Result<bool, Failure> {
        self.check_committed(member)?;
        let Some(life) = &self.machines[member].life else { return Ok(false) };
        let quick = mem::take(&mut *life.quick_turns.lock());
        self.judge.count_quick(quick.raft, quick.applied.len() as u64);
        let applies = life.to_apply.has_work();
        if quick.raft > 0 {
            self.look_at_configuration(member)?;
        }
        if !quick.applied.is_empty() {
            self.look_at_state(member)?;
            let after = self.random.below(MS);
            self.turn_later(member, Turn::Tasks, after);
        }
        if applies && self.calm {
            self.start_the_added();
        }
        Ok(applies)
    }

    fn look_at_configuration(&self, member: usize) -> Result<(), Failure> {
        let machine = &self.machines[member];
        let configuration =
            machine.life.as_ref().and_then(|life| life.raft.lock().node().configuration());
        let Some((index, configuration)) = configuration else { return Ok(()) };
        self.judge.configured(machine.id, index, &configuration)
    }

    fn look_at_state(&mut self, member: usize) -> Result<(), Failure> {
        let machine = &mut self.machines[member];
        let Some(life) = &machine.life else { return Ok(()) };
        let state = life.shared.state.blocking_read();
        let (revision, compact) = (state.store().revision(), state.store().compact_revision());
        if revision < machine.last_revision || compact < machine.last_compact {
            return Err(Failure::Violation(format!("a revision of {:x} decreased", machine.id)));
        }
        if state.applied().index < machine.applied_seen {
            return Err(Failure::Violation(format!("{:x} applied an earlier entry", machine.id)));
        }
        (machine.last_revision, machine.last_compact) = (revision, compact);
        if state.applied().index != machine.applied_seen {
            machine.applied_seen = state.applied().index;
            self.judge.compare(machine.id, &state)?;
        }
        Ok(())
    }
}
