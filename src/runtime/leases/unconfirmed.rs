//! The answer to a keepalive, which a client may get only after the leader has confirmed its term.
//!
//! A leader that was paused or partitioned may not know that another one was elected. That one never
//! learns of the renewal. It adds an election timeout to each lease instead, which covers the renewals
//! of a leader that a majority has confirmed within half of that time.
//!
//! The confirmation follows the renewal, because the member can be paused at any point. It is for the
//! term of the renewal, because the member can also lose and regain leadership meanwhile.

use crate::error::Error;
use crate::runtime::proposer::Proposer;

/// See the module documentation.
#[derive(Debug)]
#[must_use = "only a confirmed answer may reach the client"]
pub(crate) struct Unconfirmed {
    /// The term whose deadlines gave the answer.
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

    /// Returns the TTL in seconds, or 0 if the lease does not exist. It asks the other members, unless
    /// they have confirmed this leader a moment ago.
    ///
    /// # Errors
    /// Those of [`Proposer::confirm_leadership`].
    pub(crate) async fn confirm(self, proposer: &Proposer) -> Result<i64, Error> {
        if !proposer.policies.confirm_lease_renewals
            && let Some(ttl_secs) = self.ttl_secs
        {
            return Ok(ttl_secs);
        }
        let term = self.term;
        #[cfg(test)]
        let term = match super::PLANTED.get() {
            Some(super::Bug::NoConfirmation) => return Ok(self.ttl_secs.unwrap_or(0)),
            Some(super::Bug::ConfirmationOfLaterTerm) => proposer.published.role.borrow().term,
            _ => term,
        };
        proposer.confirm_leadership(term).await?;
        Ok(self.ttl_secs.unwrap_or(0))
    }

    /// The TTL of a renewed lease, if the other members need not be asked.
    pub(super) fn confirm_at_once(self, proposer: &Proposer) -> Option<i64> {
        if proposer.is_confirmed_in(self.term) { self.ttl_secs } else { None }
    }
}
