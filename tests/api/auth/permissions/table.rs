//! The table: requests to all methods, and the outcome for each identity.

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

use self::Outcome::{Allowed, BadToken, Denied, NoUser, NotServed, OldToken, Silent};
use crate::auth::rig::{WIRE, delete, put, range, txn};

/// What a client gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Authorization succeeds. The call may fail later, for example because a member is unknown.
    Allowed,
    /// `user name is empty`
    NoUser,
    /// `invalid auth token`
    BadToken,
    /// `revision of auth store is old`
    OldToken,
    /// `permission denied`
    Denied,
    /// The stream ends without a response and without an error.
    Silent,
    /// There is no such method.
    NotServed,
}

/// Who calls.
#[derive(Debug, Clone, Copy)]
pub(super) enum Identity {
    Nobody,
    /// A token for root, signed with another key.
    Invalid,
    /// A token for root that was valid until a minute ago.
    Expired,
    /// A token for root from before the last change of users and roles.
    Old,
    /// `plain` has no permission. `reader` and `writer` may read or write `k/`. `reader` may also
    /// read `both/`, which `writer` may read and write.
    User(&'static str),
}

pub(super) const IDENTITIES: [Identity; 8] = [
    Identity::Nobody,
    Identity::Invalid,
    Identity::Expired,
    Identity::Old,
    Identity::User("plain"),
    Identity::User("reader"),
    Identity::User("writer"),
    Identity::User("root"),
];

/// The outcome for each of [`IDENTITIES`].
pub(super) type Row = [Outcome; 8];

const ANYONE: Row = [Allowed; 8];
const ANY_USER: Row = [NoUser, BadToken, BadToken, Allowed, Allowed, Allowed, Allowed, Allowed];
const READER: Row = [NoUser, BadToken, BadToken, Allowed, Denied, Allowed, Denied, Allowed];
const WRITER: Row = [NoUser, BadToken, BadToken, Allowed, Denied, Denied, Allowed, Allowed];
const ROOT: Row = [NoUser, BadToken, BadToken, Allowed, Denied, Denied, Denied, Allowed];
// Access to keys needs a token that is not old, also for root.
const READ: Row = [NoUser, BadToken, BadToken, OldToken, Denied, Allowed, Denied, Allowed];
const WRITE: Row = [NoUser, BadToken, BadToken, OldToken, Denied, Denied, Allowed, Allowed];
const READ_BOTH: Row = [NoUser, BadToken, BadToken, OldToken, Denied, Allowed, Allowed, Allowed];
const ROOTS_KEYS: Row = [NoUser, BadToken, BadToken, OldToken, Denied, Denied, Denied, Allowed];

/// A lease with a key that `reader` may read and `writer` may write.
pub(super) const LEASE: i64 = 1;
/// A lease with a key of root's.
pub(super) const ROOTS_LEASE: i64 = 2;
/// A lease for locks and elections below `both/`.
pub(super) const SESSION: i64 = 3;

pub(super) const PASSWORD: &str = "reader's";

/// A request, and who may send it.
pub(super) struct Case {
    pub(super) method: String,
    /// The method and the request as text.
    pub(super) shown: String,
    pub(super) request: Bytes,
    pub(super) etcd: Row,
    pub(super) kvorum: Row,
}

impl Case {
    /// An intended difference from etcd, with a comment that says why.
    fn but_kvorum(self, kvorum: Row) -> Case {
        Case { kvorum, ..self }
    }
}

/// An entry for a method of the package `etcdserverpb`.
fn case(method: &str, etcd: Row, request: impl Message + std::fmt::Debug) -> Case {
    case_of(&format!("etcdserverpb.{method}"), etcd, request)
}

fn case_of(method: &str, etcd: Row, request: impl Message + std::fmt::Debug) -> Case {
    let shown = format!("{method} {request:?}");
    let request = request.encode_to_vec().into();
    Case { method: method.to_owned(), shown, request, etcd, kvorum: etcd }
}

/// The table. `peer_urls` are those of the server's only member, so that adding a member with them
/// fails. All requests that are allowed change nothing, or the test undoes it.
pub(super) fn cases(peer_urls: &[String]) -> Vec<Case> {
    let mut cases = keys();
    cases.extend(leases());
    cases.extend(cluster(peer_urls));
    cases.extend(users());
    cases.extend(queues());
    cases.extend([
        // etcd has no such service.
        Case { etcd: [NotServed; 8], ..case_of("kvorumpb.Usage/Measure", ROOT, ()) },
        case_of("grpc.health.v1.Health/Check", ANYONE, HealthCheckRequest::default()),
        case_of("grpc.health.v1.Health/Watch", ANYONE, HealthCheckRequest::default()),
    ]);
    // Only other members may call these, on the peer listener. `crate::auth::peers` has its table.
    let internal = WIRE.methods().into_iter().filter(|method| method.starts_with("kvorumpb.Peer/"));
    cases.extend(internal.map(|method| case_of(&method, [NotServed; 8], ())));
    cases
}

/// Operations on keys, as calls of their own and in all forms of transactions.
fn keys() -> Vec<Case> {
    let leased = |lease| PutRequest { lease, ..put("k/a") };
    let operations = [
        (Operation::RequestRange(range("k/a", "")), READ),
        (Operation::RequestRange(range("k/", "k0")), READ),
        (Operation::RequestRange(range("k/a", "\0")), ROOTS_KEYS),
        (Operation::RequestRange(range("both/a", "")), READ_BOTH),
        (Operation::RequestPut(put("k/a")), WRITE),
        (Operation::RequestPut(PutRequest { prev_kv: true, ..put("k/a") }), ROOTS_KEYS),
        (Operation::RequestPut(PutRequest { prev_kv: true, ..put("both/a") }), WRITE),
        (Operation::RequestPut(leased(LEASE)), WRITE),
        (Operation::RequestPut(leased(ROOTS_LEASE)), ROOTS_KEYS),
        (Operation::RequestDeleteRange(delete("k/a")), WRITE),
        (
            Operation::RequestDeleteRange(DeleteRangeRequest { prev_kv: true, ..delete("k/a") }),
            ROOTS_KEYS,
        ),
    ];
    let mut cases = Vec::new();
    for (operation, row) in operations {
        match operation.clone() {
            Operation::RequestRange(request) => {
                cases.push(case("KV/Range", row, request.clone()));
                cases.push(case("KV/RangeStream", row, request));
            }
            Operation::RequestPut(request) => cases.push(case("KV/Put", row, request)),
            Operation::RequestDeleteRange(request) => {
                cases.push(case("KV/DeleteRange", row, request));
            }
            Operation::RequestTxn(_) => panic!("transactions are made below"),
        }
        cases.extend(transactions(txn(vec![operation])).map(|txn| case("KV/Txn", row, txn)));
    }
    let compare = Compare { key: "k/a".into(), ..Default::default() };
    let compare = TxnRequest { compare: vec![compare], ..Default::default() };
    cases.extend(transactions(compare).map(|txn| case("KV/Txn", READ, txn)));

    // Without operations, there is nothing to be allowed: nobody needs a user. In kvorum that is not so
    // if the transaction goes through the log, so that nobody fills the disk with them.
    let old_is_refused =
        [Allowed, BadToken, BadToken, OldToken, Allowed, Allowed, Allowed, Allowed];
    let old_is_allowed = [Allowed, BadToken, BadToken, Allowed, Allowed, Allowed, Allowed, Allowed];
    let nested = txn(vec![Operation::RequestTxn(txn(vec![]))]);
    cases.extend([
        case("KV/Txn", old_is_refused, txn(vec![])),
        case("KV/Txn", old_is_allowed, nested).but_kvorum(ANY_USER),
    ]);

    let watch = |key: &'static str, range_end: &'static str| {
        let (key, range_end) = (key.into(), range_end.into());
        let create = WatchCreateRequest { key, range_end, ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    cases.extend([
        case("Watch/Watch", READ, watch("k/a", "")),
        case("Watch/Watch", READ, watch("k/", "k0")),
        case("Watch/Watch", ROOTS_KEYS, watch("k/a", "\0")),
        case("KV/Compact", ROOT, CompactionRequest { revision: 1 << 40, physical: false }),
    ]);
    cases
}

/// The transaction itself, with its branches exchanged, and nested in both branches of others.
fn transactions(inner: TxnRequest) -> impl Iterator<Item = TxnRequest> {
    let exchanged = |txn: TxnRequest| {
        let TxnRequest { compare, success, failure } = txn;
        TxnRequest { compare, success: failure, failure: success }
    };
    let nested = |inner: &TxnRequest| txn(vec![Operation::RequestTxn(inner.clone())]);
    let other = exchanged(inner.clone());
    let (once, twice) = (nested(&inner), nested(&nested(&other)));
    [exchanged(nested(&inner)), exchanged(nested(&other)), inner, other, once, twice].into_iter()
}

fn leases() -> [Case; 8] {
    let time_to_live = |id, keys| LeaseTimeToLiveRequest { id, keys };
    [
        case("Lease/LeaseGrant", ANY_USER, LeaseGrantRequest { id: 0, ttl: 60 }),
        case("Lease/LeaseRevoke", WRITER, LeaseRevokeRequest { id: LEASE }),
        case("Lease/LeaseRevoke", ROOT, LeaseRevokeRequest { id: ROOTS_LEASE }),
        case("Lease/LeaseKeepAlive", WRITER, LeaseKeepAliveRequest { id: LEASE }),
        case("Lease/LeaseTimeToLive", ANY_USER, time_to_live(ROOTS_LEASE, false)),
        case("Lease/LeaseTimeToLive", READER, time_to_live(LEASE, true)),
        case("Lease/LeaseTimeToLive", ROOT, time_to_live(ROOTS_LEASE, true)),
        // Needs read permission for the keys of all leases.
        case("Lease/LeaseLeases", ROOT, LeaseLeasesRequest {}),
    ]
}

fn cluster(peer_urls: &[String]) -> [Case; 14] {
    let add = MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner: false };
    let update = MemberUpdateRequest { id: 1, peer_ur_ls: peer_urls.to_vec() };
    // Activating no alarm does nothing.
    let alarm = |action: AlarmAction| AlarmRequest { action: action.into(), ..Default::default() };
    [
        case("Cluster/MemberAdd", ROOT, add),
        case("Cluster/MemberRemove", ROOT, MemberRemoveRequest { id: 1 }),
        case("Cluster/MemberUpdate", ROOT, update),
        case("Cluster/MemberList", ANY_USER, MemberListRequest::default()),
        case("Cluster/MemberPromote", ROOT, MemberPromoteRequest { id: 1 }),
        case("Maintenance/Alarm", ANY_USER, alarm(AlarmAction::Get)),
        case("Maintenance/Alarm", ROOT, alarm(AlarmAction::Activate)),
        case("Maintenance/Status", ANY_USER, StatusRequest {}),
        case("Maintenance/Defragment", ROOT, DefragmentRequest {}),
        case("Maintenance/Hash", ROOT, HashRequest {}),
        case("Maintenance/HashKV", ROOT, HashKvRequest::default()),
        case("Maintenance/Snapshot", ROOT, SnapshotRequest {}),
        case("Maintenance/MoveLeader", ROOT, MoveLeaderRequest { target_id: 1 }),
        case("Maintenance/Downgrade", ROOT, DowngradeRequest::default()),
    ]
}

fn users() -> Vec<Case> {
    let name = || "nobody".to_owned();
    let reader = || "reader".to_owned();
    let role = || "nothing".to_owned();
    let perm = Some(Permission { key: "k".into(), ..Default::default() });
    let login = AuthenticateRequest { name: reader(), password: PASSWORD.to_owned() };
    let add = AuthUserAddRequest { name: reader(), ..Default::default() };
    let change = AuthUserChangePasswordRequest { name: name(), ..Default::default() };
    let revoke = AuthRoleRevokePermissionRequest { role: role(), ..Default::default() };
    let status = [Allowed, BadToken, BadToken, Allowed, Allowed, Allowed, Allowed, Allowed];
    vec![
        case("Auth/AuthEnable", ROOT, AuthEnableRequest {}),
        case("Auth/AuthDisable", ROOT, AuthDisableRequest {}),
        case("Auth/AuthStatus", status, AuthStatusRequest {}),
        case("Auth/Authenticate", ANYONE, login),
        case("Auth/UserAdd", ROOT, add),
        case("Auth/UserGet", READER, AuthUserGetRequest { name: reader() }),
        case("Auth/UserGet", ROOT, AuthUserGetRequest { name: name() }),
        case("Auth/UserList", ROOT, AuthUserListRequest {}),
        case("Auth/UserDelete", ROOT, AuthUserDeleteRequest { name: name() }),
        case("Auth/UserChangePassword", ROOT, change),
        case("Auth/UserGrantRole", ROOT, AuthUserGrantRoleRequest { user: name(), role: role() }),
        case("Auth/UserRevokeRole", ROOT, AuthUserRevokeRoleRequest { name: name(), role: role() }),
        case("Auth/RoleAdd", ROOT, AuthRoleAddRequest { name: reader() }),
        case("Auth/RoleGet", READER, AuthRoleGetRequest { role: reader() }),
        case("Auth/RoleGet", ROOT, AuthRoleGetRequest { role: role() }),
        case("Auth/RoleList", ROOT, AuthRoleListRequest {}),
        case("Auth/RoleDelete", ROOT, AuthRoleDeleteRequest { role: role() }),
        case(
            "Auth/RoleGrantPermission",
            ROOT,
            AuthRoleGrantPermissionRequest { name: role(), perm },
        ),
        case("Auth/RoleRevokePermission", ROOT, revoke),
    ]
}

/// Makes a client the leader whom the other requests are about.
pub(super) fn campaign() -> CampaignRequest {
    CampaignRequest { name: "both/election".into(), lease: SESSION, value: "v".into() }
}

/// Locks and elections. All calls use the same lease, so nobody waits for another.
fn queues() -> [Case; 7] {
    let name = || campaign().name;
    // Nobody is the leader with this key.
    let leader =
        || Some(LeaderKey { name: name(), key: "both/none".into(), rev: 1, lease: SESSION });
    let proclaim = ProclaimRequest { leader: leader(), value: "v".into() };
    let lock = LockRequest { name: "both/lock".into(), lease: SESSION };
    let silent = [Silent, Silent, Silent, Silent, Silent, Allowed, Allowed, Allowed];
    [
        case_of("v3electionpb.Election/Campaign", WRITE, campaign()),
        case_of("v3electionpb.Election/Proclaim", WRITE, proclaim),
        case_of("v3electionpb.Election/Leader", READ_BOTH, LeaderRequest { name: name() }),
        // etcd ends the stream as if there were no more leaders. kvorum returns the error.
        case_of("v3electionpb.Election/Observe", silent, LeaderRequest { name: name() })
            .but_kvorum(READ_BOTH),
        case_of("v3electionpb.Election/Resign", WRITE, ResignRequest { leader: leader() }),
        case_of("v3lockpb.Lock/Lock", WRITE, lock),
        case_of("v3lockpb.Lock/Unlock", WRITE, UnlockRequest { key: "both/none".into() }),
    ]
}
