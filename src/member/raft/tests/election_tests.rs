//! Elections with PreVote and CheckQuorum, after partitions and broken connections.

use super::*;

// etcd #8498: pre-vote and check-quorum together were hardly tested.
#[test]
fn three_elect_one_and_commit_what_it_proposes() {
    let mut three = Cluster::new();
    let leader = three.elect();
    three.node(leader).propose(Bytes::from_static(b"one")).unwrap();
    three.settle();
    three.tick();
    for (id, committed) in &three.committed {
        let last = committed.last().unwrap();
        assert_eq!(command(last), Some(&Bytes::from_static(b"one")), "member {id}");
    }
}

#[test]
fn the_same_seed_elects_the_same_leader() {
    let first: Vec<u64> = (0..5).map(|_| Cluster::new().elect()).collect();
    assert!(first.windows(2).all(|two| two[0] == two[1]), "{first:?}");
}

/// With pre-vote, a vote request does not tell a member about a newer term. The other members must
/// learn the term from its response.
// etcd #8243: with pre-vote, a member of an older term is deaf and a majority of two never elects.
#[test]
fn a_member_of_an_old_term_still_makes_a_majority() {
    let mut three = Cluster::new();
    let first = three.elect();
    let behind = 1 + first % 3;
    let other = 6 - first - behind;
    three.isolated = vec![behind];
    for (from, to) in [(first, other), (other, first), (first, other)] {
        three.node(from).transfer_leadership_to(to);
        three.settle();
        assert!(three.node(to).role.is_leader);
    }
    assert!(three.node(behind).term() < three.node(first).term());
    three.isolated = vec![other];
    assert_eq!(three.elect(), first, "only its log has everything");
}

// etcd #8499: a member that was partitioned ends a good leader's term when it is back.
#[test]
fn a_partitioned_member_returns_without_an_election() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let term = three.node(leader).term();
    three.isolated = vec![1 + leader % 3];
    for _ in 0..100 {
        three.tick();
    }
    three.isolated.clear();
    for _ in 0..100 {
        three.tick();
    }
    assert!(three.node(leader).role.is_leader);
    assert!(three.nodes.values().all(|node| node.term() == term));
}

/// Both still remember the old leader. If they insisted on it, they would ignore each other's vote
/// requests.
// etcd #8334: check-quorum and pre-vote: who campaigns clings to the leader that is gone.
// etcd #9586: no leader after a split vote with pre-vote.
// tikv/raft-rs#84: a change is on two of four members, and each half refuses the other's
// votes.
#[test]
fn two_that_campaign_at_the_same_time_elect_one() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let term = three.node(leader).term();
    let left: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    three.isolated = vec![leader];
    for _ in 0..200 {
        for id in &left {
            three.node(*id).tick();
        }
        three.settle();
    }
    let leads = |id: &&u64| three.nodes[*id].role.is_leader && three.nodes[*id].role.term > term;
    assert_eq!(left.iter().filter(leads).count(), 1);
}

#[test]
fn followers_that_see_their_leader_go_do_not_split_the_vote() {
    for leader in 1..=3 {
        let mut three = Cluster::new();
        three.node(leader).campaign().unwrap();
        three.settle();
        let term = three.node(leader).term();
        three.isolated = vec![leader];
        let others = || (1..=3).filter(|id| *id != leader);
        others().for_each(|id| three.node(id).peer_disconnected(leader));
        for _ in 0..3 {
            // At the same time.
            others().for_each(|id| three.node(id).tick());
            three.settle();
        }
        let mut terms = three.nodes.values().filter(|node| node.role.is_leader).map(Node::term);
        assert!(terms.any(|new| new == term + 1), "after leader {leader}");
    }
}

#[test]
fn a_member_that_connects_again_does_not_disturb_the_leader() {
    let mut three = Cluster::new();
    three.node(2).campaign().unwrap();
    three.settle();
    let term = three.node(2).term();
    // As after a restart.
    three.node(1).raw.raft.become_follower(term, 0);
    three.node(1).peer_connected(2).unwrap();
    three.settle();
    three.tick();
    assert_eq!((three.node(2).role.is_leader, three.node(2).term()), (true, term));
    assert_eq!(three.node(1).role.leader, 2);
}
