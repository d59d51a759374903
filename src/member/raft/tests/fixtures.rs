//! Single nodes, entries and messages for the tests.

use super::*;

pub(super) const RESUME_TICKS: u64 = 40;

/// A log entry with a command.
pub(super) fn command_entry(index: u64, term: u64, data: Bytes) -> Entry {
    Entry { index, term, kind: EntryType::EntryNormal as u8, data, context: Bytes::new() }
}

pub(super) fn context(number: u64) -> [u8; 24] {
    let mut context = [0; 24];
    context[16..].copy_from_slice(&number.to_be_bytes());
    context
}

pub(super) fn lone(hard_state: HardState, start: LogId, entries: Vec<Entry>, applied: u64) -> Node {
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

pub(super) fn empty() -> Node {
    lone(HardState::default(), LogId::default(), vec![], 0)
}

/// Carries out all effects. Returns the committed entries.
pub(super) fn settle(node: &mut Node) -> Vec<Entry> {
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

pub(super) fn lead(node: &mut Node) {
    node.campaign().expect("campaign");
    settle(node);
    assert!(node.role.is_leader);
}

pub(super) const BEGIN: LogId = LogId { index: 1, term: 1 };

/// A member of a new cluster.
pub(super) fn new_member(id: u64, configuration: Configuration) -> Node {
    Node::new(of_a_new_cluster(id, configuration)).unwrap()
}

pub(super) fn of_a_new_cluster(id: u64, configuration: Configuration) -> Start {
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

/// An encoded message with only a type, sender, receiver and term.
pub(super) fn bare_message(msg_type: MessageType, from: u64, to: u64, term: u64) -> Vec<u8> {
    let message = eraftpb::Message { msg_type, from, to, term, ..eraftpb::Message::default() };
    message.write_to_bytes().unwrap()
}

/// The raft message for a snapshot of everything up to `snapshot_id`.
pub(super) fn snapshot(from: u64, to: u64, snapshot_id: LogId, voters: Vec<u64>) -> Vec<u8> {
    let mut snapshot = raft::eraftpb::Snapshot::default();
    snapshot.mut_metadata().index = snapshot_id.index;
    snapshot.mut_metadata().term = snapshot_id.term;
    snapshot.mut_metadata().mut_conf_state().voters = voters;
    let (msg_type, term) = (MessageType::MsgSnapshot, snapshot_id.term);
    let message = raft::eraftpb::Message { msg_type, from, to, term, ..Default::default() };
    let message = raft::eraftpb::Message { snapshot: Some(snapshot).into(), ..message };
    message.write_to_bytes().unwrap()
}
