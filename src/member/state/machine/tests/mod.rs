mod auth;
mod jump;

use bytes::Bytes;

use super::*;
use crate::mvcc::{KeyRange, RangeEnd, Revision};
use crate::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use crate::pb::kvorumpb::{
    AutoCompact, LeaseExpire, LeaseRemainders, MemberChange, MemberPublish, VersionsSet,
    member_change::Change,
};
use crate::state::response::LeaseChange;

const TERM: u64 = 3;

/// A state machine, and the last index of its log.
struct Member {
    state: StateMachine,
    index: u64,
    effects: Effects,
}

impl Member {
    fn new() -> Member {
        let state = StateMachine::of_new_member();
        Member { index: state.applied().index, state, effects: Effects::default() }
    }

    fn apply(&mut self, request: Request) -> Outcome {
        self.index += 1;
        let entry = LogId { index: self.index, term: TERM };
        let command = Command { request: Some(request), ..Command::default() };
        self.state.apply(entry, command, &mut self.effects)
    }

    fn done(&mut self, request: Request) -> Response {
        self.apply(request).expect("it is carried out")
    }

    fn revision(&self) -> i64 {
        self.state.store().revision()
    }

    fn keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        let everything = KeyRange { start: Bytes::new(), end: RangeEnd::Open };
        self.state.store().scan(
            &everything,
            self.revision(),
            usize::MAX,
            usize::MAX,
            &mut |key, _| {
                keys.push(Bytes::copy_from_slice(key));
            },
        );
        keys
    }
}

fn put(key: &'static str, lease: i64) -> Request {
    Request::Put(PutRequest { key: key.into(), value: "v".into(), lease, ..PutRequest::default() })
}

fn delete(key: &'static str) -> Request {
    Request::DeleteRange(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() })
}

fn txn(operation: request_op::Request) -> Request {
    txn_of(vec![operation])
}

fn txn_of(operations: Vec<request_op::Request>) -> Request {
    let operations = operations.into_iter();
    let success = operations.map(|request| RequestOp { request: Some(request) }).collect();
    Request::Txn(TxnRequest { compare: Vec::<Compare>::new(), success, failure: Vec::new() })
}

fn txn_put(key: &'static str) -> Request {
    let put = PutRequest { key: key.into(), ..PutRequest::default() };
    txn(request_op::Request::RequestPut(put))
}

/// A transaction that puts a key and reads a range at a revision.
fn txn_put_and_range_at(put: &'static str, range: &'static str, revision: i64) -> Request {
    let put = PutRequest { key: put.into(), ..PutRequest::default() };
    let range = RangeRequest { key: range.into(), revision, ..RangeRequest::default() };
    txn_of(vec![request_op::Request::RequestPut(put), request_op::Request::RequestRange(range)])
}

fn txn_range(key: &'static str) -> Request {
    let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
    txn(request_op::Request::RequestRange(range))
}

fn grant(id: i64) -> Request {
    Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id })
}

fn revoke(id: i64) -> Request {
    Request::LeaseRevoke(LeaseRevokeRequest { id })
}

fn expire(term: u64, ids: &[i64]) -> Request {
    Request::LeaseExpire(LeaseExpire { term, ids: ids.to_vec() })
}

fn remainders(term: u64, left: &[(i64, i64)]) -> Request {
    let checkpoints =
        left.iter().map(|&(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl }).collect();
    Request::LeaseRemainders(LeaseRemainders { term, checkpoints })
}

fn change(change: Change) -> Request {
    Request::MemberChange(MemberChange { change: Some(change), ..MemberChange::default() })
}

/// Sets the cluster version and the target of a downgrade; without a target, none is enabled.
fn versions(cluster: &str, target: &str, decided_at: u64) -> Request {
    let (cluster_version, downgrade_target) = (cluster.to_owned(), target.to_owned());
    Request::DowngradeInfoSet(VersionsSet { cluster_version, downgrade_target, decided_at })
}

/// A member to add.
fn added(id: u64, is_learner: bool) -> MemberRecord {
    let peer_urls = vec![format!("http://127.0.0.1:{id}")];
    MemberRecord { id, peer_urls, is_learner, ..MemberRecord::default() }
}

fn compaction(revision: i64) -> Request {
    Request::Compaction(CompactionRequest { revision, physical: false })
}

fn alarm(action: AlarmAction, alarm: AlarmType) -> Request {
    let (action, alarm) = (action as i32, alarm as i32);
    Request::Alarm(AlarmRequest { action, member_id: 9, alarm })
}

fn publish(id: u64) -> Request {
    let client_urls = vec!["http://localhost:2379".to_owned()];
    Request::MemberPublish(MemberPublish { id, name: "one".to_owned(), client_urls })
}

#[test]
fn each_write_is_a_revision_and_an_event() {
    let mut member = Member::new();
    assert_eq!(member.revision(), 1);
    let Response::Put(response) = member.done(put("a", 0)) else { panic!("a put's response") };
    assert_eq!(response.header.expect("a header").revision, 2);
    member.done(txn_put("b"));
    let Response::DeleteRange(response) = member.done(delete("a")) else {
        panic!("a delete's response")
    };
    assert_eq!((response.deleted, member.revision()), (1, 4));
    member.done(delete("a"));
    member.done(txn_range("a"));
    assert_eq!(member.revision(), 4, "what changes nothing is no revision");
    let events: Vec<_> = member
        .effects
        .changes
        .iter()
        .map(|change| (change.revision.main, change.key.as_ref(), change.deleted))
        .collect();
    assert_eq!(events, [(2, &b"a"[..], false), (3, b"b", false), (4, b"a", true)]);
    assert_eq!(member.state.applied(), LogId { index: BOOTSTRAP.index + 5, term: TERM });
}

// etcd #13937: a refused entry does not advance the applied index.
#[test]
fn a_command_that_fails_changes_nothing_but_the_applied_index() {
    let mut member = Member::new();
    member.done(put("a", 0));
    let hash = member.state.hash();
    member.state.take_delta();
    for (request, error) in [
        (put("a", 5), Error::LeaseNotFound),
        (revoke(5), Error::LeaseNotFound),
        (compaction(9), Error::FutureRevision),
    ] {
        assert_eq!(member.apply(request), Err(error));
    }
    assert_eq!(member.state.hash(), hash);
    assert!(member.state.dirty().is_empty());
    assert_eq!(member.state.applied().index, BOOTSTRAP.index + 4);
}

#[test]
fn revoking_a_lease_deletes_its_keys_in_one_revision() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(put("b", 7));
    member.done(put("a", 7));
    member.done(put("other", 0));
    let before = member.revision();
    member.effects = Effects::default();
    member.done(revoke(7));
    assert_eq!(member.revision(), before + 1);
    let events: Vec<_> = member
        .effects
        .changes
        .iter()
        .map(|change| (change.revision, change.key.as_ref(), change.deleted))
        .collect();
    let main = before + 1;
    let (first, second) = (Revision { main, sub: 0 }, Revision { main, sub: 1 });
    assert_eq!(events, [(first, &b"a"[..], true), (second, b"b", true)]);
    assert_eq!(member.effects.leases, [LeaseChange::Revoked(7)]);
    assert_eq!(member.keys(), ["other"]);
    assert!(!member.state.lessor().exists(7));
}

#[test]
fn a_key_belongs_to_the_lease_it_was_last_put_with() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(grant(8));
    member.done(put("a", 7));
    member.done(put("a", 8));
    member.done(revoke(7));
    assert_eq!(member.keys(), ["a"]);
    member.done(put("a", 0));
    member.done(revoke(8));
    assert_eq!(member.keys(), ["a"]);
}

#[test]
fn what_a_leader_of_another_term_decided_is_ignored() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(put("a", 7));
    member.done(put("b", 0));
    for term in [TERM - 1, TERM + 1] {
        assert_eq!(member.done(expire(term, &[7])), Response::Done);
        assert_eq!(
            member.done(Request::AutoCompact(AutoCompact { term, revision: 3 })),
            Response::Done
        );
        assert_eq!(member.done(remainders(term, &[(7, 20)])), Response::Done);
    }
    let lease = member.state.lessor().get(7).expect("the lease");
    assert_eq!(lease.remaining_ttl_secs(), 0, "all of it");
    assert_eq!((member.keys().len(), member.state.store().compact_revision()), (2, -1));

    member.done(Request::AutoCompact(AutoCompact { term: TERM, revision: 3 }));
    assert_eq!(member.state.store().compact_revision(), 3);
    // A client has already revoked lease 6.
    member.done(expire(TERM, &[6, 7]));
    assert!(!member.state.lessor().exists(7));
    assert_eq!(member.keys(), ["b"]);
}

#[test]
fn a_remainder_is_kept_for_a_lease_there_is() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(remainders(TERM, &[(6, 20), (7, 20)]));
    let lease = member.state.lessor().get(7).expect("the lease");
    assert_eq!((lease.ttl_secs(), lease.remaining_ttl_secs()), (60, 20));
    assert!(!member.state.lessor().exists(6));
    assert_eq!(member.state.take_delta().dirty.leases.len(), 1);
}

/// A renewal never shortens a lease, so a keepalive may propose it without knowing the term.
#[test]
fn a_renewal_is_carried_out_in_any_term() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(remainders(TERM, &[(7, 20)]));
    let whole = LeaseCheckpoint { id: 7, remaining_ttl: 0 };
    member.done(Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints: vec![whole] }));
    let lease = member.state.lessor().get(7).expect("the lease");
    assert_eq!(lease.remaining_ttl_secs(), 0, "all of it");
}

#[test]
fn a_change_of_the_members_is_answered_with_all_of_them() {
    let mut member = Member::new();
    let first = member.state.member_id();
    member.state.take_delta();
    let response = member.done(change(Change::Add(added(5, true))));
    assert_eq!(response, Response::Members(member.state.members().list()));
    assert_eq!(member.state.configuration_members(), (vec![first], vec![5]));
    assert!(member.effects.members_changed && !member.state.is_learner());
    assert_eq!(member.state.take_delta().members.len(), 2);

    member.done(change(Change::Promote(5)));
    member.done(change(Change::Remove(first)));
    assert_eq!(member.state.configuration_members(), (vec![5], vec![]));
    let cut = member.state.take_delta();
    assert_eq!((cut.members.len(), cut.head.removed_members), (1, vec![first]));
    assert_eq!(member.revision(), 1);
}

#[test]
fn a_change_that_is_refused_changes_nothing() {
    let mut member = Member::new();
    let first = member.state.member_id();
    member.state.take_delta();
    let hash = member.state.hash();
    for (request, error) in [
        (Change::Add(added(first, false)), Error::MemberExists),
        (Change::Remove(first), Error::NotEnoughStartedMembers),
        (Change::Remove(9), Error::MemberNotFound),
        (Change::Promote(first), Error::MemberNotLearner),
        (Change::Update(added(9, false)), Error::MemberNotFound),
    ] {
        assert_eq!(member.apply(change(request)), Err(error));
    }
    let unknown = Request::MemberChange(MemberChange::default());
    assert_eq!(member.apply(unknown), Ok(Response::Done));
    assert!(!member.effects.members_changed && member.state.dirty().is_empty());
    assert_eq!(member.state.hash(), hash);
}

#[test]
fn a_member_that_joins_counts_for_nothing_until_it_has_the_state() {
    let records = vec![added(5, false), added(6, true)];
    let state = StateMachine::joining(6, 9, records, "3.7.0".to_owned());
    assert_eq!((state.applied(), state.members().cluster_id()), (LogId::default(), 9));
    assert_eq!(state.members().list().len(), 2, "they are there to be reached");
    assert_eq!(state.configuration_members(), (vec![], vec![]));
    assert!(state.is_learner());
}

#[test]
fn members_that_differ_in_who_left_have_other_hashes() {
    let mut member = Member::new();
    let hash = member.state.hash();
    member.done(change(Change::Add(added(5, true))));
    member.done(change(Change::Remove(5)));
    assert_ne!(member.state.hash(), hash);
}

#[test]
fn without_space_only_what_takes_space_is_refused() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(put("a", 0));
    member.done(alarm(AlarmAction::Activate, AlarmType::Nospace));
    assert!(member.state.has_alarm(AlarmType::Nospace));
    for request in [put("b", 0), txn_put("b"), grant(8)] {
        assert_eq!(member.apply(request), Err(Error::NoSpace));
    }
    for request in [delete("a"), txn_range("a"), compaction(2), revoke(7)] {
        member.done(request);
    }
    member.done(alarm(AlarmAction::Deactivate, AlarmType::Nospace));
    member.done(put("b", 0));
}

#[test]
fn a_corrupt_state_is_not_built_upon() {
    let mut member = Member::new();
    let id = member.state.member_id();
    member.done(grant(7));
    member.done(put("a", 0));
    member.done(alarm(AlarmAction::Activate, AlarmType::Corrupt));
    let refused = [
        put("b", 0),
        delete("a"),
        txn_range("a"),
        compaction(2),
        Request::AutoCompact(AutoCompact { term: TERM, revision: 2 }),
        grant(8),
        revoke(7),
        expire(TERM, &[7]),
    ];
    for request in refused {
        assert_eq!(member.apply(request), Err(Error::Corrupt));
    }
    member.done(publish(id));
    assert_eq!(member.state.members().get(id).expect("known").name, "one");
    member.done(change(Change::Add(added(5, true))));
    member.done(alarm(AlarmAction::Deactivate, AlarmType::Corrupt));
    member.done(put("b", 0));
}

#[test]
fn alarms_are_answered_as_etcd_does() {
    let mut member = Member::new();
    let mut alarms = |request| match member.done(request) {
        Response::Alarm(response) => response.alarms,
        other => panic!("{other:?}"),
    };
    let nospace = AlarmMember { member_id: 9, alarm: AlarmType::Nospace as i32 };
    let corrupt = AlarmMember { member_id: 9, alarm: AlarmType::Corrupt as i32 };
    let none = Vec::<AlarmMember>::new();
    assert_eq!(alarms(alarm(AlarmAction::Get, AlarmType::None)), none);
    assert_eq!(alarms(alarm(AlarmAction::Deactivate, AlarmType::Nospace)), none);
    assert_eq!(alarms(alarm(AlarmAction::Activate, AlarmType::None)), none);
    assert_eq!(alarms(alarm(AlarmAction::Activate, AlarmType::Nospace)), [nospace]);
    assert_eq!(alarms(alarm(AlarmAction::Activate, AlarmType::Corrupt)), [corrupt]);
    assert_eq!(alarms(alarm(AlarmAction::Get, AlarmType::None)), [nospace, corrupt]);
    assert_eq!(alarms(alarm(AlarmAction::Get, AlarmType::Corrupt)), [corrupt]);
    assert_eq!(alarms(alarm(AlarmAction::Deactivate, AlarmType::Nospace)), [nospace]);
    assert_eq!(alarms(alarm(AlarmAction::Get, AlarmType::None)), [corrupt]);
}

#[test]
fn the_cluster_version_and_a_downgrade_are_kept_in_the_checkpoint() {
    let mut member = Member::new();
    let plain = member.state.take_delta().head;
    assert_eq!((plain.cluster_version.as_str(), plain.downgrade_target.as_str()), ("3.7.0", ""));
    let hash = member.state.hash();
    // Also while writes are refused.
    member.done(alarm(AlarmAction::Activate, AlarmType::Nospace));
    member.done(alarm(AlarmAction::Activate, AlarmType::Corrupt));
    member.done(versions("3.6.0", "3.6.0", member.index));
    assert!(!member.state.dirty().is_empty());
    let set_at = member.index;
    let delta = member.state.take_delta();
    let (members, auth) = (delta.members, AuthStore::default());
    let restored =
        Restored { head: delta.head, members, leases: Vec::new(), auth, store: Store::new() };
    member.state = StateMachine::restore(restored);
    assert_eq!(member.state.cluster_version(), "3.6.0");
    assert_eq!(member.state.downgrade_target(), Some("3.6.0"));
    assert_eq!(member.state.versions.set_at, set_at);
    assert_ne!(member.state.hash(), hash);

    member.done(versions("3.6.0", "", member.index));
    assert_eq!((member.state.cluster_version(), member.state.downgrade_target()), ("3.6.0", None));
    assert_eq!(member.state.take_delta().head.downgrade_target, "");
}

/// The leader waits for the members' answers before it lowers the cluster version. A client cancels
/// the downgrade meanwhile.
#[test]
fn versions_that_were_decided_before_the_last_change_are_ignored() {
    let mut member = Member::new();
    member.done(versions("3.7.0", "3.6.0", member.index));
    let decided_at = member.index;
    let lowered = versions("3.6.0", "3.6.0", decided_at);
    // Other entries do not matter.
    member.done(put("a", 0));
    member.done(versions("3.7.0", "", member.index));
    assert_eq!(member.done(lowered.clone()), Response::Outdated);
    assert_eq!((member.state.cluster_version(), member.state.downgrade_target()), ("3.7.0", None));

    member.done(versions("3.7.0", "3.6.0", member.index));
    let decided_at = member.index;
    member.done(put("a", 0));
    assert_eq!(member.done(versions("3.6.0", "3.6.0", decided_at)), Response::Done);
    assert_eq!(member.state.cluster_version(), "3.6.0");
}

/// The first entry of a new leader is applied, but needs no new checkpoint.
#[test]
fn an_empty_entry_only_moves_the_applied_index() {
    let mut member = Member::new();
    member.state.take_delta();
    let entry = LogId { index: 2, term: TERM };
    member.state.apply_empty(entry);
    assert_eq!(member.state.applied(), entry);
    assert!(member.state.dirty().is_empty());
}

#[test]
fn learners_are_added_up_to_the_limit_that_the_change_brings() {
    let mut member = Member::new();
    let add = |id, max_learners| {
        let change = Some(Change::Add(added(id, true)));
        Request::MemberChange(MemberChange { change, max_learners })
    };
    member.done(add(5, Some(1)));
    assert_eq!(member.apply(add(6, Some(1))), Err(Error::TooManyLearners));
    assert_eq!(member.apply(add(5, Some(1))), Err(Error::MemberExists), "what etcd says first");
    member.done(add(6, Some(2)));
    // Older logs contain this entry without a limit.
    member.done(add(7, None));
    assert_eq!(member.apply(add(8, Some(0))), Err(Error::TooManyLearners));
    assert_eq!(member.state.members().learners().count(), 3);
}

/// Physical compaction runs at different times on different members, but their states stay equal.
// etcd #8214: one member refuses compactions ("future revision") that the others carry out,
// unnoticed.
#[test]
fn equal_logs_make_equal_states() {
    let log = || {
        vec![
            grant(7),
            put("a", 7),
            put("a", 0),
            txn_put("b"),
            compaction(3),
            txn_put_and_range_at("c", "a", 2),
            delete("a"),
            expire(TERM, &[7]),
            change(Change::Add(added(5, true))),
            change(Change::Add(added(5, true))),
            change(Change::Remove(5)),
            alarm(AlarmAction::Activate, AlarmType::Nospace),
            put("refused", 0),
        ]
    };
    let (mut eager, mut late) = (Member::new(), Member::new());
    let mut refused = Vec::new();
    for (one, other) in log().into_iter().zip(log()) {
        let outcome = eager.apply(one);
        assert_eq!(outcome, late.apply(other));
        refused.extend(outcome.err());
        while !eager.state.compact_step(i64::MAX, 1) {}
        assert_eq!(eager.state.hash(), late.state.hash());
        assert_eq!(eager.state.rolling_hash(), late.state.rolling_hash());
    }
    assert_eq!(refused, [Error::Compacted, Error::MemberExists, Error::NoSpace]);
    assert_eq!(eager.effects.changes.len(), late.effects.changes.len());
}

/// If an entry has a different effect, the rolling hash differs after it and stays different.
#[test]
fn what_is_applied_differently_shows_in_the_rolling_hash() {
    let differing: Vec<[Request; 2]> = vec![
        [put("a", 0), put("b", 0)],
        [put("k", 0), delete("k")],
        [delete("k"), txn_range("k")],
        [grant(7), grant(8)],
        [revoke(1), delete("none")],
        [remainders(TERM, &[(1, 5)]), remainders(TERM, &[(1, 6)])],
        [compaction(2), compaction(3)],
        [
            alarm(AlarmAction::Activate, AlarmType::Nospace),
            alarm(AlarmAction::Get, AlarmType::None),
        ],
        [change(Change::Add(added(5, true))), change(Change::Add(added(5, false)))],
        [change(Change::Remove(9)), delete("none")],
    ];
    for (number, [one, other]) in differing.into_iter().enumerate() {
        let [mut member, mut different] = [Member::new(), Member::new()];
        for member in [&mut member, &mut different] {
            for request in [grant(1), put("k", 0), put("k", 0), change(Change::Add(added(9, true)))]
            {
                member.done(request);
            }
        }
        assert_eq!(member.state.rolling_hash(), different.state.rolling_hash());
        member.done(one);
        different.done(other);
        assert_ne!(member.state.rolling_hash(), different.state.rolling_hash(), "{number}");
        for member in [&mut member, &mut different] {
            // One of them refuses this because of its NOSPACE alarm.
            let _ = member.apply(put("after", 0));
        }
        assert_ne!(member.state.rolling_hash(), different.state.rolling_hash(), "{number}");
    }
}

/// Otherwise they would stop each other as corrupt during a rolling update.
#[test]
fn a_member_that_does_not_know_downgrades_has_the_same_rolling_hash() {
    let (mut knows, mut ignores) = (Member::new(), Member::new());
    let set = versions("3.7.0", "3.6.0", knows.index);
    knows.done(set);
    ignores.index += 1;
    let entry = LogId { index: ignores.index, term: TERM };
    // What such a member reads: a command without a request.
    ignores.state.apply(entry, Command::default(), &mut Effects::default()).expect("ignored");
    assert_eq!(knows.state.rolling_hash(), ignores.state.rolling_hash());
}

#[test]
fn the_rolling_hash_goes_on_after_a_restart() {
    let mut member = Member::new();
    member.done(put("a", 0));
    let Delta { head, members, dirty, .. } = member.state.take_delta();
    let store = Store::restore(dirty.records, head.revision, head.compact_revision).unwrap();
    let state = StateMachine::restore(Restored {
        head,
        members,
        leases: Vec::new(),
        auth: AuthStore::default(),
        store,
    });
    let mut restarted = Member { state, index: member.index, effects: Effects::default() };
    for member in [&mut member, &mut restarted] {
        member.done(put("b", 0));
    }
    assert_ne!(member.state.rolling_hash(), 0);
    assert_eq!(member.state.rolling_hash(), restarted.state.rolling_hash());
}

#[test]
fn an_entry_that_needs_a_damaged_value_does_not_count_as_applied() {
    use crate::values::{KvFile, Location};
    let mut state = StateMachine::of_new_member();
    let put = |state: &mut StateMachine, index, ignore_value| {
        let put = crate::pb::etcdserverpb::PutRequest {
            key: "k".into(),
            ignore_value,
            ..Default::default()
        };
        let command = Command { request: Some(Request::Put(put)), ..Command::default() };
        state.apply(LogId { index, term: 1 }, command, &mut Effects::default())
    };
    put(&mut state, 2, false).unwrap();
    let written = state.store().get(b"k", 2).unwrap().kv.read().unwrap();
    let damaged = Bytes::from(vec![0xff; written.len()]);
    let file = std::sync::Arc::new(KvFile::simulated(damaged.clone()));
    // With a wrong checksum, and with a correct one.
    for location in [Location::plain(0, &written), Location::plain(0, &damaged)] {
        state.store_mut().move_to(b"k", Revision::new(2, 0), Place::new(&file, location));
        let before = state.head();
        assert!(matches!(put(&mut state, 3, true), Err(Error::Unreadable(_))));
        assert_eq!(state.head(), before);
    }
}

/// Otherwise a restart would bring the remainder back, and the lease would end before its TTL.
#[test]
fn a_renewal_cancels_the_remainder_in_the_checkpoint_too() {
    let stored_secs = |member: &mut Member| {
        let lease = member.state.take_delta().dirty.leases.remove(&7).flatten();
        lease.map(|lease| lease.remaining_ttl)
    };
    let mut member = Member::new();
    member.done(grant(7));
    member.done(remainders(TERM, &[(7, 20)]));
    assert_eq!(stored_secs(&mut member), Some(20));
    let whole = LeaseCheckpoint { id: 7, remaining_ttl: 0 };
    member.done(Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints: vec![whole] }));
    assert_eq!(stored_secs(&mut member), Some(0));
}

#[test]
fn a_version_that_moves_to_disk_is_freed_although_its_key_has_a_lease() {
    let mut member = Member::new();
    member.done(grant(7));
    member.done(put("a", 7));
    member.effects = Effects::default();
    let (revision, _, kv) = member.state.take_delta().dirty.records.remove(0);
    let place = Place::simulated(Bytes::copy_from_slice(&kv));
    member.state.store_mut().move_to(b"a", revision, place);
    assert!(kv.is_unique(), "the lease or the history still has the value");
    assert_eq!(Vec::from_iter(member.state.store().records()), [(revision, false, kv)]);
}

#[test]
fn a_stop_leaves_only_remaining_ttls_to_the_log() {
    let mut member = Member::new();
    member.done(grant(7));
    member.state.take_delta();
    member.done(remainders(TERM, &[(7, 20)]));
    assert!(member.state.dirty().has_at_most_remaining_ttls() && !member.state.dirty().is_empty());
    for request in [grant(8), revoke(8), put("a", 7)] {
        member.state.take_delta();
        member.done(request);
        assert!(!member.state.dirty().has_at_most_remaining_ttls());
    }
}
