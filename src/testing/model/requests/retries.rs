//! Whether a client retries the requests that a lost member has got. It may lose a few when a member fails. Afterwards
//! it must avoid that member, or retry each request at another one.
//!
//! | State of a request | Event | Next state |
//! |---|---|---|
//! | open | it ends at a lost member without a useful answer | failed |
//! | open at a lost member, or failed | the same request succeeds at a working member | retried, and forgotten |
//! | open at a lost member | a write with a similar key succeeds at a working member | perhaps retried |
//! | failed | a write with a similar key follows at once, and succeeds | perhaps retried |
//! | open | it ends in any other way | forgotten |
//! | failed | [`RETRY_TIME`] passes | lost |

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::actions::method::Method;
use crate::model::context::Context;
use crate::model::symptom::Symptom;
use crate::trace::RequestGroup;
use crate::trace::seen::{CallError, Request, stem};

/// The most open and the most failed requests that are followed.
const REQUESTS_MAX: usize = 10_000;
/// A request that is not repeated within this time is lost.
const RETRY_TIME: Duration = Duration::from_secs(3);
/// A client that goes on losing requests is expected to lose the next one within this time, or among its next few.
const NEXT_LOSS_TIME: Duration = Duration::from_secs(1);
/// A client that has repeated this many requests is expected to repeat the next ones too.
const RETRIES_MIN: u32 = 3;
/// After this many successes in a row, a client that uses the members in turn has left out the lost one.
pub(super) const SUCCESSES_MIN: u32 = 4;
/// A request that is sent within this time after the faults belongs to the recovery, and so does its retry.
const RECOVERY_WINDOW: Duration = Duration::from_secs(2);
/// A retry with another key is looked for among this many of the last failed requests.
const RECENT_FAILURES_MAX: usize = 100;
/// A write with another value or key can repeat a failed one if it follows within this time, or within half of the usual interval.
const IMMEDIATE_RETRY_TIME: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Default)]
pub(super) struct Retries {
    /// By their numbers.
    open: BTreeMap<u64, OpenRequest>,
    failed: BTreeMap<RetryKey, FailedRequests>,
    /// The keys of the last entries of `failed`, the newest first.
    recent_failures: VecDeque<RetryKey>,
    /// The failed writes that it has perhaps repeated with other keys.
    replaced: Option<FailedRequests>,
    /// When the first request was sent that a lost member has not answered.
    first_unanswered: Option<Duration>,
    /// How many requests it has repeated.
    retry_count: u32,
    /// The successes since a request last failed at a lost member.
    successes_in_a_row: u32,
    last_repair: Duration,
}

#[derive(Debug, Clone)]
struct OpenRequest {
    sent: Duration,
    member: usize,
    request: Arc<Request>,
    /// A member that hangs does not see that a client has given up. So a later write with a similar key may be a retry.
    is_perhaps_repeated: bool,
}

/// Whether the end of a request shows that its client repeats what a lost member has got.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Retry {
    Shown,
    NotShown,
}

/// What a retry has in common with the first request: the method and the first key.
type RetryKey = (Method, Bytes);

/// The requests with one [`RetryKey`] that have failed at a lost member.
#[derive(Debug, Clone)]
struct FailedRequests {
    first: Duration,
    last: Duration,
    count: u32,
    /// The member and the text of the first one.
    member: usize,
    example: String,
    /// The [`put_checksum`] of the last one.
    checksum: Option<u32>,
}

fn retry_key(request: &Request) -> RetryKey {
    (request.method, request.key().map(|key| Bytes::copy_from_slice(key)).unwrap_or_default())
}

/// Tells apart the puts of one key with different values.
fn put_checksum(request: &Request) -> Option<u32> {
    if request.method == Method::Put { Some(request.checksum) } else { None }
}

/// Whether a write can be the retry of a request with this key, under a new ID.
fn may_replace(write: &Request, (method, key): &RetryKey) -> bool {
    let Some(new_key) = write.key() else { return false };
    write.is_write && write.method == *method && new_key != key && stem(new_key) == stem(key)
}

/// The time after a failure in which a similar request is a retry, and not the next regular one.
fn immediate_retry_time(context: Context<'_>, request: &Request) -> Duration {
    let mut narrowest_first = RequestGroup::of(request).into_iter().rev();
    match narrowest_first.find_map(|group| context.profile.interval(&group)) {
        Some(interval) => interval / 2,
        None => IMMEDIATE_RETRY_TIME,
    }
}

fn waits_for_lock(request: &Request) -> bool {
    matches!(request.method, Method::Lock | Method::Campaign)
}

impl Retries {
    pub(super) fn note_sent(&mut self, now: Duration, member: usize, request: &Arc<Request>) {
        if self.open.len() < REQUESTS_MAX {
            let request = Arc::clone(request);
            let open = OpenRequest { sent: now, member, request, is_perhaps_repeated: false };
            self.open.insert(open.request.number, open);
        }
    }

    /// Notes the end of a request that was `sent` at this time.
    pub(super) fn note_end(
        &mut self,
        context: Context<'_>,
        member: usize,
        request: &Request,
        sent: Duration,
        error: Option<&CallError>,
    ) -> Retry {
        let was_open = self.open.remove(&request.number).is_some();
        if context.faults.is_lost(member) {
            let is_stale_read = request.is_serializable && !request.is_write;
            if was_open && (error.is_some() || is_stale_read) {
                self.first_unanswered.get_or_insert(sent);
                self.note_failure(context.now, member, request);
            }
        } else if error.is_none() {
            return self.note_success(context, request, sent);
        } else if !context.faults.is_after_faults(sent) && !waits_for_lock(request) {
            // The election has made it fail, so the client could not recover before now.
            self.last_repair = context.now;
        }
        Retry::NotShown
    }

    fn note_failure(&mut self, now: Duration, member: usize, request: &Request) {
        self.successes_in_a_row = 0;
        if self.failed.len() >= REQUESTS_MAX {
            self.failed.pop_first();
        }
        self.recent_failures.truncate(RECENT_FAILURES_MAX - 1);
        self.recent_failures.push_front(retry_key(request));
        let failed = self.failed.entry(retry_key(request)).or_insert_with(|| FailedRequests {
            first: now,
            last: now,
            count: 0,
            member,
            example: request.to_string(),
            checksum: None,
        });
        failed.last = now;
        failed.count += 1;
        failed.checksum = put_checksum(request);
    }

    fn note_success(&mut self, context: Context<'_>, request: &Request, sent: Duration) -> Retry {
        self.successes_in_a_row = self.successes_in_a_row.saturating_add(1);
        if context.faults.lost_members.is_empty() && self.failed.is_empty() {
            return Retry::NotShown;
        }
        let at_lost = self.open.values().find(|open| context.faults.is_lost(open.member));
        if let Some(open) = at_lost {
            self.first_unanswered.get_or_insert(open.sent);
        }
        let repeats_open = self.remove_repeated_open(context, request);
        let repeats_failed = self.remove_repeated_failed(context, request, sent);
        if !repeats_open && !repeats_failed {
            let replaces_open = self.mark_replaced_open(context, request);
            let replaces_failed = self.remove_replaced_failed(context, request, sent);
            // One failed write that is followed by a similar one is no sign of a retry yet. Several are.
            let is_perhaps_retry =
                replaces_open || (replaces_failed && self.has_replaced_several());
            if !is_perhaps_retry {
                return Retry::NotShown;
            }
        }
        // Later retries are the normal work of a client that uses the members in turn.
        if self.retry_count == 0 && self.has_met_fault_at_once(context) {
            self.last_repair = context.now;
        }
        self.retry_count = self.retry_count.saturating_add(1);
        Retry::Shown
    }

    /// Otherwise the client has worked until its requests came to the lost member in turn.
    fn has_met_fault_at_once(&self, context: Context<'_>) -> bool {
        let end_of_faults = context.faults.works_since.unwrap_or(context.now);
        self.first_unanswered.is_some_and(|sent| sent < end_of_faults + RECOVERY_WINDOW)
    }

    /// Marks a write that waits at a lost member, and that this one may replace. Returns whether there was one.
    fn mark_replaced_open(&mut self, context: Context<'_>, request: &Request) -> bool {
        for open in self.open.values_mut() {
            if context.faults.is_lost(open.member)
                && !open.is_perhaps_repeated
                && may_replace(request, &retry_key(&open.request))
            {
                open.is_perhaps_repeated = true;
                return true;
            }
        }
        false
    }

    /// Moves a failed write that this one may replace to `replaced`. Returns whether there was one.
    fn remove_replaced_failed(
        &mut self,
        context: Context<'_>,
        request: &Request,
        sent: Duration,
    ) -> bool {
        let Some(key) = self.recent_failures.iter().find(|key| may_replace(request, key)) else {
            return false;
        };
        let Entry::Occupied(failed) = self.failed.entry(key.clone()) else { return false };
        if sent >= failed.get().last + immediate_retry_time(context, request) {
            return false;
        }
        let failed = failed.remove();
        match &mut self.replaced {
            Some(replaced) => {
                replaced.last = failed.last;
                replaced.count += failed.count;
            }
            None => self.replaced = Some(failed),
        }
        true
    }

    fn has_replaced_several(&self) -> bool {
        self.replaced.as_ref().is_some_and(|replaced| replaced.count > 1)
    }

    /// Forgets the same request if it still waits at a lost member. Returns whether there was one.
    fn remove_repeated_open(&mut self, context: Context<'_>, request: &Request) -> bool {
        let identity = (retry_key(request), put_checksum(request));
        let before = self.open.len();
        self.open.retain(|_, open| {
            !context.faults.is_lost(open.member)
                || (retry_key(&open.request), put_checksum(&open.request)) != identity
        });
        self.open.len() < before
    }

    /// Forgets the failed requests that this one repeats. Returns whether there were any.
    fn remove_repeated_failed(
        &mut self,
        context: Context<'_>,
        request: &Request,
        sent: Duration,
    ) -> bool {
        let key = retry_key(request);
        let Some(failed) = self.failed.get(&key) else { return false };
        let immediate = immediate_retry_time(context, request);
        let is_retry = failed.checksum == put_checksum(request) || sent < failed.last + immediate;
        if is_retry {
            self.failed.remove(&key);
        }
        is_retry
    }

    /// When the client last lost a request, or first repeated one.
    pub(super) fn last_repair(&self, now: Duration) -> Duration {
        self.last_repair.max(self.last_loss(now))
    }

    /// A request that has waited at a lost member since before this time, with the time at which it was sent.
    pub(super) fn waiting(
        &self,
        context: Context<'_>,
        before: Duration,
    ) -> Option<(Duration, Symptom)> {
        let mut at_lost = self.unanswered().filter(|open| context.faults.is_lost(open.member));
        let open =
            at_lost.find(|open| open.sent < before && open.sent + RETRY_TIME < context.now)?;
        let example = open.request.to_string();
        Some((open.sent, Symptom::Requests { example, member: open.member, waits: true }))
    }

    /// Requests that keep failing at a lost member after this time, with the time of the last one.
    pub(super) fn failing(&self, now: Duration, after: Duration) -> Option<(Duration, Symptom)> {
        let newest = self.lost(now).max_by_key(|lost| lost.last)?;
        if newest.last <= after {
            return None;
        }
        // Any client can lose the one request that finds out about the member.
        if self.lost(now).map(|lost| lost.count).sum::<u32>() == 1 {
            return None;
        }
        // The client now avoids the member.
        if self.successes_in_a_row >= SUCCESSES_MIN
            && newest.last + RETRY_TIME + NEXT_LOSS_TIME <= now
        {
            return None;
        }
        let example = newest.example.clone();
        Some((newest.last, Symptom::Requests { example, member: newest.member, waits: false }))
    }

    /// Writes at a lost member that were perhaps repeated with other keys, with the time of the first one. Those that have
    /// failed count only if that goes on after this time.
    pub(super) fn perhaps_lost_write(
        &self,
        context: Context<'_>,
        after: Duration,
    ) -> Option<(Duration, Symptom)> {
        let mut at_lost = self.open.values().filter(|open| context.faults.is_lost(open.member));
        if let Some(open) = at_lost.find(|open| open.is_perhaps_repeated) {
            let example = open.request.to_string();
            return Some((open.sent, Symptom::WritePerhapsLost { example, member: open.member }));
        }
        let FailedRequests { first, last, member, example, .. } = self.replaced.clone()?;
        if last <= after || !self.has_replaced_several() {
            return None;
        }
        Some((first, Symptom::WritePerhapsLost { example, member }))
    }

    /// The open requests that nothing has replaced.
    fn unanswered(&self) -> impl Iterator<Item = &OpenRequest> {
        self.open.values().filter(|open| !open.is_perhaps_repeated)
    }

    fn lost(&self, now: Duration) -> impl Iterator<Item = &FailedRequests> {
        self.failed.values().filter(move |failed| failed.first + RETRY_TIME <= now)
    }

    fn last_loss(&self, now: Duration) -> Duration {
        self.lost(now).map(|lost| lost.last).max().unwrap_or_default()
    }

    /// Whether a request is under way whose result can still show a problem.
    pub(super) fn has_undecided(&self, context: Context<'_>) -> bool {
        let Context { faults, now, .. } = context;
        for open in self.unanswered().filter(|open| !faults.is_after_faults(open.sent)) {
            // A request for a lock may wait for any time at a working member.
            if faults.is_lost(open.member) || !waits_for_lock(&open.request) {
                return true;
            }
        }
        // A client that uses the members in turn always has such requests, and has shown that it repeats them.
        if self.retry_count >= RETRIES_MIN && self.last_loss(now) + 2 * RETRY_TIME < now {
            return false;
        }
        let may_be_retried = self.failed.values().any(|failed| now < failed.first + RETRY_TIME);
        may_be_retried || self.unanswered().any(|open| faults.is_lost(open.member))
    }

    pub(super) fn forget_faults(&mut self) {
        self.retry_count = 0;
        self.failed.clear();
        self.replaced = None;
        self.first_unanswered = None;
    }
}
