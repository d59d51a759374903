use bytes::Bytes;
use raft::eraftpb::EntryType;

use std::collections::VecDeque;

use raft::eraftpb::MessageType;

use super::cache::applied_bytes_max;
use super::*;
use crate::log::LogId;

mod from_disk_tests;
mod last_voter_tests;
mod leader_transfer_tests;
mod link_tests;
mod random_turns_tests;
mod read_tests;
mod script_tests;
mod slow_disk_tests;

const RESUME_TICKS: u64 = 40;

/// A log entry with a command.
fn command_entry(index: u64, term: u64, data: Bytes) -> Entry {
    Entry { index, term, kind: EntryType::EntryNormal as u8, data, context: Bytes::new() }
}

fn context(number: u64) -> [u8; 24] {
    let mut context = [0; 24];
    context[16..].copy_from_slice(&number.to_be_bytes());
    context
}

fn lone(hard_state: HardState, start: LogId, entries: Vec<Entry>, applied: u64) -> Node {
    Node::new(Start {
        id: 7,
        election_ticks: 10,
        catch_up_entries: 5,
        resume_ticks: RESUME_TICKS,
        pre_vote: true,
        seed: 0,
        hard_state,
        start,
        unread: vec![],
        entries,
        applied,
        configuration: Configuration { voters: vec![7], learners: vec![] },
    })
    .expect("the parts agree")
}

fn empty() -> Node {
    lone(HardState::default(), LogId::default(), vec![], 0)
}

/// Carries out all effects. Returns the committed entries.
fn settle(node: &mut Node) -> Vec<Entry> {
    let mut committed = Vec::new();
    while let Some(effects) = node.effects().expect("effects") {
        if let Some(append) = effects.append {
            node.persisted(append.number);
        }
        if let Some(last) = effects.committed.last() {
            node.applied(last.index);
        }
        committed.extend(effects.committed);
    }
    committed
}

fn lead(node: &mut Node) {
    node.campaign().expect("campaign");
    settle(node);
    assert!(node.role.is_leader);
}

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
fn a_node_continues_in_the_term_of_its_last_entry() {
    let entries = vec![command_entry(1, 5, Bytes::new())];
    let mut node = lone(HardState { term: 2, vote: 7, commit: 0 }, LogId::default(), entries, 0);
    lead(&mut node);
    assert_eq!(node.term(), 6);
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

#[test]
fn of_applied_entries_the_last_ones_are_kept() {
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

    three.cut_off = vec![behind];
    write(&mut three);
    assert_eq!([leader, follower].map(|id| kept(&mut three, id)), [20; 2]);

    // The follower becomes the leader, and has what the third member lacks.
    three.cut_off = vec![leader];
    assert_eq!(three.elect(), follower);
    three.tick();
    assert_eq!(three.node(behind).committed(), three.node(follower).committed());
    assert!(three.wanted.is_empty(), "no snapshot is needed");
}

/// The members of a cluster, and the messages in transit.
struct Cluster {
    nodes: BTreeMap<u64, Node>,
    wire: VecDeque<(u64, Outgoing)>,
    /// Unfinished writes of members with a slow disk.
    unfinished: BTreeMap<u64, Vec<u64>>,
    /// The newest commit index on the disks that are not slow.
    written_commit: BTreeMap<u64, u64>,
    slow: Vec<u64>,
    cut_off: Vec<u64>,
    /// Whether a message from this member is lost in transit.
    loses: Box<Loses>,
    /// Whether snapshots are lost in transit.
    loses_snapshots: bool,
    committed: BTreeMap<u64, Vec<Entry>>,
    installs: Vec<(u64, Install)>,
    wanted: Vec<u64>,
    reads: Vec<(u64, ReadReady)>,
}

type Loses = dyn Fn(u64, &Outgoing) -> bool;

const BEGIN: LogId = LogId { index: 1, term: 1 };

/// A member of a new cluster.
fn begun(id: u64, configuration: Configuration) -> Node {
    Node::new(of_a_new_cluster(id, configuration)).unwrap()
}

fn of_a_new_cluster(id: u64, configuration: Configuration) -> Start {
    Start {
        id,
        election_ticks: 10,
        catch_up_entries: 5,
        resume_ticks: RESUME_TICKS,
        pre_vote: true,
        seed: 7,
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
        start: BEGIN,
        unread: vec![],
        entries: vec![],
        applied: 1,
        configuration,
    }
}

impl Cluster {
    fn new() -> Cluster {
        let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
        Cluster::of([1, 2, 3].map(|id| of_a_new_cluster(id, configuration.clone())))
    }

    fn of(starts: impl IntoIterator<Item = Start>) -> Cluster {
        let nodes = starts.into_iter().map(|start| (start.id, Node::new(start).unwrap()));
        Cluster {
            nodes: nodes.collect(),
            wire: VecDeque::new(),
            unfinished: BTreeMap::new(),
            written_commit: BTreeMap::new(),
            slow: vec![],
            cut_off: vec![],
            loses: Box::new(|_, _| false),
            loses_snapshots: false,
            committed: BTreeMap::new(),
            installs: vec![],
            wanted: vec![],
            reads: vec![],
        }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Carries out all effects and delivers all messages until nothing is left to do.
    fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for (id, node) in &mut self.nodes {
                while let Some(effects) = node.effects().unwrap() {
                    quiet = false;
                    self.wire.extend(effects.messages.into_iter().map(|message| (*id, message)));
                    self.wanted.extend(effects.snapshots_wanted);
                    self.installs.extend(effects.install.map(|install| (*id, install)));
                    self.reads.extend(effects.reads.into_iter().map(|read| (*id, read)));
                    if let Some(append) = effects.append {
                        if self.slow.contains(id) {
                            self.unfinished.entry(*id).or_default().push(append.number);
                        } else {
                            let commit = append.hard_state.map(|hard_state| hard_state.commit);
                            self.written_commit.extend(commit.map(|commit| (*id, commit)));
                            node.persisted(append.number);
                        }
                    }
                    for entry in &effects.committed {
                        if is_change(entry) {
                            node.change_applied(entry.index, true).unwrap();
                        }
                    }
                    if let Some(last) = effects.committed.last() {
                        node.applied(last.index);
                    }
                    self.committed.entry(*id).or_default().extend(effects.committed);
                }
            }
            while let Some((from, message)) = self.wire.pop_front() {
                quiet = false;
                let is_cut_off = [from, message.to].iter().any(|id| self.cut_off.contains(id));
                if is_cut_off || (self.loses)(from, &message) {
                    continue;
                }
                if let Some(node) = self.nodes.get_mut(&message.to) {
                    match message.kind {
                        Kind::Snapshot(_) if self.loses_snapshots => {}
                        Kind::Snapshot(_) => drop(node.step_snapshot(&message.bytes).unwrap()),
                        _ => node.step(&message.bytes).unwrap(),
                    }
                }
            }
            if quiet {
                return;
            }
        }
    }

    /// Ticks the members one after the other, like clocks that started at different times.
    fn tick(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            self.node(id).tick();
            self.settle();
        }
    }

    /// Ticks until there is a leader in a newer term.
    fn elect(&mut self) -> u64 {
        let before = self.nodes.values().map(|node| node.role.term).max().unwrap();
        for _ in 0..100 {
            self.tick();
            let leader =
                self.nodes.iter().find(|(_, node)| node.role.is_leader && node.role.term > before);
            if let Some((id, _)) = leader {
                return *id;
            }
        }
        panic!("nobody was elected");
    }
}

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

/// Before a leader has committed an entry in its own term, it does not know which entries earlier
/// leaders committed. A read at its commit index could miss them.
// etcd #7331, etcd #7332: a new leader answers a read index before it knows what was committed.
#[test]
fn a_new_leader_answers_no_read_before_it_has_committed_in_its_term() {
    let mut node = empty();
    let mut unfinished = Vec::new();
    for _ in 0..100 {
        node.tick();
        while let Some(effects) = node.effects().expect("effects") {
            unfinished.extend(effects.append.map(|append| append.number));
        }
    }
    assert!(node.role.is_leader, "and what it wrote is not on disk yet");
    node.read_index(context(1));
    let early = node.effects().expect("effects");
    assert!(early.is_none_or(|effects| effects.reads.is_empty()));
    unfinished.into_iter().for_each(|number| node.persisted(number));
    let last = settle(&mut node).last().expect("committed").index;
    assert!(node.read_index(context(2)));
    let effects = node.effects().expect("effects").expect("a read");
    assert_eq!(effects.reads, [ReadReady { context: context(2), index: last }]);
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
    three.cut_off = vec![behind];
    for (from, to) in [(first, other), (other, first), (first, other)] {
        three.node(from).transfer_leadership_to(to);
        three.settle();
        assert!(three.node(to).role.is_leader);
    }
    assert!(three.node(behind).term() < three.node(first).term());
    three.cut_off = vec![other];
    assert_eq!(three.elect(), first, "only its log has everything");
}

// etcd #8499: a member that was cut off ends a good leader's term when it is back.
#[test]
fn a_member_that_was_cut_off_comes_back_without_an_election() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let term = three.node(leader).term();
    three.cut_off = vec![1 + leader % 3];
    for _ in 0..100 {
        three.tick();
    }
    three.cut_off.clear();
    for _ in 0..100 {
        three.tick();
    }
    assert!(three.node(leader).role.is_leader);
    assert!(three.nodes.values().all(|node| node.term() == term));
}

/// One of two voters never received a message from the other. It campaigns alone, in terms that the
/// other does not learn about. Only the other one can win, but it asks for votes in old terms. So
/// it must be told the current term.
#[test]
fn who_asks_for_votes_in_a_term_that_has_passed_is_told_the_term() {
    let voters = |voters: [u64; 2]| Configuration { voters: voters.to_vec(), learners: vec![] };
    let start = |id, term, entries, known| Start {
        pre_vote: false,
        hard_state: HardState { term, vote: 0, commit: 1 },
        entries,
        ..of_a_new_cluster(id, voters(known))
    };
    let entry = command_entry(2, 5, Bytes::from_static(b"one"));
    let behind = start(1, 90, vec![], [1, 3]);
    let ahead = start(2, 5, vec![entry], [1, 2]);
    let mut two = Cluster::of([behind, ahead]);
    assert_eq!(two.elect(), 2);
    assert!(two.node(2).term() > 90);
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
    three.cut_off = vec![leader];
    for _ in 0..200 {
        for id in &left {
            three.node(*id).tick();
        }
        three.settle();
    }
    let leads = |id: &&u64| three.nodes[*id].role.is_leader && three.nodes[*id].role.term > term;
    assert_eq!(left.iter().filter(leads).count(), 1);
}

/// If a member voted and then forgot the vote, it could vote twice in one term.
#[test]
fn a_vote_leaves_only_when_it_is_on_disk() {
    let mut three = Cluster::new();
    // The disk of the candidate is fast. Otherwise its requests would not leave, and nobody would vote.
    three.slow = vec![2, 3];
    three.node(1).campaign().unwrap();
    three.settle();
    assert_eq!([2, 3].map(|id| three.node(id).raw.raft.vote), [1, 1]);
    assert!(!three.node(1).role.is_leader, "no other member has its vote on disk");

    let vote = *three.unfinished[&2].last().unwrap();
    three.node(2).persisted(vote);
    three.settle();
    assert!(three.node(1).role.is_leader);
}

/// If a candidate forgot its vote for itself, it could win a term and then vote for another member in it.
#[test]
fn a_candidate_asks_for_votes_only_when_its_own_is_on_disk() {
    let mut three = Cluster::new();
    three.slow = vec![1];
    three.node(1).campaign().unwrap();
    three.settle();
    assert_eq!([1, 2, 3].map(|id| three.node(id).raw.raft.vote), [1, 0, 0]);

    let vote = *three.unfinished[&1].last().unwrap();
    three.node(1).persisted(vote);
    three.settle();
    assert!(three.node(1).role.is_leader);
}

/// A lone voter leads at once, and a learner would accept its messages. After a crash, it could
/// lead in the same term again.
#[test]
fn a_lone_voter_says_nothing_in_a_term_that_is_not_on_disk() {
    let mut node = begun(1, Configuration { voters: vec![1], learners: vec![2] });
    node.campaign().unwrap();
    let (mut writes, mut said) = (Vec::new(), Vec::new());
    for turn in 0..3 {
        if turn > 0 {
            node.tick();
            node.propose(Bytes::from_static(b"entry")).unwrap();
        }
        while let Some(effects) = node.effects().unwrap() {
            writes.extend(effects.append.map(|append| append.number));
            said.extend(effects.messages);
        }
    }
    assert!(node.role.is_leader && writes.len() > 1, "{writes:?}");
    assert_eq!(said, []);
    for number in writes {
        node.persisted(number);
    }
    let effects = node.effects().unwrap().unwrap();
    assert!(!effects.messages.is_empty(), "the learner hears of it now");
}

#[test]
fn the_leaders_own_disk_does_not_hold_up_a_majority() {
    let mut three = Cluster::new();
    let leader = three.elect();
    three.slow = vec![leader];
    three.node(leader).propose(Bytes::from_static(b"one")).unwrap();
    three.settle();
    three.tick();
    for follower in (1..=3).filter(|id| *id != leader) {
        let committed = three.committed[&follower].last().unwrap();
        assert_eq!(command(committed), Some(&Bytes::from_static(b"one")));
    }
    let here = three.committed[&leader].last().unwrap();
    assert_eq!(command(here), Some(&Bytes::from_static(b"one")));
    let index = here.index;
    assert_eq!(three.node(leader).logged(), index - 1);

    // It also keeps up with the next leader.
    let next = 1 + leader % 3;
    three.node(leader).transfer_leadership_to(next);
    three.settle();
    three.node(next).propose(Bytes::from_static(b"two")).unwrap();
    three.settle();
    assert_eq!(three.committed[&leader], three.committed[&next]);
    assert_eq!(three.committed[&leader].last().unwrap().index, index + 2);

    for number in three.unfinished.remove(&leader).unwrap() {
        three.node(leader).persisted(number);
    }
    three.settle();
    assert_eq!(three.node(leader).logged(), index + 2);
    assert_eq!(three.committed[&leader], three.committed[&next], "nothing is applied twice");
}

#[test]
fn an_append_that_begins_with_committed_entries_is_not_lost() {
    let mut three = Cluster::new();
    let leader = three.elect();
    three.node(leader).propose(Bytes::from_static(b"one")).unwrap();
    three.tick();
    let follower = 1 + leader % 3;
    let node = three.node(follower);
    let (term, committed) = (node.term(), node.committed());
    assert_eq!(node.last_index(), committed);
    let entry = |index| eraftpb::Entry { index, term, ..Default::default() };
    let append = eraftpb::Message {
        msg_type: MessageType::MsgAppend,
        from: leader,
        to: follower,
        term,
        index: committed - 1,
        log_term: term,
        entries: vec![entry(committed), entry(committed + 1)].into(),
        commit: committed + 1,
        ..Default::default()
    };
    node.step(&append.write_to_bytes().unwrap()).unwrap();
    assert_eq!(node.committed(), committed + 1);
}

#[test]
fn a_follower_reads_at_an_index_that_the_leader_has_confirmed() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let follower = 1 + leader % 3;
    assert!(three.node(follower).read_index(context(9)));
    three.settle();
    let index = three.node(leader).committed();
    assert_eq!(three.reads, [(follower, ReadReady { context: context(9), index })]);

    three.cut_off = vec![leader];
    three.reads.clear();
    assert!(three.node(leader).read_index(context(10)));
    three.settle();
    assert!(three.reads.is_empty(), "nobody has confirmed that it leads");
}

#[test]
fn a_follower_that_sees_its_leader_go_does_not_wait_for_the_whole_timeout() {
    let mut three = Cluster::new();
    let leader = three.elect();
    three.cut_off = vec![leader];
    for id in (1..=3).filter(|id| *id != leader) {
        three.node(id).peer_disconnected(leader);
    }
    for _ in 0..5 {
        three.tick();
    }
    let new = three.nodes.iter().find(|(id, node)| **id != leader && node.role.is_leader);
    assert!(new.is_some(), "one of the two that saw it leads");
}

#[test]
fn followers_that_see_their_leader_go_do_not_split_the_vote() {
    for leader in 1..=3 {
        let mut three = Cluster::new();
        three.node(leader).campaign().unwrap();
        three.settle();
        let term = three.node(leader).term();
        three.cut_off = vec![leader];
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
fn the_first_election_begins_when_a_majority_is_connected() {
    let mut three = Cluster::new();
    three.node(2).peer_connected(3).unwrap();
    three.settle();
    assert!(three.nodes.values().all(|node| !node.role.is_leader), "it leaves that to the first");
    three.node(1).peer_connected(2).unwrap();
    three.settle();
    assert!(three.node(1).role.is_leader);
}

#[test]
fn without_the_first_voter_another_campaigns_soon() {
    let mut three = Cluster::new();
    three.cut_off = vec![1];
    three.node(2).peer_connected(3).unwrap();
    three.node(3).peer_connected(2).unwrap();
    for _ in 0..5 {
        three.tick();
    }
    assert!(three.nodes.values().any(|node| node.role.is_leader));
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

#[test]
fn a_member_that_is_far_behind_is_sent_a_snapshot_that_was_offered() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let behind = 1 + leader % 3;
    three.cut_off = vec![behind];
    for value in 0..20u8 {
        three.node(leader).propose(vec![value].into()).unwrap();
        three.settle();
    }
    three.cut_off.clear();
    for _ in 0..3 {
        three.tick();
    }
    assert!(three.wanted.contains(&behind));
    let mark = LogId { index: three.node(leader).committed(), term: three.node(leader).term() };
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    three.node(leader).offer_snapshot(behind, mark, &configuration);
    for _ in 0..3 {
        three.tick();
    }
    let (id, install) = three.installs.pop().unwrap();
    assert_eq!((id, install.mark), (behind, mark));

    // Until the snapshot is installed, the node returns only messages.
    three.node(leader).report_snapshot(behind, mark.index, true);
    three.node(leader).propose(Bytes::from_static(b"more")).unwrap();
    three.settle();
    assert!(three.committed.get(&behind).unwrap().iter().all(|entry| entry.index < mark.index));
    three.node(behind).persisted(install.number);
    three.node(behind).applied(mark.index);
    for _ in 0..3 {
        three.tick();
    }
    let last = three.committed[&behind].last().unwrap();
    assert_eq!(command(last), Some(&Bytes::from_static(b"more")));
}

/// Three members. One needs entries that the leader has already dropped.
struct OneBehind {
    three: Cluster,
    leader: u64,
    behind: u64,
    /// The last entry of the snapshot offered to that member.
    mark: LogId,
}

impl OneBehind {
    fn new() -> OneBehind {
        let mut three = Cluster::new();
        let leader = three.elect();
        let behind = 1 + leader % 3;
        let mut all = OneBehind { three, leader, behind, mark: LogId::default() };
        all.three.cut_off = vec![behind];
        all.write(20);
        all.three.cut_off.clear();
        let leader = all.leader();
        let (index, term) = (leader.committed(), leader.term());
        all.mark = LogId { index, term };
        all
    }

    fn leader(&mut self) -> &mut Node {
        self.three.node(self.leader)
    }

    /// Twenty of these entries exceed the size of a message and of the cached log.
    fn write(&mut self, times: usize) {
        for _ in 0..times {
            self.leader().propose(vec![0; 100 * 1024].into()).unwrap();
            self.three.settle();
        }
    }

    /// Makes another member the leader. The member that is behind learns this, but gets no
    /// snapshot.
    fn change_leader(&mut self) {
        let next = 6 - self.leader - self.behind;
        self.leader().transfer_leadership_to(next);
        self.three.settle();
        self.leader = next;
        assert!(self.leader().role.is_leader);
        self.write(1);
        let leader = self.leader();
        let (index, term) = (leader.committed(), leader.term());
        self.mark = LogId { index, term };
    }

    /// Raft requests a snapshot, gets an offer as of `mark`, and sends it.
    fn send_snapshot(&mut self) {
        self.ask_for_snapshot();
        self.offer_snapshot();
    }

    fn ask_for_snapshot(&mut self) {
        self.three.wanted.clear();
        for _ in 0..3 {
            self.three.tick();
        }
        assert!(self.three.wanted.contains(&self.behind));
    }

    fn offer_snapshot(&mut self) {
        self.three.wanted.clear();
        let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
        let (behind, mark) = (self.behind, self.mark);
        self.leader().offer_snapshot(behind, mark, &configuration);
        self.three.tick();
    }

    /// Installs the received snapshot. No other member knows this yet.
    fn put_in_force(&mut self) {
        let (id, install) = self.three.installs.pop().unwrap();
        assert_eq!((id, install.mark), (self.behind, self.mark), "nothing newer is needed");
        let (behind, index) = (self.behind, self.mark.index);
        self.three.node(behind).persisted(install.number);
        self.three.node(behind).applied(index);
    }

    /// Delivers the messages of the member that is behind to the leader. Its later messages are
    /// lost.
    fn hear(&mut self) {
        let (behind, leader) = (self.behind, self.leader);
        while let Some(effects) = self.three.node(behind).effects().unwrap() {
            for message in effects.messages.iter().filter(|message| message.to == leader) {
                self.leader().step(&message.bytes).unwrap();
            }
        }
        self.three.cut_off = vec![behind];
    }

    fn report(&mut self, is_installed: bool) {
        let (behind, index) = (self.behind, self.mark.index);
        self.leader().report_snapshot(behind, index, is_installed);
    }

    /// Reconnects all members. The one that is behind must catch up without another snapshot.
    #[track_caller]
    fn assert_catches_up(&mut self) {
        self.three.cut_off.clear();
        self.three.tick();
        self.three.tick();
        assert!(self.three.wanted.is_empty(), "a second snapshot");
        let last = self.three.committed[&self.behind].last().unwrap().index;
        assert_eq!(last, self.leader().committed());
    }

    /// The log after the snapshot must be kept for this number of ticks, and then dropped.
    #[track_caller]
    fn assert_is_waited_for(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.three.tick();
        }
        self.write(1);
        let begins = self.mark.index;
        assert_eq!(self.leader().log_start(), begins, "as long as it is waited for");
        self.three.tick();
        self.write(1);
        let last = self.leader().committed();
        assert_eq!(self.leader().log_start(), last - 5, "and not longer");
    }
}

#[test]
fn the_log_behind_a_snapshot_is_kept_until_the_member_has_it() {
    let mut all = OneBehind::new();
    all.send_snapshot();
    all.write(20);
    all.put_in_force();
    // The leader learns that the snapshot is installed before the member sends a message.
    all.three.cut_off = vec![all.behind];
    all.report(true);
    all.write(20);
    all.assert_catches_up();
    all.write(20);
    let last = all.leader().committed();
    assert_eq!(all.leader().log_start(), last - 2, "it has it, so only 256 KiB are kept");
}

#[test]
fn the_log_behind_a_snapshot_is_kept_while_it_is_made() {
    let mut all = OneBehind::new();
    all.ask_for_snapshot();
    all.write(20);
    all.offer_snapshot();
    all.put_in_force();
    all.report(true);
    all.assert_catches_up();
}

/// The member's acknowledgement arrives shortly before the result of the transfer, or the result
/// never arrives.
#[test]
fn the_log_behind_a_snapshot_is_kept_for_a_member_that_has_acknowledged_it() {
    for is_reported in [true, false] {
        let mut all = OneBehind::new();
        all.send_snapshot();
        all.write(20);
        all.put_in_force();
        all.hear();
        all.write(20);
        all.report(is_reported);
        all.write(20);
        all.assert_catches_up();
    }
}

#[test]
fn who_has_a_snapshot_and_says_nothing_is_waited_for_like_an_interrupted_transfer() {
    let mut all = OneBehind::new();
    all.send_snapshot();
    all.put_in_force();
    all.three.cut_off = vec![all.behind];
    all.report(true);
    for _ in 0..7 {
        all.three.tick();
    }
    let answer = bare(MessageType::MsgHeartbeatResponse, all.behind, all.leader, all.mark.term);
    all.leader().step(&answer).unwrap();
    all.write(20);
    all.assert_is_waited_for(RESUME_TICKS);
}

#[test]
fn an_interrupted_snapshot_goes_on_although_the_log_does() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    all.write(20);
    all.report(false);
    all.write(20);
    all.three.loses_snapshots = false;
    all.send_snapshot();
    all.put_in_force();
    all.report(true);
    all.assert_catches_up();
}

#[test]
fn the_log_behind_an_interrupted_snapshot_is_kept_while_it_may_go_on() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    all.report(false);
    all.three.cut_off = vec![all.behind];
    all.write(20);
    all.assert_is_waited_for(RESUME_TICKS);
}

/// A transfer continues although its sender has lost and regained leadership.
#[test]
fn what_became_of_an_earlier_snapshot_says_nothing_of_the_next() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    let earlier = all.mark;
    all.change_leader();
    all.change_leader();
    let behind = all.behind;
    // The snapshot is still offered, but can no longer be sent.
    all.leader().report_snapshot(behind, earlier.index, false);
    all.send_snapshot();
    for is_installed in [true, false] {
        all.leader().report_snapshot(behind, earlier.index, is_installed);
        assert_eq!(all.leader().snapshot_under_way(behind), Some(all.mark.index));
    }
    all.report(false);
    assert_eq!(all.leader().snapshot_under_way(behind), None);
}

#[test]
fn a_snapshot_of_an_earlier_leader_is_as_good() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    let LogId { index, term } = all.mark;
    let message = snapshot(all.leader, all.behind, all.mark, vec![1, 2, 3]);
    all.change_leader();
    all.three.tick();
    let behind = all.behind;
    assert!(all.three.node(behind).term() > term);
    assert!(all.three.node(behind).step_snapshot(&message).unwrap());
    all.three.settle();
    all.mark = LogId { index, term };
    all.put_in_force();
    all.three.wanted.clear();
    all.assert_catches_up();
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

/// A hanging disk or a long snapshot transfer can last for hours, and each read of the leader sends
/// a heartbeat.
#[test]
fn answers_to_heartbeats_do_not_wait_for_the_disk_nor_for_a_snapshot() {
    let mut all = OneBehind::new();
    let (behind, term) = (all.behind, all.mark.term);
    let heartbeat = bare(MessageType::MsgHeartbeat, all.leader, behind, term);
    let answers = |all: &mut OneBehind| {
        let node = all.three.node(behind);
        let waits = |node: &Node| node.writes.held.len() + node.raw.raft.msgs.len();
        let waited = waits(node);
        let mut answers = 0;
        for _ in 0..10 {
            node.step(&heartbeat).unwrap();
            answers += node.effects().unwrap().map_or(0, |effects| effects.messages.len());
        }
        assert_eq!(waits(node), waited);
        answers
    };
    all.send_snapshot();
    assert_eq!(answers(&mut all), 10, "a snapshot is being put in force");
    all.put_in_force();
    all.three.slow = vec![behind];
    all.three.tick();
    all.write(1);
    assert!(all.three.node(behind).writes.unpersisted > 0);
    assert_eq!(answers(&mut all), 10, "an entry is on its way to the disk");
}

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
    let written = three.unfinished[&slow].iter().copied().max().unwrap();
    three.node(slow).persisted(written);
    for _ in 0..5 {
        three.tick();
    }
    let last = three.committed[&slow].last().unwrap().index;
    assert_eq!(last, three.node(leader).committed());
}

/// Otherwise, a member that forgets the term in a crash could vote for another candidate in it.
#[test]
fn a_heartbeat_of_a_term_that_is_not_on_disk_is_not_answered() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let follower = 1 + leader % 3;
    three.slow = vec![follower];
    let term = three.node(leader).term() + 1;
    let heartbeat = bare(MessageType::MsgHeartbeat, leader, follower, term);
    for _ in 0..3 {
        three.node(follower).step(&heartbeat).unwrap();
        while let Some(effects) = three.node(follower).effects().unwrap() {
            assert_eq!(effects.messages, []);
            let append = effects.append.into_iter().map(|append| append.number);
            three.unfinished.entry(follower).or_default().extend(append);
        }
    }
    let written = three.unfinished[&follower].iter().copied().max().unwrap();
    three.node(follower).persisted(written);
    three.node(follower).step(&heartbeat).unwrap();
    assert_eq!(three.node(follower).effects().unwrap().unwrap().messages.len(), 1);
}

/// An encoded message with only a type, sender, receiver and term.
fn bare(msg_type: MessageType, from: u64, to: u64, term: u64) -> Vec<u8> {
    let message = eraftpb::Message { msg_type, from, to, term, ..eraftpb::Message::default() };
    message.write_to_bytes().unwrap()
}

/// The member was unresponsive for a while, and then answers all heartbeats at once.
#[test]
fn each_answer_of_a_member_that_is_probed_is_not_a_reason_to_send_it_everything() {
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
    three.cut_off = vec![behind];
    for _ in 0..80 {
        three.node(leader).propose(vec![0; ENTRY].into()).unwrap();
    }
    three.node(leader).report_unreachable(behind);
    three.settle();
    let term = three.node(leader).term();
    let answer = bare(MessageType::MsgHeartbeatResponse, behind, leader, term);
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
    three.cut_off.clear();
    three.tick();
    three.tick();
    let last = three.committed[&behind].last().unwrap().index;
    assert_eq!(last, three.node(leader).committed());
}

/// The raft message for a snapshot of everything up to `mark`.
fn snapshot(from: u64, to: u64, mark: LogId, voters: Vec<u64>) -> Vec<u8> {
    let mut snapshot = raft::eraftpb::Snapshot::default();
    snapshot.mut_metadata().index = mark.index;
    snapshot.mut_metadata().term = mark.term;
    snapshot.mut_metadata().mut_conf_state().voters = voters;
    let (msg_type, term) = (MessageType::MsgSnapshot, mark.term);
    let message = raft::eraftpb::Message { msg_type, from, to, term, ..Default::default() };
    let message = raft::eraftpb::Message { snapshot: Some(snapshot).into(), ..message };
    message.write_to_bytes().unwrap()
}

/// Before raft campaigns, it searches the unapplied entries for membership changes. It panics if
/// they are not in the log.
#[test]
fn who_is_told_to_lead_campaigns_once_its_snapshot_is_in_force() {
    let mut three = Cluster::new();
    let mark = LogId { index: 100, term: 5 };
    let timeout_now = bare(MessageType::MsgTimeoutNow, 2, 1, mark.term);
    three.cut_off = vec![1];
    assert!(three.node(1).step_snapshot(&snapshot(2, 1, mark, vec![1, 2, 3])).unwrap());
    three.settle();
    three.node(1).step(&timeout_now).unwrap();
    assert_eq!(three.node(1).term(), mark.term);
    let (_, install) = three.installs.pop().unwrap();
    three.node(1).persisted(install.number);
    // The snapshot is installed, and its entries count as applied.
    assert_eq!(three.node(1).term(), mark.term + 1);
}

/// raft would lose track of the first snapshot if it saw the message of the second one.
#[test]
fn while_a_snapshot_is_put_in_force_another_is_not_taken() {
    let mut three = Cluster::new();
    // The other members do not have the entries that these snapshots refer to.
    three.cut_off = vec![1];
    let first = snapshot(2, 1, LogId { index: 100, term: 5 }, vec![1, 2, 3]);
    let second = snapshot(2, 1, LogId { index: 200, term: 5 }, vec![1, 2, 3]);
    assert!(three.node(1).step(&first).is_err(), "it has no snapshot");
    assert!(three.node(1).step_snapshot(&first).unwrap());
    three.settle();
    assert!(!three.node(1).step_snapshot(&second).unwrap());
    let (_, install) = three.installs.pop().unwrap();
    three.node(1).persisted(install.number);
    three.node(1).applied(100);
    three.settle();
    assert!(three.node(1).step_snapshot(&second).unwrap());
    three.settle();
    assert_eq!(three.installs.pop().unwrap().1.mark.index, 200);
}

#[test]
fn a_change_from_before_a_snapshot_does_not_change_the_snapshots_configuration() {
    let mut node = lone(HardState::default(), LogId::default(), vec![], 0);
    lead(&mut node);
    node.propose_change(Change::Listen(9), Bytes::from_static(b"hello")).unwrap();
    let mut change = None;
    while let Some(effects) = node.effects().unwrap() {
        if let Some(append) = effects.append {
            node.persisted(append.number);
        }
        change = effects.committed.iter().find(|entry| is_change(entry)).cloned().or(change);
    }
    let change = change.expect("it is committed").index;

    // Before the change is applied, a snapshot arrives from a leader that has removed 9 again.
    let mark = LogId { index: 100, term: 5 };
    assert!(node.step_snapshot(&snapshot(8, 7, mark, vec![7, 8])).unwrap());
    let install = node.effects().unwrap().unwrap().install.unwrap();
    node.change_applied(change, true).unwrap();
    node.applied(change);
    node.persisted(install.number);
    node.applied(mark.index);
    let known: Vec<u64> = node.raw.raft.prs().iter().map(|(id, _)| *id).collect();
    assert!(known.iter().all(|id| [7, 8].contains(id)), "{known:?}");
}

#[test]
fn a_change_takes_effect_when_it_is_applied_and_one_at_a_time() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let removed = 1 + leader % 3;
    let change = Change::Remove(removed);
    three.node(leader).propose_change(change, Bytes::from_static(b"bye")).unwrap();
    let busy = three.node(leader).propose_change(change, Bytes::from_static(b"bye"));
    assert_eq!(busy, Err(Refused::Busy));
    three.settle();
    let progress = three.node(leader).progress();
    assert_eq!(progress.len(), 2, "{progress:?}");
    let entry = three.committed[&leader].last().unwrap();
    assert_eq!(command(entry), Some(&Bytes::from_static(b"bye")));
}

/// After a crash, the remaining one of two members must not need the other one, which may be gone.
#[test]
fn that_a_change_is_committed_is_written() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let change = Change::Remove(1 + leader % 3);
    let command = Bytes::from_static(b"entry");
    three.node(leader).propose(command.clone()).unwrap();
    three.settle();
    let entry = three.node(leader).committed();
    assert!(three.written_commit[&leader] < entry, "a commit index alone is not written");
    three.node(leader).propose_change(change, command).unwrap();
    three.settle();
    assert_eq!(three.node(leader).committed(), entry + 1);
    assert_eq!(three.written_commit[&leader], entry + 1);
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
    for (id, numbers) in std::mem::take(&mut three.unfinished) {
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

#[test]
fn what_no_member_would_say_is_passed_over() {
    use raft::eraftpb::{Entry as RaftEntry, Message};
    let mut three = Cluster::new();
    let leader = three.elect();
    let follower = 1 + leader % 3;
    let other = 6 - leader - follower;
    let term = three.node(leader).term();
    let last = three.node(leader).committed();
    let message = |kind: MessageType| Message {
        msg_type: kind,
        from: leader,
        to: follower,
        term,
        ..Message::default()
    };
    let entry = |index, term| RaftEntry { index, term, ..RaftEntry::default() };
    let gap = Message {
        index: last,
        log_term: term,
        entries: vec![entry(last + 2, term)].into(),
        ..message(MessageType::MsgAppend)
    };
    let future = Message {
        index: last,
        log_term: term,
        entries: vec![entry(last + 1, term + 1)].into(),
        ..message(MessageType::MsgAppend)
    };
    let without_term =
        Message { entries: vec![entry(1, 0)].into(), ..message(MessageType::MsgAppend) };
    let ahead =
        snapshot(leader, follower, LogId { index: last + 9, term: term + 1 }, vec![1, 2, 3]);
    let ahead = Message { term, ..Message::parse_from_bytes(&ahead).unwrap() };
    assert!(three.node(follower).step_snapshot(&ahead.write_to_bytes().unwrap()).is_err());
    let bad = [
        without_term,
        message(MessageType::MsgHup),
        message(MessageType::MsgPropose),
        message(MessageType::MsgTransferLeader),
        message(MessageType::MsgReadIndex),
        message(MessageType::MsgSnapshot),
        Message { to: other, ..message(MessageType::MsgHeartbeat) },
        Message { from: follower, ..message(MessageType::MsgHeartbeat) },
        Message { term: 0, ..message(MessageType::MsgAppend) },
        Message { index: last + 9, ..message(MessageType::MsgAppendResponse) },
        gap,
        future,
    ];
    for message in bad {
        let bytes = message.write_to_bytes().unwrap();
        let malformed = three.node(follower).step(&bytes).unwrap_err();
        assert!(!malformed.is_fatal(), "{message:?}: {malformed}");
    }
    assert!(three.node(follower).step(b"nonsense").is_err());

    // These messages would make raft-rs panic. They show that this member cannot continue.
    let lost = Message { commit: last + 1, ..message(MessageType::MsgHeartbeat) };
    let diverged = Message {
        index: last - 1,
        log_term: 1,
        entries: vec![entry(last, term + 1)].into(),
        term: term + 1,
        ..message(MessageType::MsgAppend)
    };
    for message in [lost, diverged] {
        let bytes = message.write_to_bytes().unwrap();
        let malformed = three.node(follower).step(&bytes).unwrap_err();
        assert!(malformed.is_fatal(), "{message:?}: {malformed}");
    }
}

/// Without the change that packaging/protobuf-build makes, it would be read as the type 0.
#[test]
fn an_unknown_type_is_an_error() {
    // Field 1 has the type in both.
    assert!(eraftpb::Message::parse_from_bytes(&[1 << 3, 99]).is_err());
    assert!(eraftpb::Entry::parse_from_bytes(&[1 << 3, 99]).is_err());
    assert!(eraftpb::Entry::parse_from_bytes(&[1 << 3, 1]).is_ok());
}

/// Other versions of protobuf recurse as deeply as the message is nested, and overflow the stack
/// (RUSTSEC-2024-0437). The data of a membership change is decoded only when it is committed, by
/// all members, which is too late for a check.
#[test]
fn a_message_that_is_nested_without_end_is_passed_over() {
    // The start of a group in field 20, which is unknown.
    let groups = [0xa3, 0x01].repeat(1 << 20);
    let mut node = empty();
    assert!(node.step(&groups).is_err());
    let within = |field: u8, inner: &[u8]| {
        let mut bytes = vec![field << 3 | 2];
        prost::encoding::encode_varint(inner.len() as u64, &mut bytes);
        bytes.extend_from_slice(inner);
        bytes
    };
    assert!(node.step(&within(7, &groups)).is_err(), "in an entry");
    let snapshot = within(9, &within(2, &within(1, &groups)));
    assert!(node.step_snapshot(&snapshot).is_err(), "in a snapshot's configuration");
    let entry = eraftpb::Entry {
        entry_type: EntryType::EntryConfChangeV2,
        data: groups.into(),
        index: 1,
        term: 1,
        ..eraftpb::Entry::default()
    };
    let append = eraftpb::Message {
        msg_type: MessageType::MsgAppend,
        from: 8,
        to: 7,
        term: 1,
        entries: vec![entry].into(),
        ..eraftpb::Message::default()
    };
    assert!(node.step(&append.write_to_bytes().unwrap()).is_err(), "in a change of the members");
}
