//! Invalid messages are rejected before raft-rs sees them.

use super::*;

#[test]
fn invalid_messages_are_rejected() {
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
fn a_deeply_nested_message_is_rejected() {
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
