//! Adapts the time limits between members to `--election-timeout`.
//!
//! Each limit is a constant that suits the default election timeout. An operator sets `--heartbeat-interval` to
//! the round-trip time, and the election timeout must be at least five heartbeat intervals. So one election
//! timeout is enough for five round trips, and the limits grow with it. They never shrink.

use std::time::Duration;

/// The election timeout for which the constants are chosen.
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module documentation.
#[derive(Debug, Clone, Copy, Default)]
pub struct Timeouts {
    /// By how much the election timeout exceeds the usual one.
    pub(crate) extra: Duration,
}

impl Timeouts {
    /// The limits of a member with this election timeout.
    pub(crate) fn of(election_timeout: Duration) -> Timeouts {
        Timeouts { extra: election_timeout.saturating_sub(DEFAULT_ELECTION_TIMEOUT) }
    }

    /// The limit for up to five round trips, such as a connection with DNS and TLS and one call.
    pub(crate) fn exchange(self, base: Duration) -> Duration {
        base + self.extra
    }

    /// The limit for an exchange during which the peer makes one of its own, for example to confirm a proof.
    pub(crate) fn nested(self, base: Duration) -> Duration {
        base + 2 * self.extra
    }
}
