//! The clients of a member do not wait for its disk while a majority is faster.

use super::*;
use crate::raft::receipt::HELD_MESSAGES_MAX;

/// A cluster, its leader, and a follower whose writes do not end.
fn with_slow_follower() -> (Cluster, u64, u64) {
    let mut three = Cluster::new();
    let leader = three.elect();
    three.tick();
    let slow = 1 + leader % 3;
    three.slow = vec![slow];
    (three, leader, slow)
}

/// Writes without a tick. Returns how many writes `member` has applied at once, up to `max`.
fn keeps_up(three: &mut Cluster, leader: u64, member: u64, max: usize) -> usize {
    let is_applied = |_: &usize| {
        three.node(leader).propose(Bytes::from_static(b"put")).unwrap();
        three.settle();
        three.node(leader).last_index() == three.committed[&member].last().unwrap().index
    };
    (0..max).take_while(is_applied).count()
}

#[test]
fn a_follower_keeps_up_until_a_limit_and_acknowledges_a_sync_once() {
    let (mut three, leader, slow) = with_slow_follower();
    let writes = keeps_up(&mut three, leader, slow, 2 * HELD_MESSAGES_MAX);
    assert!(writes.abs_diff(HELD_MESSAGES_MAX) <= MAX_MESSAGES_IN_FLIGHT, "{writes}");
    let written = *three.unsynced[&slow].last().unwrap();
    three.node(slow).persisted(written);
    let sent = three.node(slow).effects().unwrap().unwrap().messages;
    let sent: Vec<_> =
        sent.iter().map(|one| (one.kind, message::decode(&one.bytes).unwrap().index)).collect();
    assert_eq!(sent, [(Kind::AppendResponse, three.node(slow).last_index())]);
}

#[test]
fn a_member_keeps_up_with_a_new_leader_however_much_its_disk_lacks() {
    for (lacks, has_led) in [0, 1, 100].into_iter().flat_map(|n| [(n, false), (n, true)]) {
        let (mut three, leader, follower) = with_slow_follower();
        let (slow, next) = (if has_led { leader } else { follower }, 1 + follower % 3);
        three.slow = vec![slow];
        assert_eq!(keeps_up(&mut three, leader, slow, lacks), lacks);
        three.node(leader).transfer_leadership_to(next);
        three.settle();
        let writes = 2 * MAX_MESSAGES_IN_FLIGHT;
        assert_eq!(keeps_up(&mut three, next, slow, writes), writes, "{lacks}, {has_led}");
    }
}

#[test]
fn a_follower_keeps_up_a_tick_after_it_was_unreachable() {
    let (mut three, leader, slow) = with_slow_follower();
    assert_eq!(keeps_up(&mut three, leader, slow, 3), 3);
    three.node(leader).report_unreachable(slow);
    three.node(slow).tick();
    three.tick();
    assert_eq!(keeps_up(&mut three, leader, slow, 3), 3);
}

#[test]
fn a_receipt_commits_nothing() {
    let (mut three, leader, slow) = with_slow_follower();
    three.isolated = vec![1 + slow % 3];
    let before = three.node(leader).committed();
    three.node(leader).report_unreachable(slow);
    for _ in 0..2 * MAX_MESSAGES_IN_FLIGHT {
        assert_eq!(keeps_up(&mut three, leader, slow, 1), 0);
    }
    assert_eq!(three.nodes[&slow].last_index(), three.nodes[&leader].last_index());
    assert_eq!(three.node(leader).committed(), before);
}

/// Members take their turns in random order, and urgent messages overtake the others.
#[test]
fn a_leader_that_resigns_during_writes_keeps_up_in_any_order_of_events() {
    for seed in 0..300 {
        let mut rng = crate::random::Rng::new(seed);
        let mut three = Cluster::new();
        three.nodes.values_mut().for_each(|node| node.retention.catch_up_entries = 1000);
        let slow = three.elect();
        three.slow = vec![slow];
        assert_eq!(keeps_up(&mut three, slow, slow, 3), 3);
        let mut written = BTreeMap::new();
        for step in 0..600 {
            assert!(step != 100 || three.node(slow).transfer_leadership());
            let id = rng.pick(&[1, 2, 3]);
            let node = three.nodes.get_mut(&id).unwrap();
            match rng.below(12) {
                0 => node.propose(Bytes::from_static(b"put")).unwrap_or_default(),
                1 | 2 => written.remove(&id).into_iter().for_each(|number| node.persisted(number)),
                3..6 => {
                    let effects = node.effects().unwrap().unwrap_or_default();
                    three.wire.extend(effects.messages.into_iter().map(|message| (id, message)));
                    written
                        .extend(effects.append.filter(|_| id != slow).map(|one| (id, one.number)));
                }
                _ => {
                    let lane = (1 + (id + rng.pick(&[0, 1])) % 3, id, rng.chance(30));
                    let mut lanes = three
                        .wire
                        .iter()
                        .map(|(from, one)| (*from, one.to, one.kind == Kind::Urgent));
                    if let Some(at) = lanes.position(|one| one == lane) {
                        node.step(&three.wire.remove(at).unwrap().1.bytes).unwrap();
                    }
                }
            }
        }
        written.into_iter().for_each(|(id, number)| three.node(id).persisted(number));
        three.settle();
        let next = three.node(slow).role.leader;
        assert!(next != 0 && next != slow, "seed {seed}: {next} leads");
        assert_eq!(keeps_up(&mut three, next, slow, 3), 3, "seed {seed}");
    }
}
