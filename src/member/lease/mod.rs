//! Leases: the server deletes the keys of a lease when its owner stops sending keepalives.
//!
//! The module has two parts:
//!
//! - [`Lessor`] is replicated. Only committed requests change the set of leases, their TTLs and the
//!   keys attached to them, so every member has the same state. It does not use time.
//! - [`Expiry`] exists only on the leader, for one term. It keeps a deadline for every lease, extends it on each
//!   keepalive, and reports which leases have expired. It does not revoke them: a lease ends when
//!   the revocation proposed by the leader has been committed.
//!
//! ```text
//!   grant 7, 60 s ──log──▶ Lessor {7: 60 s}  ──▶ Expiry {7: now + 60 s}   (leader only)
//!   keepalive 7   ─────────────────────────────▶ Expiry {7: now + 60 s}
//!   no keepalive for 60 s                        Expiry: 7 has expired
//!   revoke 7      ◀────────────────────────────  leader proposes
//!   revoke 7      ──log──▶ Lessor {}, keys deleted ──▶ Expiry {}
//! ```
//!
//! A leader change never ends a lease early. A new leader resets every deadline, either to the
//! whole TTL plus an extension, or to the remaining TTL that was last committed
//! ([`Lessor::set_remaining`]). So a keepalive must cancel a committed remaining TTL before it is
//! answered: see [`Renewal::CommitFirst`].
//!
//! A lease that nobody renews always ends, even if leaders change often: the leader commits its
//! remaining TTL from time to time, and before an orderly stop.
//!
//! The caller passes the time as a [`Duration`] since any fixed moment. It must not run backwards.
//! It should advance while the machine sleeps.

mod expiry;
mod keys;
mod lessor;

pub(crate) use expiry::{Expiry, Renewal};
pub(crate) use lessor::{Lease, Lessor};

use std::time::Duration;

/// The longest TTL that can be granted, in seconds (285 years).
pub(crate) const MAX_TTL_SECS: i64 = 9_000_000_000;

/// The shortest TTL that is granted, in seconds: one and a half election timeouts (`election_ticks`
/// heartbeats each), rounded up, so that a lease survives the loss of a leader. 2 s by default.
pub(crate) fn min_ttl_secs(heartbeat: Duration, election_ticks: u32) -> i64 {
    let ticks = election_ticks.saturating_mul(3) / 2;
    let millis = heartbeat.saturating_mul(ticks).as_millis();
    i64::try_from(millis.div_ceil(1000)).unwrap_or(MAX_TTL_SECS).min(MAX_TTL_SECS)
}

#[cfg(test)]
mod tests;
