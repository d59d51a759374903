//! The leader's lease task: revokes expired leases, and commits the remaining TTLs of leases that
//! nobody renews.

use std::sync::Arc;
use std::time::Duration;

use super::leases::extension;
use super::proposer::Proposer;
use super::shared::MemberHandles;
use crate::error::Error;
use crate::pb::kvorumpb::{LeaseExpire, command::Request};

/// Interval at which the leader checks for expired leases. etcd uses 500 ms.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum leases revoked by one log entry. Deleting a lease's keys takes one revision per lease.
const EXPIRED_PER_ENTRY: usize = 500;
/// Minimum interval between two lease checkpoints (log entries with remaining TTLs). Leases that become due in
/// between wait, and the longest overdue are written first.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
thread_local! {
    /// A deliberate bug for the simulator to find: the leader revokes leases without confirming
    /// that it still leads.
    pub(crate) static EXPIRES_WITHOUT_READ_BARRIER: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// See the module documentation.
pub struct LeaseDuty {
    /// Provides the deadlines, the leases, and whether this member leads.
    pub shared: MemberHandles,
    /// Proposes the revocations.
    pub proposer: Arc<Proposer>,
    /// Determines the [`extension`] of each lease when this member becomes leader.
    pub election_timeout: Duration,
}

impl LeaseDuty {
    /// Runs until the future is dropped. When this member becomes leader, the task gives each lease a deadline. While
    /// the member leads, the task revokes expired leases and commits remaining TTLs (*lease checkpoints*).
    pub async fn run(self) {
        // While this guard lives, lease deadlines use the clock of this task's tokio runtime, which a test may pause.
        let _runtime = self.shared.leases.use_this_runtime();
        // This is the term for which the deadlines are set up, or `None` while there are no deadlines.
        let mut led_term = None;
        let mut ticks = tokio::time::interval(EXPIRY_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut next_checkpoint = Duration::ZERO;
        let mut role_changes = self.shared.published.role.subscribe();
        // The member may lead already. Even the first tick does not come while a test has stopped the clock.
        role_changes.mark_changed();
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                changed = role_changes.changed() => if changed.is_err() { return },
            }
            let role = *role_changes.borrow_and_update();
            // Deadlines belong to one term of leadership.
            if led_term.is_some_and(|term| term != role.term || !role.is_leader) {
                self.shared.leases.free_deadlines();
                led_term = None;
            }
            if !role.is_leader {
                continue;
            }
            if led_term.is_none() {
                // Until everything committed by earlier leaders is applied, there may be leases
                // and remaining TTLs that this member does not know.
                if self.proposer.read_barrier().await.is_err() {
                    continue;
                }
                let MemberHandles { leases, state, .. } = &self.shared;
                let extend = extension(self.election_timeout, &self.proposer.policies);
                leases.take_over(role.term, state, extend).await;
                led_term = Some(role.term);
            }
            self.expire(role.term).await;
            let leases = &self.shared.leases;
            // `commit_due_checkpoints` commits one batch, and returns whether any were due.
            // Only then does the interval restart.
            if leases.now() >= next_checkpoint
                && self.proposer.policies.checkpoint_lease_ttls
                && leases.commit_due_checkpoints(role.term, &self.proposer).await
            {
                next_checkpoint = leases.now().saturating_add(CHECKPOINT_INTERVAL);
            }
        }
    }

    /// Revokes the expired leases, with one log entry per batch. Does nothing unless this member leads in `term`.
    pub(super) async fn expire(&self, term: u64) {
        loop {
            let ids = self.shared.leases.expired(term, EXPIRED_PER_ENTRY);
            if ids.is_empty() {
                return;
            }
            let count = ids.len();
            // After an error, the next check reports the leases again, unless the command was applied after all.
            if let Err(error) = self.revoke(term, ids).await {
                tracing::warn!(
                    %error,
                    count,
                    "failed to revoke expired leases; will retry. Check that a majority of the \
                     members is running"
                );
                return;
            }
            // Only a full batch can have left expired leases behind.
            if count < EXPIRED_PER_ENTRY {
                return;
            }
        }
    }

    /// Revokes these leases, if this member still leads.
    async fn revoke(&self, term: u64, mut ids: Vec<i64>) -> Result<(), Error> {
        #[cfg(test)]
        let skips_read_barrier = EXPIRES_WITHOUT_READ_BARRIER.get();
        #[cfg(not(test))]
        let skips_read_barrier = false;
        // A deposed leader has stale deadlines, so contact a quorum first.
        if !skips_read_barrier {
            self.proposer.read_barrier().await?;
        }
        // The barrier also succeeds through a new leader, and clients may have revoked leases in the meantime.
        self.shared.leases.retain_due(term, &mut ids);
        if ids.is_empty() {
            return Ok(());
        }
        let count = ids.len() as u64;
        // If leadership is lost after the barrier, the state machine ignores the command in an entry of a later term.
        self.proposer.propose(Request::LeaseExpire(LeaseExpire { term, ids })).await?;
        self.shared.metrics.debugging_server_lease_expired_total.inc_by(count);
        Ok(())
    }
}
