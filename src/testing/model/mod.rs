//! What each client holds, computed from a trace. This module has no clock.
//!
//! | State machine | Follows |
//! |---|---|
//! | `faults` | the lost members, and the faults so far |
//! | `client` | whether a client gets answers; it owns the next four |
//! | `watches` | each watched range, with the revision that the client has received |
//! | `leases` | each lease, with its keys |
//! | `requests`, `writes` | the requests that fail, and whether they are retried |
//! | `locks` | each lock, with its holder, and what a former holder does |
//! | `lease_objects` | the Leases of an operator, with their holders |
//! | `periodic` | the requests that a service sends again and again |
//! | `process` | the start and the exit of the program under test |
//! | `service` | all of these for one scenario of `failover`, with its probes |
//!
//! An [`Assessment`] says what is wrong at a given time, and what has not been seen to work since the faults. The
//! [rules](crate::rules) decide how long that may last. The pictures draw the [`Change`]s.
//!
//! The processes and threads of one name count as one client, so what one of them does right can hide what another does
//! wrong. Only unfinished things count against the limits of memory, so a run can have any length.

mod client;
mod context;
mod evidence;
mod faults;
pub(crate) mod hints;
mod lease_objects;
mod leases;
mod locks;
mod periodic;
mod process;
mod refusals;
mod requests;
mod service;
mod symptom;
#[cfg(test)]
pub(crate) mod tests;
mod watches;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::client::ClientModel;
pub(crate) use self::context::{Assessment, Change, Holding, Use};
use self::context::{Context, Effects};
pub(crate) use self::evidence::MissingEvidence;
pub(crate) use self::faults::{FAULT_EFFECT_DELAY, Faults};
use self::hints::Circumstances;
pub(crate) use self::lease_objects::Holder;
use self::lease_objects::LeaseObjects;
use self::locks::Locks;
use self::periodic::PeriodicRequests;
pub(crate) use self::periodic::START_TIME;
use self::process::Process;
pub(crate) use self::requests::SUCCESSES_MAX;
pub(crate) use self::service::{FailedProbes, Invariant, PROBES_MIN, ServiceModel};
pub(crate) use self::symptom::{Gap, Problem, Symptom};
use crate::trace::seen::Library;
use crate::trace::{Event, Profile, Reader, UNNAMED};

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    pub(crate) faults: Faults,
    pub(crate) process: Process,
    pub(crate) periodic: PeriodicRequests,
    pub(crate) clients: BTreeMap<Arc<str>, ClientModel>,
    pub(crate) locks: Locks,
    pub(crate) lease_objects: LeaseObjects,
    profile: Profile,
    /// What the last event has changed, and for which client.
    pub(crate) changes: Vec<(Arc<str>, Change)>,
    /// The problems that nothing can repair.
    pub(crate) irreparable: Vec<Problem>,
}

impl Reader for Model {
    fn read(&mut self, now: Duration, event: &Event) {
        self.changes.clear();
        self.advance(now);
        self.faults.read(now, event);
        self.process.read(now, event, &self.faults);
        self.periodic.read(now, event, &self.faults, &self.process);
        if self.process.has_ready_plane() {
            self.lease_objects.read(now, event);
        }
        if let Event::Expected(expected) = event {
            self.profile = expected.profile.clone();
        }

        let Model { faults, clients, locks, profile, changes, irreparable, .. } = self;
        let effects = &mut Effects { changes, irreparable };
        // The client that has acted comes first. Then all clients learn of the event.
        if let Event::Client { name, member, library, seen } = event {
            let context = Context { client: name, now, faults, profile };
            let client = clients.entry(Arc::clone(name)).or_default();
            if let Some(library) = library {
                client.library = *library;
            }
            locks.record(context, seen, effects);
            client.record(context, *member, seen, locks, effects);
        }
        for (name, client) in clients {
            let context = Context { client: name, now, faults, profile };
            locks.observe(context, event, effects);
            client.watches.observe(context, event, effects);
            client.leases.observe(context, event, effects);
        }
        locks.announce_holders(effects);
    }
}

impl Model {
    /// Lets the last situation last until now.
    pub(crate) fn advance(&mut self, now: Duration) {
        self.faults.advance(now);
        for name in &self.faults.connected_clients {
            if let Some(client) = self.clients.get_mut(name) {
                client.last_active = now;
            }
        }
    }

    /// The clients of the program under test. Its probes and checks have no name.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&Arc<str>, &ClientModel)> {
        self.clients.iter().filter(|(name, _)| ***name != *UNNAMED)
    }

    /// The state of these clients, without [`Model::irreparable`].
    pub(crate) fn assess<'a>(
        &self,
        now: Duration,
        clients: impl Iterator<Item = (&'a Arc<str>, &'a ClientModel)>,
    ) -> Assessment {
        let mut assessment = Assessment::default();
        for (name, client) in clients {
            let context =
                Context { client: name, now, faults: &self.faults, profile: &self.profile };
            client.assess(context, &self.locks, &mut assessment);
        }
        assessment
    }

    /// What the hints for this client depend on.
    pub(crate) fn circumstances(&self, name: &str) -> Circumstances {
        let client = self.clients.get(name);
        let library = client.map(|client| client.library).unwrap_or_default();
        Circumstances {
            library: if self.process.is_operator() { Library::Operator } else { library },
            lost: self.faults.lost_members.values().next().copied(),
            has_moved: client.is_some_and(|client| client.is_answered(&self.faults)),
        }
    }

    /// For what the named clients need this member.
    pub(crate) fn uses(&self, member: usize) -> BTreeSet<Use> {
        let mut uses = BTreeSet::new();
        for (name, client) in self.named() {
            if client.leases.are_renewed_at(member) {
                uses.insert(if self.locks.is_holder(name) { Use::Lock } else { Use::Lease });
            }
            uses.extend(client.watches.uses(member));
            uses.extend(client.requests.uses(member));
        }
        uses
    }

    /// The member that the named clients need most, apart from these uses. Of equal ones, it is the one used last.
    pub(crate) fn most_needed(&self, except: &BTreeSet<Use>) -> Option<usize> {
        let mut ranked = Vec::new();
        for member in 0..self.faults.member_count {
            let Some(main_use) = self.uses(member).difference(except).max().cloned() else {
                continue;
            };
            let requests = self.named().filter_map(|(_, client)| client.requests.last_at(member));
            ranked.push((main_use, requests.max(), member));
        }
        ranked.into_iter().max().map(|(_, _, member)| member)
    }

    /// The number of ranges that the named clients watch.
    pub(crate) fn watch_count(&self) -> usize {
        self.named().map(|(_, client)| client.watches.count()).sum()
    }

    /// The number of their keys with a lease that they renew.
    pub(crate) fn registered_key_count(&self) -> usize {
        self.named().map(|(_, client)| client.leases.registered_key_count()).sum()
    }

    /// Forgets the faults so far, and the problems that are not [certain](Problem::is_certain) without them.
    pub(crate) fn forget_faults(&mut self) {
        self.faults.first_action = None;
        for client in self.clients.values_mut() {
            client.requests.forget_faults();
            client.watches.forget_faults();
            client.leases.forget_faults();
        }
    }
}
