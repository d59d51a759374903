//! Tells from a trace whether the named clients have recovered from faults of members. This module has no clock.
//!
//! A member is *lost* while it is down, paused or has a fault of its network. The rules say what is wrong at a given
//! time, and their caller decides how long a client may take. They would rather miss a bug than blame a correct program.

pub(crate) mod advice;
mod leases;
mod requests;
mod watches;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::leases::Leases;
use self::requests::Requests;
pub(crate) use self::requests::{Rate, SUCCESSES_MIN};
use self::watches::Watches;
use crate::testing::actions::{Meets, Target};
use crate::testing::state::State;
use crate::testing::trace::UNNAMED;
use crate::testing::trace::seen::{Interruption, Library, Seen, quoted};
use crate::testing::trace::{Event, Reader, Usual};

/// The most requests, watchers or leases that a rule follows for one client.
const FOLLOWED_MAX: usize = 10_000;
/// A client can notice the end of its connections so long after their fault.
const BREAK_TIME: Duration = Duration::from_secs(1);

/// The name of the problem that a client has stopped its regular requests.
pub(crate) const SILENT: &str = "no-requests";
/// A client has recovered when nothing has been wrong for this time. A problem counts when it is so old.
pub(crate) const CALM: Duration = Duration::from_secs(2);

/// What a client has not recovered from.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Symptom {
    WatchStays {
        key: Bytes,
        member: usize,
    },
    WatchEnded {
        key: Bytes,
        member: usize,
        why: Interruption,
    },
    WatchGap {
        key: Bytes,
    },
    /// Requests go to a lost member, and are not repeated at another one. They fail, or one still waits.
    Requests {
        example: String,
        member: usize,
        waits: bool,
    },
    /// A lease has expired, although a majority has worked for this time.
    LeaseLost {
        key: Bytes,
        time: Duration,
    },
    LeaseNotReplaced {
        key: Bytes,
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

impl Problem {
    /// Whether it is a failure, if the client had until `limit` to recover.
    pub(crate) fn is_final(&self, now: Duration, limit: Duration, within: Duration) -> bool {
        match self.symptom {
            Symptom::LeaseLost { .. } => true,
            Symptom::Requests { waits: false, .. } => self.at >= limit,
            _ => now >= limit && now >= self.at + CALM.min(within),
        }
    }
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
    /// The members that have answered it, each with the last time.
    used: BTreeMap<usize, Duration>,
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
                let is_answer = matches!(
                    seen,
                    Seen::Call { .. } | Seen::Watching { .. } | Seen::Renewed { .. }
                );
                used.extend(is_answer.then_some((*member, now)));
                let context = &mut Context { now, member: *member, cluster, trouble };
                requests.record(context, seen, &self.usual);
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
            () if one.used.contains_key(&member) => Dependence::Requests,
            () => Dependence::None,
        };
        self.clients.values().map(of_client).max().unwrap_or(Dependence::None)
    }

    pub(crate) fn watchers(&self) -> usize {
        self.clients.values().map(|one| one.watches.count()).sum()
    }

    /// The member that clients need most, or else have used last.
    pub(crate) fn most_needed(&self) -> Option<usize> {
        let used = self.clients.values().flat_map(|one| &one.used);
        used.max_by_key(|(member, at)| (self.dependence(**member), **at)).map(|(member, _)| *member)
    }

    /// The library of the client that comes first in the alphabet.
    pub(crate) fn library(&self) -> Library {
        self.clients.values().next().map(|one| one.library).unwrap_or_default()
    }

    /// Forgets the faults so far, and what they have done to the clients.
    pub(crate) fn forget_faults(&mut self) {
        self.cluster.began = None;
        for one in self.clients.values_mut() {
            one.requests.forget_faults();
            one.watches.forget_faults();
            one.leases.forget_faults();
        }
    }

    /// Whether a member is lost, or an action is in progress.
    pub(crate) fn has_fault(&self) -> bool {
        !self.cluster.lost.is_empty() || !self.cluster.acting.is_empty()
    }
}

impl Symptom {
    /// The key of its watch, or the last key or else the ID of its lease.
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Symptom::WatchStays { key, .. }
            | Symptom::WatchEnded { key, .. }
            | Symptom::WatchGap { key }
            | Symptom::LeaseLost { key, .. }
            | Symptom::LeaseNotReplaced { key } => key,
            Symptom::Requests { .. } | Symptom::Storm { .. } => b"",
        }
    }

    /// Its name in reports.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Symptom::WatchStays { .. } => "watch-on-lost-member",
            Symptom::WatchEnded { .. } => "watch-not-resumed",
            Symptom::WatchGap { .. } => "watch-gap",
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
        let key = quoted(self.key());
        let name = |member: &usize| Target::Member(*member);
        match self {
            Symptom::WatchStays { member, .. } => {
                write!(f, "kept its watch of {key} on {}, where it gets no events", name(member))
            }
            Symptom::WatchEnded { member, why, .. } => write!(
                f,
                "neither watched nor read {key} again after its watch on {} was interrupted ({why})",
                name(member)
            ),
            Symptom::WatchGap { .. } => write!(
                f,
                "watched {key} again after a compaction without reading it, so it can miss changes"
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
            Symptom::LeaseLost { time, .. } => write!(
                f,
                "lost the lease of {key}, although it had {} s to renew it",
                time.as_secs()
            ),
            Symptom::LeaseNotReplaced { .. } => {
                write!(f, "granted no new lease after that of {key} had expired")
            }
            Symptom::Storm { per_second } => write!(
                f,
                "kept sending {per_second} requests a second, many times more than before the fault"
            ),
        }
    }
}
