//! A cluster of one voter: commits, reads and restarts.

use super::*;

#[test]
fn a_lone_voter_leads_at_once_and_commits_what_it_persisted() {
    let mut node = empty();
    assert!(node.is_only_voter());
    lead(&mut node);
    node.propose(Bytes::from_static(b"one")).expect("leader");
    node.propose(Bytes::from_static(b"two")).expect("leader");
    let committed = settle(&mut node);
    let data: Vec<_> = committed.iter().map(|entry| &entry.data[..]).collect();
    assert_eq!(data, [b"one", b"two"]);
    assert!(committed.iter().all(|entry| command(entry).is_some()));
}

// etcd #14370: a single member acknowledged before its disk had the entry.
#[test]
fn nothing_is_committed_before_it_is_persisted() {
    let mut node = empty();
    lead(&mut node);
    node.propose(Bytes::from_static(b"one")).expect("leader");
    let effects = node.effects().expect("effects").expect("an append");
    let first = effects.append.expect("an append").number;
    assert!(effects.committed.is_empty());

    // A second write is returned while the first is not on disk yet.
    node.propose(Bytes::from_static(b"two")).expect("leader");
    let effects = node.effects().expect("effects").expect("an append");
    let second = effects.append.expect("an append");
    assert_eq!(second.entries.len(), 1, "only what is new");
    assert!(effects.committed.is_empty());
    assert!(node.effects().expect("effects").is_none());

    node.persisted(first);
    let effects = node.effects().expect("effects").expect("the first is committed");
    assert_eq!(effects.committed.len(), 1);
    node.persisted(second.number);
    let effects = node.effects().expect("effects").expect("the second is committed");
    assert_eq!(effects.committed.len(), 1);
}

#[test]
fn a_proposal_needs_a_leader() {
    let mut node = empty();
    assert_eq!(node.propose(Bytes::from_static(b"one")), Err(Refused::NotLeader));
}

#[test]
fn a_read_index_is_the_commit_index_of_the_leader() {
    let mut node = empty();
    assert!(!node.read_index(context(1)), "without a leader it is dropped");
    lead(&mut node);
    node.propose(Bytes::from_static(b"one")).expect("leader");
    let last = settle(&mut node).last().expect("committed").index;
    assert!(node.read_index(context(2)));
    let effects = node.effects().expect("effects").expect("a read");
    assert_eq!(effects.reads, [ReadReady { context: context(2), index: last }]);
    assert!(effects.append.is_none());
}

/// Without writes, reads must not accumulate records of effects inside raft.
#[test]
fn effects_without_a_write_are_forgotten() {
    let mut node = empty();
    lead(&mut node);
    for number in 10..1000 {
        assert!(node.read_index(context(number)));
        settle(&mut node);
    }
    node.propose(Bytes::from_static(b"one")).expect("leader");
    assert_eq!(settle(&mut node).len(), 1);
}

#[test]
fn a_restarted_node_applies_what_the_checkpoint_lacks() {
    let entries: Vec<_> =
        (4..=6).map(|index| command_entry(index, 2, Bytes::from(vec![index as u8]))).collect();
    // The commit index on disk is lower than the applied index, so it is raised.
    let hard_state = HardState { term: 2, vote: 7, commit: 3 };
    let mut node = lone(hard_state, LogId { index: 3, term: 2 }, entries, 5);
    node.campaign().expect("campaign");
    let committed = settle(&mut node);
    let indexes: Vec<_> =
        committed.iter().map(|entry| (entry.index, command(entry).is_some())).collect();
    assert_eq!(indexes, [(6, true), (7, false)], "entry 7 is the new term's first");
    assert_eq!(node.role.term, 3);
}

#[test]
fn terms_and_indexes_out_of_order_violate_an_invariant() {
    let hard = |term, vote, commit| HardState { term, vote, commit };
    let start = LogId { index: 4, term: 2 };
    let cache = || LogCache::new(start, vec![], hard(2, 7, 4), &Configuration::default());
    for (index, term, is_valid) in [(5, 2, true), (4, 2, false), (6, 2, false), (5, 1, false)] {
        let append = || cache().append(&[command_entry(index, term, Bytes::new())]);
        assert_eq!(crate::invariant::catch(append).is_ok(), is_valid, "{index} {term}");
    }
    for new in [hard(1, 7, 4), hard(2, 8, 4), hard(2, 0, 4), hard(3, 7, 3)] {
        assert!(crate::invariant::catch(|| cache().set_hard_state(new)).is_err(), "{new:?}");
    }
}

#[test]
fn a_log_that_lost_its_end_is_refused() {
    let start = Start {
        id: 7,
        election_ticks: 10,
        catch_up_entries: 5,
        resume_ticks: RESUME_TICKS,
        pre_vote: true,
        seed: 0,
        hard_state: HardState { term: 2, vote: 7, commit: 9 },
        start: LogId { index: 3, term: 2 },
        unread: vec![],
        entries: vec![],
        applied: 3,
        configuration: Configuration { voters: vec![7], learners: vec![] },
    };
    assert!(Node::new(start).is_err());
}

/// Before a leader has committed an entry in its own term, it does not know which entries earlier
/// leaders committed. A read at its commit index could miss them.
// etcd #7331, etcd #7332: a new leader answers a read index before it knows what was committed.
#[test]
fn a_new_leader_answers_no_read_before_it_has_committed_in_its_term() {
    let mut node = empty();
    let mut unsynced = Vec::new();
    for _ in 0..100 {
        node.tick();
        while let Some(effects) = node.effects().expect("effects") {
            unsynced.extend(effects.append.map(|append| append.number));
        }
    }
    assert!(node.role.is_leader, "and what it wrote is not on disk yet");
    node.read_index(context(1));
    let early = node.effects().expect("effects");
    assert!(early.is_none_or(|effects| effects.reads.is_empty()));
    unsynced.into_iter().for_each(|number| node.persisted(number));
    let last = settle(&mut node).last().expect("committed").index;
    assert!(node.read_index(context(2)));
    let effects = node.effects().expect("effects").expect("a read");
    assert_eq!(effects.reads, [ReadReady { context: context(2), index: last }]);
}
