//! The decisions of a member that has data.
//!
//! With `auto`, all nodes have the same flags and can start in any order. So a restored member can start before the
//! cluster of its snapshot.
//!
//! A member is *forced* if `--force-new-cluster` makes it remove all other members. Each data directory has a random
//! *directory ID*, which the peers remember, and which forcing replaces. `own` is the member in this node's directory,
//! and its *peers* are the others in its member list. `with_data` has the nodes that the flags list and that have
//! answered with data. An *objection* is a reason to wait for a node.

use super::answers::{Answer, Answers};
use super::inputs::{Flags, Mode, Node, OwnMember};
use super::outcome::{Decision, Objection, Refusal};
use crate::pb::kvorumpb::MemberRecord;
use crate::state::reconfig::quorum;

/// The listed nodes that have data, with their answers. Some may still be starting.
type NodesWithData<'a> = [(&'a Node, &'a Answer)];

/// Decides whether a member with data restarts, is forced, waits, is discarded or refuses to start. The checks follow
/// the second table in the documentation of the parent module. The first one also covers the row for `existing`.
pub(super) fn decide(flags: &Flags, own: &OwnMember, answers: &Answers) -> Decision {
    let mut with_data = Vec::new();
    for node in &flags.others {
        if let Ok(answer) = answers.of(node)
            && !answer.is_empty()
        {
            with_data.push((node, answer));
        }
    }
    // The start is refused if a listed node is in another cluster, and this node is meant to be in that one. Peers are
    // not checked here, because they are checked when they connect.
    for (node, answer) in &with_data {
        let is_other_cluster =
            is_unrelated(own, answer) || was_forced_apart(own, answer, &with_data);
        if !own.has_peer(node)
            && is_other_cluster
            && belongs_in(&answer.cluster.members, own.identity.member_id, &own.members)
        {
            return Decision::Refuse(Refusal::OtherCluster(answer.url.clone()));
        }
    }
    if flags.is_forced {
        return Decision::Force;
    }
    // No answer could make this start safe: the other nodes may create their cluster later.
    if flags.mode == Mode::New && own.is_standalone() && flags.lists_several_nodes() {
        return Decision::Refuse(Refusal::Standalone);
    }
    // Discovery can create a cluster of one too, but with the URL that the node advertises.
    if let Some(urls) = &flags.urls_before_discovery
        && own.is_standalone()
        && own.members.iter().all(|member| member.peer_urls == *urls)
    {
        return Decision::Refuse(Refusal::Standalone);
    }
    // This field is set only for the learner of an interrupted join that the cluster has removed since.
    if answers.was_removed {
        return Decision::Discard;
    }
    // A newly restored member waits while another node may still have the cluster that its snapshot came from.
    if flags.mode == Mode::Auto && own.is_restored() {
        let objections = objections_to_restored(flags, own, answers);
        if !objections.is_empty() {
            return Decision::Wait(objections);
        }
    }
    Decision::Restart
}

/// The nodes that a restored member must wait for: listed nodes that are not its peers, and have given no usable answer.
/// One of them may still run the cluster that its snapshot came from.
fn objections_to_restored(
    flags: &Flags,
    own: &OwnMember,
    answers: &Answers,
) -> Vec<(String, Objection)> {
    let mut objections = Vec::new();
    for node in flags.others.iter().filter(|node| !own.has_peer(node)) {
        match answers.of(node) {
            Err(objection) => objections.push((node.name.clone(), objection)),
            // An empty node with other flags may only have the same name, like a pod of another Kubernetes namespace.
            // Its answer does not prove that the listed node is empty.
            Ok(answer) if would_create_other_cluster(flags, answer) => {
                objections.push((node.name.clone(), Objection::OtherFlags));
            }
            Ok(_) => {}
        }
    }
    objections
}

/// Whether `answer` is from a node without data whose flags give another cluster ID than this node's flags.
fn would_create_other_cluster(flags: &Flags, answer: &Answer) -> bool {
    let Some(founder) = flags.founder else { return false };
    let their_id = answer.cluster.cluster_id;
    // The ID 0 means that the node would create no cluster.
    answer.is_empty() && their_id != 0 && their_id != founder.identity.cluster_id
}

/// Whether a quorum of the voters that `answer` lists is reachable, counting this member.
fn has_quorum(own: &OwnMember, answer: &Answer, with_data: &NodesWithData<'_>) -> bool {
    // A node counts, this one included, only if its cluster ID and directory IDs agree with those of `answer`.
    let mut ids = Vec::new();
    for (_, other) in with_data {
        if !other.contradicts(answer) {
            ids.extend(other.member_id());
        }
    }
    if is_own_cluster(own, answer) {
        ids.push(own.identity.member_id);
    }
    let present = answer.voters().filter(|voter| ids.contains(&voter.id));
    present.count() >= quorum(answer.voters().count())
}

/// The members whose directory ID in `answer` differs from the ID that this member has stored.
fn conflicts(own: &OwnMember, answer: &Answer) -> Vec<u64> {
    own.directories.stored().ids.conflicts(&answer.directories)
}

/// Whether `answer` is from this member's cluster: it has the same cluster ID, and no directory ID differs.
fn is_own_cluster(own: &OwnMember, answer: &Answer) -> bool {
    answer.cluster.cluster_id == own.identity.cluster_id && conflicts(own, answer).is_empty()
}

/// Whether `answer` is from an unrelated cluster. The cluster ID is not enough to tell: a restore with the same flags
/// gives the same cluster ID, but other directory IDs.
fn is_unrelated(own: &OwnMember, answer: &Answer) -> bool {
    answer.cluster.cluster_id != own.identity.cluster_id
        || own.directories.is_unrelated(&answer.directories)
}

/// Whether `answer` is from a cluster that has split from this member's by forcing another member, and has a quorum.
/// A new directory ID reveals the forced member. A difference in this member's own ID does not count: if only this
/// member was forced, the others stop when they call it.
fn was_forced_apart(own: &OwnMember, answer: &Answer, with_data: &NodesWithData<'_>) -> bool {
    let is_other_forced = conflicts(own, answer).iter().any(|id| *id != own.identity.member_id);
    is_other_forced && has_quorum(own, answer, with_data)
}

/// Whether this node is meant to be in another cluster, which runs on a node that its flags list. If so, it refuses to
/// start. `theirs` is the member list of that cluster, and `ours` is that of this node's member, `own_id`.
///
/// A member without peers always gives way. A member with peers can have the only copy of the data, and `theirs` can be
/// an empty cluster that some of those peers have created by mistake. So such a member gives way only if `theirs` lists
/// its URL, and also has a node that `ours` lacks.
pub(super) fn belongs_in(theirs: &[MemberRecord], own_id: u64, ours: &[MemberRecord]) -> bool {
    if ours.len() == 1 {
        return true;
    }
    // A node can have different member IDs in the two clusters, so members are matched by their peer URLs.
    let is_in = |members: &[MemberRecord], member: &MemberRecord| {
        members.iter().any(|other| other.peer_urls.iter().any(|url| member.peer_urls.contains(url)))
    };
    let lists_this_node = ours.iter().any(|member| member.id == own_id && is_in(theirs, member));
    let has_other_nodes = theirs.iter().any(|member| !is_in(ours, member));
    lists_this_node && has_other_nodes
}
