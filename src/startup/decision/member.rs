//! The decisions of a member that has data.
//!
//! With `auto`, all nodes have the same flags and can start in any order. So `--force-new-cluster` reaches members
//! for which it was not meant, and a restored member can start before the cluster of its snapshot.

use super::answers::{Answer, Answers};
use super::inputs::{Flags, Mode, Node, OwnMember};
use super::outcome::{Decision, NotForced, Objection, Refusal};
use crate::pb::kvorumpb::{MemberRecord, Responder};
use crate::state::reconfig::quorum;

/// The listed nodes that have data, with their answers.
type Running<'a> = [(&'a Node, &'a Answer)];

pub(super) fn decide(flags: &Flags, own: &OwnMember, answers: &Answers) -> Decision {
    let mut running = Vec::new();
    let mut silent_strangers = Vec::new();
    for node in &flags.others {
        match answers.of(node) {
            Ok(answer) if answer.is_empty() => {}
            Ok(answer) => running.push((node, answer)),
            Err(_) if own.has_peer(node) => {}
            Err(silence) => silent_strangers.push((node.name.clone(), silence)),
        }
    }
    if flags.mode == Mode::Auto
        && flags.forces
        && let Some(decision) = instead_of_forcing(flags, own, &running)
    {
        return decision;
    }
    for (node, answer) in &running {
        if !own.has_peer(node)
            && is_other_cluster(own, answer, &running)
            && belongs_in(&answer.cluster.members, own.identity.member_id, &own.members)
        {
            return Decision::Refuse(Refusal::OtherCluster(answer.url.clone()));
        }
    }
    if flags.forces {
        // Silence does not stop a forced member, because the flag says that the others are gone.
        return Decision::Force;
    }
    if answers.was_removed {
        return Decision::Discard;
    }
    if flags.mode == Mode::Auto && own.is_restored() && !silent_strangers.is_empty() {
        return Decision::Wait(silent_strangers);
    }
    Decision::Return
}

/// `None` if no answer speaks against `--force-new-cluster`.
fn instead_of_forcing(flags: &Flags, own: &OwnMember, running: &Running<'_>) -> Option<Decision> {
    let mut rivals = Vec::new();
    for (node, answer) in running {
        if let Some(reason) = reason_not_to_force(flags, own, answer, running) {
            return Some(Decision::IgnoreForce(node.name.clone(), reason));
        }
        // That node may have asked before this one listened. Then it does not give way.
        if answer.cluster.responder.as_ref().is_some_and(|responder| responder.may_force) {
            rivals.push((node.name.clone(), Objection::MayForce));
        }
    }
    if rivals.is_empty() { None } else { Some(Decision::Wait(rivals)) }
}

fn reason_not_to_force(
    flags: &Flags,
    own: &OwnMember,
    answer: &Answer,
    running: &Running<'_>,
) -> Option<NotForced> {
    let responder = answer.cluster.responder.as_ref();
    if responder.is_some_and(|responder| responder.has_leader) {
        return Some(NotForced::HasLeader);
    }
    // An election may be under way, or may need this member.
    if has_majority(own, answer, running) {
        return Some(NotForced::HasMajority);
    }
    // A forced member has a leader only when it has applied its log.
    if answer.member_id().is_some_and(|id| own.directories.was_forced(id, &answer.directories)) {
        return Some(NotForced::WasForced);
    }
    if responder.is_some_and(|responder| responder.may_force && goes_first(responder, flags, own)) {
        return Some(NotForced::HasNewerLog);
    }
    None
}

/// Orders two forced members by their logs, as raft orders candidates, and then by their names.
fn goes_first(other: &Responder, flags: &Flags, own: &OwnMember) -> bool {
    let theirs = (other.last_term, other.last_index, &other.name);
    theirs > (own.last_entry.term, own.last_entry.index, &flags.own.name)
}

/// Whether a majority of the voters that `answer` lists runs, if this member starts too.
fn has_majority(own: &OwnMember, answer: &Answer, running: &Running<'_>) -> bool {
    let mut ids = Vec::new();
    for (_, other) in running {
        if !other.contradicts(answer) {
            ids.extend(other.member_id());
        }
    }
    if answer.cluster.cluster_id == own.identity.cluster_id && conflicts(own, answer).is_empty() {
        ids.push(own.identity.member_id);
    }
    let running_voters = answer.voters().filter(|voter| ids.contains(&voter.id));
    running_voters.count() >= quorum(answer.voters().count())
}

/// The members for which this one and `answer` know different directories.
fn conflicts(own: &OwnMember, answer: &Answer) -> Vec<u64> {
    own.directories.stored().ids.conflicts(&answer.directories)
}

fn is_other_cluster(own: &OwnMember, answer: &Answer, running: &Running<'_>) -> bool {
    // A restore from the same flags gives the same cluster ID, but another directory ID.
    if answer.cluster.cluster_id != own.identity.cluster_id
        || own.directories.is_unrelated(&answer.directories)
    {
        return true;
    }
    // A forced member has a new directory ID. If only this one was forced, the others stop when they call it. If
    // another one was forced, they do not call it, and have a working cluster of their own.
    let is_forced_apart = conflicts(own, answer).iter().any(|id| *id != own.identity.member_id);
    is_forced_apart && has_majority(own, answer, running)
}

/// Whether the member `own_id` of the cluster `ours` is meant to be in the cluster `theirs`, which its flags lead to.
///
/// A member with peers can have the only copy of the data, while its flags lead to a node that has created an empty
/// cluster by mistake. That node must not keep the real cluster from starting.
pub(super) fn belongs_in(theirs: &[MemberRecord], own_id: u64, ours: &[MemberRecord]) -> bool {
    if ours.len() == 1 {
        return true;
    }
    let is_in = |members: &[MemberRecord], member: &MemberRecord| {
        members.iter().any(|other| other.peer_urls.iter().any(|url| member.peer_urls.contains(url)))
    };
    let lists_this_node = ours.iter().any(|member| member.id == own_id && is_in(theirs, member));
    let has_other_nodes = theirs.iter().any(|member| !is_in(ours, member));
    lists_this_node && has_other_nodes
}
