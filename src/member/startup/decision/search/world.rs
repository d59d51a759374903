//! Starts three nodes that can all reach each other. The decisions and the rules for directory IDs are the real ones.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use super::super::{
    Answers, Decision, Directory, Mode, Node as Listed, Refusal, decide, interrupted_join, member,
    nodes_to_ask, running,
};
use super::node::{self, ALL, Disk, Kind, Node, Nodes, Phase};
use super::properties;
use super::setup::{Setup, url};
use crate::log::Identity;
use crate::pb::kvorumpb::MemberRecord;
use crate::pb::kvorumpb::responder::Content;
use crate::peer::directories::{Refused, Stored, Usage};
use crate::state::reconfig::quorum;

/// Longer than any wait that ends by itself.
const LONG: Duration = Duration::from_secs(3600);

/// The rules that the nodes follow.
#[derive(Debug, Clone, Copy)]
pub(super) enum Rules {
    All,
    /// All but the one at this position in [`member::RULES`].
    WithoutMemberRule(usize),
    /// A node without data creates its member instead of this decision.
    CreateInsteadOf(fn(&Decision) -> bool),
    /// A running member never stops for a reason for which this is true.
    RunDespite(fn(&Refusal) -> bool),
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) nodes: Nodes,
    rules: Rules,
    /// The source of new IDs.
    last_id: u64,
    /// The groups that were started, for the report.
    started: Vec<Vec<usize>>,
    violation: Option<String>,
}

impl fmt::Display for World {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.each_ref().map(|node| (node.kind, node.phase));
        write!(formatter, "after the starts {:?} of {nodes:?}", self.started)
    }
}

impl World {
    /// All nodes are down and empty.
    pub(super) fn new(setup: &Setup, rules: Rules) -> World {
        let nodes = ALL.map(|node| setup.node(node, Kind::Empty));
        World { nodes, rules, last_id: 10_000, started: Vec::new(), violation: None }
    }

    /// The first violation of a property.
    pub(super) fn result(&self) -> Result<(), String> {
        self.violation.as_ref().map_or(Ok(()), |violation| Err(format!("{violation}, {self}")))
    }

    fn check(&mut self, result: Result<(), String>) {
        if self.violation.is_none() {
            self.violation = result.err();
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.nodes.iter().all(|node| node.phase == Phase::Down)
    }

    /// Starts these nodes at the same time, and waits until nothing changes any more.
    pub(super) fn start(&mut self, group: &[usize]) {
        self.started.push(group.to_vec());
        for node in group {
            self.nodes[*node].phase = Phase::Starting;
        }
        self.settle();
    }

    /// Writes a key to each store that serves and has none. Returns whether there was one.
    pub(super) fn write(&mut self) -> bool {
        let is_empty =
            |node: &usize| self.served(*node).is_some_and(|disk| disk.content < Content::Keys);
        let empty = Vec::from_iter(ALL.into_iter().filter(is_empty));
        for node in &empty {
            self.change_disk(*node, |disk| disk.content = Content::Keys);
        }
        if !empty.is_empty() {
            self.settle();
        }
        !empty.is_empty()
    }

    pub(super) fn change_disk(&mut self, node: usize, change: impl FnOnce(&mut Disk)) {
        let mut disk = Disk::clone(self.nodes[node].disk.as_ref().unwrap());
        change(&mut disk);
        self.set_disk(node, Some(disk));
    }

    pub(super) fn set_disk(&mut self, node: usize, disk: Option<Disk>) {
        let Node { settings, phase, kind, .. } = self.nodes[node].clone();
        self.nodes[node] = Node::new(settings, disk, kind);
        self.nodes[node].phase = phase;
    }

    fn in_phase(&self, phase: Phase) -> Vec<usize> {
        ALL.into_iter().filter(|node| self.nodes[*node].phase == phase).collect()
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Each step is taken by all nodes at once, before any sees its effect. The members elect their leaders before they
    /// check the listed nodes again. Both are the worst cases.
    fn settle(&mut self) {
        for waited in [Duration::ZERO, LONG] {
            let mut has_changed = self.decide_all(waited);
            while has_changed || waited.is_zero() {
                let has_stopped = self.connect_all();
                self.elect_all();
                let has_rechecked = self.recheck_all();
                has_changed = self.decide_all(waited) || has_stopped || has_rechecked;
                if !has_changed {
                    break;
                }
            }
        }
        self.check(properties::of_settled(&self.nodes));
    }

    fn ask(&self, nodes: &[Listed]) -> Answers {
        let mut answers = Answers::default();
        for listed in nodes {
            let is_there = |node: &usize| self.nodes[*node].view().answer.url == listed.urls[0];
            let Some(node) = ALL.into_iter().find(is_there) else { continue };
            if self.nodes[node].answers() {
                let mut answer = self.nodes[node].view().answer.clone();
                answer.cluster.responder.as_mut().unwrap().has_leader = self.served(node).is_some();
                answers.received.push(answer);
            }
        }
        answers
    }

    /// Returns whether a node has stopped or begun to run.
    fn decide_all(&mut self, waited: Duration) -> bool {
        let mut decisions = Vec::new();
        for node in self.in_phase(Phase::Starting) {
            let decision = self.decide(node, waited);
            self.check(properties::of_decision(&self.nodes, node, &decision));
            decisions.push((node, decision));
        }
        let mut has_changed = false;
        for (node, decision) in decisions {
            let is_discarded = decision == Decision::Discard;
            self.carry_out(node, decision);
            has_changed |= is_discarded || self.nodes[node].phase != Phase::Starting;
        }
        has_changed
    }

    /// What a node that is down would decide if it started now.
    pub(super) fn first_decision(&self, node: usize) -> Decision {
        self.decide(node, Duration::ZERO)
    }

    fn decide(&self, node: usize, waited: Duration) -> Decision {
        let (flags, directory) =
            (&self.nodes[node].settings.flags, &self.nodes[node].view().directory);
        let mut answers = Answers { waited, ..self.ask(&nodes_to_ask(flags, directory)) };
        if flags.mode == Mode::Existing && self.nodes[node].disk.is_none() {
            // Only running members answer this request. The start fails unless the member list fits the flags.
            let fits = |disk: &Disk| disk.members.len() == flags.others.len() + 1;
            answers.received.retain(|answer| self.at(&answer.url).running().is_some_and(fits));
            answers.received.truncate(1);
            let mut members = answers.received.iter().flat_map(|answer| &answer.cluster.members);
            answers.added_id =
                members.find(|one| one.peer_urls == flags.own.urls).map(|one| one.id);
        }
        if let Some(id) = interrupted_join(flags, directory) {
            let has_removed = |other: &Listed| {
                self.at(&other.urls[0]).running().is_some_and(|disk| disk.has_removed(id))
            };
            answers.was_removed = flags.others.iter().any(has_removed);
        }
        let decision = decide(flags, directory, &answers);
        match (self.rules, directory) {
            (Rules::WithoutMemberRule(position), Directory::Member(own)) => {
                let mut rules = member::RULES.to_vec();
                rules.remove(position);
                member::decide(&rules, flags, own, &answers)
            }
            (Rules::CreateInsteadOf(is_replaced), Directory::Empty) if is_replaced(&decision) => {
                Decision::Create
            }
            _ => decision,
        }
    }

    fn at(&self, url: &str) -> &Node {
        self.nodes.iter().find(|node| node.view().answer.url == url).unwrap()
    }

    fn carry_out(&mut self, node: usize, decision: Decision) {
        let (settings, unique) = (Rc::clone(&self.nodes[node].settings), self.new_id());
        match decision {
            Decision::Wait(_) => return,
            Decision::Refuse(_) => return self.nodes[node].phase = Phase::Down,
            Decision::Discard => return self.set_disk(node, None),
            Decision::Create => self.set_disk(node, Some(settings.create(unique))),
            Decision::Restart => {}
            Decision::Force => self.change_disk(node, |disk| disk.force(unique)),
            Decision::StartAsAdded(id, _) => {
                let has_id =
                    |other: &usize| self.nodes[*other].running().is_some_and(|of| of.lists(id));
                self.become_member(node, id, ALL.into_iter().find(has_id).unwrap());
            }
            Decision::Join { urls, cluster_id } => {
                let is_meant = |disk: &Disk| [0, disk.identity.cluster_id].contains(&cluster_id);
                let mut members = ALL.into_iter().filter(|other| urls.contains(&url(*other)));
                let Some(via) = members.find(|via| self.served(*via).is_some_and(is_meant)) else {
                    return;
                };
                let id = self.add_member(via, node);
                self.become_member(node, id, via);
            }
        }
        let is_forced = settings.flags.is_forced;
        if self.nodes[node].disk.as_ref().unwrap().was_forced != is_forced {
            self.change_disk(node, |disk| disk.was_forced = is_forced);
        }
        self.nodes[node].phase = Phase::Running;
    }

    /// Changes the member list on `via` and on the members that accept it.
    pub(super) fn change_members(&mut self, via: usize, change: impl Fn(&mut Vec<MemberRecord>)) {
        for node in node::group(&self.nodes, via) {
            self.change_disk(node, |disk| change(&mut disk.members));
        }
    }

    /// Adds a voter for `node` to the cluster of `via`, in place of an earlier one.
    pub(super) fn add_member(&mut self, via: usize, node: usize) -> u64 {
        let added =
            MemberRecord { id: self.new_id(), peer_urls: vec![url(node)], ..Default::default() };
        self.change_members(via, |members| {
            members.retain(|member| member.peer_urls != added.peer_urls);
            members.push(added.clone());
        });
        added.id
    }

    /// Gives `node` the member `id` of the cluster of `via`, with its store.
    fn become_member(&mut self, node: usize, id: u64, via: usize) {
        let mut disk = Disk::clone(self.nodes[via].disk.as_ref().unwrap());
        disk.identity.member_id = id;
        disk.stored = Stored::new(id, self.new_id(), Usage::Unused);
        disk.begins_with_restore = false;
        self.set_disk(node, Some(disk));
    }

    pub(super) fn served(&self, node: usize) -> Option<&Disk> {
        node::served(&self.nodes, node)
    }

    /// Lets each member call the URLs of its peers. Returns whether that has stopped a member.
    fn connect_all(&mut self) -> bool {
        let mut stopped = Vec::new();
        for (from, to) in ALL.into_iter().flat_map(|from| ALL.map(|to| (from, to))) {
            let (caller, called) = (&self.nodes[from], &self.nodes[to]);
            let Some((own, theirs)) = caller.running().zip(called.running()) else { continue };
            let Identity { cluster_id, member_id } = own.identity;
            let is_called = |peer: &MemberRecord| peer.peer_urls[0] == called.view().answer.url;
            if from == to
                || cluster_id != theirs.identity.cluster_id
                || !own.members.iter().any(is_called)
            {
                continue;
            }
            let (own_ids, their_ids) =
                (&caller.view().answer.directories, &called.view().answer.directories);
            if called.directories().is_split_by_force(member_id, own_ids)
                && !theirs.lists(member_id)
            {
                stopped.push(from);
            } else if called.directories().is_second_cluster(member_id, own_ids)
                && self.served(from).is_some()
            {
                stopped.push(to);
            } else if caller.directories().is_unused() {
                let mut known = caller.directories().clone();
                let connected =
                    known.connect(theirs.identity.member_id, their_ids, &theirs.members, false);
                if matches!(connected, Err(Refused::Replaced(_))) {
                    stopped.push(from);
                }
            }
        }
        self.stop(&stopped);
        !stopped.is_empty()
    }

    pub(super) fn stop(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].phase = Phase::Down;
        }
    }

    /// Gives the members of each quorum the store of their leader, and each other's directory IDs.
    fn elect_all(&mut self) {
        for node in ALL {
            if self.served(node).is_none() {
                continue;
            }
            let group = node::group(&self.nodes, node);
            let disks =
                Vec::from_iter(group.iter().map(|node| self.nodes[*node].disk.clone().unwrap()));
            let own = self.nodes[node].disk.as_ref().unwrap();
            let is_known = |disk: &Rc<Disk>| {
                disks.len() == 1 || own.stored.ids.get(disk.identity.member_id).is_some()
            };
            if own.has_served() && disks.iter().all(is_known) {
                continue;
            }
            // Each member votes for a log that is as long as its own, so the shortest that a quorum accepts can win.
            let mut by_length = disks.clone();
            by_length.sort_by_key(|disk| disk.applied_index);
            let leader = Rc::clone(&by_length[quorum(own.members.len()) - 1]);
            if own.content > leader.content {
                self.check(Err(format!("m{node} loses its data to an empty leader")));
            }
            let ids = Vec::from_iter(disks.iter().map(|disk| disk.identity.member_id));
            let flags = &self.nodes[node].settings.flags;
            let new_urls =
                matches!(flags.mode, Mode::Auto | Mode::Join).then(|| flags.own.urls.clone());
            self.change_disk(node, |disk| {
                disk.store = leader.store;
                disk.content = leader.content;
                disk.note_service(&ids);
                disks.iter().for_each(|other| disk.stored.ids.learn(&other.stored.ids).unwrap());
                // With `auto` and `--join`, a member stores the URL that it advertises.
                if let ([own], Some(urls)) = (&mut disk.members[..], new_urls) {
                    own.peer_urls = urls;
                }
            });
        }
    }

    /// Lets the running members check the listed nodes. Returns whether that has stopped one.
    fn recheck_all(&mut self) -> bool {
        let mut stopped = Vec::new();
        for node in self.in_phase(Phase::Running) {
            if let Some(refusal) = self.recheck(node) {
                self.check(properties::of_decision(&self.nodes, node, &Decision::Refuse(refusal)));
                stopped.push(node);
            }
        }
        self.stop(&stopped);
        !stopped.is_empty()
    }

    fn recheck(&self, node: usize) -> Option<Refusal> {
        let flags = &self.nodes[node].settings.flags;
        let Directory::Member(own) = &self.nodes[node].view().directory else { return None };
        let answers = self.ask(running::nodes_to_ask(flags, &own.cluster));
        let reason = running::reason_to_stop(flags, &own.cluster, &answers)?;
        match self.rules {
            Rules::RunDespite(is_ignored) if is_ignored(&reason) => None,
            _ => Some(reason),
        }
    }
}
