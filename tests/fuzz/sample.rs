//! A state with something of everything, and the commands that lead to it.

use bytes::Bytes;
use kvorum::pb::authpb::{Permission, UserAddOptions};
use kvorum::pb::etcdserverpb::compare::TargetUnion;
use kvorum::pb::etcdserverpb::request_op::Request as Operation;
use kvorum::pb::etcdserverpb::*;
use kvorum_member::log::LogId;
use kvorum_member::mvcc::KeyRange;
use kvorum_member::pb::kvorumpb::command::Request;
use kvorum_member::pb::kvorumpb::{
    AuthChange, AutoCompact, Command, Identity, LeaseExpire, LeaseRemainders, MemberChange,
    MemberPublish, MemberRecord, VersionsSet, auth_change, member_change,
};
use kvorum_member::state::members::Members;
use kvorum_member::state::{Effects, StateMachine};

/// The term of all commands.
pub(crate) const TERM: u64 = 2;

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        lease,
        prev_kv: true,
        ..PutRequest::default()
    }
}

fn txn() -> TxnRequest {
    let operations = |requests: Vec<Operation>| {
        let operation = |request| RequestOp { request: Some(request) };
        requests.into_iter().map(operation).collect::<Vec<RequestOp>>()
    };
    let range =
        RangeRequest { key: "a".into(), range_end: "z".into(), limit: 3, ..Default::default() };
    let delete = DeleteRangeRequest { key: "k1".into(), range_end: "k2".into(), prev_kv: true };
    let compare = Compare {
        result: 1,
        target: 0,
        key: "k0".into(),
        range_end: "k3".into(),
        target_union: Some(TargetUnion::Version(1)),
    };
    let inner = TxnRequest {
        compare: vec![compare.clone()],
        success: operations(vec![Operation::RequestPut(put("inner", "1", 0))]),
        failure: operations(vec![Operation::RequestRange(range.clone())]),
    };
    TxnRequest {
        compare: vec![compare],
        success: operations(vec![
            Operation::RequestPut(put("outer", "2", 7)),
            Operation::RequestDeleteRange(delete),
        ]),
        failure: operations(vec![
            Operation::RequestTxn(inner),
            Operation::RequestRange(range),
            Operation::RequestPut(put("outer", "3", 0)),
        ]),
    }
}

fn auth() -> Vec<Request> {
    use auth_change::Change;
    let text = str::to_owned;
    let user = |name: &str| AuthUserAddRequest {
        name: text(name),
        password: String::new(),
        options: Some(UserAddOptions { no_password: false }),
        hashed_password: text("JDJhJDEwJGFi"),
    };
    let permission = Permission { perm_type: 2, key: "k".into(), range_end: "l".into() };
    let role =
        |user: &str, role: &str| AuthUserGrantRoleRequest { user: text(user), role: text(role) };
    let changes = [
        Change::UserAdd(user("root")),
        Change::UserAdd(user("alice")),
        Change::RoleAdd(AuthRoleAddRequest { name: text("reader") }),
        Change::RoleGrantPermission(AuthRoleGrantPermissionRequest {
            name: text("reader"),
            perm: Some(permission),
        }),
        Change::UserGrantRole(role("alice", "reader")),
        Change::UserGrantRole(role("root", "root")),
        Change::TokenKey(vec![7; 32].into()),
        Change::Enable(AuthEnableRequest {}),
    ];
    changes.into_iter().map(|one| Request::Auth(AuthChange { change: Some(one) })).collect()
}

/// A downgrade to 3.6, at this cluster version.
fn versions(cluster: &str) -> VersionsSet {
    VersionsSet {
        cluster_version: cluster.to_owned(),
        downgrade_target: "3.6.0".to_owned(),
        decided_at: u64::MAX,
    }
}

/// One command of each kind, and some that make their effects more than one.
pub(crate) fn commands() -> Vec<Command> {
    let member = MemberRecord {
        id: 77,
        name: "new".to_owned(),
        peer_urls: vec!["http://10.0.0.7:2380".to_owned()],
        client_urls: Vec::new(),
        is_learner: true,
    };
    let updated =
        MemberRecord { peer_urls: vec!["http://10.0.0.8:2380".to_owned()], ..member.clone() };
    let change = |change| {
        Request::MemberChange(MemberChange { change: Some(change), max_learners: Some(2) })
    };
    let checkpoint = LeaseCheckpoint { id: 7, remaining_ttl: 30 };
    let mut requests = vec![
        Request::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }),
        Request::LeaseGrant(LeaseGrantRequest { id: 8, ttl: 90 }),
    ];
    for number in 0..40 {
        let (key, value) = (format!("k{}", number % 15), "v".repeat(number * 3));
        requests.push(Request::Put(put(&key, &value, [0, 7, 8][number % 3])));
    }
    requests.extend([
        Request::DeleteRange(DeleteRangeRequest { key: "k3".into(), ..Default::default() }),
        Request::Txn(txn()),
        Request::Compaction(CompactionRequest { revision: 9, physical: true }),
        Request::AutoCompact(AutoCompact { term: TERM, revision: 12 }),
        Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints: vec![checkpoint] }),
        Request::LeaseRemainders(LeaseRemainders { term: TERM, checkpoints: vec![checkpoint] }),
        Request::LeaseExpire(LeaseExpire { term: TERM, ids: vec![8] }),
        Request::Put(put("k4", "again", 7)),
        // An alarm of a later version: the known ones would refuse the commands that follow.
        Request::Alarm(AlarmRequest { action: 1, member_id: 77, alarm: 3 }),
        Request::MemberPublish(MemberPublish {
            id: 77,
            name: "n".to_owned(),
            client_urls: vec!["http://10.0.0.7:2379".to_owned()],
        }),
        Request::DowngradeInfoSet(versions("3.7.0")),
        Request::ClusterVersionSet(versions("3.6.0")),
        change(member_change::Change::Add(member)),
        change(member_change::Change::Update(updated)),
        change(member_change::Change::Promote(77)),
        change(member_change::Change::Remove(77)),
    ]);
    requests.extend(auth());
    let identity = Some(Identity { user: "root".to_owned(), auth_revision: 9 });
    let command =
        |request| Command { request: Some(request), header: None, identity: identity.clone() };
    requests.into_iter().map(command).collect()
}

/// The state of a new member.
pub(crate) fn new_state() -> StateMachine {
    let member = |name: &str| (name.to_owned(), vec![format!("http://{name}:2380")]);
    let members = Members::bootstrap(&[member("a"), member("b")], "token");
    let own = members.list()[0].id;
    StateMachine::bootstrap(own, members, "3.7.0".to_owned())
}

/// The state after all [`commands`].
pub(crate) fn state() -> StateMachine {
    let mut state = new_state();
    for (index, command) in (2..).zip(commands()) {
        let _ = state.apply(LogId { index, term: TERM }, command, &mut Effects::default());
    }
    assert!(
        state.auth().is_enabled() && state.lessor().exists(7) && state.store().keys_total() > 5
    );
    state
}

/// Reads everything in a state that was decoded, and changes it.
pub(crate) fn use_state(state: &mut StateMachine) {
    let _ =
        (state.hash(), state.head(), state.delta_without_key_versions(), state.members().list());
    let (store, all) = (state.store(), KeyRange::from_wire(Bytes::new(), "\0".into()));
    for at in (store.compact_revision().max(1)..=store.revision()).take(50) {
        let mut found = 0;
        store.scan(&all, at, usize::MAX, usize::MAX, &mut |_, _| found += 1);
        assert_eq!(store.count(&all, at, usize::MAX), Some(found), "at {at}");
    }
    let LogId { index, term } = state.applied();
    let next = LogId { index: index.saturating_add(1), term };
    for request in [
        Request::Put(put("k4", "new", 7)),
        Request::DeleteRange(DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: true,
        }),
        Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
        Request::Compaction(CompactionRequest {
            revision: state.store().revision(),
            physical: true,
        }),
    ] {
        let command = Command { request: Some(request), header: None, identity: None };
        let _ = state.apply(next, command, &mut Effects::default());
    }
    state.compact_step(i64::MAX, usize::MAX);
}
