//! Keeps a decision about a lease from affecting a later lease with the same ID.
//!
//! The leader decides from its deadlines that a lease has expired, or what its remaining TTL is. The command names the
//! lease only by its ID, which clients can choose. So if a revocation and a grant of that ID reach the log first, the
//! command applies to the wrong lease.
//!
//! Only the raft thread knows which entries precede a command. So it checks the decision again when it appends the
//! command, also after a retry, and leaves out each lease for which the decision no longer holds. The other leases of
//! the command are not delayed.

use bytes::Bytes;
use parking_lot::MutexGuard;
use prost::Message as _;

use super::LeaseClock;
use super::revocations::Revocations;
use crate::lease::Expiry;
use crate::pb::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use crate::pb::kvorumpb::{Command, command::Request};
use crate::raft::Refused;

impl LeaseClock {
    /// Appends an encoded command in `term` by calling `append`, which returns the index of the entry. The raft thread
    /// must pass each command through this function.
    ///
    /// # Errors
    /// The error of `append`, or [`Refused::Busy`] for a grant that must be retried.
    pub(crate) fn append(
        &self,
        term: u64,
        command: Bytes,
        append: impl FnOnce(Bytes) -> Result<u64, Refused>,
    ) -> Result<(), Refused> {
        // The decoded command shares its keys and values with the encoded one.
        let Ok(Command { request: Some(request), header, identity }) =
            Command::decode(command.clone())
        else {
            return append(command).map(drop);
        };
        let with_request = |request| {
            Bytes::from(Command { request: Some(request), header, identity }.encode_to_vec())
        };
        match request {
            Request::LeaseGrant(LeaseGrantRequest { id, .. }) => {
                let mut revocations = self.unapplied_revocations(term);
                // Otherwise a stream of failing revocations and grants could keep an expired lease alive, because it
                // would always appear to be replaced.
                if revocations.last(id).is_some() && self.is_due(term, id) {
                    return Err(Refused::Busy);
                }
                append(command)?;
                revocations.note_grant(id);
            }
            Request::LeaseRevoke(LeaseRevokeRequest { id }) => {
                let mut revocations = self.unapplied_revocations(term);
                revocations.note_revocation(id, append(command)?);
            }
            Request::LeaseExpire(mut expire) if expire.term == term => {
                let mut revocations = self.unapplied_revocations(term);
                self.retain_valid(term, &mut expire.ids, |expiry, id| {
                    !revocations.is_replaced(*id) && expiry.is_due(*id, self.now())
                });
                let ids = expire.ids.clone();
                let index = append(with_request(Request::LeaseExpire(expire)))?;
                for id in ids {
                    revocations.note_revocation(id, index);
                }
            }
            Request::LeaseRemainders(mut remainders) if remainders.term == term => {
                let revocations = self.unapplied_revocations(term);
                self.retain_valid(term, &mut remainders.checkpoints, |expiry, checkpoint| {
                    let id = checkpoint.id;
                    !revocations.is_replaced(id)
                        && expiry.allows_checkpoint(id, checkpoint.remaining_ttl, self.now())
                });
                append(with_request(Request::LeaseRemainders(remainders)))?;
            }
            // These include the decisions of another term, which the state machine ignores.
            _ => {
                append(command)?;
            }
        }
        Ok(())
    }

    /// The revocations that were appended in `term` and are not applied. Call this before reading the deadlines. The
    /// apply thread updates them before it publishes the applied index, so they reflect all other revocations.
    pub(super) fn unapplied_revocations(&self, term: u64) -> MutexGuard<'_, Revocations> {
        let mut revocations = self.revocations.lock();
        revocations.advance(term, *self.published.applied.borrow());
        revocations
    }

    fn is_due(&self, term: u64, id: i64) -> bool {
        let deadlines = self.deadlines.of_term(term);
        deadlines.is_some_and(|deadlines| deadlines.expiry.is_due(id, self.now()))
    }

    /// Keeps the decisions that are valid by the deadlines of `term`; none if this member no longer leads in it.
    pub(super) fn retain_valid<T>(
        &self,
        term: u64,
        decisions: &mut Vec<T>,
        is_valid: impl Fn(&Expiry, &T) -> bool,
    ) {
        match self.deadlines.of_term(term) {
            Some(deadlines) => decisions.retain(|decision| is_valid(&deadlines.expiry, decision)),
            None => decisions.clear(),
        }
    }
}
