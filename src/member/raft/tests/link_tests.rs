//! Links that drop large messages, or that work in only one direction.

use super::*;

const ELECTION_TICKS: usize = 10;

impl Cluster {
    /// Three members with a leader. Returns it and the followers.
    fn with_leader() -> (Cluster, u64, [u64; 2]) {
        let mut three = Cluster::new();
        let leader = three.elect();
        (three, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
    }

    fn ticks(&mut self, election_timeouts: usize) {
        (0..election_timeouts * ELECTION_TICKS).for_each(|_| self.tick());
    }

    fn leaders(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.role.is_leader).map(|(id, _)| *id).collect()
    }
}

#[test]
fn the_backoff_after_terms_without_a_commit_doubles_up_to_its_limit() {
    let (mut three, needed, [follower, down]) = Cluster::with_leader();
    three.isolated = vec![down];
    three.node(needed).propose(vec![0; 3000].into()).unwrap();
    // The follower cannot win without the vote of the member with the longer log.
    three.loses = Box::new(|_, message| message.bytes.len() > 1000);
    for backoff in [1, 2, 4, 8, 8] {
        three.ticks(1);
        three.isolated = vec![follower, down];
        while three.node(needed).role.is_leader {
            three.tick();
        }
        three.isolated = vec![down];
        three.ticks(backoff);
        (1..ELECTION_TICKS).for_each(|_| three.tick());
        assert_eq!(three.leaders(), [0; 0], "within {backoff} election timeouts and its own one");
        (0..=ELECTION_TICKS).for_each(|_| three.tick());
        assert_eq!(three.leaders(), [needed], "after {backoff} election timeouts");
    }
}

#[test]
fn a_leader_that_does_not_hear_a_follower_transfers_to_the_third_member() {
    let (mut three, old, [unheard, third]) = Cluster::with_leader();
    three.loses = Box::new(move |from, message| from == unheard && message.to == old);
    three.ticks(4);
    assert_eq!(three.leaders(), [old], "a link may need this long to reconnect");
    three.ticks(2);
    assert_eq!(three.leaders(), [third]);
    assert!(three.nodes.values().all(|node| node.began_with_transfer(node.term())));
    three.ticks(100);
    assert_eq!(three.leaders(), [third]);
}

#[test]
fn a_follower_that_no_leader_hears_causes_ever_fewer_transfers_and_never_leads() {
    let (mut three, leader, [unheard, _]) = Cluster::with_leader();
    let first_term = three.node(leader).term();
    three.loses = Box::new(move |from, message| {
        let kind = message::decode(&message.bytes).unwrap().get_msg_type();
        from == unheard && kind == MessageType::MsgHeartbeatResponse
    });
    for _ in 0..200 {
        three.ticks(1);
        assert!(!three.node(unheard).role.is_leader);
    }
    // After 4, 8, 16, 32, 64 and 64 election timeouts, each with one more until the new leader notices.
    assert_eq!(three.node(leader).term() - first_term, 6);
}

#[test]
fn a_follower_that_was_paused_causes_no_transfer() {
    let (mut three, leader, [paused, _]) = Cluster::with_leader();
    let mut missed = Vec::new();
    three.isolated = vec![paused];
    for _ in 0..10 * ELECTION_TICKS {
        three.node(leader).tick();
        let messages = three.node(leader).effects().unwrap().unwrap().messages;
        missed.extend(messages.iter().filter(|message| message.to == paused).cloned());
        three.wire.extend(messages.into_iter().map(|message| (leader, message)));
        three.settle();
    }
    three.isolated.clear();
    three.wire.extend(missed.into_iter().map(|message| (leader, message)));
    three.ticks(10);
    assert_eq!(three.leaders(), [leader]);
}

#[test]
fn a_new_leader_presumes_that_a_silent_member_has_the_earlier_entries() {
    let (mut three, old, _) = Cluster::with_leader();
    (0..100).for_each(|_| three.node(old).propose(vec![0].into()).unwrap());
    three.tick();
    let last_index = three.node(old).last_index();
    three.isolated = vec![old];
    let new = three.elect();
    assert!(!three.nodes[&new].began_with_transfer(three.nodes[&new].term()));
    let progress = three.node(new).progress();
    assert!(progress.contains(&Progress { id: old, matched: 0, presumed: last_index, sent: 0 }));
}

#[test]
fn a_leader_of_two_voters_has_no_backoff() {
    let configuration = Configuration { voters: vec![1, 2], learners: vec![] };
    let mut two = Cluster::of([1, 2].map(|id| of_a_new_cluster(id, configuration.clone())));
    let leader = two.elect();
    two.isolated = vec![3 - leader];
    two.node(leader).propose(vec![0].into()).unwrap();
    while two.node(leader).role.is_leader {
        two.tick();
    }
    two.tick();
    assert!(!two.node(leader).is_backing_off());
}

#[test]
fn an_unheard_learner_and_separate_short_faults_cause_no_transfer() {
    const LEARNER: u64 = 4;
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![LEARNER] };
    let mut all = Cluster::of([1, 2, 3, 4].map(|id| of_a_new_cluster(id, configuration.clone())));
    let leader = all.elect();
    let (term, follower) = (all.node(leader).term(), leader % 3 + 1);
    for _ in 0..5 {
        for (unheard, timeouts) in [([LEARNER, follower], 3), ([LEARNER, LEARNER], 10)] {
            all.loses = Box::new(move |from, sent| unheard.contains(&from) && sent.to == leader);
            all.ticks(timeouts);
        }
    }
    assert_eq!(all.node(leader).term(), term);
}

#[test]
fn a_leader_does_not_stop_writes_for_a_transfer_to_a_member_that_needs_a_snapshot() {
    let mut all = OneBehind::new();
    all.ask_for_snapshot();
    let (behind, leader, term) = (all.behind, all.leader, all.leader().term());
    all.leader().step(&bare_message(MessageType::MsgTransferLeader, behind, leader, term)).unwrap();
    assert_eq!(all.leader().propose(vec![0].into()), Ok(()));
}
