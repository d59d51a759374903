//! Sending and installing snapshots, and keeping the log that follows them.

use super::*;

#[test]
fn a_member_that_is_far_behind_is_sent_a_snapshot_that_was_offered() {
    let mut three = Cluster::new();
    let leader = three.elect();
    let behind = 1 + leader % 3;
    three.isolated = vec![behind];
    for value in 0..20u8 {
        three.node(leader).propose(vec![value].into()).unwrap();
        three.settle();
    }
    three.isolated.clear();
    for _ in 0..3 {
        three.tick();
    }
    assert!(three.wanted.contains(&behind));
    let snapshot_id =
        LogId { index: three.node(leader).committed(), term: three.node(leader).term() };
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    three.node(leader).offer_snapshot(behind, snapshot_id, &configuration);
    for _ in 0..3 {
        three.tick();
    }
    let (id, install) = three.installs.pop().unwrap();
    assert_eq!((id, install.log_id), (behind, snapshot_id));

    // Until the snapshot is installed, the node returns only messages.
    three.node(leader).report_snapshot(behind, snapshot_id.index, true);
    three.node(leader).propose(Bytes::from_static(b"more")).unwrap();
    three.settle();
    assert!(
        three.committed.get(&behind).unwrap().iter().all(|entry| entry.index < snapshot_id.index)
    );
    three.node(behind).persisted(install.number);
    three.node(behind).applied(snapshot_id.index);
    for _ in 0..3 {
        three.tick();
    }
    let last = three.committed[&behind].last().unwrap();
    assert_eq!(command(last), Some(&Bytes::from_static(b"more")));
}

#[test]
fn the_log_after_a_snapshot_is_kept_until_the_member_has_it() {
    let mut all = OneBehind::new();
    all.send_snapshot();
    all.write(20);
    all.install_snapshot();
    // The leader learns that the snapshot is installed before the member sends a message.
    all.three.isolated = vec![all.behind];
    all.report(true);
    all.write(20);
    all.assert_catches_up();
    all.write(20);
    let last = all.leader().committed();
    assert_eq!(all.leader().log_start(), last - 2, "it has it, so only 256 KiB are kept");
}

#[test]
fn the_log_after_a_snapshot_is_kept_while_it_is_made() {
    let mut all = OneBehind::new();
    all.ask_for_snapshot();
    all.write(20);
    all.offer_snapshot();
    all.install_snapshot();
    all.report(true);
    all.assert_catches_up();
}

/// The member's acknowledgement arrives shortly before the result of the transfer, or the result
/// never arrives.
#[test]
fn the_log_after_a_snapshot_is_kept_for_a_member_that_has_acknowledged_it() {
    for is_reported in [true, false] {
        let mut all = OneBehind::new();
        all.send_snapshot();
        all.write(20);
        all.install_snapshot();
        all.deliver();
        all.write(20);
        all.report(is_reported);
        all.write(20);
        all.assert_catches_up();
    }
}

#[test]
fn the_log_is_kept_for_a_while_if_a_member_is_silent_after_its_snapshot() {
    let mut all = OneBehind::new();
    all.send_snapshot();
    all.install_snapshot();
    all.three.isolated = vec![all.behind];
    all.report(true);
    for _ in 0..7 {
        all.three.tick();
    }
    let answer = bare_message(
        MessageType::MsgHeartbeatResponse,
        all.behind,
        all.leader,
        all.snapshot_id.term,
    );
    all.leader().step(&answer).unwrap();
    all.write(20);
    all.assert_log_is_kept_for(RESUME_TICKS);
}

#[test]
fn an_interrupted_snapshot_resumes_despite_new_writes() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    all.write(20);
    all.report(false);
    all.write(20);
    all.three.loses_snapshots = false;
    all.send_snapshot();
    all.install_snapshot();
    all.report(true);
    all.assert_catches_up();
}

#[test]
fn the_log_after_an_interrupted_snapshot_is_kept_while_it_may_resume() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    all.report(false);
    all.three.isolated = vec![all.behind];
    all.write(20);
    all.assert_log_is_kept_for(RESUME_TICKS);
}

/// A transfer continues although its sender has lost and regained leadership.
#[test]
fn the_result_of_a_stale_snapshot_transfer_is_ignored() {
    let mut all = OneBehind::new();
    all.three.loses_snapshots = true;
    all.send_snapshot();
    let earlier = all.snapshot_id;
    all.change_leader();
    all.change_leader();
    let behind = all.behind;
    // The snapshot is still offered, but can no longer be sent.
    all.leader().report_snapshot(behind, earlier.index, false);
    all.send_snapshot();
    for is_installed in [true, false] {
        all.leader().report_snapshot(behind, earlier.index, is_installed);
        assert_eq!(all.leader().snapshot_in_flight(behind), Some(all.snapshot_id.index));
    }
    all.report(false);
    assert_eq!(all.leader().snapshot_in_flight(behind), None);
}

/// A hanging disk or a long snapshot transfer can last for hours, and each read of the leader sends
/// a heartbeat.
#[test]
fn answers_to_heartbeats_do_not_wait_for_the_disk_nor_for_a_snapshot() {
    let mut all = OneBehind::new();
    let (behind, term) = (all.behind, all.snapshot_id.term);
    let heartbeat = bare_message(MessageType::MsgHeartbeat, all.leader, behind, term);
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
    assert_eq!(answers(&mut all), 10, "a snapshot is being installed");
    all.install_snapshot();
    all.three.slow = vec![behind];
    all.three.tick();
    all.write(1);
    assert!(all.three.node(behind).writes.last_pending_write > 0);
    assert_eq!(answers(&mut all), 10, "an entry is on its way to the disk");
}

/// Before raft campaigns, it searches the unapplied entries for membership changes. It panics if
/// they are not in the log.
#[test]
fn a_transfer_target_campaigns_once_its_snapshot_is_installed() {
    let mut three = Cluster::new();
    let snapshot_id = LogId { index: 100, term: 5 };
    let timeout_now = bare_message(MessageType::MsgTimeoutNow, 2, 1, snapshot_id.term);
    three.isolated = vec![1];
    assert!(three.node(1).step_snapshot(&snapshot(2, 1, snapshot_id, vec![1, 2, 3])).unwrap());
    three.settle();
    three.node(1).step(&timeout_now).unwrap();
    assert_eq!(three.node(1).term(), snapshot_id.term);
    let (_, install) = three.installs.pop().unwrap();
    three.node(1).persisted(install.number);
    // The snapshot is installed, and its entries count as applied.
    assert_eq!(three.node(1).term(), snapshot_id.term + 1);
}

/// raft would lose track of the first snapshot if it saw the message of the second one.
#[test]
fn a_second_snapshot_is_rejected_during_an_installation() {
    let mut three = Cluster::new();
    // The other members do not have the entries that these snapshots refer to.
    three.isolated = vec![1];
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
    assert_eq!(three.installs.pop().unwrap().1.log_id.index, 200);
}

/// Without the invariant, the member would acknowledge the entry without writing it.
#[test]
fn a_caller_that_steps_an_append_before_the_effects_of_a_snapshot_stops_the_member() {
    use raft::eraftpb::{Entry as RaftEntry, Message};
    let mut three = Cluster::new();
    let last = LogId { index: 100, term: 5 };
    assert!(three.node(1).step_snapshot(&snapshot(2, 1, last, vec![1, 2, 3])).unwrap());
    let entry = RaftEntry { index: last.index + 1, term: last.term, ..RaftEntry::default() };
    let append = Message {
        msg_type: MessageType::MsgAppend,
        from: 2,
        to: 1,
        term: three.node(1).term(),
        index: last.index,
        log_term: last.term,
        entries: vec![entry].into(),
        ..Message::default()
    };
    three.node(1).step(&append.write_to_bytes().unwrap()).unwrap();
    assert!(crate::invariant::catch(|| three.node(1).effects()).is_err());
}
