//! What each client holds, computed from a trace. This module has no clock.
//!
//! | State machine | Follows |
//! |---|---|
//! | `cluster` | the lost members, and the faults so far |
//! | `watches` | each watched range, with the revision that the client has seen |
//! | `leases` | each lease, with its keys |
//! | `locks` | each lock, with its holder, and what a former holder does |
//! | `requests`, `writes` | the requests that fail, and whether they are repeated |
//! | `regular` | the requests that a service sends again and again |
//! | `process` | its start and its exit |
//!
//! An [`Assessment`] says what is wrong at a given time, and what has not been seen to work since the faults. `run`
//! and `failover` decide how long that may last. The pictures draw the [`Change`]s.
//!
//! The processes and threads of one name count as one client, so what one of them does right can hide what another does
//! wrong. Only unfinished things count against the limits of memory, so a run can have any length.

mod cluster;
pub(crate) mod hints;
mod leases;
mod locks;
mod process;
mod regular;
mod requests;
mod symptom;
mod watches;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::cluster::{AFTERMATH, Cluster, Moment};
use self::leases::Leases;
use self::locks::Locks;
use self::process::Process;
use self::regular::Regular;
pub(crate) use self::regular::START_TIME;
use self::requests::Requests;
pub(crate) use self::requests::SUCCESSES_MIN;
pub(crate) use self::symptom::{Kind, Problem, Symptom, Unseen};
use self::watches::Watches;
use self::writes::Writes;
use crate::testing::trace::seen::{Library, Seen};
use crate::testing::trace::{Event, Reader, UNNAMED, Usual};

/// The most requests, watches, leases, locks or keys that a state machine follows.
const FOLLOWED_MAX: usize = 100_000;
/// The most problems that are kept although nothing can repair them.
const PAST_MAX: usize = 1000;
/// A client has recovered when nothing has been wrong for this time. A problem counts when it is so old.
pub(crate) const CALM: Duration = Duration::from_secs(2);

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    pub(crate) cluster: Cluster,
    pub(crate) process: Process,
    pub(crate) regular: Regular,
    pub(crate) clients: BTreeMap<Arc<str>, Client>,
    pub(crate) locks: Locks,
    usual: Usual,
    /// What the last event has changed, and for which client.
    pub(crate) changes: Vec<(Arc<str>, Change)>,
    /// The problems that nothing can repair.
    pub(crate) past: Vec<Problem>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Client {
    pub(crate) library: Library,
    /// When it last sent something, or was connected.
    pub(crate) active: Duration,
    /// When a member that is not lost last answered it.
    pub(crate) answered: Option<Duration>,
    /// When it was first answered after the faults, if that was later than usual.
    returned: Duration,
    pub(crate) requests: Requests,
    pub(crate) watches: Watches,
    pub(crate) leases: Leases,
    writes: Writes,
}

/// Something that a client holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holding {
    Lease(i64),
    Lock(Bytes),
    Watcher(u64, Bytes),
}

#[derive(Debug, Clone)]
pub(crate) enum Change {
    Began(Holding),
    /// With the reason, unless the client has ended it.
    Ended(Holding, Option<String>),
    /// A watcher can no longer get events, or can get them again.
    Reachability(Holding),
}

/// For what a client needs a member, the least important first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    Reads,
    Writes,
    Lease,
    /// The lease of a client that holds a lock.
    Lock,
    /// With the stem of its key.
    Watch(Bytes),
}

/// The state of some clients at one time.
#[derive(Default)]
pub(crate) struct Assessment {
    pub(crate) problems: Vec<Problem>,
    pub(crate) unseen: Vec<(Arc<str>, Unseen)>,
    /// When something last began to work again.
    pub(crate) repaired: Duration,
}

/// A client at one time, as the state machines get it.
#[derive(Clone, Copy)]
struct Context<'a> {
    client: &'a Arc<str>,
    now: Duration,
    cluster: &'a Cluster,
    usual: &'a Usual,
}

/// Where the state machines put what an event has caused.
struct Effects<'a> {
    changes: &'a mut Vec<(Arc<str>, Change)>,
    past: &'a mut Vec<Problem>,
}

impl Context<'_> {
    fn moment(&self) -> Moment {
        self.cluster.moment(self.now)
    }

    fn problem(&self, since: &Moment, key: &[u8], symptom: Symptom) -> Problem {
        let (client, key) = (Arc::clone(self.client), Bytes::copy_from_slice(key));
        Problem { client, symptom, key, since: since.clone(), is_certain: true }
    }
}

impl Effects<'_> {
    fn change(&mut self, client: &Arc<str>, change: Change) {
        self.changes.push((Arc::clone(client), change));
    }

    fn report(&mut self, problem: Problem) {
        if self.past.len() < PAST_MAX {
            self.past.push(problem);
        }
    }
}

impl Assessment {
    fn lacks(&mut self, context: Context<'_>, unseen: Unseen) {
        self.unseen.push((Arc::clone(context.client), unseen));
    }

    fn note_repair(&mut self, at: Duration) {
        self.repaired = self.repaired.max(at);
    }
}

/// Counts the same refusal. A client that gets it often, for some time, does not understand it.
#[derive(Debug, Clone)]
struct Refusals {
    first: Moment,
    last: Duration,
    count: u32,
}

impl Refusals {
    const COUNT_MIN: u32 = 4;
    const TIME_MIN: Duration = Duration::from_secs(3);

    fn add<'a>(refusals: &'a mut Option<Refusals>, context: Context<'_>) -> &'a Refusals {
        let new = || Refusals { first: context.moment(), last: context.now, count: 0 };
        let refusals = refusals.get_or_insert_with(new);
        (refusals.last, refusals.count) = (context.now, refusals.count.saturating_add(1));
        refusals
    }

    fn are_ignored(&self) -> bool {
        self.count >= Self::COUNT_MIN && self.first.at + Self::TIME_MIN <= self.last
    }
}

impl Reader for Model {
    fn read(&mut self, now: Duration, event: &Event) {
        self.changes.clear();
        self.advance(now);
        self.cluster.read(now, event);
        self.process.read(now, event, &self.cluster);
        self.regular.read(now, event, &self.cluster, &self.process);
        if let Event::Expected(expected) = event {
            self.usual = expected.usual.clone();
        }
        let Model { cluster, clients, locks, usual, changes, past, .. } = self;
        let effects = &mut Effects { changes, past };
        if let Event::Client { name, member, library, seen } = event {
            let (client, context) = (
                clients.entry(Arc::clone(name)).or_default(),
                Context { client: name, now, cluster, usual },
            );
            client.library = library.unwrap_or(client.library);
            locks.record(context, seen, effects);
            client.record(context, *member, seen, locks, effects);
        }
        for (name, client) in clients {
            let context = Context { client: name, now, cluster, usual };
            locks.observe(context, event, effects);
            client.watches.observe(context, event, effects);
            client.leases.observe(context, event, effects);
        }
    }
}

impl Client {
    /// The other instances can keep the regular requests going. One that waits on a watch or a lease has no usual pause.
    fn is_back_late(&self, context: Context<'_>) -> bool {
        let Some((since, pause)) = context.cluster.recovery.zip(context.usual.pause()) else {
            return false;
        };
        let is_first = self.answered.is_some_and(|last| last < since);
        is_first
            && since + 2 * pause + CALM < context.now
            && context.usual.watches + context.usual.keys == 0
    }

    /// Handles what this client has done at a member.
    fn record(
        &mut self,
        context: Context<'_>,
        member: usize,
        seen: &Seen,
        locks: &Locks,
        effects: &mut Effects<'_>,
    ) {
        if !matches!(seen, Seen::WatchEnded { .. } | Seen::Disconnected) {
            self.active = context.now;
        }
        if seen.is_answer() && !context.cluster.is_lost(member) {
            if self.is_back_late(context) {
                self.returned = context.now;
            }
            self.answered = Some(context.now);
        }
        self.requests.record(context, member, seen);
        self.watches.record(context, member, seen, locks, effects);
        self.leases.record(context, member, seen, locks, effects);
        self.writes.record(context, seen, effects);
    }
}

impl Model {
    /// Lets the last situation last until now.
    pub(crate) fn advance(&mut self, now: Duration) {
        self.cluster.advance(now);
        for name in &self.cluster.connected {
            self.clients.get_mut(name).into_iter().for_each(|client| client.active = now);
        }
    }

    /// The clients of the program under test. Its probes and checks have no name.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&Arc<str>, &Client)> {
        self.clients.iter().filter(|(name, _)| ***name != *UNNAMED)
    }

    /// The state of these clients, without [`Model::past`].
    pub(crate) fn assess<'a>(
        &self,
        now: Duration,
        clients: impl Iterator<Item = (&'a Arc<str>, &'a Client)>,
    ) -> Assessment {
        let mut found = Assessment::default();
        for (name, client) in clients {
            let context = Context { client: name, now, cluster: &self.cluster, usual: &self.usual };
            let is_answered = client.answered.is_some_and(|at| self.cluster.is_after_faults(at));
            if !is_answered && !client.watches.has_working(&self.cluster) {
                found.lacks(context, Unseen::Answer);
            }
            found.note_repair(client.returned);
            client.watches.assess(context, &mut found);
            client.leases.assess(context, &self.locks, &mut found);
            self.locks.assess(context, &mut found);
            client.requests.assess(context, &mut found);
        }
        found
    }

    /// For what the named clients need this member.
    pub(crate) fn uses(&self, member: usize) -> BTreeSet<Use> {
        let mut uses = BTreeSet::new();
        for (name, client) in self.named() {
            let lease = if self.locks.is_holder(name) { Use::Lock } else { Use::Lease };
            uses.extend(client.leases.are_renewed_at(member).then_some(lease));
            uses.extend(client.watches.uses(member).chain(client.requests.uses(member)));
        }
        uses
    }

    /// The member that the named clients need most, apart from these uses. Of equal ones, it is the one used last.
    pub(crate) fn most_needed(&self, except: &BTreeSet<Use>) -> Option<usize> {
        let ranked = (0..self.cluster.members).filter_map(|member| {
            let last = self.named().filter_map(|(_, client)| client.requests.last_at(member)).max();
            Some((self.uses(member).difference(except).max()?.clone(), last, member))
        });
        ranked.max().map(|(.., member)| member)
    }

    /// The number of ranges that the named clients watch, and of their keys with a lease that they renew.
    pub(crate) fn held(&self) -> (usize, usize) {
        let watches = self.named().map(|(_, client)| client.watches.count()).sum();
        (watches, self.named().map(|(_, client)| client.leases.kept_keys()).sum())
    }

    /// Forgets the faults so far, and the problems that are not [certain](Problem::is_certain) without them.
    pub(crate) fn forget_faults(&mut self) {
        self.cluster.began = None;
        for client in self.clients.values_mut() {
            client.requests.forget_faults();
            client.watches.forget_faults();
            client.leases.forget_faults();
        }
    }
}
