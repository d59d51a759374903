//! The responses of the other nodes to the `Members` RPC, and how each one is attributed to a node.
//!
//! In Kubernetes a pod can get the former address of another pod, while DNS still has the stale record. So a response
//! identifies its sender. The called URL is used only for `--join`, which names no node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::inputs::Node;
use super::outcome::Objection;
use crate::log::{BOOTSTRAP, Identity};
use crate::pb::kvorumpb::responder::Content;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse, Responder};
use crate::peer::directories::DirectoryIds;
use crate::startup::stage::RESTORED;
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
    /// The URLs at which a machine answers that no server listens, each with the time for which it has done so.
    pub closed_for: BTreeMap<String, Duration>,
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

    /// Whether the restored member `restored` can be outvoted: the voters that have not answered with keys are a quorum.
    /// If they start empty with the same flags, they elect a leader that lacks the restored data.
    pub(super) fn can_outvote(&self, restored: Identity, members: &[MemberRecord]) -> bool {
        let has_keys = |id| {
            self.received.iter().any(|answer| {
                let is_member = answer.cluster.cluster_id == restored.cluster_id
                    && answer.member_id() == Some(id);
                is_member && answer.content() == Content::Keys
            })
        };
        let voters = Vec::from_iter(members.iter().filter(|member| !member.is_learner));
        let others =
            voters.iter().filter(|voter| voter.id != restored.member_id && !has_keys(voter.id));
        others.count() >= quorum(voters.len())
    }

    /// Whether `answer` is from a member that was restored, has not run since, and can be outvoted.
    pub(super) fn is_lone_restore(&self, answer: &Answer) -> bool {
        let MembersResponse { cluster_id, members, applied_index, .. } = &answer.cluster;
        let Some(member_id) = answer.member_id() else { return false };
        *applied_index == RESTORED.index
            && !members.iter().any(|member| answer.is_used(member))
            && self.can_outvote(Identity { cluster_id: *cluster_id, member_id }, members)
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

    /// The most that can have been written to the node's store.
    pub(super) fn content(&self) -> Content {
        match self.cluster.responder.as_ref().map(Responder::content) {
            None | Some(Content::Unknown) => Content::Keys,
            Some(content) => content,
        }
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
