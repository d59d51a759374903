//! Which requests can get which errors from etcd. `fail-request` causes no other ones.

use super::call::Call;
use crate::error::Error;
use crate::testing::faults::selector::READ_METHODS;

/// The requests to which etcd can return an error.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Occasion {
    Any,
    Reads,
    Writes,
    /// Only these methods, of which the user must choose one.
    Methods(&'static [&'static str]),
}

pub(super) fn occasion(error: &Error) -> Occasion {
    match error {
        Error::NoLeader
        | Error::Timeout
        | Error::DeadlineExceeded
        | Error::Stopped
        | Error::Corrupt
        | Error::UserEmpty
        | Error::PermissionDenied
        | Error::InvalidAuthToken
        | Error::AuthOldRevision => Occasion::Any,
        Error::LeaderChanged
        | Error::Compacted
        | Error::FutureRevision
        | Error::TimeoutWaitAppliedIndex => Occasion::Reads,
        Error::TimeoutLeaderFail
        | Error::TimeoutConnectionLost
        | Error::ProposalDropped
        | Error::NoSpace
        | Error::RequestTooLarge
        | Error::TooManyRequests
        | Error::LeaseNotFound => Occasion::Writes,
        Error::EmptyKey => Occasion::Methods(&["range", "put", "delete-range", "txn"]),
        Error::KeyNotFound | Error::ValueProvided | Error::LeaseProvided => {
            Occasion::Methods(&["put", "txn"])
        }
        Error::InvalidSortOption => Occasion::Methods(&["range", "txn"]),
        Error::TooManyOps | Error::DuplicateKey => Occasion::Methods(&["txn"]),
        Error::LeaseExists | Error::LeaseTtlTooLarge => Occasion::Methods(&["lease-grant"]),
        Error::AuthFailed
        | Error::AuthNotEnabled
        | Error::NoPasswordUser
        | Error::VerifyOnlyKey => Occasion::Methods(&["authenticate"]),
        Error::LearnerUnsupported | Error::InvalidClientApiVersion => Occasion::Methods(&[
            "range",
            "put",
            "delete-range",
            "txn",
            "lease-grant",
            "member-list",
        ]),
        _ => Occasion::Methods(&[]),
    }
}

/// Whether etcd returns this error only to certain methods.
pub(crate) fn needs_method(error: &Error) -> bool {
    matches!(occasion(error), Occasion::Methods(_))
}

/// Checks that etcd can return this error to requests of this method.
pub(crate) fn check(error: &Error, method: Option<&str>) -> Result<(), String> {
    let is_read = |method| method == "read" || READ_METHODS.contains(&method);
    let only = match (occasion(error), method) {
        (Occasion::Methods([]), _) => "requests that faults cannot select; use another error",
        (Occasion::Methods(all), Some(method)) if all.contains(&method) => return Ok(()),
        (Occasion::Methods(all), _) => &format!("certain methods; name one of {}", all.join(", ")),
        (_, None | Some("any" | "txn" | "compact")) => return Ok(()),
        (Occasion::Reads, Some(method)) if !is_read(method) => "reads; leave out the method",
        (Occasion::Writes, Some(method)) if is_read(method) => "writes; leave out the method",
        _ => return Ok(()),
    };
    Err(format!("etcd returns \"{error}\" only to {only}"))
}

/// Whether etcd can return this error to this request. `has_auth`: authentication is enabled.
pub(super) fn is_possible(error: &Error, call: &Call, has_auth: bool) -> bool {
    let request = &call.described;
    let is = |method| request.method == method;
    let is_local = !request.is_write && call.described.is_serializable;
    let needs_user = has_auth && !is("authenticate");
    match error {
        Error::NoLeader => call.requires_leader || is("lease-time-to-live"),
        Error::Timeout | Error::DeadlineExceeded => !is_local,
        Error::LeaderChanged => !request.is_write && !is_local,
        Error::TimeoutWaitAppliedIndex => is("lease-time-to-live"),
        Error::Compacted | Error::FutureRevision => call.has_revision,
        Error::NoSpace => !request.put.is_empty() || is("lease-grant"),
        Error::Corrupt => request.is_write || !call.described.ranges.is_empty(),
        Error::LeaseNotFound => is("lease-revoke") || request.put.iter().any(|put| put.lease != 0),
        Error::PermissionDenied => needs_user,
        Error::UserEmpty => needs_user && !call.has_token,
        Error::InvalidAuthToken | Error::AuthOldRevision => needs_user && call.has_token,
        _ => request.is_write || occasion(error) != Occasion::Writes,
    }
}

#[cfg(test)]
mod tests {
    use super::super::wire::encode;
    use super::*;
    use crate::pb::etcdserverpb::RangeRequest;

    #[test]
    fn an_error_needs_its_occasion() {
        let range = |serializable| {
            let request = RangeRequest { key: "a".into(), serializable, ..Default::default() };
            Call::read("range", &encode(&request)).unwrap()
        };
        for (error, with, without) in [
            (Error::Timeout, range(false), range(true)),
            (Error::LeaderChanged, range(false), range(true)),
            (Error::NoLeader, Call { requires_leader: true, ..range(false) }, range(false)),
            (Error::InvalidAuthToken, Call { has_token: true, ..range(false) }, range(false)),
        ] {
            assert!(
                is_possible(&error, &with, true) && !is_possible(&error, &without, true),
                "{error}"
            );
        }
        assert!(!is_possible(&Error::PermissionDenied, &range(false), false));
        check(&Error::LeaseExists, Some("lease-grant")).unwrap();
        assert!(
            check(&Error::LeaseExists, Some("put")).unwrap_err().contains("one of lease-grant")
        );
        assert!(check(&Error::MemberNotFound, Some("put")).unwrap_err().contains("cannot select"));
    }
}
