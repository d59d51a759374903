//! Tries the decision in all situations of three nodes: each directory on each node, each mode, short and long lists, a
//! changed token or peer URL, and each order of starts, also simultaneous ones. A node that is refused stays down, so
//! these include the situations of one and two nodes.
//!
//! `setup` has the flags and directories of a `node`, `world` starts the nodes, and `properties` what must hold. `procedures` has the
//! steps that must end with one serving cluster.

mod node;
mod procedures;
mod properties;
mod setup;
mod world;

use self::node::{Kind, NODES, Phase};
use self::setup::{Change, KINDS, List, Setup};
use self::world::{Rules, World};
use super::{Decision, Mode, Objection, Refusal, member};

/// The orders in which three nodes can start. The nodes of a group start at the same time.
fn orders() -> Vec<Vec<Vec<usize>>> {
    let mut orders = vec![vec![vec![0, 1, 2]]];
    for [a, b, c] in [[0, 1, 2], [1, 2, 0], [2, 0, 1]] {
        orders.push(vec![vec![a], vec![b, c]]);
        orders.push(vec![vec![a, b], vec![c]]);
        orders.push(vec![vec![a], vec![b], vec![c]]);
        orders.push(vec![vec![a], vec![c], vec![b]]);
    }
    orders
}

/// Returns the number of states that were checked, or the first violation.
fn search(setup: &Setup, rules: Rules) -> Result<usize, String> {
    let mut states = 0;
    for order in orders() {
        // With equal flags, the other orders only rename the nodes.
        if setup.list == List::All && order.concat() != [0, 1, 2] {
            continue;
        }
        states += start_groups(setup, &World::new(setup, rules), &order)?;
    }
    Ok(states)
}

/// Starts the first group with each choice of directories, and then the other groups.
fn start_groups(setup: &Setup, world: &World, order: &[Vec<usize>]) -> Result<usize, String> {
    let [group, later @ ..] = order else { return Ok(0) };
    let mut states = 0;
    for kinds in choices(setup, group.len()) {
        let mut world = world.clone();
        for (&node, &kind) in group.iter().zip(&kinds) {
            world.nodes[node] = setup.node(node, kind);
        }
        world.start(group);
        states += 1;
        world.result()?;
        // Nodes that are down play no part, and another order has the remaining nodes first.
        if group.iter().all(|node| world.nodes[*node].phase == Phase::Down) && world.is_idle() {
            continue;
        }
        states += start_groups(setup, &world, later)?;
        if world.write() {
            world.result()?;
            states += start_groups(setup, &world, later)?;
        }
    }
    Ok(states)
}

/// The ways to give directories to a group. With equal flags, the order within a group makes no difference.
fn choices(setup: &Setup, count: usize) -> Vec<Vec<Kind>> {
    let mut choices = vec![Vec::new()];
    for _ in 0..count {
        let mut longer = Vec::new();
        for kinds in &choices {
            for kind in KINDS.into_iter().filter(|kind| setup.allows(*kind)) {
                if setup.list != List::All || kinds.last().is_none_or(|last| *last <= kind) {
                    longer.push([kinds.as_slice(), &[kind]].concat());
                }
            }
        }
        choices = longer;
    }
    choices
}

#[track_caller]
fn assert_holds(mode: Mode, list: List, change: Change) {
    match search(&Setup::new(mode, list, change), Rules::All) {
        Ok(states) => assert!(states > KINDS.len().pow(NODES as u32) / 2, "only {states} states"),
        Err(violation) => panic!("{mode:?}, {list:?}, {change:?}: {violation}"),
    }
}

macro_rules! searches {
    ($($name:ident: $mode:ident, $list:ident, $change:ident;)*) => {$(
        #[test]
        fn $name() {
            assert_holds(Mode::$mode, List::$list, Change::$change);
        }
    )*};
}

searches! {
    one_store_with_new: New, All, None;
    one_store_with_new_and_another_token: New, All, Token;
    one_store_with_new_and_other_peer_urls: New, All, PeerUrls;
    one_store_with_new_and_lists_of_the_earlier_nodes: New, Earlier, None;
    one_store_with_existing: Existing, All, None;
    one_store_with_existing_and_other_peer_urls: Existing, All, PeerUrls;
    one_store_with_the_flags_of_kubeadm: Existing, Earlier, None;
    one_store_with_auto: Auto, All, None;
    one_store_with_auto_and_another_token: Auto, All, Token;
    one_store_with_auto_and_other_peer_urls: Auto, All, PeerUrls;
    one_store_with_auto_and_lists_of_the_earlier_nodes: Auto, Earlier, None;
    one_store_with_join: Join, All, None;
    one_store_with_join_and_other_peer_urls: Join, All, PeerUrls;
    one_store_with_join_and_lists_of_the_earlier_nodes: Join, Earlier, None;
}

#[test]
fn the_search_fails_without_any_one_rule() {
    use Decision::{Join, Refuse, Wait};
    use Rules::{CreateInsteadOf, RunDespite};
    let mut all = Vec::from_iter((0..member::RULES.len()).map(Rules::WithoutMemberRule));
    all.extend([
        CreateInsteadOf(|decision| matches!(decision, Refuse(Refusal::Emptied(_)))),
        CreateInsteadOf(|decision| matches!(decision, Refuse(Refusal::Removed(_)))),
        CreateInsteadOf(|decision| matches!(decision, Refuse(Refusal::Added(_)))),
        CreateInsteadOf(|decision| matches!(decision, Refuse(Refusal::NotAdded(_)))),
        CreateInsteadOf(|decision| matches!(decision, Join { cluster_id: 1.., .. })),
        CreateInsteadOf(|decision| matches!(decision, Wait(on) if on[0].1 == Objection::HasData)),
        CreateInsteadOf(|decision| matches!(decision, Wait(on) if on[0].1 == Objection::Silent)),
        CreateInsteadOf(
            |decision| matches!(decision, Wait(on) if on[0].1 == Objection::OtherCluster),
        ),
        CreateInsteadOf(
            |decision| matches!(decision, Wait(on) if on[0].1 == Objection::OtherFlags),
        ),
        CreateInsteadOf(|decision| matches!(decision, Wait(on) if on[0].1 == Objection::Restored)),
        CreateInsteadOf(|decision| matches!(decision, Refuse(Refusal::NotRestored(_)))),
        RunDespite(|refusal| matches!(refusal, Refusal::NotRestored(_))),
        RunDespite(|refusal| matches!(refusal, Refusal::OtherCluster(_))),
        RunDespite(|refusal| matches!(refusal, Refusal::DataElsewhere(_))),
        RunDespite(|refusal| matches!(refusal, Refusal::Emptied(_))),
    ]);
    let setups = [
        (Mode::New, Change::None),
        (Mode::New, Change::Token),
        (Mode::Auto, Change::None),
        (Mode::Auto, Change::Token),
    ];
    let setups = setups.map(|(mode, change)| Setup::new(mode, List::All, change));
    for (position, rules) in all.into_iter().enumerate() {
        assert!(setups.iter().any(|setup| search(setup, rules).is_err()), "{position}: {rules:?}");
    }
}
