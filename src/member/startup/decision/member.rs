//! The decisions of a member that has data.
//!
//! A member is *forced* if `--force-new-cluster` makes it remove all other members. Each data directory has a random
//! *directory ID*, which the peers remember, and which forcing replaces. `own` is the member in this node's directory,
//! and its *peers* are the others in its member list. An *objection* is a reason to wait for a node.

use std::time::Duration;

use super::answers::{Answer, Answers};
use super::inputs::{Flags, Mode, Node, OwnCluster, OwnMember};
use super::other_cluster::{conflicts, is_peer};
use super::outcome::{CLOSED_PEER_TIMEOUT, Decision, Objection, Refusal, SILENT_PEER_TIMEOUT};
use super::running;
use crate::pb::kvorumpb::responder::Content;
use crate::peer::directories::Usage;

/// A node that has asked just before this one began to answer has created its member by then, and answers itself.
const CREATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a decision if its condition holds.
pub(super) type Rule = fn(&Flags, &OwnMember, &Answers) -> Option<Decision>;

/// The first five rows of the second table in the documentation of the parent module.
pub(super) const RULES: [Rule; 5] = [
    discard_removed_learner,
    refuse_directory_from_default_flags,
    ignore_forgotten_force_flag,
    avoid_second_store,
    wait_before_serving_a_restore,
];

/// The nodes whose answers [`decide`] needs.
pub(super) fn nodes_to_ask(flags: &Flags, own: &OwnMember) -> Vec<Node> {
    // Without a call, the node does not listen either, so no other node gives way to a directory that is refused.
    if is_from_default_flags(flags, own) {
        return Vec::new();
    }
    let mut nodes = flags.listed_beside_member().to_vec();
    if own.is_forced_again(flags) {
        // The flags can be older than the peers.
        let mut peers = Vec::from_iter(own.cluster.peers().map(Node::of_member));
        peers.retain(|peer| nodes.iter().all(|node| node.urls != peer.urls));
        nodes.extend(peers);
    } else if !flags.is_forced
        && !is_restored_with_own_flags(flags, own)
        && running::nodes_to_ask(flags, &own.cluster).is_empty()
    {
        // Peers are checked later, when they connect, so a start need not wait for peers that are down. With etcd's
        // flags, the list of a member that has run can also name machines that are long gone.
        let is_list_current = matches!(flags.mode, Mode::Auto | Mode::Join) || !own.has_run;
        nodes.retain(|node| is_list_current && !own.cluster.has_peer(node));
    }
    nodes
}

/// Returns the decision of the first of the [`RULES`] that has one. Otherwise the member restarts or is forced.
pub(super) fn decide(
    rules: &[Rule],
    flags: &Flags,
    own: &OwnMember,
    answers: &Answers,
) -> Decision {
    match rules.iter().find_map(|rule| rule(flags, own, answers)) {
        Some(decision) => decision,
        None if flags.is_forced => Decision::Force,
        None => Decision::Restart,
    }
}

fn discard_removed_learner(flags: &Flags, _: &OwnMember, answers: &Answers) -> Option<Decision> {
    if answers.was_removed && !flags.is_forced { Some(Decision::Discard) } else { None }
}

/// No answer could make this start safe: the cluster that the flags describe may be down, or may be created later.
fn refuse_directory_from_default_flags(
    flags: &Flags,
    own: &OwnMember,
    _: &Answers,
) -> Option<Decision> {
    if !is_from_default_flags(flags, own) {
        return None;
    }
    let refusal =
        if own.begins_with_restore { Refusal::RestoredWithoutFlags } else { Refusal::Standalone };
    Some(Decision::Refuse(refusal))
}

/// Whether the flags describe a server of a cluster, and the directory has a cluster of one that a start or a restore
/// without flags has left. A server that has taken writes does not count, because it may be about to grow.
fn is_from_default_flags(flags: &Flags, own: &OwnMember) -> bool {
    let names_others = flags.has_discovery || !flags.listed_beside_member().is_empty();
    let has_default_url =
        own.cluster.record().is_some_and(|own| own.peer_urls == flags.default_urls);
    let is_advertised = flags.own.urls == flags.default_urls;
    if flags.is_forced
        || !names_others
        || !own.cluster.is_alone()
        || !has_default_url
        || is_advertised
    {
        return false;
    }
    if own.begins_with_restore {
        // With `auto` and `--join`, a restore needs no flags, because the member stores its peer URL itself.
        return !own.has_run && matches!(flags.mode, Mode::New | Mode::Existing);
    }
    // Discovery gives a member with data no nodes that it could ask.
    let cannot_ask = flags.has_discovery && own.cluster.directories.stored().usage == Usage::Alone;
    own.cluster.content == Content::Nothing || cannot_ask
}

/// A running peer can have acknowledged writes that this member lacks. The member restarts instead of failing, because
/// it would fall further behind with each failed start, until one finds the peers down.
fn ignore_forgotten_force_flag(
    flags: &Flags,
    own: &OwnMember,
    answers: &Answers,
) -> Option<Decision> {
    if !own.is_forced_again(flags) || own.cluster.is_alone() {
        return None;
    }
    if answers.received.iter().any(|answer| is_peer(&own.cluster, answer)) {
        return Some(Decision::Restart);
    }
    let is_closed =
        |url| answers.closed_for.get(url).is_some_and(|time| *time >= CLOSED_PEER_TIMEOUT);
    let are_stopped = own.cluster.peers().flat_map(|peer| &peer.peer_urls).all(is_closed);
    if are_stopped || answers.waited >= SILENT_PEER_TIMEOUT {
        return None;
    }
    let silent = |peer| (Node::of_member(peer).name, Objection::MayHaveLaterWrites);
    Some(Decision::Wait(own.cluster.peers().map(silent).collect()))
}

/// Refuses to start beside another store. If that has less data, this member waits instead: the other members stop by
/// themselves if they list it (`running`). `--join` names the other cluster on purpose, so waiting is of no use there.
fn avoid_second_store(flags: &Flags, own: &OwnMember, answers: &Answers) -> Option<Decision> {
    let is_alone = flags.is_forced || own.cluster.is_alone();
    let mut objections = Vec::new();
    for conflict in conflicts(flags, &own.cluster, is_alone, answers) {
        if conflict.own_content.is_le() || flags.mode == Mode::Join {
            return Some(Decision::Refuse(conflict.refusal(flags, answers)));
        }
        objections.push((conflict.node.name.clone(), Objection::EmptyStore));
    }
    wait_for(objections)
}

fn wait_before_serving_a_restore(
    flags: &Flags,
    own: &OwnMember,
    answers: &Answers,
) -> Option<Decision> {
    wait_for_unknown_nodes(flags, own, answers)
        .or_else(|| wait_for_empty_peers(flags, own, answers))
}

/// Whether this is the first start of a restored member, and an empty node with the same flags would become its peer.
fn is_restored_with_own_flags(flags: &Flags, own: &OwnMember) -> bool {
    let cluster_id = flags.founder.map(|founder| founder.identity.cluster_id);
    let is_first_start = own.begins_with_restore && !own.has_run;
    matches!(flags.mode, Mode::New | Mode::Auto)
        && !flags.is_forced
        && is_first_start
        && cluster_id == Some(own.cluster.identity.cluster_id)
}

/// A leader of empty peers would replace the restored data. So the member only answers, until they have seen it and
/// have stopped (`running`), or until enough peers have the data too.
fn wait_for_empty_peers(flags: &Flags, own: &OwnMember, answers: &Answers) -> Option<Decision> {
    let OwnCluster { identity, members, .. } = &own.cluster;
    if !is_restored_with_own_flags(flags, own) || !answers.can_outvote(*identity, members) {
        return None;
    }
    let mut objections = Vec::new();
    for node in &flags.others {
        if answers
            .of(node)
            .is_ok_and(|answer| is_peer(&own.cluster, answer) && answer.content() < Content::Keys)
        {
            objections.push((node.name.clone(), Objection::EmptyStore));
        }
    }
    if answers.waited < CREATION_TIMEOUT {
        Some(Decision::Wait(objections))
    } else {
        wait_for(objections)
    }
}

/// With `auto`, all nodes have the same flags and can start in any order. So a restored member can start before the
/// cluster of its snapshot, and waits for the listed nodes that are not its peers and have given no usable answer.
fn wait_for_unknown_nodes(flags: &Flags, own: &OwnMember, answers: &Answers) -> Option<Decision> {
    if flags.mode != Mode::Auto || !own.is_restored() {
        return None;
    }
    let mut objections = Vec::new();
    for node in flags.others.iter().filter(|node| !own.cluster.has_peer(node)) {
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
    wait_for(objections)
}

/// Whether `answer` is from a node without data whose flags give another cluster ID than this node's flags.
fn would_create_other_cluster(flags: &Flags, answer: &Answer) -> bool {
    let Some(founder) = flags.founder else { return false };
    let their_id = answer.cluster.cluster_id;
    // The ID 0 means that the node would create no cluster.
    answer.is_empty() && their_id != 0 && their_id != founder.identity.cluster_id
}

fn wait_for(objections: Vec<(String, Objection)>) -> Option<Decision> {
    if objections.is_empty() { None } else { Some(Decision::Wait(objections)) }
}
