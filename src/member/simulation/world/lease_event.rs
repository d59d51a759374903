//! What the clients and faults of [`super::leases`] put into the queue of events.

use std::time::Duration;

/// A lease that a client was granted, or has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) id: i64,
    /// In seconds.
    pub(super) ttl: i64,
}

/// What happens to a keepalive at its member.
#[derive(Debug, Clone, Copy)]
pub(super) enum Timing {
    /// It is handled when it arrives.
    AtOnce,
    /// It waits until the member leads, as a keepalive does that arrives during an election.
    WhenLeading,
    /// Its task does not run for this long between the renewal and the confirmation of leadership.
    PausedFor(Duration),
}

#[derive(Debug)]
pub(super) enum LeaseEvent {
    /// A new client asks for a lease.
    Grant,
    /// A client renews its lease at the leader, unless it has stopped.
    Renew(Lease),
    LastRenewal {
        lease: Lease,
        member: usize,
        timing: Timing,
    },
    /// The leader is partitioned or paused.
    LoseLeader,
    /// The current leader transfers leadership to this former one.
    Return(usize),
}
