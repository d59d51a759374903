//! The lease of a call's key: the client's own, or one that is granted for the call.

use kvorum_member::engine::Engine;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};

/// TTL of the lease for a call whose client has none; etcd's value. This lease is not renewed.
const GRANTED_TTL_SECS: i64 = 60;

/// See the module documentation.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CallLease {
    /// Other calls can use it too.
    OfClient(i64),
    /// No other call uses it.
    Granted(i64),
}

impl CallLease {
    /// The lease of a request, or a new one if `requested` is 0.
    pub(crate) async fn open(engine: &Engine, requested: i64) -> Result<CallLease, Error> {
        if requested != 0 {
            return Ok(CallLease::OfClient(requested));
        }
        let request = LeaseGrantRequest { ttl: GRANTED_TTL_SECS, id: 0 };
        Ok(CallLease::Granted(engine.lease_grant(request).await?.id))
    }

    pub(crate) fn id(self) -> i64 {
        match self {
            CallLease::OfClient(id) | CallLease::Granted(id) => id,
        }
    }

    /// Revokes a lease that was granted for a call that has not succeeded.
    pub(crate) async fn revoke_if_granted(self, engine: &Engine) {
        if let CallLease::Granted(id) = self {
            // After an error, the lease expires.
            let _ = engine.for_member().lease_revoke(LeaseRevokeRequest { id }).await;
        }
    }
}
