//! The response to a keepalive, which is withheld until a quorum has confirmed the leader's term.
//!
//! A paused or partitioned leader may not know that it was deposed, and the new leader never learns of its
//! renewals. Instead, a new leader extends each lease by an election timeout. That covers the renewals of a leader
//! that a quorum had confirmed within the last half of an election timeout.
//!
//! The confirmation must follow the renewal, because the member can be paused at any point. Both must be in the
//! same term, because the member can lose and regain leadership in between.

use crate::error::Error;
use crate::runtime::proposer::Proposer;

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
    pub(crate) async fn confirm(self, proposer: &Proposer) -> Result<i64, Error> {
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
        proposer.confirm_leadership(term).await?;
        Ok(self.ttl_secs.unwrap_or(0))
    }

    /// The TTL of a renewed lease, if a recent confirmation of leadership still holds.
    pub(super) fn confirm_at_once(self, proposer: &Proposer) -> Option<i64> {
        if proposer.is_confirmed_in(self.term) { self.ttl_secs } else { None }
    }
}
