//! Routes requests that only the leader can serve, transfers leadership, and detects the loss of the leader.
//!
//! `role` is the published raft state of this member. Its `leader` is 0 while no leader is known.
//! `Error::check_runtime` returns an error where a timer would panic because the caller has no tokio runtime.

use std::time::Duration;

use tokio::time::Instant;

use super::Engine;
use crate::error::Error;
use crate::os::paused_clock;
use crate::pb::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse};
use crate::pb::kvorumpb::Identity;
use crate::peer::Client;
use crate::state::Access;

/// Backoff before a failed call to the leader is retried; etcd's value.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Number of election timeouts without a leader after which the library's watches that require a leader end, as
/// gRPC streams do.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// Time between two warnings while this member has no leader.
const NO_LEADER_WARNING_INTERVAL: Duration = Duration::from_secs(10);

impl Engine {
    /// 0 if there is no leader.
    pub(super) fn leader_id(&self) -> u64 {
        self.shared().published.role.borrow().leader
    }

    pub(super) async fn until_leader_is(&self, is_wanted: impl Fn(u64) -> bool) {
        let mut role = self.shared().published.role.subscribe();
        // The wait cannot fail, because the sender lives as long as the engine.
        let _ = role.wait_for(|role| is_wanted(role.leader)).await;
    }

    /// Repeats a warning while this member has lost its leader, until the future is dropped.
    #[doc(hidden)]
    pub async fn warn_without_leader(self) {
        let mut role = self.parts.shared.published.role.subscribe();
        // Startup has its own warnings until there is a first leader. The wait cannot fail, because the sender
        // lives as long as the engine.
        let _ = role.wait_for(|role| role.has_leader()).await;
        while role.wait_for(|role| !role.has_leader()).await.is_ok() {
            let found = role.wait_for(|role| role.has_leader());
            if tokio::time::timeout(NO_LEADER_WARNING_INTERVAL, found).await.is_err() {
                self.log_unreachable_voters();
            }
        }
    }

    /// Waits until this member has had no leader for [`LEADERLESS_TIMEOUTS`] election timeouts in a row.
    #[doc(hidden)]
    pub async fn leader_lost(self) {
        let timeout = self.limits().election_timeout * LEADERLESS_TIMEOUTS;
        let mut role = self.parts.shared.published.role.subscribe();
        // The sender lives as long as the engine.
        while role.wait_for(|role| !role.has_leader()).await.is_ok() {
            let found = role.wait_for(|role| role.has_leader());
            if tokio::time::timeout(timeout, found).await.is_err() {
                return;
            }
        }
    }

    /// Runs a request on the leader: calls `local` if this member leads, and otherwise `forward` with a client that
    /// acts for `identity`. Waits for a leader and retries after a leader change, up to the request timeout.
    ///
    /// `forward` returns `Err(None)` if the leader did not respond.
    pub(super) async fn run_on_leader<T, Local, Forward>(
        &self,
        identity: Option<&Identity>,
        local: impl Fn() -> Local,
        forward: impl Fn(Client) -> Forward,
    ) -> Result<T, Error>
    where
        Local: Future<Output = Result<T, Error>>,
        Forward: Future<Output = Result<T, Option<Error>>>,
    {
        Error::check_runtime()?;
        let deadline = Instant::now() + self.request_timeout();
        let mut role = self.parts.shared.published.role.subscribe();
        let mut stopped = self.parts.shared.published.stopped.subscribe();
        // By default, a forwarded call moves to a newly elected leader. A test cluster can turn that off.
        let waits_for_leader = !self.parts.shared.policies.abandon_unresponsive_leader;
        // Only such a test cluster sets `unresponsive`. It is a leader whose call ended without a response after more
        // than half an election timeout. Retries go to it until it responds, even if another member is elected.
        let mut unresponsive = None;
        loop {
            let has_stopped = *stopped.borrow();
            // Wait for a leader. The branches are polled in order, so a call that need not wait sets no timer. A
            // stopped member skips the first branch, because its `role` may still name a leader.
            let (leader, term) = tokio::select! {
                biased;
                role = role.wait_for(|role| role.has_leader() || unresponsive.is_some()), if !has_stopped => {
                    role.map(|role| (unresponsive.unwrap_or(role.leader), role.term)).map_err(|_| Error::Stopped)?
                }
                _ = stopped.wait_for(|stopped| *stopped) => return Err(Error::Stopped),
                () = tokio::time::sleep_until(deadline) => return Err(Error::NoLeader),
            };
            let attempt = async {
                if leader == self.member_id() {
                    return local().await;
                }
                // If a user's test has paused tokio's clock, this guard keeps it from jumping to a timeout during the
                // wait.
                let _slow = paused_clock::slow_down();
                let client = self.parts.peers.client_for(leader, identity);
                let began = Instant::now();
                // This future is large. Without the box, local calls would also pay for copying it.
                let answer = Box::pin(forward(client.ok_or(Error::NotLeader)?)).await;
                let is_slow = unresponsive.is_some()
                    || began.elapsed() > self.parts.limits.election_timeout / 2;
                let has_no_response = matches!(answer, Err(None));
                unresponsive = if waits_for_leader && is_slow && has_no_response {
                    Some(leader)
                } else {
                    None
                };
                // A member that does not answer may no longer be the leader. `NotLeader` causes a retry below.
                let answer = answer.map_err(|refused| refused.unwrap_or(Error::NotLeader));
                answer.inspect_err(|error| self.log_denied(error, identity))
            };
            let answer = tokio::select! {
                biased;
                answer = tokio::time::timeout_at(deadline, attempt) => answer,
                // Retry as soon as a new leader is elected: a call to a leader that hangs would fail only when its
                // connection times out.
                Ok(_) = role.wait_for(|now| now.has_leader() && now.term != term),
                    if leader != self.member_id() && !waits_for_leader => continue,
            };
            match answer {
                Err(_) => return Err(Error::Timeout),
                Ok(Err(Error::NotLeader | Error::NoLeader | Error::LeaderChanged)) => {
                    if Instant::now() + RETRY_BACKOFF >= deadline {
                        return Err(Error::Timeout);
                    }
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                // The leader is stopping, but this member is not: retry with the next leader.
                Ok(Err(Error::Stopped)) if leader != self.member_id() => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Ok(answered) => return answered,
            }
        }
    }

    /// Transfers leadership to another voter. Dropping the future does not cancel the transfer.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this member is not the leader; [`Error::BadLeaderTransferee`] if the
    /// target is unknown or a learner; [`Error::LeaderTransferTimeout`].
    pub async fn move_leader(
        &self,
        request: MoveLeaderRequest,
    ) -> Result<MoveLeaderResponse, Error> {
        tokio::task::coop::consume_budget().await;
        self.authorize(Access::Root)?;
        let target = request.target_id;
        if !self.parts.shared.published.role.borrow().is_leader {
            return Err(Error::NotLeader);
        }
        if self.outline().members.get(target).is_none_or(|member| member.is_learner) {
            return Err(Error::BadLeaderTransferee);
        }
        if target != self.member_id() {
            self.checkpoint_leases().await?;
            self.parts.proposer.transfer_leadership_to(target).await?;
        }
        // etcd sends no header either.
        Ok(MoveLeaderResponse::default())
    }

    /// Called before the server stops. If this member is the leader, it commits the remaining TTLs
    /// of the leases and transfers leadership to a suitable voter.
    #[doc(hidden)]
    pub async fn transfer_leadership(&self) {
        // An error means that the member has already stopped.
        let _ = self.checkpoint_leases().await;
        let id = self.member_id();
        let has_other_voter =
            self.member_records().iter().any(|member| member.id != id && !member.is_learner);
        if has_other_voter {
            self.parts.proposer.transfer_leadership().await;
        }
    }

    /// Commits the remaining TTLs of the leases, so that the next leader does not restart them in full. A violated
    /// invariant during this work stops the member.
    async fn checkpoint_leases(&self) -> Result<(), Error> {
        Error::check_runtime()?;
        let shared = &self.parts.shared;
        shared
            .fatal
            .guard_future("leases", shared.leases.checkpoint_before_transfer(&self.parts.proposer))
            .await
    }
}
