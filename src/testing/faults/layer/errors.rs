//! Whether etcd can return an error to one request. `fail-request` causes no other ones.

use kvorum_member::error::Error;

use super::call::Call;
use crate::actions::method::Method;
use crate::actions::occasion::{Occasion, occasion};

/// Whether etcd can return this error to this request. `has_auth`: authentication is enabled.
pub(super) fn is_possible(error: &Error, call: &Call, has_auth: bool) -> bool {
    let request = &call.described;
    let is = |method| request.method == method;
    let is_local = !request.is_write && call.described.is_serializable;
    let needs_user = has_auth && !is(Method::Authenticate);
    match error {
        Error::NoLeader => call.requires_leader || is(Method::LeaseTimeToLive),
        Error::Timeout | Error::DeadlineExceeded => !is_local,
        Error::LeaderChanged => !request.is_write && !is_local,
        Error::TimeoutWaitAppliedIndex => is(Method::LeaseTimeToLive),
        Error::Compacted | Error::FutureRevision => call.has_revision,
        Error::NoSpace => !request.put.is_empty() || is(Method::LeaseGrant),
        Error::Corrupt => request.is_write || !call.described.ranges.is_empty(),
        Error::LeaseNotFound => {
            is(Method::LeaseRevoke) || request.put.iter().any(|put| put.lease != 0)
        }
        Error::PermissionDenied => needs_user,
        Error::UserEmpty => needs_user && !call.has_token,
        Error::InvalidAuthToken | Error::AuthOldRevision => needs_user && call.has_token,
        _ => request.is_write || occasion(error) != Occasion::Writes,
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::pb::etcdserverpb::RangeRequest;

    use super::super::wire::encode;
    use super::*;
    use crate::actions::method::Methods;
    use crate::actions::occasion;

    #[test]
    fn an_error_needs_its_occasion() {
        let range = |serializable| {
            let request = RangeRequest { key: "a".into(), serializable, ..Default::default() };
            Call::read(Method::Range, &encode(&request)).unwrap()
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
        let check = |error, method| occasion::check(error, Some(&Methods::Only(method)));
        check(&Error::LeaseExists, Method::LeaseGrant).unwrap();
        assert!(
            check(&Error::LeaseExists, Method::Put).unwrap_err().contains("one of lease-grant")
        );
        assert!(check(&Error::MemberNotFound, Method::Put).unwrap_err().contains("cannot select"));
    }
}
