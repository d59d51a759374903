//! A decoder that detects commands of a later version.
//!
//! A member that ignored a command or a field would diverge from the others. So a member stops at an entry that it
//! does not fully understand, and members of a lower [`ProtocolVersion`](crate::version::ProtocolVersion) than the one
//! in use are kept out.
//!
//! **A new command, field or meaning of a value** needs a new protocol version, and a marker in the state by which
//! [`StateMachine::protocol`](super::StateMachine::protocol) knows that the version is in use. It must not be proposed
//! while a member may lack that version. No command needs such a check at present, so the first one must add it, with
//! the version in each peer's `MembersResponse`. This file does not compile until it names the command or field.

use bytes::Bytes;
use prost::Message as _;

use crate::pb::authpb::{Permission, UserAddOptions};
use crate::pb::etcdserverpb::compare::TargetUnion;
use crate::pb::etcdserverpb::request_op::Request as Operation;
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::auth_change::Change as AuthKind;
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::member_change::Change as MemberKind;
use crate::pb::kvorumpb::*;

/// Compiles only if it names all fields of the messages and all variants of the enums.
macro_rules! assert_exhaustive {
    ($($message:ident { $($field:ident)* })+ ; $($kind:ident ( $($variant:ident)+ ))+) => {
        $(const _: fn($message) = |$message { $($field: _),* }| ();)+
        $(const _: fn($kind) = |kind| match kind { $($kind::$variant(_))|+ => () };)+
    };
}

// All that a command can contain. Add a name here only together with a new protocol version. `JumpRequest` needs
// no check of the other members' versions: it is proposed only in a cluster that was just restored, or that has one member.
assert_exhaustive! {
    Command { request header identity }
    CommandHeader { member boot sequence gap }
    RevisionJump { after next is_compacted }
    JumpRequest { unless_jumped_since clock_revision }
    Identity { user auth_revision }
    PutRequest { key value lease prev_kv ignore_value ignore_lease }
    DeleteRangeRequest { key range_end prev_kv }
    RangeRequest {
        key range_end limit revision sort_order sort_target serializable keys_only count_only
        min_mod_revision max_mod_revision min_create_revision max_create_revision
    }
    TxnRequest { compare success failure }
    Compare { result target key range_end target_union }
    RequestOp { request }
    CompactionRequest { revision physical }
    AutoCompact { term revision }
    LeaseGrantRequest { ttl id }
    LeaseRevokeRequest { id }
    LeaseCheckpointRequest { checkpoints }
    LeaseCheckpoint { id remaining_ttl }
    LeaseExpire { term ids }
    LeaseRemainders { term checkpoints }
    AlarmRequest { action member_id alarm }
    MemberPublish { id name client_urls }
    MemberChange { change max_learners }
    MemberRecord { id name peer_urls client_urls is_learner }
    VersionsSet { cluster_version downgrade_target decided_at }
    AuthChange { change }
    AuthEnableRequest {}
    AuthDisableRequest {}
    AuthUserAddRequest { name password options hashed_password }
    UserAddOptions { no_password }
    AuthUserDeleteRequest { name }
    AuthUserChangePasswordRequest { name password hashed_password }
    AuthUserGrantRoleRequest { user role }
    AuthUserRevokeRoleRequest { name role }
    AuthRoleAddRequest { name }
    AuthRoleDeleteRequest { role }
    AuthRoleGrantPermissionRequest { name perm }
    Permission { perm_type key range_end }
    AuthRoleRevokePermissionRequest { role key range_end }
    ;
    Request (
        Put DeleteRange Txn Compaction LeaseGrant LeaseRevoke Alarm LeaseCheckpoint LeaseExpire AutoCompact
        MemberPublish MemberChange LeaseRemainders Auth Jump ClusterVersionSet DowngradeInfoSet
    )
    Operation (RequestRange RequestPut RequestDeleteRange RequestTxn)
    TargetUnion (Version CreateRevision ModRevision Value Lease)
    MemberKind (Add Remove Promote Update)
    AuthKind (
        Enable Disable UserAdd UserDelete UserChangePassword UserGrantRole UserRevokeRole RoleAdd
        RoleDelete RoleGrantPermission RoleRevokePermission TokenKey
    )
}

/// Why bytes are not a command that this member can apply.
#[derive(Debug, thiserror::Error)]
pub enum Unknown {
    /// The bytes are not a valid command.
    #[error(transparent)]
    Invalid(#[from] prost::DecodeError),
    /// A later version of kvorum wrote the command.
    #[error("it has an unknown request or field")]
    Later,
}

/// Decodes a command. Fails if it has a request or field that this member does not know.
///
/// # Errors
/// [`Unknown`].
pub fn decode(bytes: &Bytes) -> Result<Command, Unknown> {
    let command = Command::decode(bytes.clone())?;
    // prost skips unknown fields, and members write nothing else that decoding drops. So a shorter encoding means
    // that there was an unknown field.
    if command.encoded_len() < bytes.len() { Err(Unknown::Later) } else { Ok(command) }
}

#[cfg(test)]
mod tests {
    use prost::encoding::bytes::encode;

    use super::*;

    /// `inner` as a field of a field and so on, from the outside to the inside.
    fn nested(path: &[u32], inner: &[u8]) -> Bytes {
        let wrap = |inner: Vec<u8>, tag: &u32| {
            let mut outer = Vec::new();
            encode(*tag, &inner, &mut outer);
            outer
        };
        path.iter().rev().fold(inner.to_vec(), wrap).into()
    }

    #[test]
    fn a_request_or_field_of_a_later_version_is_found_at_any_depth() {
        let put_in_txn = [6, 2, 4, 2, 2];
        for known in [&[4, 1][..], &[25, 12], &[&put_in_txn[..], &[1]].concat()] {
            decode(&nested(known, b"k")).unwrap();
        }
        for later in [&[99][..], &[4, 99], &[25, 99], &[23, 99], &[&put_in_txn[..], &[99]].concat()]
        {
            for content in [&b"k"[..], b""] {
                let decoded = decode(&nested(later, content));
                assert!(matches!(decoded, Err(Unknown::Later)), "{later:?}: {decoded:?}");
            }
        }
        assert!(matches!(decode(&Bytes::from_static(b"\xff")), Err(Unknown::Invalid(_))));
    }
}
