//! The table: requests to all methods, and their outcome on a partitioned member.

use bytes::Bytes;
use kvorum::pb::authpb::Permission;
use kvorum::pb::etcdserverpb::alarm_request::AlarmAction;
use kvorum::pb::etcdserverpb::request_op::Request as Operation;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::*;
use kvorum::pb::health::HealthCheckRequest;
use kvorum::pb::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use kvorum::pb::v3lockpb::{LockRequest, UnlockRequest};
use prost::Message;

use self::Outcome::{Answers, Fails, FindsNoLeader, NotServed, TimesOut};
use crate::auth::rig::{WIRE, delete, put, range, txn};

/// What a client gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// A response from the state of the member, which may be outdated.
    Answers,
    /// The request waits for a majority until the server's timeout.
    TimesOut,
    /// Like `TimesOut`, but the error is `no leader` if the leader steps down before it has handled the request.
    FindsNoLeader,
    /// An error that depends on whether the member takes itself for the leader.
    Fails,
    /// There is no such method.
    NotServed,
}

/// A lease that exists, with the key `key`.
pub(super) const LEASE: i64 = 1;
const MISSING_LEASE: i64 = 2;

/// A request, and its outcome.
pub(super) struct Case {
    pub(super) method: String,
    /// The method and the request as text.
    pub(super) shown: String,
    pub(super) request: Bytes,
    pub(super) outcome: Outcome,
}

/// An entry for a method of the package `etcdserverpb`.
fn case(method: &str, outcome: Outcome, request: impl Message + std::fmt::Debug) -> Case {
    case_of(&format!("etcdserverpb.{method}"), outcome, request)
}

fn case_of(method: &str, outcome: Outcome, request: impl Message + std::fmt::Debug) -> Case {
    let shown = format!("{method} {request:?}");
    Case { method: method.to_owned(), shown, request: request.encode_to_vec().into(), outcome }
}

/// The table. `other_member` is the ID of a member of the majority.
pub(super) fn cases(other_member: u64) -> Vec<Case> {
    let mut cases = keys();
    cases.extend(transactions());
    cases.extend(leases());
    cases.extend(cluster(other_member));
    cases.extend(users());
    cases.extend(queues());
    cases.extend([
        case_of("kvorumpb.Usage/Measure", Answers, ()),
        case_of("grpc.health.v1.Health/Check", Answers, HealthCheckRequest::default()),
        case_of("grpc.health.v1.Health/Watch", Answers, HealthCheckRequest::default()),
    ]);
    // Only other members may call these, on the peer listener.
    let internal = WIRE.methods().into_iter().filter(|method| method.starts_with("kvorumpb.Peer/"));
    cases.extend(internal.map(|method| case_of(&method, NotServed, ())));
    cases
}

fn serializable(request: RangeRequest) -> RangeRequest {
    RangeRequest { serializable: true, ..request }
}

fn keys() -> Vec<Case> {
    let ranges = [
        range("key", ""),
        range("missing", ""),
        range("a", "z"),
        RangeRequest { count_only: true, ..range("a", "z") },
        RangeRequest { keys_only: true, limit: 1, ..range("a", "z") },
        // The majority may have compacted this revision.
        RangeRequest { revision: 1, ..range("key", "") },
    ];
    let mut cases = Vec::new();
    for method in ["KV/Range", "KV/RangeStream"] {
        for request in &ranges {
            cases.push(case(method, TimesOut, request.clone()));
            cases.push(case(method, Answers, serializable(request.clone())));
        }
    }
    let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    cases.extend([
        case("KV/Put", TimesOut, put("key")),
        case("KV/DeleteRange", TimesOut, delete("key")),
        case("KV/DeleteRange", TimesOut, delete("missing")),
        case("KV/Compact", TimesOut, CompactionRequest { revision: 1, physical: false }),
        // A watch is not linearizable. It begins at the revision of its member.
        case("Watch/Watch", Answers, watch),
    ]);
    cases
}

/// As in etcd, a transaction is serializable if all operations of both branches are serializable ranges. Unlike in
/// etcd, one that only compares is not.
fn transactions() -> Vec<Case> {
    let linearizable = || Operation::RequestRange(range("key", ""));
    let stale = || Operation::RequestRange(serializable(range("key", "")));
    let write = || Operation::RequestPut(put("key"));
    let rows = [
        (TimesOut, vec![linearizable()], vec![]),
        (TimesOut, vec![stale(), linearizable()], vec![]),
        (TimesOut, vec![stale()], vec![linearizable()]),
        (TimesOut, vec![write()], vec![]),
        (TimesOut, vec![stale()], vec![write()]),
        (TimesOut, vec![Operation::RequestTxn(txn(vec![stale()]))], vec![]),
        (TimesOut, vec![Operation::RequestTxn(txn(vec![]))], vec![]),
        (TimesOut, vec![], vec![]),
        (Answers, vec![stale()], vec![stale()]),
        (Answers, vec![stale()], vec![]),
    ];
    // Without comparisons and operations, a transaction reads no key.
    let mut cases = vec![case("KV/Txn", Answers, TxnRequest::default())];
    for (outcome, one, other) in rows {
        let (one, other) = (txn(one).success, txn(other).success);
        // Each branch is the one that runs in one request, and the one that does not in another.
        for (success, failure) in [(one.clone(), other.clone()), (other, one)] {
            let compare = vec![Compare { key: "missing".into(), ..Default::default() }];
            cases.push(case("KV/Txn", outcome, TxnRequest { compare, success, failure }));
        }
    }
    cases
}

fn leases() -> Vec<Case> {
    let mut cases = vec![
        case("Lease/LeaseGrant", TimesOut, LeaseGrantRequest { id: 0, ttl: 60 }),
        // As in etcd.
        case("Lease/LeaseLeases", Answers, LeaseLeasesRequest {}),
    ];
    // The majority may have revoked the one lease, and granted the other.
    for id in [LEASE, MISSING_LEASE] {
        cases.extend([
            case("Lease/LeaseRevoke", TimesOut, LeaseRevokeRequest { id }),
            case("Lease/LeaseKeepAlive", FindsNoLeader, LeaseKeepAliveRequest { id }),
            case("Lease/LeaseTimeToLive", TimesOut, LeaseTimeToLiveRequest { id, keys: true }),
        ]);
    }
    cases
}

fn cluster(id: u64) -> Vec<Case> {
    // No such change is committed, so nothing connects to this URL.
    let urls = || vec!["http://127.0.0.1:1".to_owned()];
    let alarm = |action: AlarmAction| AlarmRequest { action: action.into(), ..Default::default() };
    let downgrade = DowngradeRequest { version: "3.6".to_owned(), ..Default::default() };
    vec![
        case(
            "Cluster/MemberAdd",
            TimesOut,
            MemberAddRequest { peer_ur_ls: urls(), is_learner: true },
        ),
        case("Cluster/MemberRemove", TimesOut, MemberRemoveRequest { id }),
        case("Cluster/MemberUpdate", TimesOut, MemberUpdateRequest { id, peer_ur_ls: urls() }),
        case("Cluster/MemberPromote", Fails, MemberPromoteRequest { id }),
        case("Cluster/MemberList", TimesOut, MemberListRequest { linearizable: true }),
        case("Cluster/MemberList", Answers, MemberListRequest { linearizable: false }),
        case("Maintenance/Alarm", TimesOut, alarm(AlarmAction::Get)),
        case("Maintenance/Alarm", TimesOut, alarm(AlarmAction::Deactivate)),
        case("Maintenance/MoveLeader", Fails, MoveLeaderRequest { target_id: id }),
        case("Maintenance/Downgrade", TimesOut, downgrade),
        // These are about one member, and an operator needs them when there is no majority.
        case("Maintenance/Status", Answers, StatusRequest {}),
        case("Maintenance/Defragment", Answers, DefragmentRequest {}),
        case("Maintenance/Hash", Answers, HashRequest {}),
        case("Maintenance/HashKV", Answers, HashKvRequest::default()),
        case("Maintenance/Snapshot", Answers, SnapshotRequest {}),
    ]
}

/// The majority may have added or removed any user or role, and enabled authentication.
fn users() -> Vec<Case> {
    let name = || "app".to_owned();
    let password = || "secret".to_owned();
    let perm = Some(Permission { key: "key".into(), ..Default::default() });
    let add = AuthUserAddRequest { name: name(), password: password(), ..Default::default() };
    let change =
        AuthUserChangePasswordRequest { name: name(), password: password(), ..Default::default() };
    let grant = AuthRoleGrantPermissionRequest { name: name(), perm };
    let revoke = AuthRoleRevokePermissionRequest { role: name(), ..Default::default() };
    vec![
        case("Auth/AuthEnable", TimesOut, AuthEnableRequest {}),
        case("Auth/AuthDisable", TimesOut, AuthDisableRequest {}),
        case("Auth/AuthStatus", TimesOut, AuthStatusRequest {}),
        case(
            "Auth/Authenticate",
            TimesOut,
            AuthenticateRequest { name: name(), password: password() },
        ),
        case("Auth/UserAdd", TimesOut, add),
        case("Auth/UserGet", TimesOut, AuthUserGetRequest { name: name() }),
        case("Auth/UserList", TimesOut, AuthUserListRequest {}),
        case("Auth/UserDelete", TimesOut, AuthUserDeleteRequest { name: name() }),
        case("Auth/UserChangePassword", TimesOut, change),
        case(
            "Auth/UserGrantRole",
            TimesOut,
            AuthUserGrantRoleRequest { user: name(), role: name() },
        ),
        case(
            "Auth/UserRevokeRole",
            TimesOut,
            AuthUserRevokeRoleRequest { name: name(), role: name() },
        ),
        case("Auth/RoleAdd", TimesOut, AuthRoleAddRequest { name: name() }),
        case("Auth/RoleGet", TimesOut, AuthRoleGetRequest { role: name() }),
        case("Auth/RoleList", TimesOut, AuthRoleListRequest {}),
        case("Auth/RoleDelete", TimesOut, AuthRoleDeleteRequest { role: name() }),
        case("Auth/RoleGrantPermission", TimesOut, grant),
        case("Auth/RoleRevokePermission", TimesOut, revoke),
    ]
}

/// Elects a client before the partition.
pub(super) fn campaign() -> CampaignRequest {
    CampaignRequest { name: "election".into(), lease: LEASE, value: "v".into() }
}

/// Locks and elections. The majority may have elected another client.
fn queues() -> Vec<Case> {
    let name = || campaign().name;
    let leader =
        || Some(LeaderKey { name: name(), key: "election/1".into(), rev: 1, lease: LEASE });
    let proclaim = ProclaimRequest { leader: leader(), value: "v".into() };
    vec![
        case_of("v3electionpb.Election/Campaign", TimesOut, campaign()),
        case_of("v3electionpb.Election/Proclaim", TimesOut, proclaim),
        case_of("v3electionpb.Election/Leader", TimesOut, LeaderRequest { name: name() }),
        case_of("v3electionpb.Election/Observe", TimesOut, LeaderRequest { name: name() }),
        case_of("v3electionpb.Election/Resign", TimesOut, ResignRequest { leader: leader() }),
        case_of("v3lockpb.Lock/Lock", TimesOut, LockRequest { name: "lock".into(), lease: LEASE }),
        case_of("v3lockpb.Lock/Unlock", TimesOut, UnlockRequest { key: "lock/1".into() }),
    ]
}
