//! A cluster of nodes whose network, disks and state machines a test controls.

use super::*;

/// The members of a cluster, and the messages in transit.
pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) wire: VecDeque<(u64, Outgoing)>,
    /// Unsynced writes of members with a slow disk.
    pub(super) unsynced: BTreeMap<u64, Vec<u64>>,
    pub(super) slow: Vec<u64>,
    pub(super) isolated: Vec<u64>,
    /// Whether a message from this member is lost in transit.
    pub(super) loses: Box<Loses>,
    /// Whether snapshots are lost in transit.
    pub(super) loses_snapshots: bool,
    pub(super) committed: BTreeMap<u64, Vec<Entry>>,
    pub(super) installs: Vec<(u64, Install)>,
    pub(super) wanted: Vec<u64>,
    pub(super) reads: Vec<(u64, ReadReady)>,
    /// The committed entries that wait, for each member whose state machine is blocked.
    pub(super) unapplied: BTreeMap<u64, Vec<Entry>>,
    /// The messages that wait on each delayed link, by sender and receiver.
    pub(super) delayed: BTreeMap<(u64, u64), Vec<Outgoing>>,
    /// One line for each message and each other effect. Only scripts record them.
    pub(super) transcript: Option<Vec<String>>,
}

pub(super) type Loses = dyn Fn(u64, &Outgoing) -> bool;

impl Cluster {
    pub(super) fn new() -> Cluster {
        let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
        Cluster::of([1, 2, 3].map(|id| of_a_new_cluster(id, configuration.clone())))
    }

    pub(super) fn of(starts: impl IntoIterator<Item = Start>) -> Cluster {
        let nodes = starts.into_iter().map(|start| (start.id, Node::new(start).unwrap()));
        Cluster {
            nodes: nodes.collect(),
            wire: VecDeque::new(),
            unsynced: BTreeMap::new(),
            slow: vec![],
            isolated: vec![],
            loses: Box::new(|_, _| false),
            loses_snapshots: false,
            committed: BTreeMap::new(),
            installs: vec![],
            wanted: vec![],
            reads: vec![],
            unapplied: BTreeMap::new(),
            delayed: BTreeMap::new(),
            transcript: None,
        }
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Carries out all effects and delivers all messages until nothing is left to do.
    pub(super) fn settle(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        loop {
            for id in &ids {
                while let Some(effects) = self.node(*id).effects().unwrap() {
                    self.carry_out(*id, effects);
                }
            }
            if self.wire.is_empty() {
                return;
            }
            while let Some((from, message)) = self.wire.pop_front() {
                self.deliver(from, message);
            }
        }
    }

    fn carry_out(&mut self, id: u64, mut effects: Effects) {
        // raft-rs broadcasts in the order of a hash map.
        effects.messages.sort_by_key(|message| message.to);
        if let Some(mut transcript) = self.transcript.take() {
            transcript.extend(notation::effects(self, id, &effects));
            self.transcript = Some(transcript);
        }
        self.wire.extend(effects.messages.into_iter().map(|message| (id, message)));
        self.wanted.extend(effects.snapshots_wanted);
        self.installs.extend(effects.install.map(|install| (id, install)));
        self.reads.extend(effects.reads.into_iter().map(|read| (id, read)));
        if let Some(append) = effects.append {
            if self.slow.contains(&id) {
                self.unsynced.entry(id).or_default().push(append.number);
            } else {
                self.node(id).persisted(append.number);
            }
        }
        match self.unapplied.get_mut(&id) {
            Some(unapplied) => unapplied.extend(effects.committed),
            None => self.apply(id, effects.committed),
        }
    }

    /// Applies committed entries, and accepts each membership change among them.
    pub(super) fn apply(&mut self, id: u64, entries: Vec<Entry>) {
        for change in entries.iter().filter(|entry| is_change(entry)) {
            self.node(id).change_applied(change.index, true).unwrap();
        }
        if let Some(last) = entries.last() {
            self.node(id).applied(last.index);
        }
        self.committed.entry(id).or_default().extend(entries);
    }

    pub(super) fn is_lost(&self, from: u64, message: &Outgoing) -> bool {
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&message.to);
        let is_snapshot = matches!(message.kind, Kind::Snapshot(_));
        is_isolated || (self.loses)(from, message) || (is_snapshot && self.loses_snapshots)
    }

    fn deliver(&mut self, from: u64, message: Outgoing) {
        if self.is_lost(from, &message) {
            return;
        }
        if let Some(delayed) = self.delayed.get_mut(&(from, message.to)) {
            delayed.push(message);
        } else if let Some(node) = self.nodes.get_mut(&message.to) {
            match message.kind {
                Kind::Snapshot(_) => drop(node.step_snapshot(&message.bytes).unwrap()),
                _ => node.step(&message.bytes).unwrap(),
            }
        }
    }

    /// Ticks the members one after the other, like clocks that started at different times.
    pub(super) fn tick(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            self.node(id).tick();
            self.settle();
        }
    }

    /// Ticks until there is a leader in a newer term.
    pub(super) fn elect(&mut self) -> u64 {
        let before = self.nodes.values().map(|node| node.role.term).max().unwrap();
        for _ in 0..100 {
            self.tick();
            let leader =
                self.nodes.iter().find(|(_, node)| node.role.is_leader && node.role.term > before);
            if let Some((id, _)) = leader {
                return *id;
            }
        }
        panic!("nobody was elected");
    }
}
