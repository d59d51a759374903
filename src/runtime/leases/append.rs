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
use crate::pb::kvorumpb::{Command, LeaseExpire, LeaseRemainders, command::Request};
use crate::raft::Refused;

/// The fields of a [`Command`] that concern leases. Decoding skips the others, so it copies no key or value.
#[derive(prost::Message)]
struct LeaseCommand {
    #[prost(oneof = "LeaseRequest", tags = "8, 9, 20, 24")]
    request: Option<LeaseRequest>,
}

/// The tags are those of [`Request`].
#[derive(prost::Oneof)]
enum LeaseRequest {
    #[prost(message, tag = "8")]
    Grant(LeaseGrantRequest),
    #[prost(message, tag = "9")]
    Revoke(LeaseRevokeRequest),
    #[prost(message, tag = "20")]
    Expire(LeaseExpire),
    #[prost(message, tag = "24")]
    Remainders(LeaseRemainders),
}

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
        let Ok(LeaseCommand { request: Some(request) }) = LeaseCommand::decode(&*command) else {
            return append(command).map(drop);
        };
        let mut revocations = self.unapplied_revocations(term);
        match request {
            LeaseRequest::Grant(LeaseGrantRequest { id, .. }) => {
                // Otherwise a stream of failing revocations and grants could keep an expired lease alive, because it
                // would always appear to be replaced.
                if revocations.last(id).is_some() && self.is_due(term, id) {
                    return Err(Refused::Busy);
                }
                append(command)?;
                revocations.note_grant(id);
            }
            LeaseRequest::Revoke(LeaseRevokeRequest { id }) => {
                revocations.note_revocation(id, append(command)?);
            }
            LeaseRequest::Expire(mut expire) if expire.term == term => {
                self.retain_valid(term, &mut expire.ids, |expiry, id| {
                    !revocations.is_replaced(*id) && expiry.is_due(*id, self.now())
                });
                let ids = expire.ids.clone();
                let index = append(with_request(command, Request::LeaseExpire(expire)))?;
                for id in ids {
                    revocations.note_revocation(id, index);
                }
            }
            LeaseRequest::Remainders(mut remainders) if remainders.term == term => {
                self.retain_valid(term, &mut remainders.checkpoints, |expiry, checkpoint| {
                    let id = checkpoint.id;
                    !revocations.is_replaced(id)
                        && expiry.allows_checkpoint(id, checkpoint.remaining_ttl, self.now())
                });
                append(with_request(command, Request::LeaseRemainders(remainders)))?;
            }
            // The state machine ignores the decisions of another term.
            LeaseRequest::Expire(_) | LeaseRequest::Remainders(_) => {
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

/// Replaces the request of an encoded command.
fn with_request(command: Bytes, request: Request) -> Bytes {
    match Command::decode(&*command) {
        Ok(decoded) => Command { request: Some(request), ..decoded }.encode_to_vec().into(),
        // Only a faulty peer can send such a command, and no member can apply it.
        Err(_) => command,
    }
}
