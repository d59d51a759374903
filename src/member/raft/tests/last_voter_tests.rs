//! A member becomes the only voter when it applies the removal of the other one. From then on, it
//! becomes leader as soon as it campaigns, so its log must be on disk by then.

use super::*;

/// Takes the messages, write numbers and committed entries of a node, without persisting the writes
/// or applying the entries.
fn take(node: &mut Node) -> (Vec<Outgoing>, Vec<u64>, Vec<Entry>) {
    let (mut messages, mut writes, mut committed) = (vec![], vec![], vec![]);
    while let Some(effects) = node.effects().unwrap() {
        messages.extend(effects.messages);
        writes.extend(effects.append.map(|append| append.number));
        committed.extend(effects.committed);
    }
    (messages, writes, committed)
}

/// The same, but each write is persisted at once.
fn take_written(node: &mut Node) -> (Vec<Outgoing>, Vec<Entry>) {
    let (mut messages, mut committed) = (vec![], vec![]);
    while let Some(effects) = node.effects().unwrap() {
        effects.append.into_iter().for_each(|append| node.persisted(append.number));
        messages.extend(effects.messages);
        committed.extend(effects.committed);
    }
    (messages, committed)
}

fn apply(node: &mut Node, committed: &[Entry]) {
    for entry in committed {
        node.change_applied(entry.index, true).unwrap();
        node.applied(entry.index);
    }
}

fn deliver(node: &mut Node, messages: &[Outgoing]) {
    messages.iter().for_each(|message| node.step(&message.bytes).unwrap());
}

/// Two voters. The leader has its own removal in its log: the other member proposed it, and then
/// transferred leadership because its disk was slow. The removal is on both disks, but no member
/// knows yet that it is committed.
struct Two {
    stays: Node,
    removed: Node,
}

impl Two {
    fn new() -> Two {
        let configuration = Configuration { voters: vec![1, 2], learners: vec![] };
        let mut two = Cluster::of([1, 2].map(|id| of_a_new_cluster(id, configuration.clone())));
        let stays = two.elect();
        let removed = 3 - stays;
        two.slow = vec![stays];
        two.node(stays).propose_change(Change::Remove(removed), "bye".into()).unwrap();
        two.settle();
        two.node(stays).transfer_leadership_to(removed);
        two.settle();
        let written = two.unsynced.remove(&stays).unwrap();
        two.node(stays).persisted(*written.last().unwrap());
        two.settle();
        let written = two.unsynced.remove(&stays).unwrap();
        two.node(stays).persisted(*written.last().unwrap());
        let mut node = |id| two.nodes.remove(&id).unwrap();
        let two = Two { stays: node(stays), removed: node(removed) };
        assert!(two.removed.role.is_leader);
        two
    }

    /// The same, but the remaining member has already applied the removal, and the leader has not.
    fn of_which_one_is_left() -> Two {
        let mut two = Two::new();
        deliver(&mut two.removed, &take(&mut two.stays).0);
        deliver(&mut two.stays, &take_written(&mut two.removed).0);
        let (_, committed) = take_written(&mut two.stays);
        apply(&mut two.stays, &committed);
        assert!(two.stays.is_only_voter() && !two.stays.role.is_leader);
        assert!(two.removed.role.is_leader);
        two
    }

    /// The leader sends another entry.
    fn append(&mut self) {
        self.removed.propose("late".into()).unwrap();
        deliver(&mut self.stays, &take(&mut self.removed).0);
        let log = &self.stays.raw.raft.raft_log;
        assert!(log.last_index() > log.persisted);
    }

    fn send_timeout_now(&mut self) {
        let (from, to) = (self.removed.raw.raft.id, self.stays.raw.raft.id);
        let message = bare_message(MessageType::MsgTimeoutNow, from, to, self.removed.term());
        self.stays.step(&message).unwrap();
    }

    fn lose_the_connection(&mut self) {
        self.stays.peer_disconnected(self.removed.raw.raft.id);
        for _ in 0..100 {
            self.stays.tick();
        }
    }
}

#[test]
fn the_only_voter_does_not_lead_before_its_log_is_on_disk() {
    let ways: [fn(&mut Two); 3] =
        [Two::send_timeout_now, Two::lose_the_connection, |two| two.stays.campaign().unwrap()];
    for campaign in ways {
        for is_handed_out in [true, false] {
            let mut two = Two::of_which_one_is_left();
            two.append();
            let mut writes = vec![];
            if is_handed_out {
                writes = take(&mut two.stays).1;
            }
            campaign(&mut two);
            writes.extend(take(&mut two.stays).1);
            assert!(!two.stays.role.is_leader);
            two.stays.persisted(*writes.last().unwrap());
            for _ in 0..30 {
                two.stays.tick();
                settle(&mut two.stays);
            }
            assert!(two.stays.role.is_leader);
        }
    }
}

#[test]
fn an_only_voter_that_stepped_down_does_not_lead_before_its_log_is_on_disk() {
    for is_handed_out in [true, false] {
        let mut node = new_member(1, Configuration { voters: vec![1], learners: vec![2] });
        lead(&mut node);
        node.propose("one".into()).unwrap();
        let mut writes = vec![];
        if is_handed_out {
            writes = take(&mut node).1;
        }
        let later = node.term() + 1;
        node.step(&bare_message(MessageType::MsgAppendResponse, 2, 1, later)).unwrap();
        for _ in 0..50 {
            node.tick();
            writes.extend(take(&mut node).1);
        }
        assert!(!node.role.is_leader);
        node.persisted(*writes.last().unwrap());
        for _ in 0..30 {
            node.tick();
            settle(&mut node);
        }
        assert!(node.role.is_leader);
    }
}

#[test]
fn a_transfer_target_campaigns_once_its_log_is_on_disk() {
    for voters in [vec![1, 2], vec![1, 2, 3]] {
        let configuration = Configuration { voters: voters.clone(), learners: vec![] };
        let mut all =
            Cluster::of(voters.iter().map(|id| of_a_new_cluster(*id, configuration.clone())));
        let leader = all.elect();
        let next = 1 + leader % voters.len() as u64;
        all.slow = vec![next];
        all.node(leader).propose("one".into()).unwrap();
        all.settle();
        let term = all.node(leader).term();
        all.node(next).step(&bare_message(MessageType::MsgTimeoutNow, leader, next, term)).unwrap();
        for _ in 0..3 {
            all.tick();
        }
        assert!(all.nodes.values().all(|node| node.term() == term), "nobody was asked");
        all.slow.clear();
        for number in all.unsynced.remove(&next).unwrap() {
            all.node(next).persisted(number);
        }
        all.settle();
        assert!(all.node(next).role.is_leader, "{voters:?}");
    }
}

/// The leader commits its own removal and steps down. The other member does not learn of the
/// commit, and its log is too short to get the vote of the first one.
#[test]
fn the_last_of_two_learns_from_a_refused_vote_that_the_other_was_removed() {
    let mut two = Two::new();
    deliver(&mut two.removed, &take(&mut two.stays).0);
    two.removed.propose("late".into()).unwrap();
    let (_, committed) = take_written(&mut two.removed);
    assert!(committed.iter().any(is_change));
    apply(&mut two.removed, &committed);
    take(&mut two.removed);
    assert!(!two.removed.role.is_leader && !two.stays.is_only_voter());

    let mut nodes = [two.stays, two.removed];
    for _ in 0..100 {
        for at in [0, 1, 0, 1] {
            let (messages, committed) = take_written(&mut nodes[at]);
            apply(&mut nodes[at], &committed);
            deliver(&mut nodes[1 - at], &messages);
        }
        nodes.iter_mut().for_each(Node::tick);
    }
    assert!(nodes[0].is_only_voter() && nodes[0].role.is_leader, "{}", nodes[0].describe());
}
