//! What must hold after each decision, and when nothing changes any more.

use super::super::{Decision, Mode};
use super::setup::{ALL, Kind};
use super::world::{Disk, Node, Phase, World};

/// The other nodes in the flags of `node`.
fn listed(world: &World, node: usize) -> impl Iterator<Item = (usize, &Node)> {
    let others = world.nodes[node].settings.listed.iter().filter(move |other| **other != node);
    others.map(|other| (*other, &world.nodes[*other]))
}

fn lists(world: &World, node: usize, other: usize) -> bool {
    world.nodes[node].settings.listed.contains(&other)
}

fn has_keys(node: &Node) -> bool {
    node.disk.as_ref().is_some_and(|disk| disk.has_keys)
}

/// Checks a decision before it is carried out.
pub(super) fn of_decision(world: &World, node: usize, decision: &Decision) -> Result<(), String> {
    let disk = world.nodes[node].disk.as_deref();
    match (decision, disk) {
        (Decision::Create, _) => {
            no_empty_cluster_is_created_beside_data(world, node)?;
            with_auto_no_store_begins_beside_a_silent_node(world, node)
        }
        (Decision::Restart, Some(disk)) if disk.members.len() == 1 => {
            no_server_begins_beside_another_store(world, node, disk)?;
            no_directory_from_default_flags_takes_the_place_of_a_cluster(world, node)?;
            if disk.begins_with_restore && !disk.has_served() {
                with_auto_no_store_begins_beside_a_silent_node(world, node)?;
            }
            Ok(())
        }
        (Decision::Force, Some(disk)) => {
            a_forgotten_flag_removes_no_running_member(world, node, disk)?;
            no_server_begins_beside_another_store(world, node, disk)
        }
        (Decision::Refuse(_), Some(_)) => the_only_data_is_not_refused(world, node),
        _ => Ok(()),
    }
}

/// Checks the state in which nothing changes any more.
pub(super) fn of_settled(world: &World) -> Result<(), String> {
    for node in ALL {
        if let Some(disk) = world.served(node) {
            listed_nodes_serve_the_same_store(world, node, disk)?;
            no_empty_store_serves_beside_data(world, node, disk)?;
        }
    }
    Ok(())
}

fn listed_nodes_serve_the_same_store(world: &World, node: usize, own: &Disk) -> Result<(), String> {
    for (other, _) in listed(world, node) {
        let Some(theirs) = world.served(other) else { continue };
        // A node whose flags lack this one cannot know of it. Its empty store stops nobody who has keys, and alone it
        // does not stop a cluster of several members.
        let has_only_keys = own.has_keys && !theirs.has_keys;
        let takes_precedence = has_only_keys || own.members.len() > 1 && theirs.members.len() == 1;
        if theirs.store != own.store && (lists(world, other, node) || !takes_precedence) {
            return Err(format!("m{node} serves another store than m{other}"));
        }
    }
    Ok(())
}

fn no_empty_store_serves_beside_data(world: &World, node: usize, own: &Disk) -> Result<(), String> {
    for (other, theirs) in listed(world, node) {
        if !own.has_keys && theirs.answers() && has_keys(theirs) {
            return Err(format!("m{node} serves an empty store beside the data of m{other}"));
        }
    }
    Ok(())
}

/// A member may be created beside data if it gets that data: the nodes that have it are a quorum of its cluster.
fn no_empty_cluster_is_created_beside_data(world: &World, node: usize) -> Result<(), String> {
    let cluster_id = world.nodes[node].settings.flags.founder.unwrap().identity.cluster_id;
    for (other, theirs) in listed(world, node) {
        let Some(disk) = theirs.disk.as_ref().filter(|disk| disk.has_keys && theirs.answers())
        else {
            continue;
        };
        let has_store = |node: &&Node| node.disk.as_ref().is_some_and(|of| of.store == disk.store);
        let holders = world.nodes.iter().filter(has_store).count();
        if disk.identity.cluster_id != cluster_id || 2 * holders < disk.members.len() {
            return Err(format!("m{node} creates an empty cluster beside the data of m{other}"));
        }
    }
    Ok(())
}

/// The check of a running member would end this state too, but only after clients have seen it.
fn no_server_begins_beside_another_store(
    world: &World,
    node: usize,
    own: &Disk,
) -> Result<(), String> {
    for (other, theirs) in listed(world, node) {
        let Some(disk) = world.served(other) else { continue };
        // A forced member stops its former peers.
        let is_former_peer = disk.lists(own.identity.member_id)
            && matches!(world.nodes[node].kind, Some(Kind::Forced | Kind::MemberToForce))
            && matches!(theirs.kind, Some(Kind::Member | Kind::MemberWithForgottenFlag));
        if disk.store != own.store && !is_former_peer {
            return Err(format!("m{node} begins to serve beside the store of m{other}"));
        }
    }
    Ok(())
}

/// The cluster that the flags describe may be down now, and may have the data.
fn no_directory_from_default_flags_takes_the_place_of_a_cluster(
    world: &World,
    node: usize,
) -> Result<(), String> {
    if listed(world, node).next().is_some() && is_from_default_flags(&world.nodes[node]) {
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
    world: &World,
    node: usize,
) -> Result<(), String> {
    for (other, theirs) in listed(world, node) {
        if world.nodes[node].settings.flags.mode == Mode::Auto && theirs.phase == Phase::Down {
            return Err(format!("m{node} begins a store although m{other} may have data"));
        }
    }
    Ok(())
}

/// `--join` names a cluster on purpose, and a restore without flags can be repeated with them.
fn the_only_data_is_not_refused(world: &World, node: usize) -> Result<(), String> {
    let own = &world.nodes[node];
    let is_other_data = |other: usize| {
        other != node && world.nodes[other].answers() && has_keys(&world.nodes[other])
    };
    let joins_a_cluster = own.settings.flags.mode == Mode::Join
        && listed(world, node).any(|(_, theirs)| theirs.disk.is_some() && theirs.answers());
    if !has_keys(own)
        || ALL.into_iter().any(is_other_data)
        || joins_a_cluster
        || is_from_default_flags(own)
    {
        return Ok(());
    }
    Err(format!("m{node} has the only data, and is refused"))
}

fn a_forgotten_flag_removes_no_running_member(
    world: &World,
    node: usize,
    own: &Disk,
) -> Result<(), String> {
    for other in ALL.into_iter().filter(|other| *other != node) {
        let theirs = &world.nodes[other];
        let is_peer = theirs.disk.as_ref().is_some_and(|disk| disk.store == own.store);
        let is_forced_too = theirs.kind == Some(Kind::MemberToForce);
        if own.was_forced && is_peer && theirs.phase != Phase::Down && !is_forced_too {
            return Err(format!("m{node} removes m{other}, which can have later writes"));
        }
    }
    Ok(())
}
