//! The rules about one client's requests. It may lose a few when a member fails. Afterwards it must avoid that
//! member, or repeat each request at another one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Context, FOLLOWED_MAX, Members, Symptom};
use crate::testing::actions::method::Method;
use crate::testing::trace::Usual;
use crate::testing::trace::seen::{Request, Seen};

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
pub(super) struct Requests {
    /// When and where each request was sent that has not ended, by its number.
    open: BTreeMap<u64, (Duration, usize, Arc<Request>)>,
    /// Those that have ended at a lost member.
    unrepeated: BTreeMap<Likeness, Unrepeated>,
    repeats: u32,
    /// The successes since a request last ended at a lost member.
    successes: u32,
    rate: Rate,
    /// The most in one second without a fault.
    usual_count: u64,
    storm: Option<Duration>,
}

/// The number of requests and new watchers in the current second, and in the one before it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rate {
    second: u64,
    count: u64,
    before: u64,
}

impl Rate {
    /// Counts one, and returns the number in this second.
    pub(crate) fn add(&mut self, now: Duration) -> u64 {
        let second = now.as_secs();
        if second != self.second {
            let before = if second == self.second + 1 { self.count } else { 0 };
            *self = Rate { second, count: 0, before };
        }
        self.count += 1;
        self.count
    }
}

#[derive(Debug, Clone)]
struct Unrepeated {
    first: Duration,
    last: Duration,
    count: u32,
    member: usize,
    example: String,
    checksum: Option<u32>,
}

fn likeness(request: &Request) -> Likeness {
    let key = request.key().map(|key| Bytes::copy_from_slice(key)).unwrap_or_default();
    (request.method, key)
}

/// That of a put, which differs with its value.
fn checksum(request: &Request) -> Option<u32> {
    (request.method == Method::Put).then_some(request.checksum)
}

impl Requests {
    pub(super) fn record(&mut self, context: &mut Context<'_>, seen: &Seen, usual: &Usual) {
        let (now, member) = (context.now, context.member);
        self.usual_count = self.usual_count.max(usual.per_second);
        match seen {
            // Clients ask each member for this list on purpose.
            Seen::Sent(request) | Seen::Call { request, .. }
                if request.method == Method::MemberList => {}
            Seen::Sent(request) => {
                self.count(context);
                if self.open.len() < FOLLOWED_MAX {
                    self.open.insert(request.number, (now, member, Arc::clone(request)));
                }
            }
            Seen::Watching { .. } => self.count(context),
            Seen::Call { request, error, took, .. } => {
                let was_open = self.open.remove(&request.number).is_some();
                let is_stale = request.is_serializable && !request.is_write;
                match (context.is_lost(), error) {
                    (true, error) if was_open && (error.is_some() || is_stale) => {
                        self.lose(context, request)
                    }
                    (false, None) => {
                        let at_once = usual.gap.map_or(AT_ONCE, |gap| gap / 2);
                        self.succeed(context, request, now.saturating_sub(*took + at_once));
                    }
                    // It has met the election.
                    (false, Some(_))
                        if context.cluster.works_since.is_none_or(|since| now < since + *took) =>
                    {
                        context.note_trouble();
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn count(&mut self, context: &mut Context<'_>) {
        let (count, most) =
            (self.rate.add(context.now), STORM_MIN.max(STORM_FACTOR * self.usual_count));
        if context.cluster.began.is_none() {
            self.usual_count = self.usual_count.max(count);
        } else if count > most {
            self.storm.get_or_insert(context.now);
        } else if self.rate.before <= most {
            self.storm = None;
        }
    }

    pub(super) fn forget_faults(&mut self) {
        (self.repeats, self.storm) = (0, None);
        self.unrepeated.clear();
    }

    fn lose(&mut self, context: &Context<'_>, request: &Request) {
        let (now, member) = (context.now, context.member);
        self.successes = 0;
        if self.unrepeated.len() >= FOLLOWED_MAX {
            self.unrepeated.pop_first();
        }
        let new = || Unrepeated {
            first: now,
            last: now,
            count: 0,
            member,
            example: request.to_string(),
            checksum: None,
        };
        let one = self.unrepeated.entry(likeness(request)).or_insert_with(new);
        (one.last, one.count, one.checksum) = (now, one.count + 1, checksum(request));
    }

    /// It repeats a failure since `recent` also with another value.
    fn succeed(&mut self, context: &mut Context<'_>, request: &Request, recent: Duration) {
        self.successes = self.successes.saturating_add(1);
        let lost = &context.cluster.lost;
        if lost.is_empty() && self.unrepeated.is_empty() {
            return;
        }
        let (like, before) = (likeness(request), self.open.len());
        let is_same =
            |first: &Request| likeness(first) == like && checksum(first) == checksum(request);
        self.open.retain(|_, (_, member, first)| !lost.contains_key(member) || !is_same(first));
        let is_repeated = |one: &Unrepeated| one.checksum == checksum(request) || one.last > recent;
        if self.unrepeated.get(&like).is_some_and(is_repeated)
            && self.unrepeated.remove(&like).is_some()
            || self.open.len() < before
        {
            if self.repeats == 0 {
                context.note_trouble();
            }
            self.repeats = self.repeats.saturating_add(1);
        }
    }

    fn lost(&self, now: Duration) -> impl Iterator<Item = &Unrepeated> + Clone {
        self.unrepeated.values().filter(move |one| one.first + REPEAT_TIME <= now)
    }

    pub(super) fn last_lost(&self, now: Duration) -> Duration {
        self.lost(now).map(|one| one.last).max().unwrap_or_default()
    }

    pub(super) fn problem(&self, cluster: &Members, now: Duration) -> Option<(Duration, Symptom)> {
        let since = cluster.works_since?;
        // What ended in the first half of the time belongs to the recovery. What began there and still waits does not.
        let half = since + now.saturating_sub(since) / 2;
        let mut open =
            self.open.values().filter(|(_, member, _)| cluster.lost.contains_key(member));
        if let Some((sent, member, request)) =
            open.find(|(sent, ..)| *sent + REPEAT_TIME < now && *sent < half)
        {
            return Some((
                *sent,
                Symptom::Requests { example: request.to_string(), member: *member, waits: true },
            ));
        }
        let lost = self.lost(now);
        if let Some(last) = lost.clone().max_by_key(|one| one.last).filter(|one| one.last > half)
            && lost.map(|one| one.count).sum::<u32>() > 1
            && (self.successes < SUCCESSES_MIN || now < last.last + REPEAT_TIME + NEXT_LOSS)
        {
            return Some((
                last.last,
                Symptom::Requests {
                    example: last.example.clone(),
                    member: last.member,
                    waits: false,
                },
            ));
        }
        let storm = self.storm.filter(|_| now.as_secs() <= self.rate.second + 1);
        storm.map(|at| (at, Symptom::Storm { per_second: self.rate.count.max(self.rate.before) }))
    }

    pub(super) fn is_awaited(&self, cluster: &Members, now: Duration) -> bool {
        let is_trusted = self.repeats >= REPEATS_MIN && self.last_lost(now) + 2 * REPEAT_TIME < now;
        let is_open = self.open.values().any(|(sent, member, request)| {
            let is_early = cluster.works_since.is_none_or(|since| *sent < since);
            match cluster.lost.contains_key(member) {
                true => is_early || !is_trusted,
                false => is_early && ![Method::Lock, Method::Campaign].contains(&request.method),
            }
        });
        is_open || !is_trusted && self.unrepeated.values().any(|one| now < one.first + REPEAT_TIME)
    }
}
