//! Which methods can get which errors from etcd. `fail-request` causes no other ones.

use kvorum_member::error::Error;

use super::method::{Method, Methods};

/// The requests to which etcd can return an error.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Occasion {
    Any,
    Reads,
    Writes,
    /// Only these methods, of which the user must choose one.
    Methods(&'static [Method]),
}

pub(crate) fn occasion(error: &Error) -> Occasion {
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
        Error::EmptyKey => {
            Occasion::Methods(&[Method::Range, Method::Put, Method::DeleteRange, Method::Txn])
        }
        Error::KeyNotFound | Error::ValueProvided | Error::LeaseProvided => {
            Occasion::Methods(&[Method::Put, Method::Txn])
        }
        Error::InvalidSortOption => Occasion::Methods(&[Method::Range, Method::Txn]),
        Error::TooManyOps | Error::DuplicateKey => Occasion::Methods(&[Method::Txn]),
        Error::LeaseExists | Error::LeaseTtlTooLarge => Occasion::Methods(&[Method::LeaseGrant]),
        Error::AuthFailed
        | Error::AuthNotEnabled
        | Error::NoPasswordUser
        | Error::VerifyOnlyKey => Occasion::Methods(&[Method::Authenticate]),
        Error::LearnerUnsupported | Error::InvalidClientApiVersion => Occasion::Methods(&[
            Method::Range,
            Method::Put,
            Method::DeleteRange,
            Method::Txn,
            Method::LeaseGrant,
            Method::MemberList,
        ]),
        _ => Occasion::Methods(&[]),
    }
}

/// Whether etcd returns this error only to certain methods.
pub(crate) fn needs_method(error: &Error) -> bool {
    matches!(occasion(error), Occasion::Methods(_))
}

/// Checks that etcd can return this error to requests of this method.
pub(crate) fn check(error: &Error, methods: Option<&Methods>) -> Result<(), String> {
    let only = match (occasion(error), methods) {
        (Occasion::Methods([]), _) => "requests that faults cannot select; use another error",
        (Occasion::Methods(all), Some(Methods::Only(one))) if all.contains(one) => return Ok(()),
        (Occasion::Methods(all), _) => {
            let names: Vec<&str> = all.iter().map(|method| method.name()).collect();
            &format!("certain methods; name one of {}", names.join(", "))
        }
        (_, None | Some(Methods::Any | Methods::Only(Method::Txn | Method::Compact))) => {
            return Ok(());
        }
        (Occasion::Reads, Some(methods)) if !methods.only_reads() => "reads; leave out the method",
        (Occasion::Writes, Some(methods)) if methods.only_reads() => "writes; leave out the method",
        _ => return Ok(()),
    };
    Err(format!("etcd returns \"{error}\" only to {only}"))
}
