//! Lease deadlines, kept by the leader.
//!
//! Leases are replicated, but their deadlines exist only in the leader's memory, and belong to one term
//! ([`deadlines`]). A keepalive extends a deadline without writing to the log, and gets its response after a quorum
//! has confirmed that term ([`unconfirmed`]). When a lease expires, the leader proposes to revoke it, and only the
//! applied proposal ends the lease. Before proposing, the leader confirms that it still leads: it may have been
//! suspended for minutes without noticing (etcd #15247).
//!
//! A client can revoke a lease and grant another one with the same ID at any time. So the leader's decisions are
//! checked again when they are appended ([`append`]), and a keepalive waits for the [`revocations`] of its lease.
//!
//! The *remaining TTL* of a lease is the time until its deadline. For leases that are not renewed, the leader commits
//! it periodically, and before it stops gracefully. So leases expire even if no leader lasts as long as their TTL. As
//! in etcd, a remaining TTL in the log is a *lease checkpoint*, which is unrelated to the checkpoint on disk. The
//! command `LeaseRemainders` carries a batch of them. A checkpoint is *active* from the moment that the leader
//! decides to commit it, until a keepalive *resets* it by committing a checkpoint of 0, which means the full TTL.
//!
//! A new leader *takes over* by giving each existing lease a deadline. A *read barrier* is a ReadIndex request,
//! followed by a wait until this member has applied that index.

mod append;
mod deadlines;
mod resets;
mod revocations;
mod unconfirmed;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, watch};
// The same as std's, except in tests that control time.
use tokio::time::Instant;

use self::deadlines::TermDeadlines;
use self::resets::{Reset, WaitingResets};
use self::revocations::Revocations;
pub(super) use self::unconfirmed::extension;
use self::unconfirmed::{Unconfirmed, is_confirmed_in};
use super::proposer::Proposer;
use super::published::Published;
use crate::error::Error;
use crate::lease::{Expiry, Lessor, Renewal};
use crate::pb::etcdserverpb::LeaseCheckpoint;
use crate::pb::kvorumpb::{LeaseRemainders, command::Request};
use crate::snapshot::state_lock::StateLock;
use crate::state::{LeaseChange, StateMachine};

/// Maximum interval between the checkpoints of a lease that is not renewed; etcd's value.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum lease checkpoints per log entry; etcd's value.
const CHECKPOINTS_PER_ENTRY: usize = 1000;
/// Timeout for the lease checkpoints before a leader transfer or a graceful stop. Under the next leader, the
/// remaining leases restart from their last checkpoint or their full TTL.
const FINAL_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum leases that get a deadline per hold of the lock when this member becomes leader.
const SCHEDULED_PER_STEP: usize = 10_000;

/// Deliberate bugs for the simulator to find.
#[cfg(test)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A member that leads again uses the deadlines of its earlier term until it has taken over.
    StaleDeadlines,
    /// A keepalive is answered without a confirmation of leadership.
    NoConfirmation,
    /// The confirmation of a keepalive may be for a later term than its renewal.
    ConfirmationOfLaterTerm,
    /// A confirmation is reused for half of the leader's election timeout, however long that is.
    UnboundedReuse,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// The lease deadlines. Keepalives, the apply thread (for granted and revoked leases) and the
/// [leader's lease task](super::lease_duty) share one lock and hold it briefly.
pub struct LeaseClock {
    began: Instant,
    /// The runtime whose clock is used on all threads. If a test has paused that clock, threads outside the runtime
    /// would otherwise read a different time.
    runtime: OnceLock<Weak<Handle>>,
    /// How far a test has advanced the clock, in microseconds.
    advanced_micros: AtomicU64,
    deadlines: TermDeadlines,
    /// Locked before `deadlines`, if both are needed.
    revocations: Mutex<Revocations>,
    /// Wakes waiting keepalives: a lease was revoked, or this member finished taking over.
    changed: watch::Sender<()>,
    /// Held while lease checkpoints are in flight, so that a keepalive's reset is committed after them.
    checkpoint_lock: AsyncMutex<()>,
    resets: Mutex<WaitingResets>,
    published: Arc<Published>,
}

impl LeaseClock {
    /// Starts without deadlines. `published` tells whether this member leads.
    pub(crate) fn new(published: Arc<Published>) -> LeaseClock {
        LeaseClock {
            began: Instant::now(),
            runtime: OnceLock::new(),
            advanced_micros: AtomicU64::new(0),
            deadlines: TermDeadlines::new(Arc::clone(&published)),
            revocations: Mutex::default(),
            changed: watch::Sender::new(()),
            checkpoint_lock: AsyncMutex::new(()),
            resets: Mutex::default(),
            published,
        }
    }

    /// Uses the current runtime's clock until the returned handle is dropped. Only a weak reference is stored,
    /// because a handle keeps file descriptors open, which a stopped server must not do.
    pub(super) fn use_this_runtime(&self) -> Arc<Handle> {
        let runtime = Arc::new(Handle::current());
        self.runtime.get_or_init(|| Arc::downgrade(&runtime));
        runtime
    }

    /// The time since this clock was created, plus the time that tests have skipped with `advance`. Deadlines are
    /// measured on this scale.
    pub(super) fn now(&self) -> Duration {
        let advanced = Duration::from_micros(self.advanced_micros.load(Ordering::Relaxed));
        // tokio's `elapsed` reads the clock of the runtime that the thread has entered, and a test may have paused
        // that clock. The guard `_clock` enters the member's runtime, so that the apply thread reads the same time as
        // the tasks.
        let runtime = self.runtime.get().and_then(Weak::upgrade);
        let _clock = runtime.as_deref().map(Handle::enter);
        self.began.elapsed().saturating_add(advanced)
    }

    /// Advances the clock, so that tests need not wait for leases to expire.
    pub fn advance(&self, by: Duration) {
        let micros = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        let add = |advanced: u64| Some(advanced.saturating_add(micros));
        // `fetch_update` cannot fail, because `add` always returns `Some`.
        let _ = self.advanced_micros.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        // The task that revokes expired leases watches the role, so this empty update wakes it.
        self.published.role.send_modify(|_| {});
    }

    /// Whether there are leases that have expired and are not revoked yet.
    pub fn has_expired(&self) -> bool {
        self.deadlines.current().is_some_and(|(_, deadlines)| deadlines.expiry.has_due(self.now()))
    }

    /// Sets the deadlines of granted leases and removes those of revoked leases, if this member leads. Called by
    /// the apply thread before it reports the changes.
    pub(crate) fn apply_changes(&self, changes: &[LeaseChange], lessor: &Lessor) {
        if changes.is_empty() {
            return;
        }
        let Some((_, mut deadlines)) = self.deadlines.current() else { return };
        let now = self.now();
        let mut has_revoked = false;
        for change in changes {
            match *change {
                LeaseChange::Granted(id) => {
                    if let Some(lease) = lessor.get(id) {
                        // A new lease gets no extra time, because no earlier leader can have renewed it.
                        deadlines.expiry.schedule(lease, now, Duration::ZERO);
                    }
                }
                LeaseChange::Revoked(id) => {
                    deadlines.expiry.forget(id);
                    has_revoked = true;
                }
            }
        }
        drop(deadlines);
        if has_revoked {
            self.changed.send_replace(());
        }
    }

    /// The remaining time of a lease, if this member leads.
    pub(crate) fn remaining(&self, id: i64) -> Option<Duration> {
        let (_, deadlines) = self.deadlines.current()?;
        deadlines.expiry.remaining(id, self.now())
    }

    /// Gives every lease a deadline when this member becomes leader in `term`, and then wakes the keepalives that
    /// wait for that.
    ///
    /// A lease with a checkpoint gets the remaining TTL of that checkpoint. Any other lease gets its full TTL plus
    /// `extend`, which covers keepalives that the previous leader may still acknowledge.
    pub(super) async fn take_over(&self, term: u64, state: &StateLock, extend: Duration) {
        self.deadlines.begin(term, Expiry::new(CHECKPOINT_INTERVAL));
        // The leases are scheduled in batches, in ID order, so that the locks are held briefly. `after` is the last
        // ID so far. The apply thread schedules leases that are granted meanwhile, and `schedule` skips those.
        let mut after = None;
        // Returns `true` when all leases are scheduled, or leadership is lost.
        let mut schedule_batch = |state: &StateMachine| {
            let Some(mut deadlines) = self.deadlines.of_term(term) else { return true };
            let now = self.now();
            let mut scheduled = 0;
            for lease in state.lessor().iter_after(after).take(SCHEDULED_PER_STEP) {
                deadlines.expiry.schedule(lease, now, extend);
                after = Some(lease.id());
                scheduled += 1;
            }
            // A batch that is not full has reached the last lease.
            deadlines.is_complete = scheduled < SCHEDULED_PER_STEP;
            deadlines.is_complete
        };
        while !state.read(&mut schedule_batch).await {
            tokio::task::yield_now().await;
        }
        self.changed.send_replace(());
    }

    /// Frees the memory of the deadlines, after this member has stopped leading in their term.
    pub(super) fn free_deadlines(&self) {
        self.deadlines.clear();
    }

    /// The fast path of [`LeaseClock::keep_alive`]: a recently confirmed leader renews an existing lease without
    /// waiting. Returns the TTL in seconds. After `None`, the caller must fall back to `keep_alive`.
    /// `waited` is the time since the renewal arrived, or less.
    pub(crate) fn keep_alive_at_once(
        &self,
        id: i64,
        waited: Duration,
        proposer: &Proposer,
    ) -> Option<i64> {
        // Check before renewing. Otherwise the fallback would renew the lease a second time, and distort the
        // measured interval of the client's keepalives.
        let term = self.published.leading_term()?;
        if !is_confirmed_in(term, waited, proposer)
            || self.revocation_to_await(term, id, proposer).is_some()
        {
            return None;
        }
        match self.try_renew(id)? {
            (term, Renewal::Renewed { ttl_secs }) => {
                Unconfirmed::renewed(term, ttl_secs).confirm_at_once(waited, proposer)
            }
            _ => None,
        }
    }

    /// Handles a keepalive: restarts the lease's time. Returns the TTL in seconds, or 0 if the
    /// lease does not exist.
    ///
    /// An expired lease exists until its revocation is committed. The call waits for that, as etcd
    /// does. It also waits while this member is still taking over, or if another member has already
    /// applied a grant that this one has not. An answer of 0 would tell the client that its keys
    /// are gone while others can still read them.
    ///
    /// # Errors
    /// [`Error::NoLeader`] if this member does not lead, or stops leading before the renewal; [`Error::NotLeader`]
    /// if it stops leading between the renewal and the confirmation; [`Error::Timeout`], [`Error::Stopped`].
    pub(crate) async fn keep_alive(
        &self,
        id: i64,
        waited: Duration,
        proposer: &Proposer,
    ) -> Result<i64, Error> {
        self.renew(id, proposer).await?.confirm(waited, proposer).await
    }

    /// Renews a lease, and retries until it is renewed or known not to exist. The caller must confirm leadership
    /// before the result goes to the client.
    pub(crate) async fn renew(&self, id: i64, proposer: &Proposer) -> Result<Unconfirmed, Error> {
        if let Some(term) = self.published.leading_term()
            && let Some(index) = self.revocation_to_await(term, id, proposer)
        {
            self.wait_until_applied(index, proposer).await?;
        }
        let mut subscription = None;
        let mut is_up_to_date = false;
        loop {
            match self.try_renew(id) {
                Some((term, Renewal::Renewed { ttl_secs })) => {
                    return Ok(Unconfirmed::renewed(term, ttl_secs));
                }
                Some((term, Renewal::NotFound)) if is_up_to_date => {
                    return Ok(Unconfirmed::not_found(term));
                }
                Some((_, Renewal::NotFound)) => {
                    // The grant may be committed but not yet applied here: catch up (ReadIndex), and retry.
                    proposer.read_barrier().await?;
                    is_up_to_date = true;
                }
                // The lease has an active checkpoint, which must be reset before the renewal can succeed.
                Some((term, Renewal::CommitFirst { token })) => {
                    self.reset_remaining_ttl(Reset { term, id, token }, proposer).await?;
                }
                // The keepalive waits for the revocation of the expired lease, or (`None`) for the end of the
                // takeover. The wait fails if this member does not lead.
                Some((_, Renewal::Expired)) | None => match &mut subscription {
                    // Subscribe lazily, because most keepalives never wait. Retry once after subscribing, so that
                    // no change is missed.
                    None => subscription = Some(self.subscribe(proposer)),
                    Some(subscription) => self.wait_for_change(subscription).await?,
                },
            }
        }
    }

    /// The index of a revocation of this lease that must be applied before a renewal. A follower may have acknowledged
    /// it already, and also the grant of another lease with this ID and a shorter TTL.
    fn revocation_to_await(&self, term: u64, id: i64, proposer: &Proposer) -> Option<u64> {
        // Like etcd, a leader without this policy renews leases even if it can commit nothing.
        if !proposer.policies.confirm_lease_renewals {
            return None;
        }
        self.unapplied_revocations(term).last(id)
    }

    /// Renews a lease in the deadlines of the current term, and returns that term with the result. `None` if
    /// this member does not lead, or may have yet to give the lease its deadline.
    fn try_renew(&self, id: i64) -> Option<(u64, Renewal)> {
        let (term, mut deadlines) = self.deadlines.current()?;
        let renewal = deadlines.expiry.renew(id, self.now());
        if renewal == Renewal::NotFound && !deadlines.is_complete {
            return None;
        }
        Some((term, renewal))
    }

    /// Checkpoints the leases that are not being renewed, before this leader transfers leadership or stops. Does
    /// nothing on a follower. Gives up after [`FINAL_CHECKPOINT_TIMEOUT`].
    pub(crate) async fn checkpoint_before_transfer(&self, proposer: &Proposer) {
        if !proposer.policies.checkpoint_lease_ttls {
            return;
        }
        // `exchange` extends the timeout if the election timeout is above its default, as on a slow network.
        let limit = proposer.timeouts().exchange(FINAL_CHECKPOINT_TIMEOUT);
        // After a timeout, the last proposal may still be committed. That is harmless: a keepalive's reset is
        // proposed later, and this proposal is not retried.
        match tokio::time::timeout(limit, self.commit_final_checkpoints(proposer)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(
                    %error,
                    "failed to save the remaining time of leases before transferring leadership; \
                     some may live longer than their TTL. No action is needed"
                )
            }
            Err(_) => tracing::warn!(
                "no time to save the remaining time of all leases before transferring leadership; \
                 some may live longer than their TTL. No action is needed"
            ),
        }
    }

    /// Up to `max` expired leases, if this member still leads in `term`.
    pub(super) fn expired(&self, term: u64, max: usize) -> Vec<i64> {
        let Some(mut deadlines) = self.deadlines.of_term(term) else { return Vec::new() };
        deadlines.expiry.expired(self.now(), max)
    }

    /// Keeps only the leases that still exist and are expired; none if this member no longer leads in `term`.
    pub(super) fn retain_due(&self, term: u64, ids: &mut Vec<i64>) {
        self.retain_valid(term, ids, |expiry, id| expiry.is_due(*id, self.now()));
    }

    /// Commits one batch of the lease checkpoints that are due. Returns whether any were due.
    pub(super) async fn commit_due_checkpoints(&self, term: u64, proposer: &Proposer) -> bool {
        // The lock is held during the proposal, so that a keepalive's reset follows these checkpoints in the log.
        let _checkpoint_guard = self.checkpoint_lock.lock().await;
        let due = match self.deadlines.of_term(term) {
            Some(mut deadlines) => {
                deadlines.expiry.due_checkpoints(self.now(), CHECKPOINTS_PER_ENTRY)
            }
            None => return false,
        };
        if due.is_empty() {
            return false;
        }
        if let Err(error) = commit_checkpoints(term, due, proposer).await {
            tracing::warn!(
                %error,
                "failed to save the remaining time of leases; will retry within minutes"
            );
        }
        true
    }

    /// Checkpoints all leases that are not being renewed, in batches, while this member leads.
    async fn commit_final_checkpoints(&self, proposer: &Proposer) -> Result<(), Error> {
        // The lock is held during the proposals, so that a keepalive's reset follows these checkpoints in the log.
        let _checkpoint_guard = self.checkpoint_lock.lock().await;
        let Some(term) = self.published.leading_term() else { return Ok(()) };
        // The batches go through the leases in ID order. `after` is the last ID of the previous batch.
        let mut after = None;
        loop {
            let remaining_ttls = match self.deadlines.of_term(term) {
                Some(mut deadlines) => {
                    deadlines.expiry.final_checkpoints(self.now(), after, CHECKPOINTS_PER_ENTRY)
                }
                None => return Ok(()),
            };
            let Some((last, _)) = remaining_ttls.last() else { return Ok(()) };
            after = Some(*last);
            commit_checkpoints(term, remaining_ttls, proposer).await?;
        }
    }

    /// Waits until every lease has its deadline, shortly after this member became leader.
    ///
    /// # Errors
    /// [`Error::NoLeader`] when this member does not lead, or stops leading during the call;
    /// [`Error::Timeout`], [`Error::Stopped`].
    pub(crate) async fn wait_for_deadlines(&self, proposer: &Proposer) -> Result<(), Error> {
        let mut subscription = self.subscribe(proposer);
        while !self.deadlines.current().is_some_and(|(_, deadlines)| deadlines.is_complete) {
            self.wait_for_change(&mut subscription).await?;
        }
        Ok(())
    }

    /// Subscribes to changes of the deadlines, until the request timeout.
    fn subscribe(&self, proposer: &Proposer) -> Subscription {
        let deadline = tokio::time::Instant::now() + proposer.request_timeout();
        Subscription { changed: self.changed.subscribe(), deadline }
    }

    /// Waits until a lease is revoked or a takeover ends, unless that has happened since the subscription or its last
    /// wait. Fails if this member does not lead, if it stops, or at the subscription's deadline.
    async fn wait_for_change(&self, subscription: &mut Subscription) -> Result<(), Error> {
        self.wait_while_leading(subscription.changed.changed(), subscription.deadline).await
    }

    /// Waits until the entry at `index` is applied. Fails like [`LeaseClock::wait_for_change`].
    async fn wait_until_applied(&self, index: u64, proposer: &Proposer) -> Result<(), Error> {
        let deadline = Instant::now() + proposer.request_timeout();
        let mut applied = self.published.applied.subscribe();
        let reached = async { applied.wait_for(|applied| *applied >= index).await.map(drop) };
        self.wait_while_leading(reached, deadline).await
    }

    async fn wait_while_leading(
        &self,
        event: impl Future<Output = Result<(), watch::error::RecvError>>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut role = self.published.role.subscribe();
        let mut stopped = self.published.stopped.subscribe();
        tokio::select! {
            biased;
            seen = event => seen.map_err(|_| Error::Stopped),
            _ = role.wait_for(|role| !role.is_leader) => Err(Error::NoLeader),
            _ = stopped.wait_for(|stopped| *stopped) => Err(Error::Stopped),
            () = tokio::time::sleep_until(deadline) => Err(Error::Timeout),
        }
    }
}

/// Commits lease checkpoints in one log entry. `remaining_ttls` has pairs of lease ID and seconds, as measured by the
/// leader of `term`.
async fn commit_checkpoints(
    term: u64,
    remaining_ttls: Vec<(i64, i64)>,
    proposer: &Proposer,
) -> Result<(), Error> {
    let checkpoints = remaining_ttls
        .into_iter()
        .map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl })
        .collect();
    // The state machine ignores this command if its entry has another term than `term`, because a later leader may
    // have renewed the leases.
    proposer.propose(Request::LeaseRemainders(LeaseRemainders { term, checkpoints })).await?;
    Ok(())
}

/// A subscription to changes of the deadlines.
struct Subscription {
    changed: watch::Receiver<()>,
    deadline: tokio::time::Instant,
}

#[cfg(test)]
mod tests;
