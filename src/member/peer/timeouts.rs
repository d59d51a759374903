//! Scales the timeouts between members with `--election-timeout`.
//!
//! Each timeout is a constant that suits the default election timeout. An operator sets `--heartbeat-interval` to the
//! round-trip time, and the election timeout must be at least five heartbeat intervals. So one election timeout is
//! enough for five round trips, and the other timeouts grow with it. They never shrink.

use std::time::Duration;

/// The election timeout for which the constants are chosen.
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Extends the timeouts of peer calls if the election timeout is above the default.
#[derive(Debug, Clone, Copy, Default)]
pub struct Timeouts {
    /// The amount by which the election timeout exceeds the default.
    pub(crate) extra: Duration,
}

impl Timeouts {
    /// The timeouts of a member with this election timeout.
    pub fn of(election_timeout: Duration) -> Timeouts {
        Timeouts { extra: election_timeout.saturating_sub(DEFAULT_ELECTION_TIMEOUT) }
    }

    /// The election timeout, or the default one if that is longer.
    pub(super) fn election(self) -> Duration {
        DEFAULT_ELECTION_TIMEOUT + self.extra
    }

    /// A message is late if it has been on its way for longer than this, which is about a heartbeat interval.
    pub(super) fn late_after(self) -> Duration {
        self.election() / 10
    }

    /// A message is too late if it has been on its way for longer than the timeout of a request.
    pub(super) fn too_late_after(self) -> Duration {
        Duration::from_secs(5) + 2 * self.election()
    }

    /// The timeout for up to five round trips, such as a connection with DNS and TLS and one call.
    pub fn exchange(self, base: Duration) -> Duration {
        base + self.extra
    }

    /// The timeout for an exchange during which the peer makes one of its own, for example to confirm a proof.
    pub fn nested(self, base: Duration) -> Duration {
        base + 2 * self.extra
    }
}
