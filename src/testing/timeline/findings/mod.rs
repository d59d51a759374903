//! Decides which problems of the [`Model`] are nearly always bugs, in any program. This module has no clock.
//!
//! Each rule would rather miss a bug than blame a correct program.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::testing::actions::Meets;
use crate::testing::model::{AFTERMATH, Kind, Model, Problem, Symptom};
use crate::testing::state::State;
use crate::testing::trace::seen::{Seen, quoted, stem};
use crate::testing::trace::{Event, Reader, UNNAMED};

/// The most findings.
const FINDINGS_MAX: usize = 1000;
/// The time between two looks at the problems.
const INTERVAL: Duration = Duration::from_secs(1);
/// A client has this time to repair something, beyond what the faults take from it.
const REPAIR_TIME: Duration = Duration::from_secs(8);
/// A client may read the keys this long after it has created its watch.
const READ_TIME: Duration = Duration::from_secs(2);
/// The time that a client has to recover from the lasting loss of a member, as by default in `failover`.
const WITHIN: Duration = Duration::from_secs(30);
/// A client has sent requests regularly if it did so in three different seconds of this time.
const REGULAR_TIME: Duration = Duration::from_secs(15);

/// Something that a client did, and that is nearly always a bug.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// When it happened first.
    pub at: Duration,
    /// How often it happened, also with similar keys.
    pub count: u64,
    /// What the client did.
    pub text: String,
    /// The name of the rule, such as `dead-lease-used`.
    pub kind: &'static str,
    /// The name of the client.
    pub client: String,
    /// The key, in quotes.
    pub key: String,
    /// The action of the last fault before it.
    pub fault: Option<String>,
    /// The usual fix.
    pub fix: &'static str,
    /// Findings of a kind and a client are the same if their keys begin so.
    stem: Vec<u8>,
}

impl Finding {
    /// The names of the rules.
    pub(crate) const KINDS: [&str; 8] = [
        Kind::DeadLeaseUsed.name(),
        Kind::KeyMissing.name(),
        Kind::FormerHolder.name(),
        Kind::RefusedToken.name(),
        Kind::WatchEnded.name(),
        Kind::WatchGap.name(),
        Kind::CompactedWatch.name(),
        Kind::AppliedTwice.name(),
    ];
}

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    pub(crate) model: Model,
    found: Vec<Finding>,
    /// The problems that are reported and still last.
    reported: BTreeSet<(Arc<str>, Kind, Bytes)>,
    looked: Duration,
    /// Whether there was another fault since the first action of a loss.
    had_other_fault: bool,
    /// The clients that have been silent during the loss of a member. They may have ended, unless they return with it.
    silent: BTreeMap<Arc<str>, (usize, Problem)>,
    /// When the store last went back in time.
    restored: Option<Duration>,
}

/// Why the problems are looked at.
#[derive(Clone, Copy, PartialEq)]
enum Occasion {
    Interval,
    /// The next fault may repair a client.
    Fault,
    End,
}

impl Reader for Findings {
    fn read(&mut self, now: Duration, event: &Event) {
        let action = if let Event::Action { action, .. } = event { Some(action) } else { None };
        self.model.advance(now);
        if action.is_some_and(|action| action.meets() != Meets::Nothing) {
            self.look(now, Occasion::Fault);
        } else if action.is_some() || now >= self.looked + INTERVAL {
            self.look(now, Occasion::Interval);
        }
        let cluster = &self.model.cluster;
        let is_over =
            action.is_some() || cluster.works_since.is_some_and(|since| since + AFTERMATH < now);
        if is_over && cluster.began.is_some() && !cluster.has_loss() {
            self.model.forget_faults();
        }
        self.model.read(now, event);
        match event {
            Event::Action { .. } => self.had_other_fault = self.model.cluster.began != Some(now),
            Event::Restored => self.restored = Some(now),
            Event::Client { name, member, seen: Seen::Call { error: None, .. }, .. }
                if !self.model.cluster.is_lost(*member) =>
            {
                let silent = self.silent.remove(name).filter(|(lost, _)| lost == member);
                silent.iter().for_each(|(_, problem)| self.add(problem));
            }
            _ => {}
        }
        self.had_other_fault |= self.model.cluster.has_client_fault;
        std::mem::take(&mut self.model.past).iter().for_each(|problem| self.add(problem));
    }
}

impl Findings {
    pub(super) fn finish(&mut self, now: Duration) -> Vec<Finding> {
        // The user cannot change what an API server does.
        if self.model.process.is_operator {
            return Vec::new();
        }
        self.look(now, Occasion::End);
        std::mem::take(&mut self.found)
    }

    fn look(&mut self, now: Duration, occasion: Occasion) {
        self.looked = now;
        let mut reported = BTreeSet::new();
        for problem in self.model.assess(now, self.model.clients.iter()).problems {
            let identity = (Arc::clone(&problem.client), problem.kind(), problem.key.clone());
            if self.reported.contains(&identity) {
                reported.insert(identity);
            } else if self.is_unrepaired(&problem, occasion) || self.outlasts_loss(&problem, now) {
                self.add(&problem);
                reported.insert(identity);
            }
        }
        self.reported = reported;
        self.note_silence(now);
    }

    /// Whether the client has had its time for a repair that every program needs.
    fn is_unrepaired(&self, problem: &Problem, occasion: Occasion) -> bool {
        let due = |since: Duration, time| {
            since.max(self.model.cluster.reconnected()).saturating_add(time)
        };
        // A client that has ended repairs nothing. A slow one may take until the next fault.
        let active = self.model.clients.get(&problem.client).map(|client| client.active);
        let has_had =
            |since, time| occasion != Occasion::Interval && active >= Some(due(since, time));
        match problem.symptom {
            _ if !problem.is_certain => false,
            Symptom::CompactedWatch | Symptom::RefusedToken => true,
            // A program often ends as soon as it notices these.
            Symptom::WatchGap { .. } | Symptom::DeadLeaseUsed { .. }
                if occasion == Occasion::End =>
            {
                true
            }
            Symptom::WatchGap { resumed, .. } => has_had(resumed, READ_TIME),
            Symptom::WatchEnded(..) => has_had(problem.since.at, REPAIR_TIME),
            // Some libraries replace a lease only at its next renewal.
            Symptom::DeadLeaseUsed { told, last } => last >= due(told, 2 * REPAIR_TIME),
            // A client can take a TTL to notice the end.
            Symptom::KeyMissing { ttl } => {
                has_had(problem.since.at, REPAIR_TIME.saturating_add(ttl))
            }
            _ => false,
        }
    }

    /// The member that stays lost, and since when a majority works without it. `None` after any other fault.
    fn loss(&self) -> Option<(usize, Duration)> {
        let cluster = &self.model.cluster;
        cluster.began.filter(|_| !self.had_other_fault)?;
        cluster.lost.keys().next().copied().zip(cluster.works_since)
    }

    /// Whether a named client still depends on a member that stays lost.
    fn outlasts_loss(&self, problem: &Problem, now: Duration) -> bool {
        let Some((_, since)) = self.loss().filter(|_| *problem.client != *UNNAMED) else {
            return false;
        };
        let counts = match problem.kind() {
            Kind::WatchOnLostMember | Kind::Requests | Kind::LeaseLost => true,
            // A later one may be the next phase of a test.
            Kind::Storm => problem.since.at < since + WITHIN / 2,
            _ => false,
        };
        counts && problem.is_overdue(now, since + WITHIN)
    }

    fn note_silence(&mut self, now: Duration) {
        let loss = self.loss().filter(|(_, since)| now >= *since + WITHIN);
        let Some(((member, since), began)) = loss.zip(self.model.cluster.began) else { return };
        self.silent.clear();
        for (name, client) in self.model.named() {
            let [Some(last), _, Some(oldest)] = client.requests.recent else { continue };
            // Requests that fail at the lost member are another finding.
            let is_known = self.reported.iter().any(|(reported, ..)| reported == name);
            if began < oldest + REGULAR_TIME && last < since && !is_known {
                let (client, since) = (Arc::clone(name), self.model.cluster.moment(began));
                let problem = Problem {
                    client,
                    symptom: Symptom::NoRequests,
                    key: Bytes::new(),
                    since,
                    is_certain: true,
                };
                self.silent.insert(Arc::clone(name), (member, problem));
            }
        }
    }

    fn add(&mut self, problem: &Problem) {
        // A client cannot know that a restore has taken its leases.
        let is_of_restore =
            self.restored.is_some_and(|restored| problem.since.at < restored + REPAIR_TIME);
        if is_of_restore && matches!(problem.kind(), Kind::KeyMissing | Kind::FormerHolder) {
            return;
        }
        let (kind, stem) = (problem.kind().name(), stem(&problem.key));
        let is_same = |found: &&mut Finding| {
            (found.kind, &*found.client, &*found.stem) == (kind, &*problem.client, stem)
        };
        if let Some(same) = self.found.iter_mut().find(is_same) {
            same.count += 1;
        } else if self.found.len() < FINDINGS_MAX {
            let lost = self.model.cluster.lost.values().next().copied().unwrap_or(State::Down);
            let library = self
                .model
                .clients
                .get(&problem.client)
                .map(|client| client.library)
                .unwrap_or_default();
            let [first, second] = problem.hints(lost, library);
            self.found.push(Finding {
                at: problem.since.at,
                count: 1,
                text: problem.to_string(),
                kind,
                client: problem.client.to_string(),
                key: quoted(&problem.key),
                fault: problem.since.fault.as_deref().map(str::to_owned),
                fix: if first.is_empty() { second } else { first }.trim_end_matches('.'),
                stem: stem.to_vec(),
            });
        }
    }
}
