//! Finds the listed nodes that have another store than this member, and decides which side has to stop.
//!
//! Only answers count here, and not the history of a directory. A starting and a running member use the same rule.

use std::cmp::Ordering;

use super::answers::{Answer, Answers};
use super::inputs::{Flags, Node, OwnCluster};
use super::outcome::Refusal;
use crate::pb::kvorumpb::MemberRecord;

/// A listed node with another store, beside which this member must not serve.
pub(super) struct Conflict<'a> {
    pub(super) node: &'a Node,
    pub(super) answer: &'a Answer,
    /// How this member's store compares with the node's. One with keys has more than one with only users, and that
    /// has more than one to which nothing has been written.
    pub(super) own_content: Ordering,
}

impl Conflict<'_> {
    pub(super) fn refusal(&self, flags: &Flags, answers: &Answers) -> Refusal {
        let url = self.answer.url.clone();
        if self.own_content != Ordering::Less {
            return Refusal::OtherCluster(url);
        }
        match self.answer.member_at(&flags.own) {
            Some(_) if answers.is_lone_restore(self.answer) => Refusal::NotRestored(url),
            // This node has run in their cluster, so it has lost that directory.
            Some(earlier) if !earlier.client_urls.is_empty() => Refusal::Emptied(earlier.id),
            _ => Refusal::DataElsewhere(url),
        }
    }
}

/// The listed nodes that answer with another store, unless this member's store takes precedence. `is_alone` is true if
/// the member serves without peers.
pub(super) fn conflicts<'a>(
    flags: &'a Flags,
    own: &OwnCluster,
    is_alone: bool,
    answers: &'a Answers,
) -> Vec<Conflict<'a>> {
    let mut members = Vec::new();
    for node in flags.listed_beside_member() {
        if let Ok(answer) = answers.of(node)
            && answer.has_history()
            && !answer.is_sent_by(&flags.own)
        {
            members.push((node, answer));
        }
    }
    // This member may only have yet to catch up with its peers.
    let mut content = own.content;
    for (_, answer) in &members {
        let is_listed = answer.lists(own.identity.member_id);
        if is_peer(own, answer) && is_listed && !answers.is_lone_restore(answer) {
            content = content.max(answer.content());
        }
    }
    let mut conflicts = Vec::new();
    for (node, answer) in members {
        let own_content = content.cmp(&answer.content());
        let is_meant_for_theirs = !own.has_peer(node) && is_part_of(own, &answer.cluster.members);
        let gives_way = is_alone || own_content.is_lt() || is_meant_for_theirs;
        // A restore with the flags of this member's cluster has the IDs of a peer.
        let would_replace_restore = own_content.is_lt() && answers.is_lone_restore(answer);
        if gives_way && has_other_store(own, answer) || would_replace_restore {
            conflicts.push(Conflict { node, answer, own_content });
        }
    }
    conflicts
}

/// Whether `answer` is from another member of this cluster: it has the same cluster ID, and no directory ID differs.
pub(super) fn is_peer(own: &OwnCluster, answer: &Answer) -> bool {
    !answer.is_empty()
        && answer.cluster.cluster_id == own.identity.cluster_id
        && answer.member_id() != Some(own.identity.member_id)
        && own.directories.stored().ids.conflicts(&answer.directories).is_empty()
}

/// Whether `answer` is from a cluster that is independent of this member's.
fn has_other_store(own: &OwnCluster, answer: &Answer) -> bool {
    let own_id = own.identity.member_id;
    // Restores with the same flags give the same IDs, and so does a copy of a directory.
    if answer.cluster.cluster_id != own.identity.cluster_id
        || own.directories.is_unrelated(&answer.directories)
        || answer.member_id() == Some(own_id)
    {
        return true;
    }
    // Both come from one cluster. If the node still lists this member, it is a peer, or `--force-new-cluster` has
    // removed it, and it stops when it calls this member. Otherwise it is only behind, unless it can serve.
    let can_serve = answer.has_leader() || answer.voters().count() == 1;
    !answer.lists(own_id) && can_serve
}

/// Whether a member with peers is meant to be in the cluster that has the members `theirs`.
///
/// Such a member can have the only copy of the data, and some of its peers may have created the other cluster by
/// mistake. So that cluster must list this member's URL, and also have a node that this member's cluster lacks.
pub(super) fn is_part_of(own: &OwnCluster, theirs: &[MemberRecord]) -> bool {
    // A node can have different member IDs in the two clusters, so members are matched by their peer URLs.
    let is_in = |members: &[MemberRecord], member: &MemberRecord| {
        members.iter().any(|other| other.peer_urls.iter().any(|url| member.peer_urls.contains(url)))
    };
    let lists_this_node = own.record().is_some_and(|member| is_in(theirs, member));
    let has_other_nodes = theirs.iter().any(|member| !is_in(&own.members, member));
    lists_this_node && has_other_nodes
}
