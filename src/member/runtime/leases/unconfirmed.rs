//! The response to a keepalive, which is withheld until a quorum has confirmed the leader's term.
//!
//! A paused or partitioned leader may not know that it was deposed, and the new leader never learns of its
//! renewals. Instead, a new leader extends each lease by at least [`EXTENSION_MIN`]. That covers the renewals of a
//! leader that a quorum had confirmed within [`CONFIRMATION_AGE_MAX`]. Both are constants, because the two leaders
//! can have different flags.
//!
//! The confirmation must follow the renewal, because the member can be paused at any point. Both must be in the
//! same term, because the member can lose and regain leadership in between.

use std::time::Duration;

use crate::error::Error;
use crate::runtime::policies::Policies;
use crate::runtime::proposer::Proposer;

/// Maximum time for which a confirmation of leadership is reused, from the start of its ReadIndex round. It is half of
/// the default election timeout. It limits when a renewal arrives, not when it is answered, so on a slow network one
/// round covers all renewals that wait for it.
///
/// Members of all versions rely on this limit, so it must never be raised.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_millis(500);
/// Minimum time by which a new leader extends each lease: [`CONFIRMATION_AGE_MAX`], and a fifth more for clock drift.
const EXTENSION_MIN: Duration = Duration::from_millis(600);

/// The time by which a new leader extends each lease. In etcd, that is always the election timeout.
pub(crate) fn extension(election_timeout: Duration, policies: &Policies) -> Duration {
    // If renewals are not confirmed, no extension can cover them.
    if policies.confirm_lease_renewals {
        election_timeout.max(EXTENSION_MIN)
    } else {
        election_timeout
    }
}

/// Whether this member leads in `term`, and is a lone leader or was recently confirmed by a quorum. `waited` is the
/// time since the renewal arrived, or less.
pub(super) fn is_confirmed_in(term: u64, waited: Duration, proposer: &Proposer) -> bool {
    let published = &proposer.published;
    // A successor extends leases by at least its election timeout, which is usually the same as here.
    let age_max = (proposer.election_timeout / 2).min(CONFIRMATION_AGE_MAX + waited);
    #[cfg(test)]
    let age_max = match super::PLANTED.get() {
        Some(super::Bug::UnboundedReuse) => proposer.election_timeout / 2,
        _ => age_max,
    };
    let is_confirmed =
        published.is_lone_leader() || published.confirmed_ago().is_some_and(|ago| ago < age_max);
    // The term is read last, so that the confirmation cannot be that of a later term.
    is_confirmed && published.leading_term() == Some(term)
}

/// The result of a keepalive, which is only accessible through a confirmation of leadership.
#[derive(Debug)]
#[must_use = "only a confirmed answer may reach the client"]
pub(crate) struct Unconfirmed {
    /// The term in which the keepalive was handled.
    term: u64,
    /// `None` if the lease does not exist.
    ttl_secs: Option<i64>,
}

impl Unconfirmed {
    pub(super) fn renewed(term: u64, ttl_secs: i64) -> Unconfirmed {
        Unconfirmed { term, ttl_secs: Some(ttl_secs) }
    }

    pub(super) fn not_found(term: u64) -> Unconfirmed {
        Unconfirmed { term, ttl_secs: None }
    }

    /// Confirms leadership with a quorum, unless a recent confirmation still holds. Returns the TTL in seconds, or
    /// 0 if the lease does not exist.
    ///
    /// # Errors
    /// The errors of [`Proposer::confirm_leadership`].
    pub(crate) async fn confirm(self, waited: Duration, proposer: &Proposer) -> Result<i64, Error> {
        // A test cluster can turn off the confirmation of renewals. A missing lease is always confirmed.
        if !proposer.policies.confirm_lease_renewals
            && let Some(ttl_secs) = self.ttl_secs
        {
            return Ok(ttl_secs);
        }
        let term = self.term;
        // Tests plant these bugs to check that the simulator finds them.
        #[cfg(test)]
        let term = match super::PLANTED.get() {
            Some(super::Bug::NoConfirmation) => return Ok(self.ttl_secs.unwrap_or(0)),
            Some(super::Bug::ConfirmationOfLaterTerm) => proposer.published.role.borrow().term,
            _ => term,
        };
        if !is_confirmed_in(term, waited, proposer) {
            proposer.confirm_leadership(term).await?;
        }
        Ok(self.ttl_secs.unwrap_or(0))
    }

    /// The TTL of a renewed lease, if a recent confirmation of leadership still holds.
    pub(super) fn confirm_at_once(self, waited: Duration, proposer: &Proposer) -> Option<i64> {
        if is_confirmed_in(self.term, waited, proposer) { self.ttl_secs } else { None }
    }
}
