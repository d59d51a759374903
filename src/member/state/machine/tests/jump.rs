use super::*;
use crate::mvcc::Restore;
use crate::mvcc::watch::{Compacted, History as _};
use crate::pb::kvorumpb::{CommandHeader, JumpRequest, RevisionJump};
use crate::version::ProtocolVersion;

/// A member that was restored at revision 3.
fn restored() -> Member {
    let mut member = Member::new();
    member.done(put("k", 0));
    member.done(put("k", 0));
    member.state.restored_revision = 3;
    member
}

fn jump(unless_jumped_since: i64, clock_revision: i64) -> Request {
    Request::Jump(JumpRequest { unless_jumped_since, clock_revision })
}

fn compact(revision: i64) -> Request {
    Request::Compaction(CompactionRequest { revision, physical: false })
}

#[test]
fn the_first_jump_after_a_restore_counts_and_a_forced_one_always_does() {
    let mut member = restored();
    assert_eq!(member.state.pending_jump(), Some(3));
    member.done(jump(3, 1000));
    member.done(jump(3, 2000));
    assert_eq!((member.revision(), member.state.pending_jump()), (1000, None));
    assert_eq!(member.state.protocol(), ProtocolVersion::JUMPS);
    member.done(jump(i64::MAX, 3000));
    assert_eq!(member.revision(), 3000);
}

#[test]
fn a_clock_that_is_behind_still_gives_a_jump() {
    let mut member = restored();
    member.done(jump(3, 0));
    assert_eq!(member.revision(), 1_000_000_003);
}

#[test]
fn alarms_do_not_prevent_the_jump() {
    let mut member = restored();
    member.state.alarms.extend([(1, AlarmType::Nospace as i32), (1, AlarmType::Corrupt as i32)]);
    member.done(jump(3, 1000));
    assert_eq!(member.revision(), 1000);
}

#[test]
fn a_bump_beyond_the_clock_is_higher_at_each_later_restore() {
    let revisions = [1000, 2000, 20_000].map(|clock_revision| {
        let mut member = restored();
        member.state.bumped_revision = 5003;
        member.done(jump(3, clock_revision));
        member.revision()
    });
    assert_eq!(revisions, [5501, 6001, 20_000]);
}

fn jump_as_version_3(member: &mut Member, after: i64, next: i64) {
    let gap = Some(RevisionJump { after, next, is_compacted: false });
    let header = Some(CommandHeader { gap, ..CommandHeader::default() });
    member.index += 1;
    let entry = LogId { index: member.index, term: TERM };
    let command = Command { header, ..Command::default() };
    member.state.apply(entry, command, &mut member.effects).expect("it is applied");
}

#[test]
fn a_transaction_reads_no_lost_revision_of_protocol_version_3() {
    let mut member = restored();
    for (after, next) in [(3, 1000), (1000, 2000)] {
        jump_as_version_3(&mut member, after, next);
        member.done(put("k", 0));
    }
    member.done(compact(500));
    let reads = [500, 501, 999, 1500].map(|revision| {
        let range = RangeRequest { key: "k".into(), revision, ..RangeRequest::default() };
        member.apply(txn(request_op::Request::RequestRange(range))).is_ok()
    });
    assert_eq!(reads, [true, false, true, false]);
}

#[test]
fn a_jump_of_protocol_version_3_is_applied_as_that_version_does() {
    let mut member = restored();
    jump_as_version_3(&mut member, 3, 1000);
    jump_as_version_3(&mut member, 3, 2000);
    assert_eq!(member.state.store().last_jump().oldest_for_watch(50, -1), 999);
    assert_eq!((member.revision(), member.state.pending_jump()), (3, None));
    assert_eq!(member.state.protocol(), ProtocolVersion::OLDEST);
    member.done(put("k", 0));
    assert_eq!(member.revision(), 1000);

    let first_change = |member: &Member, from| {
        member.state.store().changes(from, 1, 1).map(|page| page.changes[0].revision.main)
    };
    assert_eq!(first_change(&member, 4), Ok(1000));
    assert_eq!(first_change(&member, 5), Err(Compacted { compact_revision: 999 }));
    member.done(compact(900));
    assert_eq!(first_change(&member, 901), Ok(1000));
}

#[test]
fn a_jump_survives_a_checkpoint_of_a_version_that_drops_its_flag() {
    let mut member = restored();
    member.done(jump(3, 1000));
    member.done(put("k", 0));
    let mut head = member.state.head();
    head.jumps[0].is_compacted = false;
    let mut store = Restore::new(head.revision, head.compact_revision).expect("valid revisions");
    for record in member.state.take_delta().dirty.records {
        store.add(record, None).expect("a valid record");
    }
    let store = store.finish();
    let (members, auth) = (member.state.members.records(), AuthStore::default());
    member.state =
        StateMachine::restore(Restored { head, members, leases: Vec::new(), auth, store });
    assert_eq!(member.state.protocol(), ProtocolVersion::JUMPS);
    assert_eq!(member.apply(compact(3)).err(), Some(Error::Compacted));
}
