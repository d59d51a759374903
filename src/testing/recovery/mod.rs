//! Tells from a trace whether the named clients have recovered from faults of members. This module has no clock.
//!
//! A member is *lost* while it is down, paused or has a fault of its network. The rules say what is wrong at a given
//! time, and their caller decides how long a client may take. They would rather miss a bug than blame a correct program.

mod leases;
mod requests;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::leases::Leases;
use self::requests::Requests;
pub(crate) use self::requests::SUCCESSES_MIN;
use self::watches::Watches;
use crate::testing::actions::{Meets, Target};
use crate::testing::state::State;
use crate::testing::trace::UNNAMED;
use crate::testing::trace::seen::{Interruption, Library, Seen};
use crate::testing::trace::{Event, Reader, Usual};

/// The most requests, watchers or leases that a rule follows for one client.
const FOLLOWED_MAX: usize = 10_000;
/// A client can notice the end of its connections so long after their fault.
const BREAK_TIME: Duration = Duration::from_secs(1);

/// What a client has not recovered from. Keys are in quotes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Symptom {
    WatchStays {
        key: String,
        member: usize,
    },
    WatchEnded {
        key: String,
        member: usize,
        why: Interruption,
    },
    /// Requests go to a lost member, and are not repeated at another one. They fail, or one still waits.
    Requests {
        example: String,
        member: usize,
        waits: bool,
    },
    /// A lease has expired, although a majority has worked for this time.
    LeaseLost {
        key: String,
        time: Duration,
    },
    LeaseNotReplaced {
        key: String,
    },
    Storm {
        per_second: u64,
    },
}

/// A symptom of a client, and when it began. For requests that fail, that is the time of the last one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Problem {
    pub(crate) client: Arc<str>,
    pub(crate) library: Library,
    pub(crate) symptom: Symptom,
    pub(crate) at: Duration,
}

/// How much clients need a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dependence {
    /// They do not use it.
    None,
    /// They have sent requests there.
    Requests,
    /// They renew a lease there.
    Lease,
    /// They have a watcher there.
    Watch,
}

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recovery {
    pub(crate) cluster: Members,
    clients: BTreeMap<Arc<str>, Client>,
    usual: Usual,
}

/// What the rules know of the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members {
    /// When the first action began. Nothing before it is judged.
    pub(crate) began: Option<Duration>,
    /// Since when a majority has a leader, and no action is in progress.
    pub(crate) works_since: Option<Duration>,
    pub(crate) lost: BTreeMap<usize, State>,
    /// The actions in progress that end connections, with their member unless it is all.
    acting: BTreeMap<u64, Option<Option<usize>>>,
    broken: Option<(Duration, Option<usize>)>,
    has_leader: bool,
}

#[derive(Debug, Clone, Default)]
struct Client {
    library: Library,
    used: BTreeSet<usize>,
    requests: Requests,
    watches: Watches,
    leases: Leases,
    /// When it last repaired something, or lost a request.
    trouble: Duration,
}

/// An event of a client, as the rules get it.
struct Context<'a> {
    now: Duration,
    member: usize,
    cluster: &'a Members,
    trouble: &'a mut Duration,
}

impl Context<'_> {
    fn is_lost(&self) -> bool {
        self.cluster.lost.contains_key(&self.member)
    }

    /// Whether a fault may have ended the client's connection to this member.
    fn is_broken(&self) -> bool {
        let Members { acting, broken, .. } = self.cluster;
        let recent = broken.filter(|(at, _)| self.now < *at + BREAK_TIME).map(|(_, member)| member);
        let mut members = acting.values().copied().flatten().chain(recent);
        self.is_lost() || members.any(|member| member.is_none_or(|one| one == self.member))
    }

    fn note_trouble(&mut self) {
        *self.trouble = self.now;
    }
}

impl Reader for Recovery {
    fn read(&mut self, now: Duration, event: &Event) {
        let cluster = &mut self.cluster;
        match event {
            Event::Client { name, member, library, seen } if **name != *UNNAMED => {
                let Client { library: own, used, requests, watches, leases, trouble } =
                    self.clients.entry(Arc::clone(name)).or_default();
                *own = library.unwrap_or(*own);
                used.extend(matches!(seen, Seen::Call { .. }).then_some(*member));
                let context = &mut Context { now, member: *member, cluster, trouble };
                requests.record(context, seen, self.usual.per_second);
                watches.record(context, seen);
                leases.record(context, seen, self.usual.renewed_ttl);
            }
            Event::Client { seen: Seen::Revoked(id), .. } => {
                self.clients.values_mut().for_each(|one| one.leases.forget(*id));
            }
            Event::Expected(expected) => self.usual = expected.usual,
            Event::Expired(id) => {
                self.clients.values_mut().for_each(|one| one.leases.note_expiry(cluster, now, *id));
            }
            Event::Situation(situation) => {
                let members = situation.members.iter().enumerate();
                cluster.has_leader = members.clone().any(|(_, one)| one.is_steady);
                let lost = members.filter(|(_, one)| one.is_lost);
                cluster.lost = lost.map(|(index, one)| (index, one.state)).collect();
            }
            Event::Action { number, action, member, .. } => {
                cluster.began.get_or_insert(now);
                let member = match action.targets()[..] {
                    [Target::Member(index)] => Some(index),
                    _ => *member,
                };
                let breaks = action.meets() == Meets::Connections;
                cluster.acting.insert(*number, breaks.then_some(member));
            }
            Event::Effect { number, .. } => {
                let broken = cluster.acting.remove(number).flatten();
                cluster.broken = broken.map(|member| (now, member)).or(cluster.broken);
            }
            // The leases of a process end with it.
            Event::Ended { .. } => {
                cluster.broken = Some((now, None));
                self.clients.values_mut().for_each(|one| one.leases = Leases::default());
            }
            _ => {}
        }
        let works = cluster.has_leader && cluster.acting.is_empty();
        cluster.works_since = cluster.works_since.or(Some(now)).filter(|_| works);
    }
}

impl Recovery {
    /// What is wrong now, the surest symptoms first.
    pub(crate) fn problems(&self, now: Duration) -> Vec<Problem> {
        let cluster = &self.cluster;
        let of_client = |(name, one): (&Arc<str>, &Client)| {
            let all = [
                one.watches.problem(cluster),
                one.leases.problem(),
                one.requests.problem(cluster, now),
            ];
            let problem = |(at, symptom)| Problem {
                client: Arc::clone(name),
                library: one.library,
                symptom,
                at,
            };
            Vec::from_iter(all.into_iter().flatten().map(problem))
        };
        self.clients.iter().flat_map(of_client).collect()
    }

    /// Whether a request is on its way whose result can still show a problem.
    pub(crate) fn awaits_request(&self, now: Duration) -> bool {
        self.clients.values().any(|one| one.requests.is_awaited(&self.cluster, now))
    }

    /// Whether a lease can still be lost because of the fault.
    pub(crate) fn awaits_renewal(&self) -> bool {
        self.clients.values().any(|one| one.leases.is_awaited(&self.cluster))
    }

    /// When a client last repaired something, or lost a request.
    pub(crate) fn last_trouble(&self, now: Duration) -> Duration {
        let of_client = |one: &Client| one.trouble.max(one.requests.last_lost(now));
        self.clients.values().map(of_client).max().unwrap_or_default()
    }

    pub(crate) fn dependence(&self, member: usize) -> Dependence {
        let of_client = |one: &Client| match () {
            () if one.watches.are_on(member) => Dependence::Watch,
            () if one.leases.are_on(member) => Dependence::Lease,
            () if one.used.contains(&member) => Dependence::Requests,
            () => Dependence::None,
        };
        self.clients.values().map(of_client).max().unwrap_or(Dependence::None)
    }

    pub(crate) fn watchers(&self) -> usize {
        self.clients.values().map(|one| one.watches.count()).sum()
    }

    /// The client that has come first in the alphabet, and its library.
    pub(crate) fn first_client(&self) -> Option<(Arc<str>, Library)> {
        self.clients.iter().next().map(|(name, one)| (Arc::clone(name), one.library))
    }
}

impl Symptom {
    /// Its name in reports.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Symptom::WatchStays { .. } => "watch-on-lost-member",
            Symptom::WatchEnded { .. } => "watch-not-resumed",
            Symptom::Requests { .. } => "requests-to-lost-member",
            Symptom::LeaseLost { .. } => "lease-lost",
            Symptom::LeaseNotReplaced { .. } => "lease-not-replaced",
            Symptom::Storm { .. } => "request-storm",
        }
    }
}

/// What the client did, as the rest of a sentence.
impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |member: &usize| Target::Member(*member);
        match self {
            Symptom::WatchStays { key, member } => {
                write!(f, "kept its watch of {key} on {}, where it gets no events", name(member))
            }
            Symptom::WatchEnded { key, member, why } => write!(
                f,
                "neither watched nor read {key} again after its watch on {} was interrupted ({why})",
                name(member)
            ),
            Symptom::Requests { example, member, waits: true } => write!(
                f,
                "still waited for {example} at {}, and did not repeat it at another member",
                name(member)
            ),
            Symptom::Requests { example, member, .. } => write!(
                f,
                "kept sending requests to {}, such as {example}, and did not repeat them at another member",
                name(member)
            ),
            Symptom::LeaseLost { key, time } => write!(
                f,
                "lost the lease of {key}, although it had {} s to renew it",
                time.as_secs()
            ),
            Symptom::LeaseNotReplaced { key } => {
                write!(f, "granted no new lease after that of {key} had expired")
            }
            Symptom::Storm { per_second } => write!(
                f,
                "kept sending {per_second} requests a second, many times more than before the fault"
            ),
        }
    }
}
