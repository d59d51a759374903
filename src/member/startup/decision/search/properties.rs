//! What must hold after each decision, and when nothing changes any more.

use super::super::{Decision, Mode};
use super::node::{ALL, Disk, Kind, Node, Nodes, Phase, served};
use crate::pb::kvorumpb::responder::Content;

/// The other nodes in the flags of `node`.
fn listed(nodes: &Nodes, node: usize) -> impl Iterator<Item = (usize, &Node)> {
    let others = nodes[node].settings.listed.iter().filter(move |other| **other != node);
    others.map(|other| (*other, &nodes[*other]))
}

fn lists(nodes: &Nodes, node: usize, other: usize) -> bool {
    nodes[node].settings.listed.contains(&other)
}

fn content(node: &Node) -> Content {
    node.disk.as_ref().map_or(Content::Nothing, |disk| disk.content)
}

/// Whether `node` has data, and all others that answer have less.
fn has_the_only_data(nodes: &Nodes, node: usize) -> bool {
    let own = content(&nodes[node]);
    let has_as_much =
        |other: usize| other != node && nodes[other].answers() && content(&nodes[other]) >= own;
    own > Content::Nothing && !ALL.into_iter().any(has_as_much)
}

/// Checks a decision before it is carried out.
pub(super) fn of_decision(nodes: &Nodes, node: usize, decision: &Decision) -> Result<(), String> {
    let disk = nodes[node].disk.as_deref();
    match (decision, disk) {
        (Decision::Create, _) => {
            no_empty_cluster_is_created_beside_data(nodes, node)?;
            with_auto_no_store_begins_beside_a_silent_node(nodes, node)
        }
        (Decision::Restart, Some(disk)) if disk.members.len() == 1 => {
            no_server_begins_beside_another_store(nodes, node, disk)?;
            no_directory_from_default_flags_takes_the_place_of_a_cluster(nodes, node)?;
            if disk.begins_with_restore && !disk.has_served() {
                with_auto_no_store_begins_beside_a_silent_node(nodes, node)?;
            }
            Ok(())
        }
        (Decision::Restart, Some(disk)) => {
            no_removed_learner_starts_beside_its_cluster(nodes, node, disk)
        }
        (Decision::Force, Some(disk)) => {
            a_forgotten_flag_removes_no_running_member(nodes, node, disk)?;
            no_server_begins_beside_another_store(nodes, node, disk)
        }
        (Decision::Refuse(_), Some(_)) => the_only_data_is_not_refused(nodes, node),
        _ => Ok(()),
    }
}

/// Checks the state in which nothing changes any more.
pub(super) fn of_settled(nodes: &Nodes) -> Result<(), String> {
    for node in ALL {
        if let Some(disk) = served(nodes, node) {
            listed_nodes_serve_the_same_store(nodes, node, disk)?;
            no_empty_store_serves_beside_data(nodes, node, disk)?;
        }
        the_only_data_waits_only_for_a_reason(nodes, node)?;
    }
    Ok(())
}

fn listed_nodes_serve_the_same_store(nodes: &Nodes, node: usize, own: &Disk) -> Result<(), String> {
    for (other, _) in listed(nodes, node) {
        let Some(theirs) = served(nodes, other) else { continue };
        // A node whose flags lack this one cannot know of it. Its empty store stops nobody who has keys, and alone it
        // does not stop a cluster of several members.
        let has_more_data = own.content > theirs.content;
        let takes_precedence = has_more_data || own.members.len() > 1 && theirs.members.len() == 1;
        if theirs.store != own.store && (lists(nodes, other, node) || !takes_precedence) {
            return Err(format!("m{node} serves another store than m{other}"));
        }
    }
    Ok(())
}

fn no_empty_store_serves_beside_data(nodes: &Nodes, node: usize, own: &Disk) -> Result<(), String> {
    for (other, theirs) in listed(nodes, node) {
        // The cluster of a learner has data, but the learner has yet to get it.
        let is_learner = theirs.disk.as_ref().is_some_and(|disk| disk.applied_index == 0);
        if theirs.answers() && content(theirs) > own.content && !is_learner {
            return Err(format!("m{node} serves an empty store beside the data of m{other}"));
        }
    }
    Ok(())
}

/// A member may be created beside data if it gets that data: the nodes that have it are a quorum of its cluster.
fn no_empty_cluster_is_created_beside_data(nodes: &Nodes, node: usize) -> Result<(), String> {
    let cluster_id = nodes[node].settings.flags.founder.unwrap().identity.cluster_id;
    for (other, theirs) in listed(nodes, node) {
        let Some(disk) =
            theirs.disk.as_ref().filter(|disk| disk.content > Content::Nothing && theirs.answers())
        else {
            continue;
        };
        let has_store = |node: &&Node| node.disk.as_ref().is_some_and(|of| of.store == disk.store);
        let holders = nodes.iter().filter(has_store).count();
        if disk.identity.cluster_id != cluster_id || 2 * holders < disk.members.len() {
            return Err(format!("m{node} creates an empty cluster beside the data of m{other}"));
        }
    }
    Ok(())
}

/// The check of a running member would end this state too, but only after clients have seen it.
fn no_server_begins_beside_another_store(
    nodes: &Nodes,
    node: usize,
    own: &Disk,
) -> Result<(), String> {
    for (other, theirs) in listed(nodes, node) {
        let Some(disk) = served(nodes, other) else { continue };
        // A forced member stops its former peers.
        let is_former_peer = disk.lists(own.identity.member_id)
            && matches!(nodes[node].kind, Some(Kind::Forced | Kind::MemberToForce))
            && matches!(theirs.kind, Some(Kind::Member | Kind::MemberWithForgottenFlag));
        if disk.store != own.store && !is_former_peer {
            return Err(format!("m{node} begins to serve beside the store of m{other}"));
        }
    }
    Ok(())
}

/// The cluster that the flags describe may be down now, and may have the data.
fn no_directory_from_default_flags_takes_the_place_of_a_cluster(
    nodes: &Nodes,
    node: usize,
) -> Result<(), String> {
    if listed(nodes, node).next().is_some() && is_from_default_flags(&nodes[node]) {
        return Err(format!("m{node} serves a directory that was not made for its flags"));
    }
    Ok(())
}

/// With `auto` and `--join`, a restore needs no flags, because the member stores its peer URL itself.
fn is_from_default_flags(node: &Node) -> bool {
    let has_etcds_flags = matches!(node.settings.flags.mode, Mode::New | Mode::Existing);
    node.kind == Some(Kind::Installed)
        || node.kind == Some(Kind::RestoredWithoutFlags) && has_etcds_flags
}

fn with_auto_no_store_begins_beside_a_silent_node(
    nodes: &Nodes,
    node: usize,
) -> Result<(), String> {
    for (other, theirs) in listed(nodes, node) {
        if nodes[node].settings.flags.mode == Mode::Auto && theirs.phase == Phase::Down {
            return Err(format!("m{node} begins a store although m{other} may have data"));
        }
    }
    Ok(())
}

/// `--join` names a cluster on purpose, and a restore without flags can be repeated with them.
fn the_only_data_is_not_refused(nodes: &Nodes, node: usize) -> Result<(), String> {
    let own = &nodes[node];
    let joins_a_cluster = own.settings.flags.mode == Mode::Join
        && listed(nodes, node).any(|(_, theirs)| theirs.disk.is_some() && theirs.answers());
    if !has_the_only_data(nodes, node) || joins_a_cluster || is_from_default_flags(own) {
        return Ok(());
    }
    Err(format!("m{node} has the only data, and is refused"))
}

fn a_forgotten_flag_removes_no_running_member(
    nodes: &Nodes,
    node: usize,
    own: &Disk,
) -> Result<(), String> {
    for other in ALL.into_iter().filter(|other| *other != node) {
        let theirs = &nodes[other];
        let is_peer = theirs.disk.as_ref().is_some_and(|disk| disk.store == own.store);
        let is_forced_too = theirs.kind == Some(Kind::MemberToForce);
        if own.was_forced && is_peer && theirs.phase != Phase::Down && !is_forced_too {
            return Err(format!("m{node} removes m{other}, which can have later writes"));
        }
    }
    Ok(())
}

/// A member waits for good only beside a store that does not stop by itself, or as a restore with `auto`.
fn the_only_data_waits_only_for_a_reason(nodes: &Nodes, node: usize) -> Result<(), String> {
    let own = &nodes[node];
    if own.phase != Phase::Starting || !has_the_only_data(nodes, node) {
        return Ok(());
    }
    let is_restored = own.disk.as_ref().is_some_and(|disk| disk.begins_with_restore);
    let is_unaware =
        |(other, theirs): (usize, &Node)| theirs.running().is_some() && !lists(nodes, other, node);
    if listed(nodes, node).any(is_unaware) || is_restored && own.settings.flags.mode == Mode::Auto {
        return Ok(());
    }
    Err(format!("m{node} has the only data, and waits for good"))
}

/// It would exit as removed at each start, instead of joining again.
fn no_removed_learner_starts_beside_its_cluster(
    nodes: &Nodes,
    node: usize,
    own: &Disk,
) -> Result<(), String> {
    for (other, theirs) in listed(nodes, node) {
        let has_removed =
            theirs.running().is_some_and(|disk| disk.has_removed(own.identity.member_id));
        if own.applied_index == 0 && has_removed {
            return Err(format!("m{node} starts as a learner that m{other} has removed"));
        }
    }
    Ok(())
}
