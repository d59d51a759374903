//! Finds out what an entry of etcd's log changes.

use std::ops::RangeInclusive;

use prost::Message as _;

use crate::etcd_files::decode;
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::{AuthChange, Command, Identity, MemberRecord, auth_change};

/// raft's entry types for changes of the cluster's membership.
pub(super) const CONF_CHANGE: i64 = 1;
const CONF_CHANGE_V2: i64 = 2;
/// The type of membership change that adds a voter.
pub(super) const ADD_NODE: i64 = 0;
/// The term of the entries that create a cluster.
const FIRST_TERM: u64 = 1;

/// Fields of etcd's requests (`InternalRaftRequest`) that change no data: the request ID and header
/// (1, 100), reads of keys (3), reads of users and roles, logins, the cluster version, and a
/// member's attributes.
const HARMLESS_FIELDS: [u32; 12] =
    [1, 3, 100, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302];
/// The field of a v2 API request. etcd 3.5 still uses it to publish a member's name. The database
/// does not contain what such a request changes.
const V2_FIELD: u32 = 2;
/// The fields of [`EtcdRequest`] that change data: keys, leases and alarms, then users and roles.
const DATA_FIELDS: RangeInclusive<u32> = 4..=11;
const AUTH_FIELDS: [u32; 11] = [1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

/// The change that an entry makes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Change {
    /// Keys, leases, alarms, users or roles.
    Command(Box<Command>),
    /// The cluster's membership.
    Members,
    /// A request that this version does not know, or that has a password.
    Other,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RaftEntry {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) data: Vec<u8>,
}

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ConfChange {
    #[prost(int64, tag = "2")]
    pub(super) kind: i64,
    /// The member, as JSON.
    #[prost(bytes = "vec", tag = "4")]
    pub(super) context: Vec<u8>,
}

/// `InternalRaftRequest`: one of the requests is set. [`Request`] has the same tags.
#[derive(Clone, PartialEq, prost::Message)]
struct EtcdRequest {
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(oneof = "Request", tags = "4, 5, 6, 7, 8, 9, 10, 11")]
    request: Option<Request>,
    #[prost(
        oneof = "AuthRequest",
        tags = "1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    auth: Option<AuthRequest>,
}

/// `RequestHeader`: the client's user.
#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// The requests that change users and roles.
#[derive(Clone, PartialEq, prost::Oneof)]
enum AuthRequest {
    #[prost(message, tag = "1000")]
    Enable(AuthEnableRequest),
    #[prost(message, tag = "1011")]
    Disable(AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(AuthRoleRevokePermissionRequest),
}

impl From<AuthRequest> for Request {
    fn from(request: AuthRequest) -> Request {
        let change = match request {
            AuthRequest::Enable(request) => auth_change::Change::Enable(request),
            AuthRequest::Disable(request) => auth_change::Change::Disable(request),
            AuthRequest::UserAdd(request) => auth_change::Change::UserAdd(request),
            AuthRequest::UserDelete(request) => auth_change::Change::UserDelete(request),
            AuthRequest::UserChangePassword(request) => {
                auth_change::Change::UserChangePassword(request)
            }
            AuthRequest::UserGrantRole(request) => auth_change::Change::UserGrantRole(request),
            AuthRequest::UserRevokeRole(request) => auth_change::Change::UserRevokeRole(request),
            AuthRequest::RoleAdd(request) => auth_change::Change::RoleAdd(request),
            AuthRequest::RoleDelete(request) => auth_change::Change::RoleDelete(request),
            AuthRequest::RoleGrantPermission(request) => {
                auth_change::Change::RoleGrantPermission(request)
            }
            AuthRequest::RoleRevokePermission(request) => {
                auth_change::Change::RoleRevokePermission(request)
            }
        };
        Request::Auth(AuthChange { change: Some(change) })
    }
}

/// Returns the member that an entry adds, if it is one of the entries that create a cluster.
pub(super) fn founder(entry: &RaftEntry) -> Option<MemberRecord> {
    if entry.kind != CONF_CHANGE || entry.term != FIRST_TERM {
        return None;
    }
    let change = ConfChange::decode(entry.data.as_slice()).ok()?;
    if change.kind == ADD_NODE { decode::member(&change.context) } else { None }
}

/// Returns the data change of an entry, or `None` if it changes no data.
pub(super) fn change(entry: &RaftEntry) -> Option<Change> {
    if [CONF_CHANGE, CONF_CHANGE_V2].contains(&entry.kind) {
        return Some(Change::Members);
    }
    let mut changes_data = false;
    let mut rest = entry.data.as_slice();
    while !rest.is_empty() {
        let Ok((field, wire_type)) = prost::encoding::decode_key(&mut rest) else {
            return Some(Change::Other);
        };
        if field == V2_FIELD {
            return None;
        }
        let context = prost::encoding::DecodeContext::default();
        let skipped = prost::encoding::skip_field(wire_type, field, &mut rest, context);
        let is_known = DATA_FIELDS.contains(&field) || AUTH_FIELDS.contains(&field);
        if skipped.is_err() || !(is_known || HARMLESS_FIELDS.contains(&field)) {
            return Some(Change::Other);
        }
        changes_data |= is_known;
    }
    if !changes_data {
        return None;
    }
    let Ok(EtcdRequest { header, request, auth }) = EtcdRequest::decode(entry.data.as_slice())
    else {
        return Some(Change::Other);
    };
    // etcd before 3.5 logged passwords, and hashes them when it applies the entry.
    let has_password = match &auth {
        Some(AuthRequest::UserAdd(request)) => !request.password.is_empty(),
        Some(AuthRequest::UserChangePassword(request)) => !request.password.is_empty(),
        _ => false,
    };
    if has_password {
        return Some(Change::Other);
    }
    let Some(request) = request.or(auth.map(Request::from)) else { return Some(Change::Other) };
    // etcd accepts or refuses these entries with the user in their header when it applies them. It
    // has checked all others before. Some are its own, such as automatic compactions and alarms.
    let is_checked = matches!(
        request,
        Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::LeaseRevoke(_)
            | Request::Auth(_)
    );
    let Header { user, auth_revision } = header.unwrap_or_default();
    let identity = is_checked.then_some(Identity { user, auth_revision });
    // No client waits for the entry.
    Some(Change::Command(Box::new(Command { request: Some(request), header: None, identity })))
}
