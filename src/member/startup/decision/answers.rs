//! The responses of the other nodes to the `Members` RPC, and how each one is attributed to a node.
//!
//! In Kubernetes a pod can get the former address of another pod, while DNS still has the stale record. So a response
//! identifies its sender. The called URL is used only for `--join`, which names no node.

use std::time::Duration;

use super::inputs::Node;
use super::outcome::Objection;
use crate::log::BOOTSTRAP;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse};
use crate::peer::directories::DirectoryIds;
use crate::state::reconfig::quorum;

/// A response to the `Members` RPC.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    /// The URL that was called.
    pub url: String,
    pub cluster: MembersResponse,
    pub directories: DirectoryIds,
}

/// The results of one round of calls.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    pub received: Vec<Answer>,
    /// For `existing`: the ID that the received member list has for this node. Finding it can need DNS.
    pub added_id: Option<u64>,
    /// Whether a member says that the learner of an [interrupted join](super::interrupted_join) was removed.
    pub was_removed: bool,
    /// The time since the first round.
    pub waited: Duration,
}

impl Answers {
    /// The answer that `node` has given, at any URL.
    ///
    /// # Errors
    /// [`Objection::Silent`] or [`Objection::OtherNode`].
    pub(super) fn of(&self, node: &Node) -> Result<&Answer, Objection> {
        if let Some(answer) = self.received.iter().find(|answer| answer.is_from(node)) {
            return Ok(answer);
        }
        // The node has not answered. The error says whether another node has answered at one of its URLs.
        let at_its_address = self.received.iter().find(|answer| node.urls.contains(&answer.url));
        match at_its_address.and_then(|answer| answer.cluster.responder.as_ref()) {
            Some(other) => Err(Objection::OtherNode(other.name.clone())),
            None => Err(Objection::Silent),
        }
    }
}

impl Answer {
    /// Whether `node` sent this response. Falls back to the called URL if the sender or the node's name is unknown.
    fn is_from(&self, node: &Node) -> bool {
        match &self.cluster.responder {
            Some(responder) if !node.name.is_empty() => {
                let has_its_url = responder.peer_urls.iter().any(|url| node.urls.contains(url));
                responder.name == node.name || has_its_url
            }
            _ => node.urls.contains(&self.url),
        }
    }

    /// Whether the sender has exactly this name and these URLs. A node can reach itself at a listed URL.
    pub(super) fn is_sent_by(&self, node: &Node) -> bool {
        let responder = self.cluster.responder.as_ref();
        responder.is_some_and(|it| it.name == node.name && it.peer_urls == node.urls)
    }

    /// Whether the node has no data.
    pub fn is_empty(&self) -> bool {
        self.cluster.members.is_empty()
    }

    /// Whether the node is a member that has served, has worked with a peer, or was restored.
    pub(super) fn has_history(&self) -> bool {
        let members = &self.cluster.members;
        let has_entries = self.cluster.applied_index > BOOTSTRAP.index;
        !self.is_empty() && (has_entries || members.iter().any(|member| self.is_used(member)))
    }

    /// Whether the node is known to be a member to whose store no key has ever been written.
    pub(super) fn has_empty_store(&self) -> bool {
        self.cluster.responder.as_ref().is_some_and(|responder| responder.has_empty_store)
    }

    /// Whether the node is a running member that has a leader.
    pub(super) fn has_leader(&self) -> bool {
        self.cluster.responder.as_ref().is_some_and(|responder| responder.has_leader)
    }

    /// The ID of the member that responded, if it is known.
    pub(super) fn member_id(&self) -> Option<u64> {
        Some(self.cluster.responder.as_ref()?.member_id)
    }

    /// Identifies the snapshot with which the node begins, if that is known.
    pub(super) fn snapshot_id(&self) -> Option<u64> {
        let id = self.cluster.responder.as_ref()?.initial_snapshot;
        if id == 0 { None } else { Some(id) }
    }

    /// Whether the node's cluster has the member `id`.
    pub(super) fn lists(&self, id: u64) -> bool {
        self.cluster.members.iter().any(|member| member.id == id)
    }

    /// The member of the node's cluster that has a URL of `node`.
    pub(super) fn member_at(&self, node: &Node) -> Option<&MemberRecord> {
        self.cluster.members.iter().find(|member| node.has_url_of(member))
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.cluster.members.iter().filter(|member| !member.is_learner)
    }

    /// A member is *used* if it has published its URLs, or if the ID of its directory is known.
    pub(super) fn is_used(&self, member: &MemberRecord) -> bool {
        !member.client_urls.is_empty() || self.directories.get(member.id).is_some()
    }

    /// A cluster is *established* if its unused voters are not a quorum. Nodes that create their data late
    /// therefore cannot elect a leader that lacks the cluster's data.
    pub(super) fn is_established(&self) -> bool {
        let unused = self.voters().filter(|voter| !self.is_used(voter));
        !self.is_empty() && unused.count() < quorum(self.voters().count())
    }

    /// Whether the two members would reject each other, because their cluster IDs or known directory IDs differ.
    pub(super) fn contradicts(&self, other: &Answer) -> bool {
        self.cluster.cluster_id != other.cluster.cluster_id
            || !self.directories.conflicts(&other.directories).is_empty()
    }
}
