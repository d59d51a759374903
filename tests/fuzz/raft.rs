//! Raft messages between members. The members of a small cluster elect a leader, replicate entries,
//! add a learner and send snapshots, while some of their messages are damaged.
//!
//! A member may ignore a damaged message, or stop with an error because it contradicts its log. It
//! must not panic: raft-rs does, if it gets a message that no member sends.

use std::collections::{BTreeMap, VecDeque};

use kvorum_member::log::{BOOTSTRAP, HardState, LogId};
use kvorum_member::raft::{Change, Configuration, Kind, Node, Outgoing, Start, is_change};
use kvorum_member::random::Rng;
use test_support::damage;

use super::run;

/// Number of turns of a case. In the first ones, nothing is damaged.
const TURNS: usize = 150;
const CALM_TURNS: usize = 40;
const LEARNER: u64 = 4;

/// The member stopped with an error.
struct Stopped;

struct Member {
    node: Node,
    applied: LogId,
    configuration: Configuration,
    reads: u8,
}

struct Cluster {
    members: BTreeMap<u64, Member>,
    wire: VecDeque<Outgoing>,
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let member = |id| {
            let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
            let start = Start {
                id,
                election_ticks: 10,
                catch_up_entries: 3,
                resume_ticks: 20,
                pre_vote: seed.is_multiple_of(2),
                seed,
                hard_state: HardState::of_start(BOOTSTRAP),
                start: BOOTSTRAP,
                unread: vec![],
                entries: vec![],
                applied: 1,
                configuration: configuration.clone(),
            };
            let node = Node::new(start).unwrap();
            (id, Member { node, applied: BOOTSTRAP, configuration, reads: 0 })
        };
        Cluster { members: (1..=3).map(member).collect(), wire: VecDeque::new() }
    }

    /// Carries out what a member wants to do. Its disk and its state machine are fast.
    fn carry_out(&mut self, id: u64) -> Result<(), Stopped> {
        let Member { node, applied, configuration, .. } = self.members.get_mut(&id).unwrap();
        while let Some(effects) = node.effects().map_err(|_| Stopped)? {
            self.wire.extend(effects.messages);
            if let Some(install) = effects.install {
                *applied = install.log_id;
                node.persisted(install.number);
            }
            if let Some(append) = effects.append {
                node.persisted(append.number);
            }
            for entry in &effects.committed {
                if is_change(entry) {
                    node.change_applied(entry.index, true).map_err(|_| Stopped)?;
                    configuration.learners = vec![LEARNER];
                }
                *applied = LogId { index: entry.index, term: entry.term };
            }
            if !effects.committed.is_empty() {
                node.applied(applied.index);
            }
            for to in effects.snapshots_wanted {
                node.offer_snapshot(to, *applied, configuration);
            }
        }
        Ok(())
    }

    /// Delivers a message, or loses it.
    fn deliver(&mut self, rng: &mut Rng, damages: bool) -> Result<(), Stopped> {
        if self.wire.is_empty() {
            return Ok(());
        }
        let at = rng.below(self.wire.len().min(3));
        let Outgoing { to, bytes, kind, .. } = self.wire.remove(at).unwrap();
        let Some(member) = self.members.get_mut(&to).filter(|_| !rng.chance(10)) else {
            return Ok(());
        };
        let mut bytes = bytes.to_vec();
        if damages && rng.chance(20) {
            damage::message(&mut bytes, rng.next());
        }
        let seen = match kind {
            Kind::Snapshot(log_id) => {
                let seen = member.node.step_snapshot(&bytes).map(drop);
                self.members
                    .values_mut()
                    .for_each(|from| from.node.report_snapshot(to, log_id.index, true));
                seen
            }
            _ => member.node.step(&bytes),
        };
        if seen.is_err_and(|error| error.is_fatal()) { Err(Stopped) } else { self.carry_out(to) }
    }

    fn turn(&mut self, rng: &mut Rng, damages: bool) -> Result<(), Stopped> {
        let id = 1 + rng.next() % 3;
        let member = self.members.get_mut(&id).unwrap();
        match rng.below(10) {
            0..3 => member.node.tick(),
            3..6 => drop(member.node.propose(vec![b'x'; rng.below(50)].into())),
            6 => {
                member.reads = member.reads.wrapping_add(1);
                member.node.read_index([member.reads; 24]);
            }
            7 => drop(member.node.propose_change(Change::AddLearner(LEARNER), "learner".into())),
            _ => {}
        }
        self.carry_out(id)?;
        for _ in 0..rng.below(6) {
            self.deliver(rng, damages)?;
        }
        Ok(())
    }
}

#[test]
fn raft_messages() {
    run("raft_messages", 300, |rng| {
        let mut cluster = Cluster::new(rng.next());
        cluster.members.get_mut(&1).unwrap().node.campaign().unwrap();
        for turn in 0..TURNS {
            if cluster.turn(rng, turn >= CALM_TURNS).is_err() {
                assert!(turn >= CALM_TURNS, "stopped without damage");
                return;
            }
        }
    });
}
