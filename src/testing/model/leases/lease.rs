//! One lease that exists, and how it ends.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Granted` | it gets a key that was registered before, in this run or in the one without faults | `Expected` |
//! | any | a working member renews it | `Renewed` |
//! | any | it is revoked, or expires | a [`LeaseEnd`] |

use std::time::Duration;

use bytes::Bytes;

use crate::model::context::Context;
use crate::model::faults::Faults;
use crate::state::State;

/// The time that a client needs to renew a lease after its connection broke. A request can wait 7 seconds for the old
/// leader.
const RENEWAL_TIME_AFTER_BREAK: Duration = Duration::from_secs(12);
/// The same if its connection stays open. gRPC's keepalive first needs 10 seconds and its timeout.
const RENEWAL_TIME_AFTER_SILENCE: Duration = Duration::from_secs(25);

/// Renewals that are closer together than this may have waited in one queue during a fault.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Waiting for a second renewal of a lease with a longer TTL would take too long to do it without a reason.
const SHORT_TTL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum LeaseState {
    /// Its keys may be meant to expire.
    Granted,
    /// The client is expected to renew it.
    Expected,
    Renewed,
}

#[derive(Debug, Clone)]
pub(super) struct Lease {
    pub(super) state: LeaseState,
    pub(super) ttl: Duration,
    /// The time and the member of its grant or its last renewal.
    pub(super) refreshed: Duration,
    pub(super) member: usize,
    /// Its first renewal after the faults. The client's first new grant resets it.
    pub(super) first_renewal: Option<Duration>,
    /// Whether its client has granted a newer lease since the first fault.
    pub(super) may_be_replaced: bool,
    /// Whether a process has exited since its last renewal. It may have been the one with this lease.
    pub(super) may_be_orphan: bool,
    pub(super) had_lock: bool,
    pub(super) keys: Vec<LeasedKey>,
}

#[derive(Debug, Clone)]
pub(super) struct LeasedKey {
    pub(super) name: Bytes,
    /// When the client first wrote it, with any lease.
    pub(super) created: Duration,
}

/// Why a lease has ended.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum LeaseEnd {
    Revoked,
    /// The client renewed it after the faults, and then stopped.
    Abandoned,
    /// It was granted after the faults, and never renewed.
    NeverRenewed,
    /// The last fault came after its last renewal.
    ExpiredAfterFault,
    /// Its last renewal came after the last fault, but before the cluster worked again.
    ExpiredDuringRecovery,
}

impl Lease {
    pub(super) fn granted(ttl: Duration, now: Duration, member: usize) -> Lease {
        Lease {
            state: LeaseState::Granted,
            ttl,
            refreshed: now,
            member,
            first_renewal: None,
            may_be_replaced: false,
            may_be_orphan: false,
            had_lock: false,
            keys: Vec::new(),
        }
    }

    pub(super) fn renew(&mut self, context: Context<'_>, member: usize) {
        let Context { now, faults, .. } = context;
        if !self.first_renewal.is_some_and(|first| faults.is_after_faults(first)) {
            self.first_renewal = Some(now);
        }
        self.state = LeaseState::Renewed;
        self.refreshed = now;
        self.member = member;
        self.may_be_orphan = false;
    }

    /// Whether the client goes on renewing it after the faults. One renewal may be the last of a lease that the client is
    /// replacing, so a second one is awaited if that is soon, or if the client has a newer lease without keys.
    pub(super) fn is_still_renewed(&self, faults: &Faults, has_empty_lease: bool) -> bool {
        let Some(first) = self.first_renewal else { return false };
        if !faults.is_after_faults(first) {
            return false;
        }
        let needs_second = (self.may_be_replaced && has_empty_lease) || self.ttl <= SHORT_TTL_MAX;
        !needs_second || first + RENEWAL_INTERVAL_MIN <= self.refreshed
    }

    /// Whether the client wants to keep it. Its keys are then *registered*.
    pub(super) fn is_kept(&self) -> bool {
        self.state != LeaseState::Granted
    }

    /// Why it has expired, if the last fault was at this time.
    pub(super) fn cause_of_expiry(&self, last_fault: Duration, faults: &Faults) -> LeaseEnd {
        if self.refreshed <= last_fault {
            LeaseEnd::ExpiredAfterFault
        } else if !faults.is_after_faults(self.refreshed) {
            LeaseEnd::ExpiredDuringRecovery
        } else if self.state == LeaseState::Renewed {
            LeaseEnd::Abandoned
        } else {
            LeaseEnd::NeverRenewed
        }
    }

    /// For how long a majority has worked before this lease expired, if a correct client would have renewed it then.
    pub(super) fn unused_renewal_time(&self, context: Context<'_>) -> Option<Duration> {
        let first_action = context.faults.first_action?;
        let works_since = context.faults.works_since?;
        // Its client had stopped the renewals before the fault, or has exited.
        if self.refreshed + self.ttl / 2 < first_action || self.may_be_orphan {
            return None;
        }
        let has_silent_member =
            context.faults.lost_members.values().any(|state| *state != State::Down);
        let needed =
            if has_silent_member { RENEWAL_TIME_AFTER_SILENCE } else { RENEWAL_TIME_AFTER_BREAK };
        let available = context.now.saturating_sub(works_since.max(self.refreshed));
        if available >= needed { Some(available) } else { None }
    }
}

impl LeaseEnd {
    /// Whether the client itself has ended the lease.
    pub(super) fn is_intended(self) -> bool {
        matches!(self, LeaseEnd::Revoked | LeaseEnd::Abandoned)
    }

    pub(super) fn is_caused_by_fault(self) -> bool {
        matches!(self, LeaseEnd::ExpiredAfterFault | LeaseEnd::ExpiredDuringRecovery)
    }
}
