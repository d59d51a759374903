//! A leader answers a follower's read without a round of heartbeats if the two are a majority.

use super::*;

fn cluster(voters: &[u64], learners: &[u64]) -> (Cluster, u64) {
    let configuration = Configuration { voters: voters.into(), learners: learners.into() };
    let ids = voters.iter().chain(learners);
    let mut cluster = Cluster::of(ids.map(|id| of_a_new_cluster(*id, configuration.clone())));
    let leader = cluster.elect();
    (cluster, leader)
}

/// Whether `reader` gets an index while it reaches only the leader.
fn reads_with_the_leader_alone(cluster: &mut Cluster, leader: u64, reader: u64) -> bool {
    let others = cluster.nodes.keys().filter(|id| ![leader, reader].contains(id));
    cluster.cut_off = others.copied().collect();
    assert!(cluster.node(reader).read_index(context(1)));
    cluster.settle();
    !cluster.reads.is_empty()
}

fn messages(node: &mut Node) -> Vec<Outgoing> {
    std::iter::from_fn(|| node.effects().unwrap()).flat_map(|effects| effects.messages).collect()
}

/// Passes a read of `follower` to `leader`, and returns what the leader sends.
fn ask(cluster: &mut Cluster, follower: u64, leader: u64) -> Vec<Outgoing> {
    assert!(cluster.node(follower).read_index(context(1)));
    for request in messages(cluster.node(follower)) {
        cluster.node(leader).step(&request.bytes).unwrap();
    }
    messages(cluster.node(leader))
}

#[test]
fn the_read_of_a_follower_of_three_takes_one_round_trip() {
    let (mut three, leader) = cluster(&[1, 2, 3], &[]);
    let follower = 1 + leader % 3;
    let [response] = &ask(&mut three, follower, leader)[..] else { panic!("not one message") };
    three.node(follower).step(&response.bytes).unwrap();
    let index = three.node(leader).committed();
    let reads = three.node(follower).effects().unwrap().unwrap().reads;
    assert_eq!(reads, [ReadReady { context: context(1), index }]);
}

#[test]
fn a_leader_and_a_follower_that_are_no_majority_confirm_no_read() {
    let (mut four, leader) = cluster(&[1, 2, 3, 4], &[]);
    assert!(!reads_with_the_leader_alone(&mut four, leader, 1 + leader % 4));
    let (mut with_learner, leader) = cluster(&[1, 2, 3], &[4]);
    assert!(!reads_with_the_leader_alone(&mut with_learner, leader, 4));
}

#[test]
fn a_follower_ignores_the_answer_of_a_leader_that_it_has_helped_to_replace() {
    let (mut three, old) = cluster(&[1, 2, 3], &[]);
    let follower = 1 + old % 3;
    assert!(three.node(follower).read_index(context(1)));
    let delayed = messages(three.node(follower));

    // The old leader gets no ticks, so it still believes that it leads.
    let mut paused = three.nodes.remove(&old).unwrap();
    three.elect();
    for request in delayed {
        paused.step(&request.bytes).unwrap();
    }
    let [response] = &messages(&mut paused)[..] else { panic!("not one message") };
    three.node(follower).step(&response.bytes).unwrap();
    three.settle();
    assert_eq!(three.reads, []);
}

#[test]
fn a_new_leader_answers_no_follower_before_it_has_committed_in_its_term() {
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    let mut three = Cluster::of([1, 2, 3].map(|id| of_a_new_cluster(id, configuration.clone())));
    // Votes and heartbeats arrive, but no entries.
    for id in [1, 2, 3].into_iter().cycle().take(150) {
        three.node(id).tick();
        while let Some(effects) = three.node(id).effects().unwrap() {
            if let Some(append) = effects.append {
                three.node(id).persisted(append.number);
            }
            for message in effects.messages.iter().filter(|message| message.kind == Kind::Urgent) {
                three.node(message.to).step(&message.bytes).unwrap();
            }
        }
    }
    three.cut_off = vec![1, 2, 3];
    three.settle();
    let leader = *three.nodes.iter().find(|(_, node)| node.role.is_leader).unwrap().0;
    assert!(ask(&mut three, 1 + leader % 3, leader).is_empty());
}
