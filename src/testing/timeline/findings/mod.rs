//! Collects the findings of a run: the problems of the [`Model`] that the [rules](run) count as bugs. This module has no clock.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::invariant::Must as _;

use crate::actions::Meets;
use crate::comparison::mask::without_numbers;
use crate::model::{FAULT_EFFECT_DELAY, Model, Problem, Symptom};
use crate::rules::Kind;
use crate::rules::run::{self, LastingLoss, Trigger};
use crate::trace::seen::{Seen, quoted};
use crate::trace::{Event, Reader};

/// The most findings.
const FINDINGS_MAX: usize = 1000;
/// The time between two examinations of the problems.
const INTERVAL: Duration = Duration::from_secs(1);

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
    pub(crate) symptom: Symptom,
    /// What similar keys have in common, such as `jobs/*/owner`. It names the finding in the file of accepted bugs.
    pub(crate) subject: String,
}

impl Finding {
    fn is_same_as(&self, other: &Finding) -> bool {
        self.kind == other.kind && self.client == other.client && self.subject == other.subject
    }
}

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    pub(crate) model: Model,
    found: Vec<Finding>,
    /// The problems that are reported and still last, by their client, kind and key.
    reported: BTreeSet<(Arc<str>, Kind, Bytes)>,
    last_examination: Duration,
    /// Whether there was another fault since the first action of a loss.
    had_other_fault: bool,
    /// The clients that have been [silenced](run::is_silenced), each with the lost member.
    silenced: BTreeMap<Arc<str>, (usize, Problem)>,
    /// When the store last went back in time.
    last_restore: Option<Duration>,
}

impl Reader for Findings {
    fn read(&mut self, now: Duration, event: &Event) {
        self.model.advance(now);
        match event {
            Event::Action { action, .. } if action.meets() != Meets::Nothing => {
                self.examine(now, Trigger::NextFault);
            }
            Event::Action { .. } => self.examine(now, Trigger::Timer),
            _ if now >= self.last_examination + INTERVAL => self.examine(now, Trigger::Timer),
            _ => {}
        }
        if self.are_faults_over(now, event) {
            self.model.forget_faults();
        }

        self.model.read(now, event);
        match event {
            Event::Action { .. } => {
                self.had_other_fault = self.model.faults.first_action != Some(now)
            }
            Event::Restored => self.last_restore = Some(now),
            Event::Client { name, member, seen: Seen::Call { error: None, .. }, .. } => {
                self.note_success(name, *member);
            }
            _ => {}
        }
        self.had_other_fault |= self.model.faults.has_client_fault;
        for problem in std::mem::take(&mut self.model.irreparable) {
            self.add(&problem);
        }
    }
}

impl Findings {
    pub(super) fn finish(&mut self, now: Duration) -> Vec<Finding> {
        // The user cannot change what an API server does.
        if self.model.process.is_operator() {
            return Vec::new();
        }
        self.examine(now, Trigger::End);
        std::mem::take(&mut self.found)
    }

    /// Whether all members are back, and the effects of the faults have ended or a new action begins.
    fn are_faults_over(&self, now: Duration, event: &Event) -> bool {
        let faults = &self.model.faults;
        if faults.first_action.is_none() || faults.has_loss() {
            return false;
        }
        matches!(event, Event::Action { .. })
            || faults.works_since.is_some_and(|since| since + FAULT_EFFECT_DELAY < now)
    }

    fn examine(&mut self, now: Duration, trigger: Trigger) {
        self.last_examination = now;
        let loss = self.lasting_loss();
        let mut reported = BTreeSet::new();
        for problem in self.model.assess(now, self.model.clients.iter()).problems {
            let identity =
                (Arc::clone(&problem.client), Kind::of(&problem.symptom), problem.key.clone());
            if self.reported.contains(&identity) {
                reported.insert(identity);
            } else if run::is_unrepaired(&self.model, &problem, trigger)
                || loss.is_some_and(|loss| run::outlasts_loss(&problem, loss, now))
            {
                self.add(&problem);
                reported.insert(identity);
            }
        }
        self.reported = reported;
        if let Some(loss) = loss
            && now >= loss.deadline()
        {
            self.find_silenced(loss);
        }
    }

    fn lasting_loss(&self) -> Option<LastingLoss> {
        if self.had_other_fault {
            return None;
        }
        let faults = &self.model.faults;
        Some(LastingLoss {
            member: *faults.lost_members.keys().next()?,
            began: faults.first_action?,
            works_since: faults.works_since?,
        })
    }

    fn find_silenced(&mut self, loss: LastingLoss) {
        self.silenced.clear();
        for (name, client) in self.model.named() {
            // Requests that fail at the lost member are another finding.
            let is_reported = self.reported.iter().any(|(reported, ..)| reported == name);
            if is_reported || !run::is_silenced(client, loss) {
                continue;
            }
            let problem = Problem {
                client: Arc::clone(name),
                symptom: Symptom::NoRequests,
                key: Bytes::new(),
                since: self.model.faults.moment(loss.began),
                is_certain: true,
            };
            self.silenced.insert(Arc::clone(name), (loss.member, problem));
        }
    }

    /// Reports a silenced client that returns with its member.
    fn note_success(&mut self, client: &str, member: usize) {
        if self.model.faults.is_lost(member) {
            return;
        }
        if let Some((lost_member, problem)) = self.silenced.remove(client)
            && lost_member == member
        {
            self.add(&problem);
        }
    }

    fn add(&mut self, problem: &Problem) {
        if self.last_restore.is_some_and(|restore| run::is_excused_by_restore(problem, restore)) {
            return;
        }
        let finding = self.finding_of(problem);
        if let Some(same) = self.found.iter_mut().find(|found| found.is_same_as(&finding)) {
            same.count += 1;
        } else if self.found.len() < FINDINGS_MAX {
            self.found.push(finding);
        }
    }

    fn finding_of(&self, problem: &Problem) -> Finding {
        let hints = problem.hints(self.model.circumstances(&problem.client));
        Finding {
            at: problem.since.at,
            count: 1,
            text: problem.to_string(),
            kind: Kind::of(&problem.symptom).name(),
            symptom: problem.symptom.clone(),
            client: problem.client.to_string(),
            key: quoted(&problem.key),
            fault: problem.since.fault.as_deref().map(str::to_owned),
            fix: hints.first().must("each problem has a hint").trim_end_matches('.'),
            subject: subject(&problem.key),
        }
    }
}

/// See [`Finding::subject`]. A finding without a key has the subject `*`, because a line of that file needs one.
fn subject(key: &[u8]) -> String {
    match quoted(key).trim_matches('"').trim() {
        "" => "*".to_owned(),
        key => without_numbers(key),
    }
}
