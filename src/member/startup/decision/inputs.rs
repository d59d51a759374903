//! The local inputs of the decision: the flags and the content of the data directory.

use crate::log::{BOOTSTRAP, Identity};
use crate::pb::kvorumpb::responder::Content;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse, Responder};
use crate::peer::directories::KnownDirectories;
use crate::startup::preview::Preview;
use crate::startup::recover::Bootstrap;
use crate::startup::stage::RESTORED;
use crate::state::members::{Members, member_id};
use crate::state::reconfig::join::is_joining;

/// How a node without data gets into its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// `--initial-cluster-state=new`, and `auto` without other nodes.
    New,
    /// `--initial-cluster-state=existing`.
    Existing,
    /// `--join`.
    Join,
    /// `--initial-cluster-state=auto`.
    Auto,
}

/// A node that the flags name.
#[derive(Debug, Clone)]
pub struct Node {
    /// Empty for a URL of `--join`, which may lead to any member.
    pub name: String,
    pub urls: Vec<String>,
}

impl Node {
    pub(super) fn has_url_of(&self, member: &MemberRecord) -> bool {
        member.peer_urls.iter().any(|url| self.urls.contains(url))
    }

    /// A member that has yet to publish its name gets its URLs as a name.
    pub(super) fn of_member(member: &MemberRecord) -> Node {
        let urls = member.peer_urls.clone();
        let name = if member.name.is_empty() { urls.join(",") } else { member.name.clone() };
        Node { name, urls }
    }
}

/// This node as an initial member of the cluster that its flags would create.
#[derive(Debug, Clone, Copy)]
pub struct Founder {
    pub identity: Identity,
    /// The applied index of its first state, which is higher with `--initial-snapshot`.
    pub(crate) first_index: u64,
    /// See [`Bootstrap::initial_snapshot_id`]. The caller sets it, because it reads the file.
    pub snapshot_id: Option<u64>,
}

/// The flags that a decision depends on.
#[derive(Debug, Clone)]
pub struct Flags {
    pub mode: Mode,
    /// `--force-new-cluster`.
    pub is_forced: bool,
    pub has_wal_dir: bool,
    pub has_discovery: bool,
    /// The peer URLs of a server without flags.
    pub default_urls: Vec<String>,
    pub own: Node,
    pub others: Vec<Node>,
    /// `None` if `--initial-cluster` lacks `--name`.
    pub founder: Option<Founder>,
}

impl Flags {
    /// The flags of a node that has the others in `--initial-cluster`, and its log in `--data-dir`.
    pub fn new(mode: Mode, bootstrap: &Bootstrap) -> Flags {
        let mut own = Node { name: bootstrap.name.clone(), urls: Vec::new() };
        let mut others = Vec::new();
        let mut founder = None;
        for (name, urls) in &bootstrap.initial_cluster {
            if *name == bootstrap.name {
                own.urls.clone_from(urls);
                founder = Some(Founder::new(bootstrap, urls));
            } else {
                others.push(Node { name: name.clone(), urls: urls.clone() });
            }
        }
        let is_forced = bootstrap.force_new_cluster;
        Flags {
            mode,
            is_forced,
            has_wal_dir: false,
            has_discovery: false,
            default_urls: Vec::new(),
            own,
            others,
            founder,
        }
    }

    /// The flags of a node that has these URLs in `--join`. All nodes can have the same list, with their own URLs in it.
    pub fn joining(bootstrap: &Bootstrap, own_urls: Vec<String>, join: &[String]) -> Flags {
        let mut flags = Flags::new(Mode::Join, bootstrap);
        let urls = join.iter().filter(|url| !own_urls.contains(url));
        flags.others =
            urls.map(|url| Node { name: String::new(), urls: vec![url.clone()] }).collect();
        flags.own.urls = own_urls;
        flags
    }

    /// The other nodes, for a member with data. If `--initial-cluster` has a single node with another name, that is
    /// this node, renamed.
    pub(super) fn listed_beside_member(&self) -> &[Node] {
        let is_renamed =
            self.mode != Mode::Join && self.founder.is_none() && self.others.len() == 1;
        if is_renamed { &[] } else { &self.others }
    }

    /// This node's response to the `Members` RPC until it has decided. A node without data lists no members. It
    /// reports the ID of the cluster that it would create, or 0 if it only joins.
    pub fn answer(&self, directory: &Directory) -> MembersResponse {
        let mut responder = Responder {
            name: self.own.name.clone(),
            peer_urls: self.own.urls.clone(),
            ..Responder::default()
        };
        let mut answer = MembersResponse::default();
        match (directory, self.founder) {
            (Directory::Member(own), _) => {
                answer.cluster_id = own.cluster.identity.cluster_id;
                answer.members.clone_from(&own.committed_members);
                answer.applied_index = own.applied_index;
                responder.member_id = own.cluster.identity.member_id;
                responder.set_content(own.cluster.content);
                // An empty node does not create itself as a member whose removal is in the log.
                responder.last_removed = own.last_removed.unwrap_or(0);
            }
            (Directory::Empty, Some(founder)) if self.mode == Mode::Auto => {
                answer.cluster_id = founder.identity.cluster_id;
                answer.applied_index = founder.first_index;
                responder.initial_snapshot = founder.snapshot_id.unwrap_or(0);
            }
            (Directory::Empty, _) => {}
        }
        MembersResponse { responder: Some(responder), ..answer }
    }
}

impl Founder {
    /// Computes the IDs and the first applied index that this node would have if it created the cluster.
    fn new(bootstrap: &Bootstrap, own_urls: &[String]) -> Founder {
        let token = &bootstrap.cluster_token;
        let cluster_id = Members::bootstrap(&bootstrap.initial_cluster, token).cluster_id();
        let start = if bootstrap.initial_snapshot.is_some() { RESTORED } else { BOOTSTRAP };
        let identity = Identity { cluster_id, member_id: member_id(own_urls, token) };
        Founder { identity, first_index: start.index, snapshot_id: None }
    }
}

/// The content of the data directory.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a start has only one")]
pub enum Directory {
    /// No data, or only the first files of an interrupted start.
    Empty,
    Member(OwnMember),
}

/// The member in the data directory.
#[derive(Debug)]
pub struct OwnMember {
    pub cluster: OwnCluster,
    /// The member list of the checkpoint. Other nodes get this one, because it has only committed changes.
    pub committed_members: Vec<MemberRecord>,
    /// The applied index of the checkpoint.
    pub applied_index: u64,
    /// Whether the log begins with a restored snapshot.
    pub begins_with_restore: bool,
    /// Whether the log has an entry or a vote.
    pub has_run: bool,
    /// The ID in the log's last member removal, which the checkpoint may not include yet.
    pub last_removed: Option<u64>,
    /// The peer URLs that its last start has advertised, if that had `--force-new-cluster`.
    pub forced_with_urls: Option<Vec<String>>,
}

impl OwnMember {
    /// Whether this start and the last one both have `--force-new-cluster`. A copy of the directory that is forced at
    /// other peer URLs does not count: it must not take part in the cluster of the original.
    pub fn is_forced_again(&self, flags: &Flags) -> bool {
        let Some(last_urls) = &self.forced_with_urls else { return false };
        let has_stored_url = self.cluster.record().is_some_and(|own| flags.own.has_url_of(own));
        flags.is_forced && (*last_urls == flags.own.urls || has_stored_url)
    }

    /// Whether the member was restored, and its directory is still unused: the member has neither been forced nor
    /// worked with another member since. The cluster that the snapshot came from may then still exist.
    pub(super) fn is_restored(&self) -> bool {
        self.begins_with_restore && self.cluster.directories.is_unused()
    }

    /// Whether the member is the learner of an unfinished join.
    pub(super) fn is_joining(&self) -> bool {
        let own_id = self.cluster.identity.member_id;
        self.committed_members.iter().any(|member| member.id == own_id && is_joining(member))
    }
}

/// What a starting or running member knows about its cluster.
#[derive(Debug, Clone)]
pub struct OwnCluster {
    pub identity: Identity,
    /// The newest member list. At a start, it includes the changes that are only in the log.
    pub members: Vec<MemberRecord>,
    /// The IDs of the members' data directories.
    pub directories: KnownDirectories,
    /// The most that can have been written to the store.
    pub content: Content,
}

impl OwnCluster {
    pub fn new(identity: Identity, preview: &Preview, directories: KnownDirectories) -> OwnCluster {
        OwnCluster { identity, members: preview.members(), directories, content: preview.content() }
    }

    /// This member, unless it was removed.
    pub(super) fn record(&self) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == self.identity.member_id)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(|member| member.id != self.identity.member_id)
    }

    pub(super) fn is_alone(&self) -> bool {
        self.peers().next().is_none()
    }

    /// Whether all URLs of `node` belong to peers.
    pub(super) fn has_peer(&self, node: &Node) -> bool {
        node.urls.iter().all(|url| self.peers().any(|peer| peer.peer_urls.contains(url)))
    }

    /// Whether `node` is a peer that has run in this cluster.
    pub(super) fn has_used_peer(&self, node: &Node) -> bool {
        let is_used = |peer: &MemberRecord| {
            !peer.client_urls.is_empty() || self.directories.stored().ids.get(peer.id).is_some()
        };
        self.peers().any(|peer| node.has_url_of(peer) && is_used(peer))
    }
}
