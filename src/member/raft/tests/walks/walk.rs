//! The cluster of a walk. Starts and stops its members, and carries out the effects of their nodes as the raft thread
//! does.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::sync::mpsc;

use raft::eraftpb::MessageType;

use super::disk::Disk;
use super::member::{Member, Transfer, Write};
use super::network::{Network, Packet, Snapshot};
use super::safety::{History, check_promise};
use super::settings::Settings;
use super::state::State;
use crate::raft::tests::fixtures::BEGIN;
use crate::raft::{Effects, Kind, Node, Outgoing, is_change, message};
use crate::random::Rng;

/// What the default seeds must reach, so that a change of the node or of the walks cannot leave it untested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    CrashLosesWrites,
    StartWithLogBehindCheckpoint,
    EntriesReplaced,
    EntriesSentFromDisk,
    SnapshotInstalled,
    LearnerReads,
    RemovedMemberStops,
}

impl Situation {
    pub(super) const ALL: [Situation; 7] = [
        Situation::CrashLosesWrites,
        Situation::StartWithLogBehindCheckpoint,
        Situation::EntriesReplaced,
        Situation::EntriesSentFromDisk,
        Situation::SnapshotInstalled,
        Situation::LearnerReads,
        Situation::RemovedMemberStops,
    ];
}

pub(super) struct Walk {
    pub(super) settings: Settings,
    pub(super) random: Rng,
    /// The number of the current turn.
    pub(super) now: u64,
    pub(super) running: BTreeMap<u64, Member>,
    /// The members that have crashed or have yet to join, each with the turn in which it starts.
    pub(super) down: BTreeMap<u64, u64>,
    /// The disks of all members, also of removed ones.
    pub(super) disks: BTreeMap<u64, Disk>,
    /// The state after the last change that any member has applied.
    pub(super) membership: State,
    /// The highest ID that a member or a proposal has used.
    pub(super) last_id: u64,
    pub(super) network: Network,
    pub(super) history: History,
    /// The last turn in which a node returned a change of membership as committed.
    pub(super) last_change_at: u64,
    /// The last turn in which a member changed its role, or began to install a snapshot.
    pub(super) last_role_or_snapshot_at: u64,
    pub(super) reached: BTreeSet<Situation>,
    prints_steps: bool,
}

impl Walk {
    pub(super) fn new(seed: u64, prints_steps: bool) -> Walk {
        let mut random = Rng::new(seed);
        let settings = Settings::random(&mut random);
        let last_id = settings.voters + settings.learners;
        let membership = State {
            applied: BEGIN,
            voters: (1..=settings.voters).collect(),
            learners: (settings.voters + 1..=last_id).collect(),
            removed: BTreeMap::new(),
        };
        let disks = (1..=last_id).map(|id| (id, Disk::of_a_new_cluster(membership.clone())));
        let walk = Walk {
            settings,
            random,
            now: 0,
            running: BTreeMap::new(),
            down: (1..=last_id).map(|id| (id, 0)).collect(),
            disks: disks.collect(),
            membership,
            last_id,
            network: Network::default(),
            history: History::default(),
            last_change_at: 0,
            last_role_or_snapshot_at: 0,
            reached: BTreeSet::new(),
            prints_steps,
        };
        walk.print(0, format_args!("{:?}", walk.settings));
        walk
    }

    pub(super) fn print(&self, id: u64, step: Arguments<'_>) {
        if self.prints_steps {
            eprintln!("turn {}, member {id}: {step}", self.now);
        }
    }

    pub(super) fn print_message(&self, id: u64, bytes: &[u8]) {
        if self.prints_steps {
            self.print(id, format_args!("gets {:?}", message::decode(bytes).unwrap()));
        }
    }

    pub(super) fn member(&mut self, id: u64) -> &mut Member {
        self.running.get_mut(&id).unwrap()
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        &mut self.member(id).node
    }

    pub(super) fn disk(&mut self, id: u64) -> &mut Disk {
        self.disks.get_mut(&id).unwrap()
    }

    pub(super) fn running_ids(&self) -> Vec<u64> {
        self.running.keys().copied().collect()
    }

    /// Begins the next turn, and starts the members that are due.
    pub(super) fn advance(&mut self) {
        self.now += 1;
        while let Some((&id, _)) = self.down.iter().find(|(_, at)| **at <= self.now) {
            self.down.remove(&id);
            self.start(id);
        }
    }

    fn start(&mut self, id: u64) {
        if !self.disks[&id].log_reaches_checkpoint() {
            self.reached.insert(Situation::StartWithLogBehindCheckpoint);
        }
        self.disk(id).recover();
        let mut member = Member::start(id, &self.disks[&id], &self.settings, &mut self.random);
        self.print(id, format_args!("starts with {:?}", member.state));
        for (peer_id, peer) in &mut self.running {
            member.node.peer_connected(*peer_id).unwrap();
            peer.node.peer_connected(id).unwrap();
        }
        self.running.insert(id, member);
        self.carry_out_effects(id);
    }

    /// Ends a member's process, and loses what it has not synced.
    pub(super) fn stop(&mut self, id: u64) {
        self.running.remove(&id);
        self.history.note_crash(id, &self.disks[&id]);
    }

    /// Stops a member for good, because the member `informer` has applied its removal. That can be the member itself.
    ///
    /// A leader that commits its own removal may be the only one to know of that commit. The last voter then needs its
    /// response, or else `--force-new-cluster` (see "Membership" in `src/member/raft/README.md`). So such a member stops only
    /// when that voter refuses it.
    pub(super) fn stop_removed(&mut self, id: u64, informer: u64) {
        let state = &self.running[&informer].state;
        let may_be_needed = self.history.has_led_since(id, state.removed[&id])
            && state.voters.len() == 1
            && !state.voters.contains(&informer);
        if may_be_needed || !self.running.contains_key(&id) {
            return;
        }
        self.print(id, format_args!("stops, because {informer} has applied its removal"));
        self.reached.insert(Situation::RemovedMemberStops);
        self.stop(id);
        self.network.close(id);
    }

    /// Returns whether there were any effects.
    pub(super) fn carry_out_effects(&mut self, id: u64) -> bool {
        self.carry_out_effects_with(id, &mut None)
    }

    /// Takes the snapshot that has just `arrived`, if the node installs it.
    pub(super) fn carry_out_effects_with(
        &mut self,
        id: u64,
        arrived: &mut Option<Snapshot>,
    ) -> bool {
        let mut is_busy = false;
        while let Some(effects) = self.node(id).effects().unwrap() {
            is_busy = true;
            self.check(id, &effects);
            let Effects { role, messages, snapshots_wanted, install, append, committed, .. } =
                effects;
            if committed.iter().any(is_change) {
                self.last_change_at = self.now;
            }
            if role.is_some() || install.is_some() {
                self.last_role_or_snapshot_at = self.now;
            }
            for message in messages {
                self.send(id, message);
            }
            let member = self.member(id);
            member.snapshots_wanted.extend(snapshots_wanted);
            if let Some(install) = install {
                let Snapshot { state, installed } = arrived.take().expect("a snapshot has arrived");
                assert_eq!(install.log_id, state.applied, "another snapshot is installed");
                member.unsynced.push_back(Write::Checkpoint(state));
                member.unsynced.push_back(Write::ResetLog(install, installed));
                member.add_ballast();
            }
            member.unsynced.extend(append.map(Write::Append));
            member.unapplied.extend(committed);
        }
        let member = self.member(id);
        member.log_reads.extend(member.node.take_log_reads());
        if is_busy {
            self.print_state(id);
        }
        is_busy
    }

    fn print_state(&self, id: u64) {
        if self.prints_steps {
            let node = &self.running[&id].node;
            self.print(id, format_args!("{:?}, {}", node.role, node.describe()));
        }
    }

    fn check(&mut self, id: u64, effects: &Effects) {
        let member = &self.running[&id];
        if let Some(role) = effects.role.filter(|role| role.is_leader) {
            self.history.check_leader(id, member, role.term);
        }
        self.history.check_commit(member, &self.disks, self.now);
        for entry in &effects.committed {
            self.history.check_committed(entry, &self.disks[&id]);
        }
        for read in &effects.reads {
            self.history.check_read(id, member, read);
            if member.state.learners.contains(&id) {
                self.reached.insert(Situation::LearnerReads);
            }
        }
        // Appends are slow to decode, and promise no more than the heartbeats of their leader.
        for outgoing in effects.messages.iter().filter(|message| message.kind != Kind::Log) {
            let message = message::decode(&outgoing.bytes).unwrap();
            check_promise(&message, &self.disks[&id]);
            if message.msg_type == MessageType::MsgReadIndexResp {
                self.history.check_read_response(member, &message);
            }
        }
    }

    fn send(&mut self, from: u64, message: Outgoing) {
        let to = message.to;
        let mut snapshot = None;
        if let Kind::Snapshot(last) = message.kind {
            let member = self.member(from);
            let (sender, receiver) = mpsc::channel();
            member.transfers.push(Transfer { to, index: last.index, installed: receiver });
            let state = member.snapshots[&to].clone();
            if state.applied != last {
                // A newer snapshot has replaced this one, so the transfer fails.
                return;
            }
            snapshot = Some(Snapshot { state, installed: sender });
        }
        let packet = Packet { from, message, snapshot, sent_at: self.now };
        if !self.running.contains_key(&to) || !self.network.send(packet) {
            self.node(from).report_unreachable(to);
        }
    }
}
