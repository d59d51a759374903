//! A leader transfer goes to a voter that can take over, whichever voter is down.

use super::*;

fn others(leader: u64) -> [u64; 2] {
    [1 + leader % 3, 1 + (leader + 1) % 3]
}

/// Number of ticks until another member leads. At most as many as an election takes.
fn until_transferred(three: &mut Cluster, leader: u64) -> usize {
    let leads = |three: &Cluster| {
        let mut others = three.nodes.iter().filter(|(id, _)| **id != leader);
        others.any(|(_, node)| node.role.is_leader)
    };
    (0..10)
        .find(|_| {
            three.settle();
            let is_done = leads(three);
            if !is_done {
                three.tick();
            }
            is_done
        })
        .expect("nobody takes over")
}

#[test]
fn leadership_goes_to_a_voter_whose_connection_did_not_break() {
    for dead in [0, 1] {
        let mut three = Cluster::new();
        let leader = three.elect();
        three.tick();
        let dead = others(leader)[dead];
        three.isolated = vec![dead];
        three.node(leader).peer_disconnected(dead);
        assert!(three.node(leader).transfer_leadership());
        assert_eq!(until_transferred(&mut three, leader), 0);
    }
}

#[test]
fn leadership_goes_to_a_voter_that_answers() {
    for silent in [0, 1] {
        let mut three = Cluster::new();
        let leader = three.elect();
        three.isolated = vec![others(leader)[silent]];
        for _ in 0..4 {
            three.tick();
        }
        assert!(three.node(leader).transfer_leadership());
        assert_eq!(until_transferred(&mut three, leader), 0);
    }
}

#[test]
fn the_next_voter_is_asked_when_one_does_not_take_over() {
    for dead in [0, 1] {
        let mut three = Cluster::new();
        let leader = three.elect();
        three.tick();
        three.isolated = vec![others(leader)[dead]];
        assert!(three.node(leader).transfer_leadership());
        assert!(until_transferred(&mut three, leader) <= 4);
    }
}
