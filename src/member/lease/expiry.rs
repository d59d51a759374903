//! The leader's part: lease deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::Lease;
use crate::invariant::{Must as _, invariant};

/// Time after which an expired lease is reported again, in case its revocation was lost.
pub(super) const REVOKE_RETRY: Duration = Duration::from_secs(3);

/// Grace period for a late keepalive. The next keepalive is expected after a third of the TTL, or
/// after the interval between the last two keepalives if that is longer. A lease whose keepalive is
/// later than this counts as abandoned.
const LATE_KEEPALIVE: Duration = Duration::from_secs(1);

/// If a new leader starts from a committed remaining TTL, it commits the next one after the TTL
/// divided by this number.
const TAKEN_OVER_PART: u32 = 12;

const HAS_DEADLINE: &str = "a scheduled lease has a deadline";

/// The result of a keepalive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The lease was renewed: its whole TTL starts now.
    Renewed {
        /// The TTL granted, in seconds.
        ttl_secs: i64,
    },
    /// Commit a remaining TTL of 0 for this lease, then call [`Expiry::renewal_committed`] and
    /// renew again. Nothing was changed yet.
    ///
    /// The log contains, or will soon contain, a shorter remaining TTL that a later leader would
    /// use. It must be cancelled before the client is told that the lease has its whole TTL.
    CommitFirst {
        /// Identifies the remaining TTL to cancel.
        token: u64,
    },
    /// The deadline has passed and the revocation is in progress. Answer the client only after the
    /// revocation is committed: until then the lease may still exist.
    Expired,
    /// The lease does not exist.
    NotFound,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    ttl_secs: i64,
    deadline: Duration,
    /// When to report the lease as expired: first the deadline, then the next retry.
    report_at: Duration,
    /// When the current period began: at the grant, at the last keepalive, or when this member
    /// became leader.
    since: Duration,
    /// Whether the current period began with a keepalive.
    renewed: bool,
    /// Length of the previous period; zero if it did not end with a keepalive.
    interval: Duration,
    /// When to commit the next remaining TTL, if at all.
    checkpoint_at: Option<Duration>,
    /// The token of the last remaining TTL that was committed or returned to the caller for
    /// committing; 0 for none.
    remainder: u64,
    /// The token of the last remaining TTL that is known to be cancelled. If it equals `remainder`,
    /// the log contains no remaining TTL for this lease.
    taken_back: u64,
}

impl Entry {
    /// Whether the log contains, or will soon contain, a remaining TTL for this lease.
    fn has_active_checkpoint(&self) -> bool {
        self.remainder > self.taken_back
    }

    /// Maximum time to wait for the next keepalive before the lease counts as abandoned.
    fn renewal_timeout(&self) -> Duration {
        (secs(self.ttl_secs) / 3).max(self.interval) + LATE_KEEPALIVE
    }

    /// The remaining TTL at `now`, in seconds, rounded up. At least 1, because 0 means the whole
    /// TTL. `None` during the first second of the current period: a new leader would gain nothing
    /// from it.
    fn remainder_secs(&self, now: Duration) -> Option<i64> {
        let is_less = now.saturating_sub(self.since) >= Duration::from_secs(1);
        is_less.then(|| {
            let left = secs_rounded_up(self.deadline.saturating_sub(now)).max(1);
            i64::try_from(left).unwrap_or(i64::MAX)
        })
    }
}

/// The deadlines of all leases, for one term of a leader.
///
/// While nobody renews a lease, the leader commits its remaining TTL (etcd: lease checkpoint), so
/// that a leader change does not restart the whole TTL:
///
/// ```text
///   granted or renewed         1 s after the next keepalive was expected
///   from a committed value     after a twelfth of the TTL
///   then                       each time the elapsed time has doubled
/// ```
///
/// The wait is never longer than `checkpoint_interval`. So leases that are kept alive cost no
/// writes, unless their keepalive interval is longer than `checkpoint_interval`. If a leader
/// crashes, the next leader counts at least half of the time that had elapsed. The times are
/// rounded up to a fifth of the wait, so that many leases share a log entry. [`Expiry::final_checkpoints`]
/// commits the rest when a leader stops in an orderly way.
///
/// Each operation takes O(log n). [`Expiry::expired`] and [`Expiry::due_checkpoints`] take O(log n)
/// for each lease that they return or skip, at most `max` leases.
///
/// Unlike etcd, kvorum does not spread out deadlines that coincide after an election. Instead, it
/// reports the oldest first, at most `max` at a time, and one log entry revokes many leases. So
/// even a large number of expired leases is processed in batches.
#[derive(Debug)]
pub(crate) struct Expiry {
    checkpoint_interval: Duration,
    /// The last token issued.
    token: u64,
    pub(super) entries: BTreeMap<i64, Entry>,
    by_report: BTreeSet<(Duration, i64)>,
    by_checkpoint: BTreeSet<(Duration, i64)>,
}

impl Expiry {
    /// Starts without deadlines. The new leader then calls [`Expiry::schedule`] for every lease, in as many steps
    /// as it likes. Until then, a lease cannot be renewed and does not expire.
    ///
    /// `checkpoint_interval` is the longest time between two remaining TTLs of a lease that
    /// [`Expiry::due_checkpoints`] reports. Zero disables them.
    pub(crate) fn new(checkpoint_interval: Duration) -> Expiry {
        Expiry {
            checkpoint_interval,
            token: 0,
            entries: BTreeMap::new(),
            by_report: BTreeSet::new(),
            by_checkpoint: BTreeSet::new(),
        }
    }

    /// Sets the first deadline of a lease: after the committed remaining TTL, or else after the
    /// whole TTL plus `extend`. Call it for a newly granted lease (with `extend` zero) and for
    /// every lease after becoming leader. Does nothing if the lease already has a deadline.
    ///
    /// `extend` covers keepalives that the previous leader may still answer. The previous leader
    /// answers none for a lease with a committed remaining TTL, because it would have to cancel
    /// that first. So `extend` is not added to a remaining TTL; otherwise a lease would never end
    /// if leaders changed often enough.
    pub(crate) fn schedule(&mut self, lease: &Lease, now: Duration, extend: Duration) {
        if self.entries.contains_key(&lease.id()) {
            return;
        }
        let remaining = lease.remaining_ttl_secs();
        let ttl = secs(lease.ttl_secs());
        let left = if remaining > 0 { secs(remaining) } else { ttl.saturating_add(extend) };
        let deadline = now.saturating_add(left);
        let mut entry = Entry {
            ttl_secs: lease.ttl_secs(),
            deadline,
            report_at: deadline,
            since: now,
            renewed: false,
            interval: Duration::ZERO,
            checkpoint_at: None,
            remainder: if remaining > 0 { self.next_token() } else { 0 },
            taken_back: 0,
        };
        let wait = if remaining > 0 { ttl / TAKEN_OVER_PART } else { entry.renewal_timeout() };
        entry.checkpoint_at = self.next_checkpoint(now, wait, deadline);
        self.insert(lease.id(), entry);
    }

    /// Records that a remaining TTL of 0 was committed for this lease, after
    /// [`Renewal::CommitFirst`] returned `token`. Remaining TTLs issued after `token` still count.
    pub(crate) fn renewal_committed(&mut self, id: i64, token: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.taken_back = entry.taken_back.max(token);
        }
    }

    /// Whether the remaining TTL with this token has yet to be cancelled.
    pub(crate) fn needs_reset(&self, id: i64, token: u64) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.taken_back < token)
    }

    /// Removes the deadline of a revoked lease.
    pub(crate) fn forget(&mut self, id: i64) {
        let old = self.entries.remove(&id);
        self.requeue(id, old, None);
    }

    /// Handles a keepalive: moves the deadline to the whole TTL from now. A later deadline stays as
    /// it is. That occurs after a leader change, when [`Expiry::schedule`] has added `extend` for
    /// clients to which the previous leader promised that much.
    pub(crate) fn renew(&mut self, id: i64, now: Duration) -> Renewal {
        let Some(mut entry) = self.entries.get(&id).copied() else { return Renewal::NotFound };
        if entry.deadline <= now {
            return Renewal::Expired;
        }
        if entry.has_active_checkpoint() {
            return Renewal::CommitFirst { token: entry.remainder };
        }
        let ttl_secs = entry.ttl_secs;
        entry.deadline = entry.deadline.max(now.saturating_add(secs(ttl_secs)));
        entry.report_at = entry.deadline;
        entry.interval = now.saturating_sub(entry.since);
        entry.since = now;
        entry.renewed = true;
        entry.checkpoint_at = self.next_checkpoint(now, entry.renewal_timeout(), entry.deadline);
        self.insert(id, entry);
        Renewal::Renewed { ttl_secs }
    }

    /// The time until a lease expires; zero if it has expired. `None` if the lease does not exist.
    pub(crate) fn remaining(&self, id: i64, now: Duration) -> Option<Duration> {
        self.entries.get(&id).map(|entry| entry.deadline.saturating_sub(now))
    }

    /// Whether the lease exists and has expired.
    pub(crate) fn is_due(&self, id: i64, now: Duration) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.deadline <= now)
    }

    /// Whether this remaining TTL can be committed without ending the lease early: it reaches the deadline, and the
    /// next keepalive will cancel it.
    pub(crate) fn allows_checkpoint(&self, id: i64, remaining_secs: i64, now: Duration) -> bool {
        self.entries.get(&id).is_some_and(|entry| {
            entry.has_active_checkpoint()
                && entry.deadline <= now.saturating_add(secs(remaining_secs))
        })
    }

    /// Whether any lease has expired, reported or not.
    pub(crate) fn has_due(&self, now: Duration) -> bool {
        self.entries.values().any(|entry| entry.deadline <= now)
    }

    /// Returns up to `max` expired leases, longest overdue first. Each is reported again after
    /// [`REVOKE_RETRY`] unless [`Expiry::forget`] was called for it.
    pub(crate) fn expired(&mut self, now: Duration, max: usize) -> Vec<i64> {
        let due: Vec<i64> =
            self.by_report.range(..=(now, i64::MAX)).take(max).map(|(_, id)| *id).collect();
        for id in &due {
            let mut entry = *self.entries.get(id).must(HAS_DEADLINE);
            entry.report_at = now.saturating_add(REVOKE_RETRY);
            self.insert(*id, entry);
        }
        due
    }

    /// Returns up to `max` leases whose remaining TTL should be committed, with that TTL in
    /// seconds, rounded up. From now on, a keepalive for them returns [`Renewal::CommitFirst`].
    /// Propose both in the order in which they were requested: the last one in the log takes
    /// effect.
    pub(crate) fn due_checkpoints(&mut self, now: Duration, max: usize) -> Vec<(i64, i64)> {
        let due: Vec<i64> =
            self.by_checkpoint.range(..=(now, i64::MAX)).take(max).map(|(_, id)| *id).collect();
        let mut remainders = Vec::with_capacity(due.len());
        for id in due {
            let mut entry = *self.entries.get(&id).must(HAS_DEADLINE);
            let wait = now.saturating_sub(entry.since);
            entry.checkpoint_at = self.next_checkpoint(now, wait, entry.deadline);
            self.insert(id, entry);
            // An expired lease needs no remaining TTL: its revocation is about to be committed.
            if entry.deadline > now {
                remainders.extend(self.hand_out_remainder(id, now));
            }
        }
        remainders
    }

    /// Call this before this member transfers leadership or stops. Returns what
    /// [`Expiry::due_checkpoints`] would return if all leases were due, for up to `max` leases with
    /// ids above `after`, ascending. It skips leases with a recent keepalive whose next keepalive
    /// is expected: the next leader gives them the whole TTL, and their next keepalive costs no
    /// write.
    pub(crate) fn final_checkpoints(
        &mut self,
        now: Duration,
        after: Option<i64>,
        max: usize,
    ) -> Vec<(i64, i64)> {
        let is_abandoned = |entry: &Entry| {
            !entry.renewed || now >= entry.since.saturating_add(entry.renewal_timeout())
        };
        let later = self.entries.range((after.map_or(Unbounded, Excluded), Unbounded));
        let ids: Vec<i64> = later
            .filter(|(_, entry)| is_abandoned(entry) && entry.remainder_secs(now).is_some())
            .map(|(id, _)| *id)
            .take(max)
            .collect();
        ids.into_iter().filter_map(|id| self.hand_out_remainder(id, now)).collect()
    }

    /// From now on, a keepalive must first cancel the remaining TTL that the caller is about to
    /// commit.
    fn hand_out_remainder(&mut self, id: i64, now: Duration) -> Option<(i64, i64)> {
        let token = self.next_token();
        let entry = self.entries.get_mut(&id).must(HAS_DEADLINE);
        let remaining_secs = entry.remainder_secs(now)?;
        entry.remainder = token;
        Some((id, remaining_secs))
    }

    fn next_token(&mut self) -> u64 {
        self.token = self.token.saturating_add(1);
        self.token
    }

    /// When to commit the remaining TTL of a lease: `wait` from now, or slightly later, together
    /// with other leases. `None` if the lease expires before that.
    fn next_checkpoint(
        &self,
        now: Duration,
        wait: Duration,
        deadline: Duration,
    ) -> Option<Duration> {
        let interval = self.checkpoint_interval;
        let wait = wait.min(interval);
        let together_secs = (wait.as_secs() / 5).max(1);
        let at_secs = secs_rounded_up(now.saturating_add(wait)).div_ceil(together_secs);
        let at = Duration::from_secs(at_secs.saturating_mul(together_secs));
        (!interval.is_zero() && at < deadline).then_some(at)
    }

    /// Adds or replaces the entry of a lease.
    fn insert(&mut self, id: i64, entry: Entry) {
        let old = self.entries.insert(id, entry);
        self.requeue(id, old, Some(entry));
    }

    /// Updates the queues in which the time of a lease has changed.
    fn requeue(&mut self, id: i64, old: Option<Entry>, new: Option<Entry>) {
        let reports = [old, new].map(|entry| Some(entry?.report_at));
        let checkpoints = [old, new].map(|entry| entry?.checkpoint_at);
        for (name, queue, [from, to]) in [
            ("deadlines", &mut self.by_report, reports),
            ("checkpoints", &mut self.by_checkpoint, checkpoints),
        ] {
            if from != to {
                let was_queued = from.is_none_or(|at| queue.remove(&(at, id)));
                invariant!(was_queued, "lease {id:x} is in the queue of {name}");
                queue.extend(to.map(|at| (at, id)));
            }
        }
    }
}

/// Converts seconds to a duration; negative values become zero.
fn secs(secs: i64) -> Duration {
    Duration::from_secs(u64::try_from(secs).unwrap_or(0))
}

fn secs_rounded_up(duration: Duration) -> u64 {
    duration.as_secs().saturating_add(u64::from(duration.subsec_nanos() > 0))
}
