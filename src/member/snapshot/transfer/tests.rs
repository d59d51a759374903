use super::*;
use crate::log::LogId;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleAddRequest, CompactionRequest, DeleteRangeRequest,
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{
    AuthChange, Command, MemberChange, MemberRecord, auth_change, command::Request,
};
use crate::snapshot::held::HELD_BYTES_MAX;
use crate::state::auth::store::tests::{TOKEN_KEY, history};
use crate::state::{Effects, StateMachine};
use crate::storage::received_snapshot::ReceivedSnapshots;
use crate::storage::{BATCH_MAX_CHANGES, MemoryStorage};

fn apply(state: &StateLock, request: Request) {
    let mut state = state.write();
    let entry = LogId { index: state.applied().index + 1, term: 1 };
    let command = Command { request: Some(request), ..Command::default() };
    state.apply(entry, command, &mut Effects::default()).expect("applied");
}

fn put(key: &str, value: &str, lease: i64) -> Request {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
    Request::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

fn delete(key: &str) -> Request {
    let key = Bytes::from(key.to_owned());
    Request::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

fn compact(revision: i64) -> Request {
    Request::Compaction(CompactionRequest { revision, physical: false })
}

/// A state with every kind of data and a compaction that has only started.
fn state_with_everything() -> Arc<StateLock> {
    let state = StateLock::new(StateMachine::of_new_member());
    apply(&state, Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }));
    apply(&state, Request::LeaseGrant(LeaseGrantRequest { ttl: 90, id: 8 }));
    for round in 0..5 {
        for key in 0..20 {
            apply(&state, put(&format!("key {key}"), &format!("value {round}"), 7 + key % 3 % 2));
        }
        apply(&state, delete("key 3"));
    }
    apply(&state, Request::LeaseRevoke(LeaseRevokeRequest { id: 8 }));
    apply(&state, put("after", "x", 7));
    apply(&state, compact(60));
    Arc::new(state)
}

fn all(source: &mut Source) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(chunk) = source.next_chunk().expect("the pin is valid") {
        bytes.extend_from_slice(&chunk);
    }
    assert_eq!(source.offset(), bytes.len() as u64);
    bytes
}

fn received_of(bytes: &[u8]) -> ReceivedSnapshot {
    let received_snapshots = ReceivedSnapshots::open(None).expect("in memory");
    let mut received_snapshot =
        received_snapshots.begin().expect("in memory").expect("there is space");
    received_snapshot.append(Bytes::copy_from_slice(bytes)).expect("in memory");
    received_snapshot
}

fn filled(bytes: &[u8], member_id: u64) -> Result<StateMachine, FillError> {
    let cluster_id = StateMachine::of_new_member().members().cluster_id();
    let mut storage = MemoryStorage::new();
    let restored = fill(&mut received_of(bytes), &mut storage, cluster_id, member_id, &|| false)?;
    assert!(restored.head.installed, "until the next checkpoint");
    Ok(StateMachine::restore(restored))
}

fn assert_equal(left: &StateMachine, right: &StateMachine) {
    assert_eq!(left.applied(), right.applied());
    assert_eq!(left.store().revision(), right.store().revision());
    assert_eq!(left.store().compact_revision(), right.store().compact_revision());
    assert_eq!(left.store().keys_total(), right.store().keys_total());
    assert_eq!(left.members(), right.members());
    let leases = |state: &StateMachine| {
        let leases = state.lessor().iter();
        let leases = leases.map(|lease| (lease.to_record(), lease.keys().cloned().collect()));
        leases.collect::<Vec<(Lease, Vec<Bytes>)>>()
    };
    assert_eq!(leases(left), leases(right), "leases with their keys");
    assert_eq!(left.auth(), right.auth());
    assert_eq!(left.hash(), right.hash());
    let at = left.store().revision();
    assert_eq!(left.store().hash_kv(at), right.store().hash_kv(at));
    let records = |state: &StateMachine| state.store().records().collect::<Vec<_>>();
    assert_eq!(records(left), records(right));
}

/// The snapshot shows the state at its start, whatever happens while it is produced. The receiver's
/// state is equal to the sender's at that moment, except for the member ID.
#[test]
fn a_snapshot_is_read_back_as_the_state_it_was_begun_with() {
    let state = state_with_everything();
    let pins = Arc::default();
    let undisturbed = all(&mut Source::new(1, &state, &pins));
    let expected = filled(&undisturbed, 5).expect("a state");
    assert_eq!(expected.member_id(), 5);
    assert_equal(&expected, &state.blocking_read());

    let mut source = Source::new(2, &state, &pins);
    let revision = state.blocking_read().store().revision();
    let mut disturbed = Vec::new();
    let mut turn = 0;
    // Chunks are large and the state is small, so the test interferes after every single step.
    while !source.progress.ended {
        source.step().expect("the pin is valid");
        turn += 1;
        apply(&state, put("key 5", "newer", 0));
        apply(&state, put(&format!("new {turn}"), "x", 0));
        apply(&state, delete("key 7"));
        apply(&state, compact(revision + turn));
        let floor = pins.lowest().expect("the source pins");
        while !state.write().compact_step(floor, 10) {
            if state.blocking_read().store().is_compaction_pinned(floor) {
                break;
            }
        }
    }
    disturbed.extend(all(&mut source));
    assert!(turn > 3 && disturbed == undisturbed);
    drop(source);
    assert_eq!(pins.readers(), 0);
}

#[test]
fn remaining_ttls_alarms_and_removed_members_survive_a_snapshot_to_a_follower() {
    let state = state_with_everything();
    // These records take several batches.
    for id in 100..100 + 2 * BATCH_MAX_CHANGES as i64 {
        apply(&state, Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id }));
    }
    let checkpoints = vec![LeaseCheckpoint { id: 7, remaining_ttl: 5 }];
    apply(&state, Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }));
    let learner = MemberRecord {
        id: 9,
        peer_urls: vec!["http://b:1".to_owned()],
        is_learner: true,
        ..Default::default()
    };
    for change in [Change::Add(learner), Change::Remove(9)] {
        apply(
            &state,
            Request::MemberChange(MemberChange { change: Some(change), max_learners: None }),
        );
    }
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 9,
        alarm: AlarmType::Nospace.into(),
    };
    apply(&state, Request::Alarm(alarm));

    let received = filled(&all(&mut Source::new(1, &state, &Arc::default())), 5).expect("a state");
    assert_eq!(received.lessor().get(7).expect("a lease").remaining_ttl_secs(), 5);
    assert!(received.members().is_removed(9));
    assert_eq!(received.head().alarms.len(), 1);
    assert_equal(&received, &state.blocking_read());
}

#[test]
fn a_lease_with_more_keys_than_one_step_takes_ends_with_all_of_them_after_a_snapshot() {
    let state = Arc::new(StateLock::new(StateMachine::of_new_member()));
    apply(&state, Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }));
    for key in 0..=RECORDS_PER_STEP {
        apply(&state, put(&key.to_string(), "", 7));
    }
    let received = filled(&all(&mut Source::new(1, &state, &Arc::default())), 5).expect("a state");
    assert_eq!(received.store().keys_total(), state.blocking_read().store().keys_total());
    let received = StateLock::new(received);
    apply(&received, Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    assert_eq!(received.blocking_read().store().keys_total(), 0);
}

/// What changes while the snapshot is produced is not in it.
#[test]
fn users_and_roles_survive_a_snapshot_to_a_follower() {
    let state = state_with_everything();
    history().into_iter().for_each(|request| apply(&state, request));
    let expected = state.blocking_read().auth().clone();
    let mut source = Source::new(1, &state, &Arc::default());
    for name in ["another", "one more"] {
        source.step().expect("the pin is valid");
        let request = AuthRoleAddRequest { name: name.to_owned() };
        let change = Some(auth_change::Change::RoleAdd(request));
        apply(&state, Request::Auth(AuthChange { change }));
    }
    let received = filled(&all(&mut source), 5).expect("a state");
    assert_eq!(received.auth(), &expected);
    assert_eq!(received.auth().token_key(), TOKEN_KEY);
}

/// As in a checkpoint written locally, so that the values need no more space or memory.
#[test]
fn versions_that_were_sent_are_in_the_version_file() {
    let state = state_with_everything();
    let bytes = all(&mut Source::new(1, &state, &Arc::default()));
    let mut storage = MemoryStorage::new();
    let cluster_id = StateMachine::of_new_member().members().cluster_id();
    fill(&mut received_of(&bytes), &mut storage, cluster_id, 5, &|| false).expect("a state");
    let last = state.blocking_read().store().records().last().expect("there are some").0;
    assert_eq!(storage.last_version(), Some(records::key(last)));
}

#[test]
fn a_stop_ends_the_filling() {
    let bytes = all(&mut Source::new(1, &state_with_everything(), &Arc::default()));
    let filled = fill(&mut received_of(&bytes), &mut MemoryStorage::new(), 1, 1, &|| true);
    assert!(matches!(filled, Err(FillError::Stopped)));
}

/// With records, versions of one key, and keys that come and go between steps: the bytes are the
/// same however the walk is split into steps.
#[test]
fn a_snapshot_that_is_begun_again_is_the_same_bytes() {
    let state = Arc::new(StateLock::new(StateMachine::of_new_member()));
    let value = "v".repeat(10_000);
    for index in 0..30 {
        apply(&state, put(&format!("key {}", index % 7), &value, 0));
        apply(&state, put("one key", &value, 0));
    }
    let pins = Arc::default();
    let mut source = Source::new(1, &state, &pins);
    let first = all(&mut source);
    assert!(first.len() > 2 * FRAME_BYTES, "several chunks");
    for round in 0..20 {
        apply(&state, put(&format!("between {round}"), &value, 0));
        apply(&state, delete(&format!("key {}", round % 7)));
        let revision = state.blocking_read().store().revision();
        apply(&state, compact(revision));
        state.write().compact_step(pins.lowest().expect("pinned"), 1000);
        source.restart();
        assert!(all(&mut source) == first, "round {round}");
    }
    let received = filled(&first, 1).expect("a state");
    assert_eq!(received.store().keys_total(), 8);
}

#[test]
fn what_is_not_a_snapshot_of_this_cluster_is_refused() {
    let state = state_with_everything();
    let intact = all(&mut Source::new(1, &state, &Arc::default()));
    for at in (0..intact.len()).step_by(97) {
        let mut flipped = intact.clone();
        flipped[at] ^= 4;
        assert!(filled(&flipped, 1).is_err(), "byte {at}");
        assert!(filled(&intact[..at], 1).is_err(), "cut at {at}");
    }
    let mut storage = MemoryStorage::new();
    let error = fill(&mut received_of(&intact), &mut storage, 99, 1, &|| false);
    assert!(matches!(error, Err(FillError::OtherCluster { own: 99, .. })));
}

/// Revisions compacted by the new state can no longer be read. Later ones can.
#[test]
fn a_source_ends_when_its_state_is_replaced_by_one_without_its_revision() {
    let state = state_with_everything();
    let pins: Arc<Pins> = Arc::default();
    let mut source = Source::new(1, &state, &pins);
    let bytes = all(&mut source);
    *state.write() = filled(&bytes, 1).expect("a state");
    pins.lose_below(60);
    source.restart();
    assert!(all(&mut source) == bytes, "the new state has all versions");
    pins.lose_below(61);
    source.restart();
    assert_eq!(source.next_chunk().map(|chunk| chunk.map(|chunk| chunk.len())), Ok(Some(12)));
    assert_eq!(source.next_chunk(), Err(SnapshotLost::Replaced));
}

/// Works however often the transfer is interrupted and resumed.
#[test]
fn a_source_that_keeps_too_much_is_given_up() {
    let state = state_with_everything();
    let mut source = Source::new(1, &state, &Arc::default());
    let bytes = all(&mut source);
    source.restart();
    assert!(all(&mut source) == bytes, "nothing is compacted meanwhile");
    source.held.assume(HELD_BYTES_MAX + 1);
    source.restart();
    source.next_chunk().expect("a first chunk");
    assert_eq!(source.next_chunk(), Err(SnapshotLost::TooMuchHeld));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_source_is_kept_for_a_while() {
    let state = state_with_everything();
    let pins: Arc<Pins> = Arc::default();
    let outgoing =
        Arc::new(OutgoingSnapshots::new(Arc::clone(&state), Arc::clone(&pins), Box::new(|| 0)));
    let index = state.blocking_read().applied().index;
    let source = outgoing.source(3, 0).expect("random numbers");
    let id = source.id();
    outgoing.ended(3, source, &Err(SendError::Stalled));
    assert_ne!(outgoing.source(4, 0).expect("random numbers").id(), id, "another member");
    let source = outgoing.source(3, index).expect("random numbers");
    assert_eq!(source.id(), id);
    outgoing.ended(3, source, &Err(SendError::Stalled));
    assert_ne!(outgoing.source(3, index + 1).expect("random numbers").id(), id, "too old");
    let source = outgoing.source(3, 0).expect("random numbers");
    outgoing.ended(3, source, &Ok(()));
    assert_eq!(pins.readers(), 0, "a completed source is not kept");
    let source = outgoing.source(3, 0).expect("random numbers");
    outgoing.ended(3, source, &Err(SendError::Mismatch));
    assert_eq!(pins.readers(), 0, "a source that cannot resume is not kept");
}

/// With tens of thousands of keys, the source only holds references for one step, and one frame.
#[test]
fn a_source_holds_little_whatever_the_state_holds() {
    let state = Arc::new(StateLock::new(StateMachine::of_new_member()));
    for index in 0..50_000 {
        apply(&state, put(&format!("key {index}"), &"v".repeat(100), 0));
    }
    let mut source = Source::new(1, &state, &Arc::default());
    let mut most = 0;
    while let Some(chunk) = source.next_chunk().expect("the pin is valid") {
        most = most.max(source.progress.writer.ready_bytes() + chunk.len());
    }
    assert!(source.offset() > 10 * FRAME_BYTES as u64, "a state of many chunks");
    // The records of one step, and the rest of the previous frame.
    assert!(most <= 3 * FRAME_BYTES, "{most} bytes");
}
