//! The flags of the three nodes, and the directories that each can have.

use std::rc::Rc;

use super::super::{Flags, Mode};
use super::node::{ALL, Disk, Kind, Node, OLD_STORE, Settings};
use crate::log::{BOOTSTRAP, Identity};
use crate::pb::kvorumpb::MemberRecord;
use crate::pb::kvorumpb::responder::Content;
use crate::peer::directories::{DirectoryIds, Stored, Usage};
use crate::startup::recover::Bootstrap;
use crate::startup::stage::RESTORED;
use crate::state::members::Members;

pub(super) const DEFAULT_URL: &str = "default";
/// The token of the cluster that has run, and of a server without flags.
pub(super) const FIRST_TOKEN: &str = "first";
/// The token with which the manual restores a cluster.
pub(super) const SECOND_TOKEN: &str = "second";

/// The nodes in the flags of each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum List {
    All,
    /// Itself and the nodes before it, as with kubeadm. The first node has `new`.
    Earlier,
}

/// What the flags have changed since the cluster has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    None,
    Token,
    PeerUrls,
}

pub(super) const KINDS: [Kind; 16] = [
    Kind::Empty,
    Kind::Created,
    Kind::Installed,
    Kind::AloneWithoutFlags,
    Kind::AloneWithoutKeys,
    Kind::AloneWithUsers,
    Kind::Alone,
    Kind::Imported,
    Kind::RestoredWithoutFlags,
    Kind::RestoredAlone,
    Kind::RestoredWithPeers,
    Kind::Member,
    Kind::Forced,
    Kind::MemberToForce,
    Kind::MemberWithForgottenFlag,
    Kind::RemovedLearner,
];

pub(super) struct Setup {
    pub(super) mode: Mode,
    pub(super) list: List,
    /// For each node, what it is before its start with each of [`KINDS`].
    nodes: Vec<Vec<Node>>,
}

impl Setup {
    pub(super) fn new(mode: Mode, list: List, change: Change) -> Setup {
        let token = if change == Change::Token { SECOND_TOKEN } else { FIRST_TOKEN };
        let mut nodes = Vec::new();
        for node in ALL {
            let listed = if list == List::All { &ALL[..] } else { &ALL[..=node] };
            let mode = if listed.len() == 1 { Mode::New } else { mode };
            let usual = settings(node, mode, listed, token);
            let with_kind = |kind| {
                let is_forced = matches!(kind, Kind::MemberToForce | Kind::MemberWithForgottenFlag);
                let settings = if is_forced { forced(&usual) } else { Rc::clone(&usual) };
                Node::new(settings, disk(node, kind, &usual, list, change), Some(kind))
            };
            nodes.push(KINDS.map(with_kind).into());
        }
        Setup { mode, list, nodes }
    }

    /// Only `new` and `auto` create members, only `auto` and `--join` join, and `auto` does not allow
    /// `--force-new-cluster` to stay.
    pub(super) fn allows(&self, kind: Kind) -> bool {
        match kind {
            Kind::Created => matches!(self.mode, Mode::New | Mode::Auto),
            Kind::MemberWithForgottenFlag => self.mode != Mode::Auto,
            Kind::RemovedLearner => {
                matches!(self.mode, Mode::Auto | Mode::Join) && self.list == List::All
            }
            _ => true,
        }
    }

    pub(super) fn node(&self, node: usize, kind: Kind) -> Node {
        self.nodes[node][kind as usize].clone()
    }
}

pub(super) fn url(node: usize) -> String {
    format!("u{node}")
}

fn initial_cluster(listed: &[usize]) -> Vec<(String, Vec<String>)> {
    listed.iter().map(|node| (format!("m{node}"), vec![url(*node)])).collect()
}

pub(super) fn settings(node: usize, mode: Mode, listed: &[usize], token: &str) -> Rc<Settings> {
    let listed_urls = Vec::from_iter(listed.iter().map(|node| url(*node)));
    let bootstrap = Bootstrap {
        name: format!("m{node}"),
        initial_cluster: initial_cluster(listed),
        cluster_token: token.to_owned(),
        ..Bootstrap::default()
    };
    let mut flags = if mode == Mode::Join {
        Flags::joining(&bootstrap, vec![url(node)], &listed_urls)
    } else {
        Flags::new(mode, &bootstrap)
    };
    flags.default_urls = vec![DEFAULT_URL.to_owned()];
    let initial_members = Members::bootstrap(&bootstrap.initial_cluster, token).records();
    Rc::new(Settings { flags, listed: listed.to_vec(), initial_members })
}

/// The same with `--force-new-cluster`, and with `existing` instead of `auto`.
pub(super) fn forced(usual: &Settings) -> Rc<Settings> {
    let mut settings = usual.clone();
    settings.flags.is_forced = true;
    if settings.flags.mode == Mode::Auto {
        settings.flags.mode = Mode::Existing;
    }
    Rc::new(settings)
}

fn disk(node: usize, kind: Kind, usual: &Settings, list: List, change: Change) -> Option<Disk> {
    let unique = 100 * (kind as u64 + 1) + node as u64;
    let without_flags = [("default".to_owned(), vec![DEFAULT_URL.to_owned()])];
    let alone = initial_cluster(&[node]);
    let first = |cluster: &[(String, Vec<String>)], at: usize, token: &str| {
        let members = Members::bootstrap(cluster, token);
        let records = members.records();
        let own = records.iter().find(|member| member.name == cluster[at].0).unwrap();
        let identity = Identity { cluster_id: members.cluster_id(), member_id: own.id };
        Disk { store: unique, ..Disk::created(identity, records, unique) }
    };
    let served = |cluster: &[(String, Vec<String>)], content| {
        let mut disk = Disk { content, ..first(cluster, 0, FIRST_TOKEN) };
        disk.note_service(&[disk.identity.member_id]);
        disk
    };
    let restored = |mut disk: Disk| {
        disk.stored.usage = Usage::Unused;
        Disk {
            applied_index: RESTORED.index,
            begins_with_restore: true,
            content: Content::Keys,
            ..disk
        }
    };
    Some(match kind {
        Kind::Empty => return None,
        Kind::Created => usual.create(unique),
        Kind::Installed => served(&without_flags, Content::Nothing),
        Kind::AloneWithoutFlags => served(&without_flags, Content::Keys),
        Kind::AloneWithoutKeys => served(&alone, Content::Nothing),
        Kind::AloneWithUsers => served(&alone, Content::Users),
        Kind::Alone => served(&alone, Content::Keys),
        Kind::Imported => Disk { stored: Stored::default(), ..served(&alone, Content::Keys) },
        Kind::RestoredWithoutFlags => restored(first(&without_flags, 0, FIRST_TOKEN)),
        Kind::RestoredAlone => restored(first(&alone, 0, FIRST_TOKEN)),
        Kind::RestoredWithPeers => {
            Disk { store: 2, ..restored(first(&initial_cluster(&ALL), node, SECOND_TOKEN)) }
        }
        Kind::Member | Kind::MemberToForce => member(node, list, change),
        Kind::MemberWithForgottenFlag => Disk { was_forced: true, ..member(node, list, change) },
        Kind::RemovedLearner => {
            let mut disk = member(node, list, change);
            disk.identity.member_id = unique;
            disk.members[node] = MemberRecord {
                id: unique,
                peer_urls: vec![url(node)],
                is_learner: true,
                ..Default::default()
            };
            Disk { applied_index: 0, stored: Stored::new(unique, unique, Usage::Unused), ..disk }
        }
        Kind::Forced => {
            let mut disk = member(node, list, change);
            disk.force(unique);
            disk
        }
    })
}

/// A member of the cluster that has run. With lists of the earlier nodes, that cluster has grown from the first node.
fn member(node: usize, list: List, change: Change) -> Disk {
    let mut cluster = initial_cluster(&ALL);
    if change == Change::PeerUrls {
        cluster.iter_mut().for_each(|(_, urls)| urls[0].insert_str(0, "earlier-"));
    }
    let founders = if list == List::All { &cluster[..] } else { &cluster[..1] };
    let cluster_id = Members::bootstrap(founders, FIRST_TOKEN).cluster_id();
    let mut members: Vec<MemberRecord> = Members::bootstrap(&cluster, FIRST_TOKEN).records();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let mut ids = DirectoryIds::default();
    for (at, member) in members.iter_mut().enumerate() {
        // The operator has stored new URLs with `member update`, which changes no ID.
        member.peer_urls = vec![url(at)];
        ids.add(member.id, 10 + at as u64);
    }
    let identity = Identity { cluster_id, member_id: members[node].id };
    let all = Vec::from_iter(members.iter().map(|member| member.id));
    let mut disk = Disk::created(identity, members, 0);
    disk.note_service(&all);
    assert!(disk.applied_index > BOOTSTRAP.index);
    Disk {
        store: OLD_STORE,
        content: Content::Keys,
        stored: Stored { ids, usage: Usage::Used },
        ..disk
    }
}
