//! The procedures of the manual and of etcd's tools. Each must end with one cluster that serves the right store, in each
//! order in which its nodes can start.

use std::rc::Rc;

use super::super::Mode;
use super::node::{ALL, Kind, Node, Phase, Settings};
use super::orders;
use super::setup::{self, Change, FIRST_TOKEN, List, SECOND_TOKEN, Setup};
use super::world::{Rules, World};

/// All nodes are down, and have these directories.
fn world(mode: Mode, list: List, kinds: [Kind; 3]) -> World {
    let setup = Setup::new(mode, list, Change::None);
    let mut world = World::new(&setup, Rules::All);
    world.nodes = ALL.map(|node| setup.node(node, kinds[node]));
    world
}

impl World {
    fn set_settings(&mut self, node: usize, settings: Rc<Settings>) {
        let Node { disk, kind, .. } = &self.nodes[node];
        self.nodes[node] = Node::new(settings, disk.as_deref().cloned(), *kind);
    }

    /// Stops a node, and gives it other flags.
    fn configure(&mut self, node: usize, mode: Mode, listed: &[usize]) {
        self.set_settings(node, setup::settings(node, mode, listed, FIRST_TOKEN));
    }

    fn wipe(&mut self, node: usize) {
        self.stop(&[node]);
        self.set_disk(node, None);
    }

    fn start_in(&mut self, order: &[Vec<usize>]) {
        order.iter().for_each(|group| self.start(group));
    }

    /// Runs `member add` at `via`, and starts `node` with an empty directory and the printed flags.
    fn add(&mut self, via: usize, node: usize, listed: &[usize]) {
        self.wipe(node);
        self.add_member(via, node);
        self.configure(node, Mode::Existing, listed);
        self.start(&[node]);
    }

    fn store(&self, node: usize) -> u64 {
        self.nodes[node].disk.as_ref().unwrap().store
    }

    /// Asserts that exactly these nodes serve, and that they have this store.
    #[track_caller]
    fn assert_serves(&self, nodes: &[usize], store: u64) {
        self.result().unwrap();
        let expected = ALL.map(|node| nodes.contains(&node).then_some(store));
        assert_eq!(ALL.map(|node| self.served(node).map(|disk| disk.store)), expected, "{self}");
    }

    /// The same for all nodes, also after a restart of each and of all.
    #[track_caller]
    fn assert_is_one_cluster(&self, store: u64) {
        self.assert_serves(&ALL, store);
        let mut world = self.clone();
        for group in [&[0][..], &[1], &[2], &ALL] {
            world.stop(group);
            world.start(group);
            world.assert_serves(&ALL, store);
        }
    }
}

#[test]
fn a_cluster_is_created_restarted_or_restored_in_any_order() {
    for kind in [Kind::Empty, Kind::Created, Kind::Member, Kind::RestoredWithPeers] {
        for mode in [Mode::New, Mode::Auto] {
            for order in orders() {
                let mut world = world(mode, List::All, [kind; 3]);
                world.start_in(&order);
                world.assert_is_one_cluster(world.store(0));
            }
        }
    }
}

#[test]
fn members_that_list_only_those_before_them_restart_in_any_order() {
    let mut grown = world(Mode::Existing, List::Earlier, [Kind::Empty; 3]);
    grown.start(&[0]);
    grown.add(0, 1, &[0, 1]);
    grown.add(0, 2, &ALL);
    for order in orders() {
        let mut world = grown.clone();
        world.stop(&ALL);
        world.start_in(&order);
        world.assert_is_one_cluster(grown.store(0));
    }
}

#[test]
fn a_single_server_grows_before_or_after_it_gets_the_long_list() {
    for kind in
        [Kind::Alone, Kind::AloneWithoutKeys, Kind::Imported, Kind::RestoredAlone, Kind::Forced]
    {
        for mode in [Mode::New, Mode::Existing] {
            for members_at_the_change in 1..=3 {
                let mut world = world(mode, List::Earlier, [kind, Kind::Empty, Kind::Empty]);
                let store = world.store(0);
                world.start(&[0]);
                for members in 1..=3 {
                    if members > 1 {
                        world.add(0, members - 1, &ALL[..members]);
                    }
                    if members == members_at_the_change {
                        world.configure(0, mode, &ALL);
                        world.start(&[0]);
                    }
                    world.assert_serves(&ALL[..members], store);
                }
                world.assert_is_one_cluster(store);
            }
        }
    }
}

#[test]
fn a_template_that_goes_from_one_replica_to_three_keeps_the_data_in_any_order() {
    for kind in [Kind::Alone, Kind::AloneWithoutFlags] {
        for order in orders() {
            let mut world = world(Mode::New, List::All, [kind, Kind::Empty, Kind::Empty]);
            let store = world.store(0);
            world.start_in(&order);
            world.assert_serves(&[0], store);
            world.change_members(0, |members| members[0].peer_urls = vec![setup::url(0)]);
            world.add(0, 1, &[0, 1]);
            world.add(0, 2, &ALL);
            world.assert_is_one_cluster(store);
        }
    }
}

#[test]
fn with_auto_or_join_empty_nodes_join_the_one_with_the_data_in_any_order() {
    use Kind::{
        Alone, AloneWithoutFlags, Empty, Forced, Imported, RestoredAlone, RestoredWithoutFlags,
    };
    for kind in [Alone, AloneWithoutFlags, Imported, RestoredAlone, RestoredWithoutFlags, Forced] {
        for mode in [Mode::Auto, Mode::Join] {
            for order in orders() {
                let mut world = world(mode, List::All, [kind, Empty, Empty]);
                let store = world.store(0);
                world.start_in(&order);
                world.assert_is_one_cluster(store);
            }
        }
    }
}

#[test]
fn installed_nodes_create_a_cluster_once_their_directories_are_moved_away() {
    for order in orders() {
        let mut world = world(Mode::New, List::All, [Kind::Installed; 3]);
        world.start_in(&order);
        assert!(world.is_idle(), "{world}");
        for node in ALL {
            world.wipe(node);
            world.nodes[node].kind = None;
        }
        world.start_in(&order);
        world.assert_is_one_cluster(world.store(0));
    }
}

#[test]
fn a_member_that_has_lost_its_directory_is_replaced() {
    for mode in [Mode::New, Mode::Auto, Mode::Join] {
        let mut world = world(mode, List::All, [Kind::Member, Kind::Member, Kind::Empty]);
        world.start_in(&[vec![0, 1], vec![2]]);
        if mode == Mode::New {
            world.assert_serves(&[0, 1], world.store(0));
            world.add(0, 2, &ALL);
        }
        world.assert_is_one_cluster(world.store(0));
    }
}

#[test]
fn a_survivor_is_forced_without_waiting_and_again_after_a_second_loss() {
    for list in [List::All, List::Earlier] {
        let mut world = world(Mode::New, list, [Kind::MemberToForce, Kind::Member, Kind::Member]);
        assert_eq!(world.first_decision(0), super::super::Decision::Force);
        for _ in 0..2 {
            world.stop(&ALL);
            world.start(&[0]);
            let store = world.store(0);
            world.assert_serves(&[0], store);
            // The old members return, and stop.
            world.start(&[1, 2]);
            world.assert_serves(&[0], store);
            world.add(0, 1, &[0, 1]);
            world.add(0, 2, &ALL);
            // The flag is still there.
            world.assert_is_one_cluster(store);
        }
    }
}

#[test]
fn a_member_is_forced_on_purpose_beside_its_running_peers() {
    let mut world = world(Mode::New, List::All, [Kind::MemberToForce, Kind::Member, Kind::Member]);
    let old = world.store(0);
    world.start_in(&[vec![1, 2], vec![0]]);
    assert_ne!(world.store(0), old);
    world.assert_serves(&[0], world.store(0));
}

#[test]
fn a_node_that_was_restored_alone_serves_while_the_others_are_stopped() {
    let mut world = world(Mode::New, List::All, [Kind::RestoredAlone, Kind::Member, Kind::Member]);
    let store = world.store(0);
    world.start(&[0]);
    // One old member cannot serve, so it does not stop the node.
    world.start(&[2]);
    world.assert_serves(&[0], store);
    world.add(0, 1, &[0, 1]);
    world.add(0, 2, &ALL);
    world.assert_is_one_cluster(store);
}

#[test]
fn a_node_that_lists_only_itself_is_restored_beside_running_members() {
    let mut world =
        world(Mode::New, List::Earlier, [Kind::RestoredAlone, Kind::Member, Kind::Member]);
    let store = world.store(0);
    world.start_in(&[vec![1, 2], vec![0]]);
    world.add(0, 1, &[0, 1]);
    world.add(0, 2, &ALL);
    world.assert_is_one_cluster(store);
}

#[test]
fn running_members_are_restored_one_after_the_other() {
    let setup = Setup::new(Mode::New, List::All, Change::None);
    let mut world = world(Mode::New, List::All, [Kind::Member; 3]);
    world.start(&ALL);
    for node in ALL {
        world.nodes[node] = setup.node(node, Kind::RestoredWithPeers);
        world.start(&[node]);
        assert_eq!(world.nodes[node].phase, Phase::Running, "{world}");
    }
    world.assert_is_one_cluster(world.store(0));
}

#[test]
fn a_member_that_the_restore_has_left_out_gets_the_restored_data() {
    for order in orders().into_iter().filter(|order| order[0] != [2]) {
        let mut world = world(
            Mode::New,
            List::All,
            [Kind::RestoredWithPeers, Kind::RestoredWithPeers, Kind::Empty],
        );
        world.set_settings(2, setup::settings(2, Mode::New, &ALL, SECOND_TOKEN));
        let store = world.store(0);
        world.start_in(&order);
        world.assert_is_one_cluster(store);
    }
}

#[test]
fn a_cluster_is_created_again_once_an_old_member_has_ended() {
    for token in [FIRST_TOKEN, SECOND_TOKEN] {
        let mut world = world(Mode::New, List::All, [Kind::Empty, Kind::Empty, Kind::Member]);
        world.set_settings(0, setup::settings(0, Mode::New, &ALL, token));
        world.set_settings(1, setup::settings(1, Mode::New, &ALL, token));
        world.start_in(&[vec![2], vec![0, 1]]);
        world.assert_serves(&[], 0);
        world.wipe(2);
        world.set_settings(2, setup::settings(2, Mode::New, &ALL, token));
        world.start(&ALL);
        world.assert_is_one_cluster(world.store(0));
    }
}

#[test]
fn a_restore_with_the_token_of_the_flags_survives_empty_peers_in_any_order() {
    let setup = Setup::new(Mode::New, List::All, Change::Token);
    for order in orders() {
        let mut world = World::new(&setup, Rules::All);
        world.nodes[0] = setup.node(0, Kind::RestoredWithPeers);
        let store = world.store(0);
        world.start_in(&order);
        world.assert_serves(&[], store);
        world.stop(&[1, 2]);
        for node in [1, 2] {
            world.nodes[node] = setup.node(node, Kind::RestoredWithPeers);
            world.start(&[node]);
        }
        world.assert_is_one_cluster(store);
    }
}
