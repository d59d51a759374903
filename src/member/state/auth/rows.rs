//! The rows of etcd's buckets `auth`, `authUsers` and `authRoles`. Checkpoints and snapshot files
//! contain them in etcd's encoding.

use bytes::Bytes;
use prost::Message as _;

use crate::pb::authpb::{Role, User};

/// The row that says whether authentication is enabled: one byte, 0 or 1.
pub(crate) const ENABLED: &str = "authEnabled";
/// The row with the revision: 8 bytes, big-endian.
pub(crate) const REVISION: &str = "authRevision";

/// The kind of an authentication row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum AuthTable {
    /// Whether authentication is enabled, and its revision.
    Auth,
    /// Users by name.
    User,
    /// Roles by name.
    Role,
}

/// A row of etcd's authentication buckets, in etcd's encoding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuthRow {
    /// The kind of row.
    pub(crate) table: AuthTable,
    /// The row's key.
    pub(crate) key: Bytes,
    /// The row's value.
    pub(crate) value: Bytes,
}

/// The row of a user.
pub(super) fn user(user: &User) -> AuthRow {
    AuthRow { table: AuthTable::User, key: user.name.clone(), value: user.encode_to_vec().into() }
}

/// The row of a role.
pub(super) fn role(role: &Role) -> AuthRow {
    AuthRow { table: AuthTable::Role, key: role.name.clone(), value: role.encode_to_vec().into() }
}

/// The rows that every store has: whether it is enabled, and its revision.
pub(super) fn settings(enabled: bool, revision: u64) -> [AuthRow; 2] {
    [(ENABLED, vec![u8::from(enabled)]), (REVISION, revision.to_be_bytes().to_vec())].map(
        |(key, value)| AuthRow { table: AuthTable::Auth, key: key.into(), value: value.into() },
    )
}
