//! The log cache keeps a bounded number and size of entries.

use super::*;

#[test]
fn the_last_applied_entries_are_kept() {
    let mut node = empty();
    lead(&mut node);
    for value in 0..20u8 {
        node.propose(vec![value].into()).expect("leader");
    }
    let last = settle(&mut node).last().expect("committed").index;
    let term_of = |node: &Node, index| raft::Storage::term(node.raw.store(), index).ok();
    assert_eq!(term_of(&node, last - 6), None);
    assert_eq!(term_of(&node, last - 5), Some(1), "the term at the cut is known");
    assert_eq!(term_of(&node, last), Some(1));
    node.propose(Bytes::from_static(b"more")).expect("leader");
    assert_eq!(settle(&mut node).len(), 1);
}

#[test]
fn applied_entries_are_kept_up_to_a_size() {
    let mut node = empty();
    lead(&mut node);
    for _ in 0..6 {
        node.propose(vec![0; 63 * 1024].into()).expect("leader");
        settle(&mut node);
    }
    let first = raft::Storage::first_index(node.raw.store()).expect("a first index");
    let last = raft::Storage::last_index(node.raw.store()).expect("a last index");
    assert_eq!(last + 1 - first, 4, "256 KiB");
}

#[test]
fn members_keep_many_applied_entries_only_while_one_of_them_lacks_these() {
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    let start =
        |id| Start { catch_up_entries: 5000, ..of_a_new_cluster(id, configuration.clone()) };
    let mut three = Cluster::of([1, 2, 3].map(start));
    let leader = three.elect();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (follower, behind) = (others[0], others[1]);
    let write = |three: &mut Cluster| {
        for _ in 0..20 {
            three.node(leader).propose(vec![0; 63 * 1024].into()).unwrap();
            three.settle();
        }
    };
    let kept = |three: &mut Cluster, id| {
        for _ in 0..3 {
            // The raft thread does this at each tick.
            three.nodes.values_mut().for_each(|node| node.keep_on_disk_at_most(1 << 30));
            three.tick();
        }
        let node = three.node(id);
        node.committed() - node.log_start()
    };

    write(&mut three);
    assert_eq!([1, 2, 3].map(|id| kept(&mut three, id)), [4; 3], "256 KiB");

    three.isolated = vec![behind];
    write(&mut three);
    assert_eq!([leader, follower].map(|id| kept(&mut three, id)), [20; 2]);

    // The follower becomes the leader, and has what the third member lacks.
    three.isolated = vec![leader];
    assert_eq!(three.elect(), follower);
    three.tick();
    assert_eq!(three.node(behind).committed(), three.node(follower).committed());
    assert!(three.wanted.is_empty(), "no snapshot is needed");
}

#[test]
fn a_probe_costs_what_it_carries_and_not_all_the_log() {
    let entries = (1..=10_000).map(|index| command_entry(index, 1, vec![0; 100].into())).collect();
    let cache = LogCache::new(
        LogId::default(),
        entries,
        HardState::default(),
        &Configuration { voters: vec![1], learners: vec![] },
    );
    let some = |max_size: u64| {
        let context = raft::GetEntriesContext::empty(false);
        raft::Storage::entries(&cache, 1, 10_001, max_size, context).unwrap()
    };
    assert_eq!(some(0).len(), 1, "one that is too large is sent all the same");
    let few = some(10_000);
    assert!((50..100).contains(&few.len()), "{}", few.len());
    assert!(few.capacity() < 1000, "{}", few.capacity());
    assert_eq!(some(u64::MAX).len(), 10_000);
}
