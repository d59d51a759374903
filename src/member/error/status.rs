//! The table that maps an [`Error`] to a gRPC status.
//!
//! An error response has a code and a text. etcd's clients compare the exact text and decide by the
//! code whether to retry, so both are part of the protocol:
//!
//! ```text
//! Error::Compacted  ->  11 OutOfRange  "etcdserver: mvcc: required revision has been compacted"
//! ```
//!
//! The text is the error's `Display`. The code is defined only here. Two rows look wrong but are
//! correct: etcd returns `Unknown` for "too many requests" and "not enough started members". kvorum
//! does the same, because clients that retry by code would otherwise treat the two servers
//! differently.
//!
//! The Lock and Election services have other codes: see [`lock_status`].

use tonic::{Code, Status};

use crate::error::{Error, NOT_APPLIED_KEY};

/// The gRPC code of `error`.
pub(crate) fn code(error: &Error) -> Code {
    match error {
        Error::EmptyKey
        | Error::KeyNotFound
        | Error::ValueProvided
        | Error::LeaseProvided
        | Error::TooManyOps
        | Error::DuplicateKey
        | Error::InvalidSortOption
        | Error::InvalidClientApiVersion
        | Error::RequestTooLarge
        | Error::MemberBadUrls
        | Error::WrongDowngradeVersionFormat
        | Error::InvalidDowngradeTargetVersion
        | Error::UserEmpty
        | Error::RoleEmpty
        | Error::AuthFailed
        | Error::PermissionNotGiven
        | Error::InvalidAuthManagement
        | Error::AuthOldRevision => Code::InvalidArgument,

        Error::Compacted | Error::FutureRevision | Error::LeaseTtlTooLarge => Code::OutOfRange,

        Error::LeaseNotFound | Error::MemberNotFound => Code::NotFound,

        Error::LeaseExists
        | Error::MemberExists
        | Error::PeerUrlExists
        | Error::MemberNotLearner
        | Error::LearnerNotReady
        | Error::TooManyLearners
        | Error::LearnerUnsupported
        | Error::BadLeaderTransferee
        | Error::NotLeader
        | Error::DowngradeInProcess
        | Error::RuntimeEnded(_)
        | Error::NoRuntime(_)
        | Error::Unreachable(_)
        | Error::InvalidSettings(_)
        | Error::AuthNotEnabled
        | Error::RootUserNotExist
        | Error::RootRoleNotExist
        | Error::UserAlreadyExists
        | Error::UserNotFound
        | Error::RoleAlreadyExists
        | Error::RoleNotFound
        | Error::RoleNotGranted
        | Error::PermissionNotGranted => Code::FailedPrecondition,

        Error::PermissionDenied => Code::PermissionDenied,
        Error::InvalidAuthToken => Code::Unauthenticated,
        Error::DeadlineExceeded => Code::DeadlineExceeded,
        // etcd has no such error: it never aborts a snapshot.
        Error::SnapshotGivenUp(_) => Code::Aborted,
        Error::NoSpace
        | Error::NoSpaceAmbiguous
        | Error::DiskFull(_)
        | Error::ResponseTooLarge { .. } => Code::ResourceExhausted,
        Error::Corrupt => Code::DataLoss,

        Error::NoLeader
        | Error::Unreadable(_)
        | Error::LeaderChanged
        | Error::Timeout
        | Error::TimeoutLeaderFail
        | Error::TimeoutConnectionLost
        | Error::TimeoutWaitAppliedIndex
        | Error::UnhealthyCluster
        | Error::Stopped => Code::Unavailable,

        // etcd's table has ResourceExhausted and FailedPrecondition, but etcd loses these codes
        // when it converts the errors: see the module documentation.
        Error::TooManyRequests | Error::NotEnoughStartedMembers => Code::Unknown,
        // etcd has no code for these errors either.
        Error::UnknownMethod
        | Error::ProposalDropped
        | Error::LeaderTransferTimeout
        | Error::MemberRemoved
        | Error::NoPasswordUser
        | Error::PasswordTooLong
        | Error::VerifyOnlyKey
        | Error::SessionLost
        | Error::TooManyConflicts
        | Error::Other(_) => Code::Unknown,

        Error::StreamSortUnsupported | Error::StreamFilterUnsupported | Error::Unimplemented(_) => {
            Code::Unimplemented
        }
    }
}

/// The gRPC status of `error`: its code and its exact text.
pub fn status(error: Error) -> Status {
    let mut status = Status::new(code(&error), error.to_string());
    if error == Error::NoSpace {
        status.metadata_mut().insert(NOT_APPLIED_KEY, 1_u64.into());
    }
    status
}

/// The status of an error in the Lock and Election services: `Unknown` with the text. etcd
/// implements these services on top of its client, whose errors have no code.
///
/// A stop keeps its code. etcd closes the connection then, which clients report as `Unavailable`.
pub fn lock_status(error: Error) -> Status {
    if error == Error::Stopped { status(error) } else { Status::unknown(error.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::VARIANTS;

    /// The errors with the codes and texts that etcd's clients compare, copied by hand from etcd's
    /// error table.
    fn table() -> Vec<(Error, Code, &'static str)> {
        use Code::*;
        vec![
            (Error::ProposalDropped, Unknown, "raft proposal dropped"),
            (Error::EmptyKey, InvalidArgument, "etcdserver: key is not provided"),
            (Error::KeyNotFound, InvalidArgument, "etcdserver: key not found"),
            (Error::ValueProvided, InvalidArgument, "etcdserver: value is provided"),
            (Error::LeaseProvided, InvalidArgument, "etcdserver: lease is provided"),
            (Error::TooManyOps, InvalidArgument, "etcdserver: too many operations in txn request"),
            (
                Error::DuplicateKey,
                InvalidArgument,
                "etcdserver: duplicate key given in txn request",
            ),
            (Error::InvalidSortOption, InvalidArgument, "etcdserver: invalid sort option"),
            (
                Error::InvalidClientApiVersion,
                InvalidArgument,
                "etcdserver: invalid client api version",
            ),
            (Error::RequestTooLarge, InvalidArgument, "etcdserver: request is too large"),
            (
                Error::Compacted,
                OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (
                Error::FutureRevision,
                OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (
                Error::StreamSortUnsupported,
                Unimplemented,
                "RangeStream does not support custom sort orders",
            ),
            (
                Error::StreamFilterUnsupported,
                Unimplemented,
                "RangeStream does not support revision filters",
            ),
            (Error::LeaseNotFound, NotFound, "etcdserver: requested lease not found"),
            (Error::LeaseExists, FailedPrecondition, "etcdserver: lease already exists"),
            (Error::LeaseTtlTooLarge, OutOfRange, "etcdserver: too large lease TTL"),
            (
                Error::NoSpaceAmbiguous,
                ResourceExhausted,
                "etcdserver: mvcc: database space exceeded; the write may have been applied",
            ),
            (Error::NoSpace, ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            (
                Error::DiskFull("the disk of /data is almost full".to_owned()),
                ResourceExhausted,
                "etcdserver: mvcc: database space exceeded: the disk of /data is almost full",
            ),
            (
                Error::Unreadable("/data: wrong checksum".to_owned()),
                Unavailable,
                "/data: wrong checksum",
            ),
            (Error::Corrupt, DataLoss, "etcdserver: corrupt cluster"),
            (Error::TooManyRequests, Unknown, "etcdserver: too many requests"),
            (Error::MemberNotFound, NotFound, "etcdserver: member not found"),
            (Error::MemberExists, FailedPrecondition, "etcdserver: member ID already exist"),
            (Error::MemberBadUrls, InvalidArgument, "etcdserver: given member URLs are invalid"),
            (Error::PeerUrlExists, FailedPrecondition, "etcdserver: Peer URLs already exists"),
            (
                Error::MemberNotLearner,
                FailedPrecondition,
                "etcdserver: can only promote a learner member",
            ),
            (
                Error::LearnerNotReady,
                FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            (
                Error::TooManyLearners,
                FailedPrecondition,
                "etcdserver: too many learner members in cluster",
            ),
            (
                Error::LearnerUnsupported,
                FailedPrecondition,
                "etcdserver: rpc not supported for learner",
            ),
            (Error::UnhealthyCluster, Unavailable, "etcdserver: unhealthy cluster"),
            (
                Error::MemberRemoved,
                Unknown,
                "the member has been permanently removed from the cluster",
            ),
            (
                Error::NotEnoughStartedMembers,
                Unknown,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            (Error::BadLeaderTransferee, FailedPrecondition, "etcdserver: bad leader transferee"),
            (Error::NotLeader, FailedPrecondition, "etcdserver: not leader"),
            (
                Error::WrongDowngradeVersionFormat,
                InvalidArgument,
                "etcdserver: wrong downgrade target version format",
            ),
            (
                Error::InvalidDowngradeTargetVersion,
                InvalidArgument,
                "etcdserver: invalid downgrade target version",
            ),
            (
                Error::DowngradeInProcess,
                FailedPrecondition,
                "etcdserver: cluster has a downgrade job in progress",
            ),
            (Error::UnknownMethod, Unknown, "etcdserver: unknown method"),
            (
                Error::AuthNotEnabled,
                FailedPrecondition,
                "etcdserver: authentication is not enabled",
            ),
            (Error::RootUserNotExist, FailedPrecondition, "etcdserver: root user does not exist"),
            (
                Error::RootRoleNotExist,
                FailedPrecondition,
                "etcdserver: root user does not have root role",
            ),
            (Error::UserAlreadyExists, FailedPrecondition, "etcdserver: user name already exists"),
            (Error::UserEmpty, InvalidArgument, "etcdserver: user name is empty"),
            (Error::UserNotFound, FailedPrecondition, "etcdserver: user name not found"),
            (Error::RoleAlreadyExists, FailedPrecondition, "etcdserver: role name already exists"),
            (Error::RoleNotFound, FailedPrecondition, "etcdserver: role name not found"),
            (Error::RoleEmpty, InvalidArgument, "etcdserver: role name is empty"),
            (
                Error::AuthFailed,
                InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
            ),
            (
                Error::NoPasswordUser,
                Unknown,
                "auth: authentication failed, password was given for no password user",
            ),
            (Error::PasswordTooLong, Unknown, "bcrypt: password length exceeds 72 bytes"),
            (Error::PermissionNotGiven, InvalidArgument, "etcdserver: permission not given"),
            (Error::PermissionDenied, PermissionDenied, "etcdserver: permission denied"),
            (
                Error::RoleNotGranted,
                FailedPrecondition,
                "etcdserver: role is not granted to the user",
            ),
            (
                Error::PermissionNotGranted,
                FailedPrecondition,
                "etcdserver: permission is not granted to the role",
            ),
            (Error::InvalidAuthToken, Unauthenticated, "etcdserver: invalid auth token"),
            (Error::InvalidAuthManagement, InvalidArgument, "etcdserver: invalid auth management"),
            (Error::AuthOldRevision, InvalidArgument, "etcdserver: revision of auth store is old"),
            (Error::VerifyOnlyKey, Unknown, "auth: token signing attempted with verify-only key"),
            (Error::NoLeader, Unavailable, "etcdserver: no leader"),
            (Error::LeaderChanged, Unavailable, "etcdserver: leader changed"),
            (Error::DeadlineExceeded, DeadlineExceeded, "context deadline exceeded"),
            (Error::Timeout, Unavailable, "etcdserver: request timed out"),
            (
                Error::TimeoutLeaderFail,
                Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            (
                Error::TimeoutConnectionLost,
                Unavailable,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
            (
                Error::LeaderTransferTimeout,
                Unknown,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            (
                Error::TimeoutWaitAppliedIndex,
                Unavailable,
                "etcdserver: request timed out, waiting for the applied index took too long",
            ),
            (Error::Stopped, Unavailable, "etcdserver: server stopped"),
            (Error::SnapshotGivenUp("slow".to_owned()), Aborted, "slow"),
            (Error::Unimplemented("not here"), Unimplemented, "not here"),
            (
                Error::ResponseTooLarge { sizes: "it is large".to_owned(), is_applied: true },
                ResourceExhausted,
                "kvorum: the write was applied, but it is large. Read the keys in pages with a limit \
                 or with RangeStream, and delete them without prev_kv",
            ),
            (
                Error::SessionLost,
                Unknown,
                "kvorum: the session is lost: its lease was revoked or not renewed in time, or its key \
                 was deleted. Create a new session and try again",
            ),
            (
                Error::TooManyConflicts,
                Unknown,
                "kvorum: other writers have changed the key during each attempt to update it. Try again, \
                 or let the writers take a lock",
            ),
            (
                Error::NoRuntime("next"),
                FailedPrecondition,
                "kvorum: this thread is not in a tokio runtime; next",
            ),
            (
                Error::Unreachable("why".into()),
                FailedPrecondition,
                "kvorum: no endpoint is available: why",
            ),
            (Error::InvalidSettings("why".into()), FailedPrecondition, "kvorum: why"),
            (
                Error::RuntimeEnded("next"),
                FailedPrecondition,
                "the tokio runtime in which the server was started has shut down; next",
            ),
            (Error::Other("new".to_owned()), Unknown, "new"),
        ]
    }

    #[test]
    fn every_error_has_etcds_code_and_text() {
        let table = table();
        for (error, code, text) in &table {
            let status = status(error.clone());
            assert_eq!((status.code(), status.message()), (*code, *text), "{error:?}");
        }
        let variants: std::collections::HashSet<_> =
            table.iter().map(|(error, ..)| std::mem::discriminant(error)).collect();
        assert_eq!(variants.len(), VARIANTS.len(), "every variant has exactly one row");
        assert_eq!(table.len(), VARIANTS.len());
    }

    #[test]
    fn lock_and_election_lose_the_code_and_keep_the_text() {
        let status = lock_status(Error::LeaseNotFound);
        assert_eq!(status.code(), Code::Unknown);
        assert_eq!(status.message(), "etcdserver: requested lease not found");
    }
}
