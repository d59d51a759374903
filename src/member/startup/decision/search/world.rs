//! Three nodes that can all reach each other. The decisions and the rules for directory IDs are the real ones. Raft is
//! reduced to this: members that accept each other and are a quorum serve one store.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use super::super::{
    Answer, Answers, Decision, Directory, Flags, Mode, Node as Listed, OwnCluster, OwnMember,
    Refusal, decide, member, nodes_to_ask, running,
};
use super::properties;
use super::setup::{ALL, Kind, NODES, Setup, url};
use crate::log::{BOOTSTRAP, Identity};
use crate::pb::kvorumpb::MemberRecord;
use crate::peer::directories::{KnownDirectories, Refused, Stored, Usage};
use crate::state::reconfig::quorum;

/// The applied index of a member that has served.
const SERVED_INDEX: u64 = 9;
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

/// The flags of a node.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) flags: Flags,
    /// The nodes in the flags, with this one.
    pub(super) listed: Vec<usize>,
    pub(super) initial_members: Vec<MemberRecord>,
}

impl Settings {
    /// The directory of a new member. All that have the same cluster ID begin with the same store.
    pub(super) fn create(&self, directory_id: u64) -> Disk {
        let identity = self.flags.founder.unwrap().identity;
        Disk::created(identity, self.initial_members.clone(), directory_id)
    }
}

/// A data directory.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    /// For the checks: directories with the same number have the same history of writes.
    pub(super) store: u64,
    pub(super) has_keys: bool,
    pub(super) identity: Identity,
    pub(super) members: Vec<MemberRecord>,
    pub(super) stored: Stored,
    pub(super) applied_index: u64,
    pub(super) begins_with_restore: bool,
    pub(super) was_forced: bool,
}

impl Disk {
    pub(super) fn created(identity: Identity, members: Vec<MemberRecord>, id: u64) -> Disk {
        Disk {
            store: identity.cluster_id,
            has_keys: false,
            identity,
            stored: Stored::new(identity.member_id, id, Usage::first(&members, true)),
            members,
            applied_index: BOOTSTRAP.index,
            begins_with_restore: false,
            was_forced: false,
        }
    }

    /// Notes that these members have served together.
    pub(super) fn note_service(&mut self, ids: &[u64]) {
        self.applied_index = SERVED_INDEX;
        for member in self.members.iter_mut().filter(|member| ids.contains(&member.id)) {
            member.client_urls = vec!["published".to_owned()];
        }
        if ids.len() > 1 {
            self.stored.usage = Usage::Used;
        }
    }

    pub(super) fn has_served(&self) -> bool {
        self.applied_index == SERVED_INDEX
    }

    pub(super) fn force(&mut self, unique: u64) {
        let own = self.identity.member_id;
        self.stored = KnownDirectories::new(own, unique, self.stored.clone()).forced();
        if self.members.len() > 1 {
            self.members.retain(|member| member.id == own);
            self.store = unique;
        }
    }

    pub(super) fn lists(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    fn cluster(&self, phase: Phase) -> OwnCluster {
        let mut directories =
            KnownDirectories::new(self.identity.member_id, 0, self.stored.clone());
        if phase == Phase::Running {
            directories.set_members(&self.members);
        }
        let members = self.members.clone();
        OwnCluster {
            identity: self.identity,
            members,
            directories,
            has_empty_store: !self.has_keys,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Down,
    /// It asks the others, or waits for them.
    Starting,
    Running,
}

/// A node, with what it derives from its directory. Clones share that.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) settings: Rc<Settings>,
    pub(super) disk: Option<Rc<Disk>>,
    pub(super) phase: Phase,
    /// The first directory of the node.
    pub(super) kind: Option<Kind>,
    views: Rc<[View; 2]>,
}

/// What a node reads in its directory, and what it tells others.
struct View {
    directory: Directory,
    answer: Answer,
}

impl Node {
    pub(super) fn new(settings: Rc<Settings>, disk: Option<Disk>, kind: Option<Kind>) -> Node {
        let view = |phase| {
            let mut answer =
                Answer { url: settings.flags.own.urls[0].clone(), ..Answer::default() };
            let directory = match &disk {
                None => Directory::Empty,
                Some(disk) => {
                    let cluster = disk.cluster(phase);
                    answer.directories = cluster.directories.advertised_ids();
                    Directory::Member(OwnMember {
                        cluster,
                        committed_members: disk.members.clone(),
                        applied_index: disk.applied_index,
                        begins_with_restore: disk.begins_with_restore,
                        has_run: disk.has_served(),
                        last_removed: None,
                        was_forced: disk.was_forced,
                    })
                }
            };
            answer.cluster = settings.flags.answer(&directory);
            View { directory, answer }
        };
        let views = Rc::new([view(Phase::Starting), view(Phase::Running)]);
        Node { settings, disk: disk.map(Rc::new), phase: Phase::Down, kind, views }
    }

    fn view(&self) -> &View {
        &self.views[usize::from(self.phase == Phase::Running)]
    }

    fn directories(&self) -> &KnownDirectories {
        let Directory::Member(own) = &self.view().directory else { panic!("it has no data") };
        &own.cluster.directories
    }

    /// Whether it answers `Members`. A starting node listens only while it asks, and with etcd's flags only if it
    /// has data.
    pub(super) fn answers(&self) -> bool {
        let flags = &self.settings.flags;
        match (self.phase, &self.disk) {
            (Phase::Down, _) => false,
            (Phase::Running, _) => true,
            (Phase::Starting, None) => matches!(flags.mode, Mode::Auto | Mode::Join),
            (Phase::Starting, Some(_)) => !nodes_to_ask(flags, &self.view().directory).is_empty(),
        }
    }

    /// The directory of its member, if that runs.
    pub(super) fn running(&self) -> Option<&Disk> {
        if self.phase == Phase::Running { self.disk.as_deref() } else { None }
    }
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) nodes: [Node; NODES],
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
        let nodes = ALL.map(|node| Node { kind: None, ..setup.node(node, Kind::Empty) });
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

    /// Writes a key to each empty store that serves. Returns whether there was one.
    pub(super) fn write(&mut self) -> bool {
        let is_empty = |node: &usize| self.served(*node).is_some_and(|disk| !disk.has_keys);
        let empty = Vec::from_iter(ALL.into_iter().filter(is_empty));
        for node in &empty {
            self.change_disk(*node, |disk| disk.has_keys = true);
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
        self.nodes[node] = Node { phase, ..Node::new(settings, disk, kind) };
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
        self.check(properties::of_settled(self));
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
            self.check(properties::of_decision(self, node, &decision));
            decisions.push((node, decision));
        }
        let mut has_changed = false;
        for (node, decision) in decisions {
            self.carry_out(node, decision);
            has_changed |= self.nodes[node].phase != Phase::Starting;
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
            Decision::Discard => panic!("no join is interrupted"),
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
        for node in self.group(via) {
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

    /// The running members that `node` exchanges raft messages with, and that node itself.
    fn group(&self, node: usize) -> Vec<usize> {
        let Some(own) = self.nodes[node].running() else { return Vec::new() };
        let accepts = |other: &usize| {
            let Some(theirs) = self.nodes[*other].running() else { return false };
            let (own_id, their_id) = (own.identity.member_id, theirs.identity.member_id);
            let are_peers = own_id != their_id && own.lists(their_id) && theirs.lists(own_id);
            are_peers
                && own.identity.cluster_id == theirs.identity.cluster_id
                && own.stored.ids.conflicts(&theirs.stored.ids).is_empty()
        };
        ALL.into_iter().filter(|other| *other == node || accepts(other)).collect()
    }

    /// The directory of `node`, if it serves clients.
    pub(super) fn served(&self, node: usize) -> Option<&Disk> {
        let disk = self.nodes[node].running()?;
        if self.group(node).len() >= quorum(disk.members.len()) { Some(disk) } else { None }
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

    /// Gives the members of each quorum the store of the one with the longest log, and each other's directory IDs.
    fn elect_all(&mut self) {
        for node in ALL {
            if self.served(node).is_none() {
                continue;
            }
            let group = self.group(node);
            let disks =
                Vec::from_iter(group.iter().map(|node| self.nodes[*node].disk.clone().unwrap()));
            let own = self.nodes[node].disk.as_ref().unwrap();
            let is_known = |disk: &Rc<Disk>| {
                disks.len() == 1 || own.stored.ids.get(disk.identity.member_id).is_some()
            };
            if own.has_served() && disks.iter().all(is_known) {
                continue;
            }
            let leader = Rc::clone(disks.iter().max_by_key(|disk| disk.applied_index).unwrap());
            let ids = Vec::from_iter(disks.iter().map(|disk| disk.identity.member_id));
            let flags = &self.nodes[node].settings.flags;
            let new_urls =
                matches!(flags.mode, Mode::Auto | Mode::Join).then(|| flags.own.urls.clone());
            self.change_disk(node, |disk| {
                disk.store = leader.store;
                disk.has_keys = leader.has_keys;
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
                self.check(properties::of_decision(self, node, &Decision::Refuse(refusal)));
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
