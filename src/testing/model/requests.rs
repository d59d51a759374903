//! The requests of one client. It may lose a few when a member fails. Afterwards it must avoid that member, or repeat
//! each request at another one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Assessment, Context, Refusals, Symptom, Unseen, Use};
use crate::error::Error;
use crate::testing::actions::method::Method;
use crate::testing::trace::seen::{CallError, Request, Seen};

/// The most requests that are followed.
const REQUESTS_MAX: usize = 10_000;
/// A request that is not repeated within this time is lost.
const REPEAT_TIME: Duration = Duration::from_secs(3);
/// A client that goes on losing requests is expected to lose the next one within this time, or among its next few.
const NEXT_LOSS: Duration = Duration::from_secs(1);
/// A client that has repeated so many requests in a row is expected to repeat the next ones too.
const REPEATS_MIN: u32 = 3;
/// After so many successes in a row, a client that uses the members in turn has left out the lost one.
pub(crate) const SUCCESSES_MIN: u32 = 4;
/// A storm has more requests in a second than this, and so many times more than any second before the fault.
const STORM_MIN: u64 = 100;
const STORM_FACTOR: u64 = 10;
/// A put with another value repeats a failed one if it follows within this time, or within half of the usual pause.
const AT_ONCE: Duration = Duration::from_millis(100);

/// What a repeated request has in common with the first one.
type Likeness = (Method, Bytes);

#[derive(Debug, Clone, Default)]
pub(crate) struct Requests {
    /// When and where each request was sent that has not ended, by its number.
    open: BTreeMap<u64, (Duration, usize, Arc<Request>)>,
    /// Those that have ended at a lost member.
    unrepeated: BTreeMap<Likeness, Unrepeated>,
    repeats: u32,
    /// The successes since a request last ended at a lost member, and since the faults.
    series: u32,
    pub(crate) successes: u32,
    /// The last successes in three different seconds, the newest first.
    pub(crate) recent: [Option<Duration>; 3],
    /// When each member last got a read and a write.
    used: BTreeMap<(usize, Use), Duration>,
    rate: Rate,
    /// The most requests and new watchers in one second without a fault.
    pub(crate) usual_count: u64,
    storm: Option<Duration>,
    pub(crate) has_login: bool,
    /// The refusals of its token since its last login, and the key of the last one.
    refused: (Option<Refusals>, Bytes),
    repaired: Duration,
}

/// The number of requests and new watchers in the current second, and in the one before it.
#[derive(Debug, Clone, Copy, Default)]
struct Rate {
    second: u64,
    count: u64,
    before: u64,
}

#[derive(Debug, Clone, Default)]
struct Unrepeated {
    first: Duration,
    last: Duration,
    count: u32,
    member: usize,
    example: String,
    checksum: Option<u32>,
}

fn likeness(request: &Request) -> Likeness {
    (request.method, request.key().map(|key| Bytes::copy_from_slice(key)).unwrap_or_default())
}

/// That of a put, which differs with its value.
fn checksum(request: &Request) -> Option<u32> {
    (request.method == Method::Put).then_some(request.checksum)
}

impl Requests {
    pub(super) fn record(&mut self, context: Context<'_>, member: usize, seen: &Seen) {
        match seen {
            // Clients ask each member for this list on purpose.
            Seen::Sent(request) | Seen::Call { request, .. }
                if request.method == Method::MemberList => {}
            Seen::Sent(request) => {
                self.count(context);
                self.used.insert(
                    (member, if request.is_write { Use::Writes } else { Use::Reads }),
                    context.now,
                );
                if self.open.len() < REQUESTS_MAX {
                    self.open.insert(request.number, (context.now, member, Arc::clone(request)));
                }
            }
            Seen::Watching { .. } => self.count(context),
            Seen::Call { request, error, took, .. } => {
                self.check_token(context, request, error.as_ref());
                let (was_open, sent) = (
                    self.open.remove(&request.number).is_some(),
                    context.now.saturating_sub(*took),
                );
                let is_useless = error.is_some() || request.is_serializable && !request.is_write;
                match (context.cluster.is_lost(member), error) {
                    (true, _) if was_open && is_useless => self.lose(context.now, member, request),
                    (false, None) => self.succeed(context, request, sent),
                    // The election has affected it.
                    (false, Some(_))
                        if !context.cluster.is_after_faults(sent) && !waits_for_lock(request) =>
                    {
                        self.repaired = context.now
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn check_token(&mut self, context: Context<'_>, request: &Request, error: Option<&CallError>) {
        if request.method == Method::Authenticate {
            self.has_login |= error.is_none();
            self.refused.0 = None;
        } else if error == Some(&CallError::Answer(Error::InvalidAuthToken)) {
            if !self.refused.0.as_ref().is_some_and(Refusals::are_ignored) {
                self.refused.1 = Bytes::copy_from_slice(
                    request.key().map_or(request.method.name().as_bytes(), |key| key),
                );
            }
            Refusals::add(&mut self.refused.0, context);
        }
    }

    fn count(&mut self, context: Context<'_>) {
        let (rate, second) = (&mut self.rate, context.now.as_secs());
        if second != rate.second {
            *rate = Rate {
                second,
                count: 0,
                before: if second == rate.second + 1 { rate.count } else { 0 },
            };
        }
        rate.count += 1;
        let most = STORM_MIN.max(STORM_FACTOR * self.usual_count.max(context.usual.per_second));
        if context.cluster.began.is_none() {
            self.usual_count = self.usual_count.max(rate.count);
        } else if rate.count > most {
            self.storm.get_or_insert(context.now);
        } else if rate.before <= most {
            self.storm = None;
        }
    }

    pub(super) fn forget_faults(&mut self) {
        (self.repeats, self.storm) = (0, None);
        self.unrepeated.clear();
    }

    fn lose(&mut self, now: Duration, member: usize, request: &Request) {
        self.series = 0;
        if self.unrepeated.len() >= REQUESTS_MAX {
            self.unrepeated.pop_first();
        }
        let new = || Unrepeated {
            first: now,
            member,
            example: request.to_string(),
            ..Unrepeated::default()
        };
        let lost = self.unrepeated.entry(likeness(request)).or_insert_with(new);
        (lost.last, lost.count, lost.checksum) = (now, lost.count + 1, checksum(request));
    }

    fn succeed(&mut self, context: Context<'_>, request: &Request, sent: Duration) {
        let Context { cluster, now, .. } = context;
        self.series = self.series.saturating_add(1);
        self.successes = self.successes.saturating_add(cluster.recovery.is_some().into());
        self.recent = match self.recent {
            [Some(last), second, third] if last.as_secs() == now.as_secs() => {
                [Some(now), second, third]
            }
            [last, second, _] => [Some(now), last, second],
        };
        if cluster.lost.is_empty() && self.unrepeated.is_empty() {
            return;
        }
        let (like, before) = (likeness(request), self.open.len() + self.unrepeated.len());
        let is_same =
            |first: &Request| likeness(first) == like && checksum(first) == checksum(request);
        self.open.retain(|_, (_, member, first)| !cluster.is_lost(*member) || !is_same(first));
        let at_once = context.usual.pause().map_or(AT_ONCE, |pause| pause / 2);
        let is_repeated =
            |lost: &Unrepeated| lost.checksum == checksum(request) || sent < lost.last + at_once;
        if self.unrepeated.get(&like).is_some_and(is_repeated) {
            self.unrepeated.remove(&like);
        }
        if self.open.len() + self.unrepeated.len() < before {
            if self.repeats == 0 {
                self.repaired = now;
            }
            self.repeats = self.repeats.saturating_add(1);
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, found: &mut Assessment) {
        found.note_repair(self.repaired.max(self.last_lost(context.now)));
        match &self.refused {
            (Some(refusals), key) if refusals.are_ignored() => {
                found.problems.push(context.problem(&refusals.first, key, Symptom::RefusedToken))
            }
            // After a success, another thread may have logged in for it.
            (Some(refusals), _) if self.recent[0] <= Some(refusals.last) => {
                found.lacks(context, Unseen::Repetition)
            }
            _ if self.is_awaited(context) => found.lacks(context, Unseen::Repetition),
            _ => {}
        }
        let Some(since) = context.cluster.works_since else { return };
        // What ended in the first half of the time belongs to the recovery. What began there and still waits does not.
        let half = since + context.now.saturating_sub(since) / 2;
        let symptom = self
            .waiting(context, half)
            .or_else(|| self.failing(context.now, half))
            .or_else(|| self.storm(context.now));
        found.problems.extend(
            symptom.map(|(at, symptom)| context.problem(&context.cluster.moment(at), b"", symptom)),
        );
    }

    /// A request has waited at a lost member since before this time.
    fn waiting(&self, context: Context<'_>, before: Duration) -> Option<(Duration, Symptom)> {
        let mut open = self.open.values().filter(|(_, member, _)| context.cluster.is_lost(*member));
        let (sent, member, request) =
            open.find(|(sent, ..)| *sent + REPEAT_TIME < context.now && *sent < before)?;
        Some((
            *sent,
            Symptom::Requests { example: request.to_string(), member: *member, waits: true },
        ))
    }

    /// Requests keep failing at a lost member, also after this time.
    fn failing(&self, now: Duration, after: Duration) -> Option<(Duration, Symptom)> {
        let newest =
            self.lost(now).max_by_key(|lost| lost.last).filter(|lost| lost.last > after)?;
        let is_single = self.lost(now).map(|lost| lost.count).sum::<u32>() == 1;
        let has_ended =
            self.series >= SUCCESSES_MIN && newest.last + REPEAT_TIME + NEXT_LOSS <= now;
        let symptom = Symptom::Requests {
            example: newest.example.clone(),
            member: newest.member,
            waits: false,
        };
        (!is_single && !has_ended).then_some((newest.last, symptom))
    }

    fn storm(&self, now: Duration) -> Option<(Duration, Symptom)> {
        let began = self.storm.filter(|_| now.as_secs() <= self.rate.second + 1)?;
        Some((began, Symptom::Storm { per_second: self.rate.count.max(self.rate.before) }))
    }

    fn lost(&self, now: Duration) -> impl Iterator<Item = &Unrepeated> {
        self.unrepeated.values().filter(move |lost| lost.first + REPEAT_TIME <= now)
    }

    fn last_lost(&self, now: Duration) -> Duration {
        self.lost(now).map(|lost| lost.last).max().unwrap_or_default()
    }

    /// Whether a request is on its way whose result can still show a problem.
    fn is_awaited(&self, Context { cluster, now, .. }: Context<'_>) -> bool {
        let mut early = self.open.values().filter(|(sent, ..)| !cluster.is_after_faults(*sent));
        if early.any(|(_, member, request)| cluster.is_lost(*member) || !waits_for_lock(request)) {
            return true;
        }
        if self.repeats >= REPEATS_MIN && self.last_lost(now) + 2 * REPEAT_TIME < now {
            return false;
        }
        let may_be_repeated = self.unrepeated.values().any(|lost| now < lost.first + REPEAT_TIME);
        may_be_repeated || self.open.values().any(|(_, member, _)| cluster.is_lost(*member))
    }

    pub(super) fn uses(&self, member: usize) -> impl Iterator<Item = Use> {
        self.used.keys().filter(move |(used, _)| *used == member).map(|(_, kind)| kind.clone())
    }

    pub(super) fn last_at(&self, member: usize) -> Option<Duration> {
        self.used.iter().filter(|((used, _), _)| *used == member).map(|(_, at)| *at).max()
    }
}

fn waits_for_lock(request: &Request) -> bool {
    matches!(request.method, Method::Lock | Method::Campaign)
}
