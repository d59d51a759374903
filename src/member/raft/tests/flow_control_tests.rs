//! Limits on the bytes that a leader sends and a follower accepts.

use super::*;

#[test]
fn members_that_start_with_more_log_than_the_backlog_limit_accept_writes() {
    let data = Bytes::from(vec![0; BACKLOG_BYTES_MAX / 500]);
    let entries: Vec<_> = (2..=600).map(|index| command_entry(index, 1, data.clone())).collect();
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    // All entries are applied, or none is known to be committed.
    for applied in [600, 1] {
        let mut three = Cluster::of([1, 2, 3].map(|id| Start {
            entries: entries.clone(),
            applied,
            ..of_a_new_cluster(id, configuration.clone())
        }));
        let cached_bytes = three.node(1).raw.store().bytes;
        assert!(applied == 1 || cached_bytes <= applied_bytes_max(3), "{cached_bytes}");
        let leader = three.elect();
        three.node(leader).propose(Bytes::from_static(b"one")).unwrap();
        three.settle();
        assert_eq!(three.node(leader).committed(), 602, "{applied}");
    }
}

#[test]
fn a_member_whose_disk_hangs_takes_only_so_much_and_catches_up_afterwards() {
    const MIB: usize = 1024 * 1024;
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    let mut three =
        Cluster::of([1, 2, 3].map(|id| Start {
            catch_up_entries: 1000,
            ..of_a_new_cluster(id, configuration.clone())
        }));
    let leader = three.elect();
    let slow = 1 + leader % 3;
    three.node(slow).backlog_bytes_max = MIB;
    three.node(slow).retention.catch_up_entries = 0;
    three.slow = vec![slow];
    for _ in 0..200 {
        // If the window of 512 messages filled up, this would never end.
        for _ in 0..4 {
            three.node(leader).propose(vec![0; 10 * 1024].into()).unwrap();
            three.settle();
        }
        three.tick();
    }
    let held = three.node(slow).raw.store().bytes;
    assert!((MIB..2 * MIB).contains(&held), "{held} bytes");
    three.slow.clear();
    let written = three.unsynced[&slow].iter().copied().max().unwrap();
    three.node(slow).persisted(written);
    for _ in 0..5 {
        three.tick();
    }
    let last = three.committed[&slow].last().unwrap().index;
    assert_eq!(last, three.node(leader).committed());
}

/// The member was unresponsive for a while, and then answers all heartbeats at once.
#[test]
fn a_burst_of_heartbeat_responses_causes_only_small_probes() {
    const MIB: usize = 1024 * 1024;
    const ENTRY: usize = 64 * 1024;
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    let mut three =
        Cluster::of([1, 2, 3].map(|id| Start {
            catch_up_entries: 100,
            ..of_a_new_cluster(id, configuration.clone())
        }));
    let leader = three.elect();
    let behind = 1 + leader % 3;
    three.isolated = vec![behind];
    for _ in 0..80 {
        three.node(leader).propose(vec![0; ENTRY].into()).unwrap();
    }
    three.node(leader).report_unreachable(behind);
    three.settle();
    let term = three.node(leader).term();
    let answer = bare_message(MessageType::MsgHeartbeatResponse, behind, leader, term);
    for _ in 0..3 {
        three.node(leader).tick();
        for _ in 0..100 {
            three.node(leader).step(&answer).unwrap();
        }
    }
    let sent = three.node(leader).effects().unwrap().unwrap().messages;
    let bytes: usize = sent.iter().map(|message| message.bytes.len()).sum();
    assert!(bytes >= 2 * ENTRY, "it is probed all the same");
    assert!(bytes < MIB, "{bytes} bytes");
    three.isolated.clear();
    three.tick();
    three.tick();
    let last = three.committed[&behind].last().unwrap().index;
    assert_eq!(last, three.node(leader).committed());
}
