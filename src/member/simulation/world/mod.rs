//! The simulated world: it handles the scheduled events in order of time until the cluster has
//! reached its final state.
//!
//! All random numbers come from one generator, so a seed repeats a run only as long as they are
//! drawn in the same order.

mod clients;
mod event;
mod faults;
mod lasting;
mod lease_event;
mod leases;
mod machine;
mod membership;
mod nature;
mod network;
mod turns;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use self::event::Event;
pub(super) use self::lasting::FAULT_COUNT as LASTING_FAULT_COUNT;
use self::lasting::Lasting;
use self::lease_event::Lease;
use self::machine::{Machine, first_state};
pub(super) use self::nature::Focus;
use self::nature::Nature;
use super::judge::{Ended, Judge, Op};
use super::member::Life;
use super::random::Random;
use super::{Failure, Planted, Summary};

const MS: u64 = 1000;
const SECOND: u64 = 1000 * MS;
/// Time limit for the cluster to reach its final state after the last fault.
const LIVENESS_US: u64 = 60 * SECOND;

/// See the module documentation.
pub(super) struct World {
    random: Random,
    nature: Nature,
    planted: Planted,
    now: u64,
    order: u64,
    /// The coming events by time. Events of the same time keep the order of their scheduling.
    queue: BTreeMap<(u64, u64), Event>,
    machines: Vec<Machine>,
    /// Whether messages from one machine to another are blocked.
    cut: Vec<Vec<bool>>,
    /// Additional delay of these messages, in microseconds.
    lag: Vec<Vec<u64>>,
    /// The lasting fault, with [`Focus::Progress`].
    lasting: Option<Lasting>,
    calm: bool,
    judge: Judge,
    ops: BTreeMap<u64, Op>,
    /// The results of operations, by tag, that the judge has not seen yet.
    done: Arc<Mutex<Vec<(u64, Ended)>>>,
    next_tag: u64,
    /// The leases that the random clients have asked for.
    leases: Vec<Lease>,
    /// The leases that clients renew regularly, with [`Focus::Leases`].
    renewed: Vec<Lease>,
    events: u64,
    crashes: u64,
    log_reads: u64,
    backlogged_messages: u64,
    last_writes: Vec<u64>,
    wrote_last: bool,
    /// Number of members requested so far, including the first ones.
    named: usize,
    /// Number of removals that [`World::crash_after_removal`] has seen.
    removals: u64,
}

impl World {
    pub(super) fn new(seed: u64, focus: Focus, planted: Planted) -> World {
        let mut random = Random::new(seed);
        let nature = Nature::draw(seed, focus, &mut random);
        let members = nature.members;
        let machines = (0..members).map(|name| first_state(members, name));
        let machines = machines.map(|state| Machine::new(state, &mut random));
        let machines = machines.collect();
        World {
            random,
            planted,
            now: 0,
            order: 0,
            queue: BTreeMap::new(),
            machines,
            cut: vec![vec![false; members]; members],
            lag: vec![vec![0; members]; members],
            lasting: None,
            calm: false,
            judge: Judge::new(Box::new(move || first_state(members, 0))),
            ops: BTreeMap::new(),
            done: Arc::default(),
            next_tag: 1,
            leases: Vec::new(),
            renewed: Vec::new(),
            events: 0,
            crashes: 0,
            log_reads: 0,
            backlogged_messages: 0,
            last_writes: Vec::new(),
            wrote_last: false,
            named: members,
            removals: 0,
            nature,
        }
    }

    fn schedule(&mut self, after: u64, event: Event) {
        self.order += 1;
        self.queue.insert((self.now + after, self.order), event);
    }

    fn member_of(&self, id: u64) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    /// Runs the simulation.
    pub(super) fn live(mut self) -> Result<Summary, String> {
        match self.live_on() {
            Ok(()) => Ok(Summary {
                trace: self.judge.trace,
                events: self.events,
                entries: self.judge.last_index(),
                terms: self.judge.leaders.len() as u64,
                crashes: self.crashes,
                reopened: self.machines.iter().map(|machine| machine.disk.reopened()).sum(),
                log_reads: self.log_reads,
                backlogged_messages: self.backlogged_messages,
                stranded: u64::from(self.is_last_voter_stranded()),
                checked: self.judge.checked(),
            }),
            Err(Failure::Violation(what)) => {
                Err(format!("at {} µs, event {}: {what}", self.now, self.events))
            }
            Err(Failure::Crash) => Err("a crash without a member".to_owned()),
        }
    }

    fn live_on(&mut self) -> Result<(), Failure> {
        for member in 0..self.machines.len() {
            let after = self.random.below(100 * MS);
            self.schedule(after, Event::Start(member));
        }
        self.schedule(100 * MS, Event::Client);
        if self.nature.focus == Focus::Progress {
            self.schedule_lasting();
        } else {
            let first_fault = self.random.below(self.nature.fault_us * 2);
            self.schedule(first_fault, Event::Fault);
        }
        if let Some(change_us) = self.nature.change_us {
            self.schedule(change_us, Event::Change);
        }
        if self.nature.focus == Focus::Leases {
            self.begin_leases();
        }
        let chaos_us = self.nature.chaos_us;
        self.schedule(chaos_us, Event::Calm);
        while let Some(((at, _), event)) = self.queue.pop_first() {
            self.now = at;
            self.events += 1;
            self.happen(event)?;
            if self.calm && self.is_over() {
                break;
            }
            if self.now > self.nature.chaos_us + LIVENESS_US {
                if self.is_last_voter_stranded() {
                    return Ok(());
                }
                return Err(Failure::Violation(self.stuck()));
            }
        }
        for machine in self.members() {
            let Some(life) = &machine.life else { continue };
            self.judge.is_at_end(machine.id, &life.shared.state.blocking_read())?;
        }
        Ok(())
    }

    fn stuck(&self) -> String {
        let members = self.machines.iter().map(|machine| match &machine.life {
            Some(life) => {
                let applied = life.shared.state.blocking_read().applied();
                let (role, raft) = (life.role(), life.raft.lock().node().describe());
                format!("{:x}: {role:?}, applied {applied:?}, {raft}", machine.id)
            }
            None => format!("{:x} is down", machine.id),
        });
        let members: Vec<_> = members.collect();
        format!(
            "the cluster reached no final state: {members:?}, committed {}, writes left {:?}",
            self.judge.last_index(),
            self.last_writes
        )
    }

    /// Whether the cluster has reached its final state.
    fn is_over(&self) -> bool {
        let end = self.judge.last_index();
        let is_done = |machine: &Machine| {
            let is_at_end = |life: &Life| {
                life.shared.state.blocking_read().applied().index == end
                    && life
                        .raft
                        .lock()
                        .node()
                        .configuration()
                        .is_some_and(|(index, _)| index == end)
            };
            machine.life.as_ref().is_some_and(is_at_end)
                && machine.watching.as_ref().is_none_or(|watch| self.judge.is_told(&watch.cursor))
        };
        self.wrote_last
            && self.ops.is_empty()
            && !(self.nature.outlives_leases && self.judge.has_leases())
            && self.members().count() == self.judge.roll.last().records().len()
            && self.members().all(is_done)
    }

    fn happen(&mut self, event: Event) -> Result<(), Failure> {
        // A paused machine handles the event later.
        if let Some(member) = event.machine()
            && self.machines[member].asleep.is_some()
        {
            self.machines[member].deferred.push(event);
            return Ok(());
        }
        match event {
            Event::Turn { member, boot, turn } => return self.run_turn(member, boot, turn),
            Event::Start(member) => return self.start(member),
            Event::Crash(member) => self.crash(member),
            Event::Packet(packet) => self.deliver(packet),
            Event::Client => self.client(),
            Event::Lease(event) => self.lease_event(event),
            Event::Fault => self.fault(),
            Event::Change => self.change(),
            Event::Farewell { member, boot } => self.leave(member, boot),
            Event::Wake { member, suspended } => self.wake(member, suspended),
            Event::Heal => self.heal(),
            Event::FastAgain(member) => self.machines[member].slowness = 1,
            Event::Lasting => self.begin_lasting(),
            Event::Calm => {
                if self.nature.focus == Focus::Progress {
                    self.end_lasting()?;
                }
                self.calm_down();
            }
        }
        Ok(())
    }
}
