//! Simulates members with random delays of their turns, disks, state machines and messages. Leaders
//! change, connections break, and members are removed, down to the last one.
//!
//! The tests check raft's guarantees: one leader per term, one entry per index, and a leader that
//! has all committed entries once there are no more failures. raft-rs also checks itself, and
//! panics on errors.
//!
//! `KVORUM_RAFT_SEEDS=7..8` runs other seeds than [`SEEDS`].

use std::ops::Range;

use std::collections::VecDeque;

use super::super::election::mix;
use super::*;

/// The seeds to run if `KVORUM_RAFT_SEEDS` is not set.
const SEEDS: Range<u64> = 0..8;
/// The seeds that `just test-long` adds.
const MORE_SEEDS: Range<u64> = SEEDS.end..40;
/// Number of turns with failures.
const TURNS: usize = 2000;
/// Number of turns without new failures.
const CALM_TURNS: usize = 1000;
/// Number of ticks after that in which a leader must be elected.
const LAST_TICKS: usize = 60;

/// The pending work of a member, oldest first.
#[derive(Default)]
struct Waiting {
    writes: VecDeque<u64>,
    entries: VecDeque<Entry>,
    /// Members that this one knows to be removed. It ignores their messages.
    removed: BTreeSet<u64>,
}

struct Members {
    seed: u64,
    nodes: BTreeMap<u64, Node>,
    waiting: BTreeMap<u64, Waiting>,
    /// Messages in transit, by sender and receiver.
    messages: BTreeMap<(u64, u64), VecDeque<Outgoing>>,
    leaders: BTreeMap<u64, u64>,
    log: BTreeMap<u64, (u64, Bytes)>,
}

impl Members {
    fn new(seed: u64, size: u64, election_ticks: usize) -> Members {
        let configuration = Configuration { voters: (1..=size).collect(), learners: vec![] };
        let node = |id| {
            let start = of_a_new_cluster(id, configuration.clone());
            let start = Start { election_ticks, catch_up_entries: 100_000, seed, ..start };
            (id, Node::new(start).unwrap())
        };
        Members {
            seed: mix(seed),
            nodes: (1..=size).map(node).collect(),
            waiting: (1..=size).map(|id| (id, Waiting::default())).collect(),
            messages: BTreeMap::new(),
            leaders: BTreeMap::new(),
            log: BTreeMap::new(),
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.seed = self.seed.wrapping_add(1);
        mix(self.seed) % end
    }

    fn any(&mut self) -> u64 {
        1 + self.below(self.nodes.len() as u64)
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Delivers a message. Returns whether there was one.
    fn deliver(&mut self, from: u64, to: u64) -> bool {
        let messages = self.messages.entry((from, to)).or_default();
        let urgent = messages.iter().position(|message| message.kind == Kind::Urgent);
        let Some(message) = messages.remove(urgent.unwrap_or(0)) else { return false };
        if !self.waiting[&to].removed.contains(&from) {
            let seen = self.node(to).step(&message.bytes);
            assert!(seen.as_ref().err().is_none_or(|error| !error.is_fatal()), "{seen:?}");
        }
        true
    }

    /// Finishes a write. Returns whether there was one.
    fn write(&mut self, id: u64) -> bool {
        let write = self.waiting.get_mut(&id).unwrap().writes.pop_front();
        write.map(|number| self.node(id).persisted(number)).is_some()
    }

    /// Applies an entry. Returns whether there was one.
    fn apply(&mut self, id: u64) -> bool {
        let waiting = self.waiting.get_mut(&id).unwrap();
        let Some(entry) = waiting.entries.pop_front() else { return false };
        let node = self.nodes.get_mut(&id).unwrap();
        node.change_applied(entry.index, true).unwrap();
        node.applied(entry.index);
        let members = node.raw.raft.prs();
        waiting.removed = (1..=3).filter(|id| members.get(*id).is_none()).collect();
        true
    }

    /// Runs one turn in the same order as the raft thread: inputs, then ticks, then effects.
    fn turn(&mut self, id: u64, is_calm: bool) {
        for _ in 0..=self.below(6) {
            let other = self.any();
            match self.below(if is_calm { 9 } else { 14 }) {
                0..=3 => drop(self.deliver(other, id)),
                4 | 5 => drop(self.write(id)),
                6..=8 => drop(self.apply(id)),
                // A member that is not the leader refuses the proposal.
                9 | 10 => drop(self.node(id).propose("x".into())),
                11 => {
                    self.node(id).peer_disconnected(other);
                    self.messages.remove(&(id, other));
                    self.messages.remove(&(other, id));
                }
                12 => self.node(id).transfer_leadership_to(other),
                _ => {
                    if self.below(8) == 0 && !self.node(id).is_only_voter() {
                        let _ = self.node(id).propose_change(Change::Remove(other), "bye".into());
                    }
                }
            }
        }
        for _ in 0..self.below(8).saturating_sub(5) {
            self.node(id).tick();
        }
        self.carry_out(id);
    }

    /// Carries out the effects. Returns whether there were any.
    fn carry_out(&mut self, id: u64) -> bool {
        let mut is_busy = false;
        while let Some(effects) = self.nodes.get_mut(&id).unwrap().effects().unwrap() {
            is_busy = true;
            if let Some(role) = effects.role.filter(|role| role.is_leader) {
                assert_eq!(*self.leaders.entry(role.term).or_insert(id), id, "two lead in a term");
            }
            for message in effects.messages {
                self.messages.entry((id, message.to)).or_default().push_back(message);
            }
            let waiting = self.waiting.get_mut(&id).unwrap();
            waiting.writes.extend(effects.append.map(|append| append.number));
            for entry in &effects.committed {
                let found = (entry.term, entry.data.clone());
                let known = self.log.entry(entry.index).or_insert_with(|| found.clone());
                assert_eq!(*known, found, "entry {}", entry.index);
            }
            waiting.entries.extend(effects.committed);
        }
        is_busy
    }

    /// Runs all members until nothing is left to do.
    fn settle(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        let mut is_busy = true;
        while is_busy {
            is_busy = false;
            for id in &ids {
                for from in &ids {
                    while self.deliver(*from, *id) {
                        is_busy = true;
                    }
                }
                while self.write(*id) || self.apply(*id) {
                    is_busy = true;
                }
                is_busy |= self.carry_out(*id);
            }
        }
    }

    fn live(mut self) {
        for turn in 0..TURNS + CALM_TURNS {
            let id = self.any();
            self.turn(id, turn >= TURNS);
        }
        for _ in 0..LAST_TICKS {
            self.nodes.values_mut().for_each(Node::tick);
            self.settle();
        }
        let last = self.log.keys().last().copied().unwrap_or(0);
        let leads = |node: &Node| node.role.is_leader && node.committed() >= last;
        let told: Vec<String> = self.nodes.values().map(Node::describe).collect();
        assert!(self.nodes.values().any(leads), "nobody leads: {told:#?}");
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("KVORUM_RAFT_SEEDS") else { return SEEDS };
    let range = text.split_once("..").and_then(|(from, to)| {
        let range = from.trim().parse().ok()?..to.trim().parse().ok()?;
        (!range.is_empty()).then_some(range)
    });
    range.unwrap_or_else(|| panic!("KVORUM_RAFT_SEEDS is {text:?}, not a range like 0..1000"))
}

#[test]
fn whatever_is_slow_one_leads_in_the_end() {
    check_seeds(seeds());
}

#[test]
#[ignore = "takes long: just test-long"]
fn one_leads_in_the_end_with_more_seeds() {
    check_seeds(MORE_SEEDS);
}

fn check_seeds(seeds: Range<u64>) {
    let mut failed = vec![];
    for seed in seeds {
        for (size, election_ticks) in [(1, 5), (2, 5), (2, 10), (3, 5), (3, 10)] {
            let live = || Members::new(seed, size, election_ticks).live();
            if std::panic::catch_unwind(live).is_err() {
                eprintln!("seed {seed}, {size} members, {election_ticks} ticks");
                failed.push(seed);
            }
        }
    }
    assert!(failed.is_empty(), "replay with KVORUM_RAFT_SEEDS=<seed>..<seed + 1>: {failed:?}");
}
