//! A node with its flags and its directory. Raft is reduced to this: members that accept each other and are a quorum
//! serve one store.

use std::rc::Rc;

use super::super::{Answer, Directory, Flags, Mode, OwnCluster, OwnMember, nodes_to_ask};
use crate::log::{BOOTSTRAP, Identity};
use crate::pb::kvorumpb::MemberRecord;
use crate::pb::kvorumpb::responder::Content;
use crate::peer::directories::{KnownDirectories, Stored, Usage};
use crate::state::reconfig::quorum;

pub(super) const NODES: usize = 3;
pub(super) const ALL: [usize; NODES] = [0, 1, 2];
/// The store of the cluster that has run.
pub(super) const OLD_STORE: u64 = 1;
/// The applied index of a member that has served.
const SERVED_INDEX: u64 = 9;

pub(super) type Nodes = [Node; NODES];

/// The history of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Empty,
    /// A start with the present flags has created it, and has found no quorum.
    Created,
    /// A package has started a server without flags.
    Installed,
    /// A server without flags has got keys.
    AloneWithoutFlags,
    AloneWithoutKeys,
    AloneWithUsers,
    Alone,
    /// From a single etcd, so it has no directory IDs.
    Imported,
    RestoredWithoutFlags,
    RestoredAlone,
    RestoredWithPeers,
    /// A member of the cluster that has run.
    Member,
    /// Such a member, which has since continued alone.
    Forced,
    /// Such a member, whose operator has just added `--force-new-cluster`.
    MemberToForce,
    /// Such a member, whose last start had that flag too.
    MemberWithForgottenFlag,
    /// A join of that cluster was interrupted, and the cluster has removed its learner since.
    RemovedLearner,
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
    pub(super) content: Content,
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
            content: Content::Nothing,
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

    /// Only the cluster that has run has removed a member, which is the learner of [`Kind::RemovedLearner`].
    pub(super) fn has_removed(&self, id: u64) -> bool {
        self.store == OLD_STORE && self.has_served() && !self.lists(id)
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
        OwnCluster { identity: self.identity, members, directories, content: self.content }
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
pub(super) struct View {
    pub(super) directory: Directory,
    pub(super) answer: Answer,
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
                        forced_with_urls: disk.was_forced.then(|| settings.flags.own.urls.clone()),
                    })
                }
            };
            answer.cluster = settings.flags.answer(&directory);
            View { directory, answer }
        };
        let views = Rc::new([view(Phase::Starting), view(Phase::Running)]);
        Node { settings, disk: disk.map(Rc::new), phase: Phase::Down, kind, views }
    }

    pub(super) fn view(&self) -> &View {
        &self.views[usize::from(self.phase == Phase::Running)]
    }

    pub(super) fn directories(&self) -> &KnownDirectories {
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

/// The running members that `node` exchanges raft messages with, and that node itself.
pub(super) fn group(nodes: &Nodes, node: usize) -> Vec<usize> {
    let Some(own) = nodes[node].running() else { return Vec::new() };
    let accepts = |other: &usize| {
        let Some(theirs) = nodes[*other].running() else { return false };
        let (own_id, their_id) = (own.identity.member_id, theirs.identity.member_id);
        let are_peers = own_id != their_id && own.lists(their_id) && theirs.lists(own_id);
        are_peers
            && own.identity.cluster_id == theirs.identity.cluster_id
            && own.stored.ids.conflicts(&theirs.stored.ids).is_empty()
    };
    ALL.into_iter().filter(|other| *other == node || accepts(other)).collect()
}

/// The directory of `node`, if it serves clients.
pub(super) fn served(nodes: &Nodes, node: usize) -> Option<&Disk> {
    let disk = nodes[node].running()?;
    if group(nodes, node).len() >= quorum(disk.members.len()) { Some(disk) } else { None }
}
