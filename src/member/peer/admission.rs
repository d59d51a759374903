//! Authenticates the member that makes a call, and checks that its protocol version is recent enough.
//!
//! Anybody can read the IDs of the members. So a member sends a *proof* with its calls: a token that it derives from
//! its [`Secret`](super::identity::Secret), and that only it can verify. The receiver *confirms* the proof: it asks the
//! member whether the proof is its own, on a new connection to the member's peer URLs, and remembers it
//! ([`proofs`](super::proofs)):
//!
//! ```text
//! caller ── call "from B", proof ──▶ A ── Confirm(proof) ──▶ peer URL of B
//! ```
//!
//! A caller needs no proof if its certificate is from a CA that the peers do not share with the clients.
//!
//! The *claims* of a call are the IDs, the protocol version and the proof in its metadata. A *link* is this member's
//! outgoing connection to one peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_ok;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::identity::CallerClaims;
use super::{Peers, refusal};
use crate::os::task;
use crate::pb::kvorumpb::{ConfirmRequest, MembersRequest};

/// Maximum number of proofs that are being confirmed. Further callers wait.
pub(super) const CONFIRMATIONS_MAX: usize = 64;
/// Timeout of a confirmation, including its retries.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a failed confirmation is retried. A starting member calls its peers shortly before it listens.
const RETRY_WINDOW: Duration = Duration::from_secs(1);
/// Backoff between two attempts to confirm a proof.
const RETRY_BACKOFF: Duration = Duration::from_millis(25);

impl Peers {
    /// Whether [`Peers::admit`] would succeed without a call to a peer.
    pub fn is_admitted(&self, claims: &CallerClaims, needs_proof: bool) -> bool {
        !self.is_too_old(claims) && (!needs_proof || self.shared.proofs.is_confirmed(claims))
    }

    /// Checks the caller's protocol version and, if `needs_proof` is true, that it is the member that it claims to be.
    ///
    /// # Errors
    /// The response to the caller.
    pub async fn admit(&self, claims: CallerClaims, needs_proof: bool) -> Result<(), Status> {
        let from = claims.from;
        if self.is_too_old(&claims) {
            return Err(refusal::too_old(from, claims.protocol));
        }
        if needs_proof && !self.shared.proofs.is_confirmed(&claims) {
            // Wait for one of the `CONFIRMATIONS_MAX` permits. The semaphore is never closed, so this cannot fail.
            let permit = Arc::clone(&self.shared.confirmations).acquire_owned().await;
            let confirmed = self.spawn_confirmation(claims, permit.ok());
            confirmed.await.unwrap_or_else(|error| Err(error.to_string())).map_err(|why| {
                Status::permission_denied(format!(
                    "kvorum: the caller has not proved that it is member {from:x}: {why}. If it is \
                     that member, check that its peer URLs (etcdctl member list) can be reached, or \
                     give the peers certificates from a CA that signs none for clients"
                ))
            })?;
        }
        Ok(())
    }

    /// Confirms a proof in the background before it is needed. Even without authentication, a member demands proofs
    /// while it has no leader, because it may have missed `auth enable`. By then, the caller may no longer be reachable
    /// at its URLs. Does nothing if `CONFIRMATIONS_MAX` confirmations are running.
    pub(super) fn confirm_early(&self, claims: CallerClaims) {
        if claims.proof.is_some()
            && let Ok(permit) = Arc::clone(&self.shared.confirmations).try_acquire_owned()
        {
            let _detached = self.spawn_confirmation(claims, Some(permit));
        }
    }

    /// Confirms a proof in a new task. The task continues if the call is cancelled, so a retry can use its result.
    /// The task holds `permit` until it ends, which limits the number of concurrent confirmations.
    fn spawn_confirmation(
        &self,
        claims: CallerClaims,
        permit: Option<OwnedSemaphorePermit>,
    ) -> JoinHandle<Result<(), String>> {
        let peers = self.clone();
        let limit = self.shared.timeouts.nested(CONFIRM_TIMEOUT);
        task::spawn(async move {
            let _permit = permit;
            let confirmed = timeout(limit, peers.confirm(&claims)).await;
            confirmed.unwrap_or_else(|_| Err(format!("no answer within {limit:?}")))
        })
    }

    fn is_too_old(&self, claims: &CallerClaims) -> bool {
        claims.protocol < *self.shared.protocol.borrow()
    }

    /// Asks the claimed member to confirm the proof, and caches the proof if it does. The error is the reason.
    async fn confirm(&self, claims: &CallerClaims) -> Result<(), String> {
        // A concurrent call may have confirmed the same proof.
        if self.shared.proofs.is_confirmed(claims) {
            return Ok(());
        }
        let proof = Bytes::copy_from_slice(&claims.proof.ok_or("the call has no peer token")?);
        let urls = self.urls_of(claims.from).await.ok_or("there is no such member")?;
        let began = Instant::now();
        let is_denied = AtomicBool::new(false);
        // If no URL answers, retry briefly: a starting member calls its peers shortly before it listens.
        loop {
            // Another server can answer at an outdated URL, so a denial counts only if no URL confirms.
            let calls = urls.iter().map(|url| async {
                if self.confirm_at(url, claims.from, proof.clone()).await? {
                    return Ok(());
                }
                is_denied.store(true, Ordering::Relaxed);
                Err(String::new())
            });
            match first_ok(calls).await {
                Ok(()) => break,
                Err(_) if is_denied.load(Ordering::Relaxed) => {
                    return Err("that member does not confirm the call".to_owned());
                }
                Err(error) if began.elapsed() >= RETRY_WINDOW => return Err(error),
                Err(_) => sleep(RETRY_BACKOFF).await,
            }
        }
        // The closure selects the proofs that a full cache keeps: those of current members.
        self.shared.proofs.add(claims, |id| self.links.read().contains_key(&id));
        // Only the next start reads the file, so the call does not wait for the write.
        let shared = Arc::clone(&self.shared);
        let _detached = task::spawn_blocking(move || {
            if let Err(error) = shared.proofs.store() {
                tracing::warn!(
                    %error,
                    "cannot store the peer tokens; after a restart, all members must answer at \
                     their peer URLs. Check the disk of --data-dir"
                );
            }
        });
        Ok(())
    }

    /// Finds the peer URLs of a member. Asks the peers about an unknown member, because the local list may be stale.
    async fn urls_of(&self, id: u64) -> Option<Vec<String>> {
        let others: Vec<_> = {
            let links = self.links.read();
            if let Some(link) = links.get(&id) {
                return Some(link.urls());
            }
            links.values().filter_map(|link| link.client(None)).collect()
        };
        let requests = others.into_iter().map(|mut client| async move {
            let response = client.members(MembersRequest::default()).await;
            let response = response.map_err(|status| status.to_string())?.into_inner();
            let is_same_cluster = response.cluster_id == self.shared.identity.cluster_id;
            let member =
                response.members.into_iter().find(|member| is_same_cluster && member.id == id);
            // An error makes `first_ok` wait for the other peers. Its text is never used.
            member.map(|member| member.peer_urls).ok_or_else(String::new)
        });
        first_ok(requests).await.ok()
    }

    /// Asks `member` at `url` whether the proof is its own.
    async fn confirm_at(&self, url: &str, member: u64, proof: Bytes) -> Result<bool, String> {
        let channel = (self.shared.connector)(url).map_err(|error| error.to_string())?;
        let mut client = super::client(channel, self.shared.caller(member));
        match client.confirm(ConfirmRequest { proof }).await {
            Ok(response) => Ok(response.into_inner().is_own),
            Err(status) => Err(format!("{url}: {}", refusal::reason(&status))),
        }
    }
}

/// Runs all calls at once. Returns the first success, or the last error.
async fn first_ok<T>(
    calls: impl Iterator<Item = impl Future<Output = Result<T, String>>>,
) -> Result<T, String> {
    let calls: Vec<_> = calls.map(Box::pin).collect();
    if calls.is_empty() {
        return Err("there is nobody to ask".to_owned());
    }
    select_ok(calls).await.map(|(first, _)| first)
}
