//! What differs if the service is an operator on a control plane of Kubernetes. This module has no clock.
//!
//! The client of the store is then the API server, which the operator's author cannot change. So its watches and
//! requests are not judged. Only the writes of Lease objects are the operator's: they show that it is still the leader.

use std::time::Duration;

use crate::testing::trace::Event;
use crate::testing::trace::seen::Seen;

/// A member that hangs or is cut off is killed after this time, which is longer than the usual Lease of an operator. The
/// API server would never stop sending a part of its requests to a member that is cut off.
pub(super) const LOSS: Duration = Duration::from_secs(20);

/// An operator renews its Lease at least so often, also if the run without faults was too short to show that.
pub(super) const RENEWAL_MAX: Duration = Duration::from_secs(30);

const LEASES: &[u8] = b"/registry/leases/";
/// The Leases of API servers and of nodes.
const OF_OTHERS: [&[u8]; 2] = [b"kube-system/apiserver-", b"kube-node-lease/"];

/// Whether this is something that the API server has done, other than a write of an operator's Lease.
pub(super) fn is_of_api_server(event: &Event) -> bool {
    let is_lease = |key: &[u8]| {
        key.strip_prefix(LEASES)
            .is_some_and(|name| !OF_OTHERS.iter().any(|other| name.starts_with(other)))
    };
    match event {
        Event::Client { seen: Seen::Call { request, .. }, .. } => {
            !request.put.iter().any(|put| is_lease(&put.key))
        }
        Event::Client { .. } => true,
        _ => false,
    }
}
