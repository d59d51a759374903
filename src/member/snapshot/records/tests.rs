use super::*;
use crate::log::{BOOTSTRAP, LogId};
use crate::pb::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, alarm_request::AlarmAction,
};
use crate::pb::kvorumpb::{
    Command, MemberChange, MemberPublish, command::Request, member_change::Change,
};
use crate::state::auth::store::tests::{TOKEN_KEY, history};
use crate::state::{Effects, StateMachine};
use crate::storage::{FaultyDisk, MemoryStorage};

/// A log with every kind of entry.
fn log(member: u64) -> Vec<Request> {
    let put = |key: &'static str, value: &'static str, lease| {
        Request::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            ..PutRequest::default()
        })
    };
    let nospace = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: member,
        alarm: AlarmType::Nospace as i32,
    };
    let mut log = vec![
        Request::MemberPublish(MemberPublish {
            id: member,
            name: "one".to_owned(),
            client_urls: vec!["http://localhost:2379".to_owned()],
        }),
        change(Change::Add(added(5))),
        change(Change::Add(added(6))),
        change(Change::Remove(5)),
        Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }),
        Request::LeaseGrant(LeaseGrantRequest { ttl: 90, id: 8 }),
        put("a", "1", 7),
        put("b", "1", 8),
        put("a", "2", 7),
        put("c", "1", 0),
        Request::Compaction(CompactionRequest { revision: 4, physical: false }),
        Request::DeleteRange(DeleteRangeRequest { key: "c".into(), ..Default::default() }),
        Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
        put("c", "2", 8),
        change(Change::Promote(6)),
    ];
    log.extend(history());
    log.extend([Request::Alarm(nospace), put("d", "refused", 0)]);
    log
}

fn change(change: Change) -> Request {
    Request::MemberChange(MemberChange { change: Some(change), ..MemberChange::default() })
}

/// A member to add.
fn added(id: u64) -> MemberRecord {
    let peer_urls = vec![format!("http://127.0.0.1:{id}")];
    MemberRecord { id, peer_urls, is_learner: true, ..MemberRecord::default() }
}

/// The number of log entries that a state has applied.
fn entries_applied(state: &StateMachine) -> usize {
    (state.applied().index - BOOTSTRAP.index) as usize
}

/// Applies `log[from..to]`; the first entry follows the start of the log.
fn apply(state: &mut StateMachine, from: usize, to: usize) {
    for (i, request) in log(state.member_id()).into_iter().enumerate().take(to).skip(from) {
        let command = Command { request: Some(request), ..Command::default() };
        let entry = LogId { index: BOOTSTRAP.index + 1 + i as u64, term: 1 };
        let _ = state.apply(entry, command, &mut Effects::default());
    }
}

fn restored(storage: &mut dyn Storage) -> StateMachine {
    StateMachine::restore(recover(storage).expect("a checkpoint"))
}

fn assert_equal(left: &StateMachine, right: &StateMachine) {
    assert_eq!(left.applied(), right.applied());
    assert_eq!(left.store().revision(), right.store().revision());
    assert_eq!(left.store().compact_revision(), right.store().compact_revision());
    assert_eq!(left.members(), right.members());
    assert_eq!(left.alarms(AlarmType::None), right.alarms(AlarmType::None));
    let leases = |state: &StateMachine| {
        let leases = state.lessor().iter();
        let leases = leases.map(|lease| (lease.to_record(), lease.keys().cloned().collect()));
        leases.collect::<Vec<(Lease, Vec<Bytes>)>>()
    };
    assert_eq!(leases(left), leases(right), "leases with their keys");
    assert_eq!(left.auth(), right.auth());
    assert_eq!(left.hash(), right.hash());
}

/// However the log is split into checkpoints, their content matches the log.
#[test]
fn what_is_written_in_deltas_is_read_back() {
    let end = log(0).len();
    for first in 0..=end {
        for compacts in [false, true] {
            let mut storage = MemoryStorage::new();
            let mut state = StateMachine::of_new_member();
            for (from, to) in [(0, first), (first, end)] {
                apply(&mut state, from, to);
                while compacts && !state.compact_step(i64::MAX, 1) {}
                write(&mut storage, &state.take_delta(), 0).expect("written");
                assert_equal(&restored(&mut storage), &state);
            }
        }
    }
}

/// The history removes some of them after they were written.
#[test]
fn users_and_roles_survive_a_checkpoint() {
    let mut storage = MemoryStorage::new();
    let mut state = StateMachine::of_new_member();
    for request in history() {
        let entry = LogId { index: state.applied().index + 1, term: 1 };
        let command = Command { request: Some(request), ..Command::default() };
        state.apply(entry, command, &mut Effects::default()).expect("applied");
        write(&mut storage, &state.take_delta(), 0).expect("written");
        assert_eq!(restored(&mut storage).auth(), state.auth());
    }
    assert_eq!(state.auth().token_key(), TOKEN_KEY);
}

/// This holds even if the delta with the removal was lost, because the next one repeats it.
// etcd #13196: removed members come back after an upgrade.
#[test]
fn a_member_that_left_leaves_the_checkpoint() {
    for loses_a_delta in [false, true] {
        let mut storage = MemoryStorage::new();
        let mut state = StateMachine::of_new_member();
        let apply = |state: &mut StateMachine, request: Request| {
            let entry = LogId { index: state.applied().index + 1, term: 1 };
            let command = Command { request: Some(request), ..Command::default() };
            state.apply(entry, command, &mut Effects::default()).expect("the entry is applied");
        };
        let stored = |storage: &MemoryStorage, id: u64| {
            storage.get(Table::Member, &id.to_be_bytes()).expect("readable").is_some()
        };
        apply(&mut state, change(Change::Add(added(5))));
        write(&mut storage, &state.take_delta(), 0).expect("written");
        assert!(stored(&storage, 5));

        apply(&mut state, change(Change::Remove(5)));
        if loses_a_delta {
            state.take_delta();
            apply(&mut state, change(Change::Add(added(6))));
        }
        write(&mut storage, &state.take_delta(), 0).expect("written");
        assert!(!stored(&storage, 5));
        let restored = restored(&mut storage);
        assert!(restored.members().is_removed(5));
        assert_equal(&restored, &state);
    }
}

#[test]
fn what_is_written_anew_is_read_back() {
    let mut state = StateMachine::of_new_member();
    apply(&mut state, 0, usize::MAX);
    let state = Arc::new(StateLock::new(state));
    let pins = Arc::default();
    let (snapshot, mut records) = snapshot(&state, &pins);
    assert_eq!(pins.readers(), 1);
    let mut storage = MemoryStorage::new();
    fill_with(&mut storage, &snapshot, &mut records).expect("written");
    assert_equal(&restored(&mut storage), &state.blocking_read());
}

/// After a crash following any write or before any sync, the data on the disk and the rest of the
/// log lead to the lost state.
// etcd #13654: one member is many revisions behind at the same raft index.
// etcd #20387: a start fails when a promotion is applied again.
#[test]
fn a_crash_anywhere_and_the_log_lead_to_the_same_state() {
    let end = log(0).len();
    let mut expected = StateMachine::of_new_member();
    apply(&mut expected, 0, end);
    for first in 1..end {
        for fault in Fault::all() {
            let disk = FaultyDisk::new();
            let mut state = StateMachine::of_new_member();
            write(&mut disk.open(), &state.take_delta(), 0).expect("the first checkpoint");
            apply(&mut state, 0, first);
            while !state.compact_step(i64::MAX, 100) {}
            match fault.fails {
                Fails::Nothing => {}
                Fails::Sync => disk.fail_sync_after(0),
                Fails::Write(nth) => disk.fail_write_after(nth),
            }
            let written = write(&mut disk.open(), &state.take_delta(), 0);
            match fault.fails {
                Fails::Nothing => drop(written.expect("nothing failed")),
                Fails::Sync => drop(written.expect_err("the sync failed")),
                Fails::Write(_) => {}
            }
            disk.power_cut(fault.kept);

            let mut state = restored(&mut disk.open());
            let from = entries_applied(&state);
            assert!(from == 0 || from == first, "a checkpoint is written whole or not at all");
            apply(&mut state, from, end);
            assert_equal(&state, &expected);
            // Whatever the failed attempt left behind, the next checkpoint can be written.
            write(&mut disk.open(), &state.take_delta(), 0).expect("written");
            assert_equal(&restored(&mut disk.open()), &expected);
        }
    }
}

/// The failure while a checkpoint is written, and the number of unsynced batches on the disk
/// afterwards.
#[derive(Clone, Copy)]
struct Fault {
    fails: Fails,
    kept: usize,
}

#[derive(Clone, Copy)]
enum Fails {
    Nothing,
    Sync,
    Write(u64),
}

impl Fault {
    fn all() -> impl Iterator<Item = Fault> {
        let fails = [Fails::Nothing, Fails::Sync].into_iter().chain((0..12).map(Fails::Write));
        fails.flat_map(|fails| (0..4).map(move |kept| Fault { fails, kept }))
    }
}

#[test]
fn an_empty_store_is_no_checkpoint() {
    let error = recover(&MemoryStorage::new()).err().expect("refused").to_string();
    assert!(error.contains("Head"), "{error}");
}

/// If the latest change is a delete that was compacted, nothing in etcd's database shows its
/// revision any more.
// etcd #17780, etcd #17865: the revision goes back after a crash while the latest revisions are
// being compacted.
#[test]
fn the_revision_of_a_compacted_delete_is_recovered() {
    let mut state = StateMachine::of_new_member();
    let log = [
        Request::Put(PutRequest { key: "k".into(), ..PutRequest::default() }),
        Request::DeleteRange(DeleteRangeRequest { key: "k".into(), ..Default::default() }),
        Request::Compaction(CompactionRequest { revision: 3, physical: false }),
    ];
    for (number, request) in log.into_iter().enumerate() {
        let command = Command { request: Some(request), ..Command::default() };
        let entry = LogId { index: BOOTSTRAP.index + 1 + number as u64, term: 1 };
        state.apply(entry, command, &mut Effects::default()).expect("applied");
    }
    while !state.compact_step(i64::MAX, 1) {}
    let mut storage = MemoryStorage::new();
    write(&mut storage, &state.take_delta(), 0).expect("written");
    let restored = restored(&mut storage);
    assert_eq!((restored.store().revision(), restored.store().compact_revision()), (3, 3));
    assert_equal(&restored, &state);
}

#[test]
fn what_is_kept_does_not_depend_on_how_much_is_removed() {
    let state = StateLock::new(StateMachine::of_new_member());
    let apply = |request| {
        let mut state = state.write();
        let entry = LogId { index: state.applied().index + 1, term: 1 };
        let command = Command { request: Some(request), ..Command::default() };
        state.apply(entry, command, &mut Effects::default()).expect("applied");
    };
    let value = Bytes::from(vec![7; 1000]);
    for _ in 0..3 * RECORDS_PER_STEP {
        let put = PutRequest { key: "k".into(), value: value.clone(), ..Default::default() };
        apply(Request::Put(put));
    }
    assert_eq!(kept_bytes(&state, usize::MAX), state.blocking_read().store().size_bytes());
    let revision = state.blocking_read().store().revision();
    apply(Request::Compaction(CompactionRequest { revision, physical: false }));
    let at_first = kept_bytes(&state, usize::MAX);
    assert!(at_first < 3000, "the last two versions: {at_first}");
    assert!(kept_bytes(&state, 1) > at_first, "versions beyond the step limit count as kept");
    while !state.write().compact_step(i64::MAX, 1000) {
        assert_eq!(kept_bytes(&state, usize::MAX), at_first);
    }
    assert_eq!(state.blocking_read().store().size_bytes(), at_first);
}

/// The number of blocks that have these versions, which are compressed.
fn blocks<'a>(kvs: impl Iterator<Item = &'a crate::values::Kv>) -> usize {
    let ends = kvs.map(|kv| match kv {
        crate::values::Kv::Disk(place) => place.end(),
        crate::values::Kv::Memory(_) => panic!("a version is in memory"),
    });
    ends.collect::<std::collections::BTreeSet<u64>>().len()
}

#[test]
fn after_a_rewrite_neighbours_share_blocks_and_a_walk_reads_each_block_once() {
    let mut state = StateMachine::of_new_member();
    let name = |number: usize| format!("/pods/namespace-{:02}/{number}", number * 7 % 50);
    for number in 0..12_000 {
        let mut write = state.store_mut().write();
        let noise = (0..200).map(|at| crc32c::crc32c(format!("{at} {number}").as_bytes()) as u8);
        write.put(name(number).into(), noise.chain([7; 800]).collect(), 0);
        write.commit();
    }
    let revision = state.store().revision();
    state.store_mut().compact(revision - 5).unwrap();
    let expected: Vec<Record> = state.store().records().collect();
    let dir = tempfile::TempDir::new().unwrap();
    let mut storage =
        SledStorage::open_or_create(&dir.path().join("ckpt-1"), crate::storage::Layout::File)
            .unwrap();
    let (rest, mut records) = snapshot(&Arc::new(StateLock::new(state)), &Arc::default());
    while records.append_run(&mut storage, crate::values::RUN_BYTES, &mut |_, _| {}).unwrap() {}
    fill_with(&mut storage, &rest, &mut records).unwrap();

    let store = recover(&storage).unwrap().store;
    assert!(store.records().collect::<Vec<Record>>() == expected);
    let listed =
        (0..12_000).step_by(50).map(|at| store.get(name(at).as_bytes(), revision).unwrap());
    let listed: Vec<_> = listed.map(|found| found.kv.clone()).collect();
    // 240 versions fill 80 blocks. They are in four runs.
    assert!(blocks(listed.iter()) <= 80 + 2 * 4, "{} blocks", blocks(listed.iter()));
    let (mut walk, mut all, mut read) = (store.walk(), Vec::new(), 0);
    while !walk.is_done() {
        walk.step(&store, usize::MAX, STEP_BYTES);
        while let found = walk.take_some()
            && !found.is_empty()
        {
            read += blocks(found.iter().map(|record| &record.2));
            all.extend(found.into_iter().map(|record| record.2));
        }
    }
    assert!(read <= blocks(all.iter()) * 11 / 10, "{read} reads of {}", blocks(all.iter()));
}
