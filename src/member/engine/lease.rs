//! etcd's Lease service.
//!
//! Grants and revocations are commands. Only the leader knows the deadlines, so it answers
//! keepalives and questions about the remaining time.
//!
//! `fatal.guard` and `fatal.guard_future` run work so that a violated invariant stops the member and becomes an error.
//! `consume_budget` makes a caller's loop yield to other tasks, even if none of its requests has to wait.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::coop::consume_budget;

use super::commit::response;
use super::{Engine, spans};
use crate::error::Error;
use crate::lease::{self, Lease};
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::{Identity, command::Request};
use crate::peer::{Client, refusal, renewal};
use crate::state::{Access, check};

/// Leases whose keys are checked for permissions per hold of the state's lock.
const LEASES_PER_STEP: usize = 1024;

impl Engine {
    /// Grants a lease. A TTL below the minimum is raised; the response has the actual TTL.
    ///
    /// # Errors
    /// [`Error::LeaseExists`], [`Error::LeaseTtlTooLarge`], [`Error::NoSpace`], [`Error::RuntimeEnded`].
    pub async fn lease_grant(
        &self,
        request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Error> {
        consume_budget().await;
        self.check_tasks_running()?;
        let identity = self.authorize(Access::User)?;
        let limits = &self.parts.limits;
        let min = lease::min_ttl_secs(limits.heartbeat, limits.election_ticks());
        // A TTL above the maximum is refused when the command is applied, after the check for
        // alarms, as in etcd.
        let ttl = request.ttl.max(min);
        self.reserve_space(check::LEASE_COST_BYTES).await?;
        let id = if request.id == 0 { random_lease_id()? } else { request.id };
        let span = self.span("lease_grant", || spans::lease_grant(id, request.ttl));
        let request = Request::LeaseGrant(LeaseGrantRequest { ttl, id });
        response!(LeaseGrant, self.commit_traced(span.as_deref(), identity, request).await?)
    }

    /// Revokes a lease and deletes its keys, in one revision.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub async fn lease_revoke(
        &self,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, Error> {
        let span = self.span("lease_revoke", || spans::lease(request.id));
        // Only the login is checked here. Permission to write the lease's keys is checked when the entry is applied.
        let identity = self.authorize(Access::User)?;
        let request = Request::LeaseRevoke(request);
        response!(LeaseRevoke, self.commit_traced(span.as_deref(), identity, request).await?)
    }

    /// Renews a lease at the leader. A TTL of 0 in the response means that the lease does not
    /// exist.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::Stopped`], [`Error::RuntimeEnded`].
    pub async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        self.lease_keep_alive_after(id, Duration::ZERO).await
    }

    /// Like [`Engine::lease_keep_alive`], for a renewal that has waited behind others.
    #[doc(hidden)]
    pub async fn lease_keep_alive_after(
        &self,
        id: i64,
        waited: Duration,
    ) -> Result<LeaseKeepAliveResponse, Error> {
        consume_budget().await;
        self.check_tasks_running()?;
        let _span = self.span("lease_renew", || spans::lease(id));
        let identity = self.authorize_lease(Access::WriteLease(id)).await?;
        // As in etcd, the header of a renewal is taken before it. A later one could have a revision at which the lease
        // is already revoked.
        let before = self.header();
        Error::check_runtime()?;
        let shared = &self.parts.shared;
        // Fast path: a leader that a quorum has recently confirmed renews the lease without waiting.
        let at_once = || shared.leases.keep_alive_at_once(id, waited, &self.parts.proposer);
        if let Some(ttl) = shared.fatal.guard("leases", at_once)? {
            shared.metrics.debugging_lease_renewed_total.inc();
            return Ok(LeaseKeepAliveResponse { header: Some(before), id, ttl });
        }
        let forward = |mut client: Client| async move {
            refusal::answered(client.lease_keep_alive(renewal::request(id, waited)).await)
        };
        // The future is boxed to keep the fast path's future small.
        let response = Box::pin(self.run_on_leader(
            identity.as_ref(),
            || self.keep_alive_here(id, waited),
            forward,
        ))
        .await?;
        // A lease that is gone may still have its keys at the earlier revision. A follower that is behind does not
        // wait for the revocation, because that would delay the renewals of other leases on the same stream.
        let header = if response.ttl > 0 { before } else { self.header() };
        Ok(LeaseKeepAliveResponse { header: Some(header), ..response })
    }

    /// Renews a lease if this member is the leader. A TTL of 0 in the response means that the lease does not exist.
    #[doc(hidden)]
    pub async fn keep_alive_here(
        &self,
        id: i64,
        waited: Duration,
    ) -> Result<LeaseKeepAliveResponse, Error> {
        let header = Some(self.header());
        let renewal = self.parts.shared.leases.keep_alive(id, waited, &self.parts.proposer);
        let ttl = self.parts.shared.fatal.guard_future("leases", renewal).await??;
        if ttl > 0 {
            self.parts.shared.metrics.debugging_lease_renewed_total.inc();
        }
        Ok(LeaseKeepAliveResponse { header, id, ttl })
    }

    /// Returns the remaining TTL of a lease in seconds and, if requested, its keys. The leader
    /// answers. A TTL of -1 means that the lease does not exist.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::Stopped`], [`Error::RuntimeEnded`].
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        consume_budget().await;
        self.check_tasks_running()?;
        let identity = self.authorize_lease(Engine::time_to_live_access(request)).await?;
        let forward = |mut client: Client| async move {
            refusal::answered(client.lease_time_to_live(request).await)
        };
        let local = || self.time_to_live_here(request);
        let pending = self.run_on_leader(identity.as_ref(), local, forward);
        // `self.call` is set if `--drain-after-leader-loss` may refuse the client's call, which ends the wait.
        let mut response = match &self.call {
            None => pending.await?,
            Some(call) => call.unless_refused(pending).await?,
        };
        // The header keeps the leader's revision, at which the lease had these keys.
        self.fill_header(&mut response.header);
        // A member that is behind may not know of a new permission. Only then does it wait until it has caught up.
        if self.authorize_keys(identity.as_ref(), &response.keys).await.is_err() {
            self.linearizable_barrier().await?;
            let allowed = self.authorize_keys(identity.as_ref(), &response.keys).await;
            allowed.inspect_err(|error| self.log_denied(error, identity.as_ref()))?;
        }
        Ok(response)
    }

    /// Checks that the client may read the keys that the leader has found. These can be more than this member knows.
    async fn authorize_keys(
        &self,
        identity: Option<&Identity>,
        keys: &[Bytes],
    ) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let allowed = self.parts.shared.read(|state| {
            let may = |access| state.authorize(identity, access);
            // Root may read all keys, so only other users need a check of each key.
            may(Access::Root)
                .or_else(|_| keys.iter().try_for_each(|key| may(Access::Read(key, b""))))
        });
        allowed.await
    }

    /// The access that a client needs for a `LeaseTimeToLive` request.
    #[doc(hidden)]
    pub fn time_to_live_access(request: LeaseTimeToLiveRequest) -> Access<'static> {
        if request.keys { Access::ReadLease(request.id) } else { Access::User }
    }

    /// Waits until each lease has its deadline, if this member leads.
    ///
    /// A test may advance its clock as soon as its server is ready. A lease that got its deadline afterwards would miss
    /// that time.
    #[doc(hidden)]
    pub async fn wait_for_lease_deadlines(&self) {
        // A member that does not lead has no deadlines to wait for.
        let _ = self.parts.shared.leases.wait_for_deadlines(&self.parts.proposer).await;
    }

    /// Returns the remaining TTL if this member is the leader. A TTL of -1 means that the lease does not exist.
    #[doc(hidden)]
    pub async fn time_to_live_here(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        // The barrier makes all acknowledged grants and revocations visible.
        self.linearizable_barrier().await?;
        // A new leader must first set the deadlines of all leases.
        self.parts.shared.leases.wait_for_deadlines(&self.parts.proposer).await?;
        let id = request.id;
        let read = self.parts.shared.read(|state| {
            let header = Some(self.header_at(state.store().revision()));
            let mut response =
                LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
            if let Some(lease) = state.lessor().get(id) {
                // Only the leader has deadlines, so a missing one is treated as a loss of leadership.
                let remaining =
                    self.parts.shared.leases.remaining(id).ok_or(Error::LeaderChanged)?;
                response.ttl = i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX);
                response.granted_ttl = lease.ttl_secs();
                if request.keys {
                    response.keys = lease.keys().cloned().collect();
                }
            }
            Ok(response)
        });
        read.await
    }

    /// Lists all leases, the next to expire first. Only the leader knows the deadlines, so other members sort by id.
    ///
    /// # Errors
    /// None for a program that embeds the server.
    pub async fn lease_leases(
        &self,
        _request: LeaseLeasesRequest,
    ) -> Result<LeaseLeasesResponse, Error> {
        consume_budget().await;
        let identity = self.authorize(Access::User)?;
        // The IDs are copied under one hold of the state's lock, so that they are those of one revision.
        let listed = self.parts.shared.read(|state| {
            let ids: Vec<i64> = state.lessor().iter_after(None).map(Lease::id).collect();
            Ok((ids, state.store().revision()))
        });
        let (ids, revision) = listed.await?;
        if let Some(identity) = &identity {
            self.authorize_lease_list(identity, &ids).await?;
        }
        // Look up each lease separately and without the state's lock, so that keepalives and writes
        // can continue.
        let remaining = |id| (self.parts.shared.leases.remaining(id), id);
        let mut leases: Vec<(Option<Duration>, i64)> = ids.into_iter().map(remaining).collect();
        leases.sort_unstable();
        let leases = leases.into_iter().map(|(_, id)| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: Some(self.header_at(revision)), leases })
    }

    /// Checks that the client may read all keys of these leases. Writes continue between the steps.
    async fn authorize_lease_list(&self, identity: &Identity, ids: &[i64]) -> Result<(), Error> {
        for step in ids.chunks(LEASES_PER_STEP) {
            let allowed = self.parts.shared.read(|state| {
                step.iter()
                    .try_for_each(|id| state.authorize(Some(identity), Access::ReadLease(*id)))
            });
            allowed.await.inspect_err(|error| self.log_denied(error, Some(identity)))?;
            // Let other tasks on this thread run first.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

/// A random lease id like etcd's: positive, 63 bits.
fn random_lease_id() -> Result<i64, Error> {
    let random = getrandom::u64().map_err(|_| Error::Stopped)?;
    Ok(i64::try_from(random >> 1).unwrap_or(i64::MAX).max(1))
}
