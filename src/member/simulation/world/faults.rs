//! The faults: crashes, pauses, slow disks, broken and slow connections, and unexpected elections.

use std::mem;

use super::event::{Event, Turn};
use super::machine::Machine;
use super::{MS, SECOND, World};
use crate::runtime::messages::RaftInput;

impl World {
    pub(super) fn fault(&mut self) {
        if self.calm {
            return;
        }
        let next = self.random.below(self.nature.fault_us * 2);
        self.schedule(next, Event::Fault);
        let members = self.machines.len();
        let member = self.random.index(members);
        self.judge.note(9);
        match self.random.below(22) {
            20..=21 => {
                // Slow down one direction between two members for a while.
                let other = self.random.index(members);
                self.lag[member][other] = self.random.between(20, 400) * MS;
                let after = self.random.between(200, 2500) * MS;
                self.schedule(after, Event::Heal);
            }
            0..=3 => self.crash(member),
            4 => (0..members).for_each(|member| self.crash(member)),
            5..=6 => self.sleep(member),
            // Faults of the leader matter most.
            7..=9 => {
                let leads = |machine: &Machine| {
                    machine.life.as_ref().is_some_and(|life| life.role().is_leader)
                };
                if let Some(leader) = self.machines.iter().position(leads) {
                    match self.random.below(3) {
                        0 => self.crash(leader),
                        1 => self.sleep(leader),
                        _ => self.isolate(leader),
                    }
                }
            }
            10 => self.isolate(member),
            11 => {
                // Split the cluster into two parts.
                let parts = self.random.next();
                self.cut_where(|a, b| (parts >> a ^ parts >> b) & 1 == 1);
            }
            12 => {
                // Split the cluster into two parts that are both connected to one member.
                let parts = self.random.next();
                let bridge = member;
                self.cut_where(|a, b| {
                    a != bridge && b != bridge && (parts >> a ^ parts >> b) & 1 == 1
                });
            }
            13 => {
                // Block one direction.
                let to_it = self.random.chance(500);
                self.cut_where(|a, b| if to_it { b == member } else { a == member });
            }
            14 => {
                let other = self.random.index(members);
                self.cut_where(|a, b| a == member && b == other);
            }
            15..=16 => {
                self.machines[member].slowness = self.random.between(5, 200);
                let after = self.random.between(50, 2000) * MS;
                self.schedule(after, Event::FastAgain(member));
            }
            17 => {
                let to = self.machines[self.random.index(members)].id;
                self.tell(member, RaftInput::Transfer(to));
            }
            18 => self.tell(member, RaftInput::TransferLeadership),
            _ => {
                let id = self.machines[self.random.index(members)].id;
                let campaigns_early = self.random.chance(500);
                self.tell(member, RaftInput::Unreachable { id, campaigns_early });
            }
        }
    }

    pub(super) fn tell(&mut self, member: usize, input: RaftInput) {
        if let Some(life) = &self.machines[member].life {
            let _ = life.to_raft.send(input);
            self.turn_later(member, Turn::Raft, 0);
        }
    }

    fn isolate(&mut self, member: usize) {
        self.cut_where(|a, b| a == member || b == member);
    }

    fn cut_where(&mut self, is_cut: impl Fn(usize, usize) -> bool) {
        let length = self.random.between(50, 2500) * MS;
        self.cut_for(length, is_cut);
    }

    /// Blocks the messages between these machines for `length` microseconds.
    pub(super) fn cut_for(&mut self, length: u64, is_cut: impl Fn(usize, usize) -> bool) {
        for (a, row) in self.cut.iter_mut().enumerate() {
            for (b, cut) in row.iter_mut().enumerate() {
                *cut = is_cut(a, b);
            }
        }
        self.schedule(length, Event::Heal);
    }

    pub(super) fn heal(&mut self) {
        self.lag.iter_mut().flatten().for_each(|lag| *lag = 0);
        self.cut.iter_mut().flatten().for_each(|cut| *cut = false);
    }

    fn sleep(&mut self, member: usize) {
        if let Some(wake) = self.fall_asleep(member) {
            let length = self.random.between(20, 4000) * MS;
            self.schedule(length, wake);
        }
    }

    /// Pauses a member: either only the process, while its clock continues, or the whole machine
    /// with its clock. Returns the event that resumes it; `None` if the member does not run.
    pub(super) fn fall_asleep(&mut self, member: usize) -> Option<Event> {
        let machine = &mut self.machines[member];
        if machine.asleep.is_some() || machine.life.is_none() {
            return None;
        }
        machine.asleep = Some(self.now);
        let suspended = self.random.chance(300);
        Some(Event::Wake { member, suspended })
    }

    pub(super) fn wake(&mut self, member: usize, suspended: bool) {
        let now = self.now;
        let machine = &mut self.machines[member];
        let Some(since) = machine.asleep.take() else { return };
        if suspended && let Some(life) = &mut machine.life {
            life.behind_us += now - since;
        }
        for event in mem::take(&mut machine.deferred) {
            let after = self.random.below(MS);
            self.schedule(after, event);
        }
    }

    /// Ends all faults.
    pub(super) fn calm_down(&mut self) {
        self.calm = true;
        self.heal();
        for member in 0..self.machines.len() {
            self.wake(member, false);
            let machine = &mut self.machines[member];
            machine.slowness = 1;
            machine.has_hung_disk = false;
            if machine.life.is_some() {
                // The log may still fail once.
                machine.disk.spare_store();
            } else {
                self.schedule(10 * MS, Event::Start(member));
            }
        }
        self.start_the_added();
        // Gives members that have just resumed some time.
        self.schedule(SECOND, Event::Client);
    }
}
