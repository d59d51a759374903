//! Membership changes that overlap with a snapshot or a leader transfer.

use super::*;

#[test]
fn a_change_from_before_a_snapshot_does_not_change_the_snapshots_configuration() {
    let mut node = lone(HardState::default(), LogId::default(), vec![], 0);
    lead(&mut node);
    node.propose_change(Change::AddLearner(9), Bytes::from_static(b"hello")).unwrap();
    let mut change = None;
    while let Some(effects) = node.effects().unwrap() {
        if let Some(append) = effects.append {
            node.persisted(append.number);
        }
        change = effects.committed.iter().find(|entry| is_change(entry)).cloned().or(change);
    }
    let change = change.expect("it is committed").index;

    // Before the change is applied, a snapshot arrives from a leader that has removed 9 again.
    let snapshot_id = LogId { index: 100, term: 5 };
    assert!(node.step_snapshot(&snapshot(8, 7, snapshot_id, vec![7, 8])).unwrap());
    let install = node.effects().unwrap().unwrap().install.unwrap();
    node.change_applied(change, true).unwrap();
    node.applied(change);
    node.persisted(install.number);
    node.applied(snapshot_id.index);
    let known: Vec<u64> = node.raw.raft.prs().iter().map(|(id, _)| *id).collect();
    assert!(known.iter().all(|id| [7, 8].contains(id)), "{known:?}");
}

#[test]
fn a_leader_that_is_removed_leads_no_more() {
    let mut three = Cluster::new();
    let proposes = three.elect();
    let removed = 1 + proposes % 3;
    // The member becomes the leader while its removal is in the log, but not committed.
    three.slow = (1..=3).filter(|id| *id != removed).collect();
    let bye = Bytes::from_static(b"bye");
    three.node(proposes).propose_change(Change::Remove(removed), bye.clone()).unwrap();
    three.node(proposes).transfer_leadership_to(removed);
    three.settle();
    three.slow.clear();
    for (id, numbers) in std::mem::take(&mut three.unsynced) {
        numbers.into_iter().for_each(|number| three.node(id).persisted(number));
    }
    three.settle();
    assert!(three.committed[&removed].iter().any(|entry| command(entry) == Some(&bye)));

    let node = three.node(removed);
    assert!(node.role.term > 2, "it led: {:?}", node.role);
    assert!(!node.role.is_leader);
    assert_eq!(node.propose(bye), Err(Refused::NotLeader));
    assert!(!node.read_index(context(1)));
    assert_ne!(three.elect(), removed);
}
