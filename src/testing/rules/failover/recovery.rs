//! A service at one time after the faults, as the rules get it.

use std::sync::Arc;
use std::time::Duration;

use super::guess::is_guess;
use crate::model::{Assessment, MissingEvidence, Model, Problem, ServiceModel, Symptom};
use crate::rules::overdue::is_overdue;

pub(super) struct Recovery<'a> {
    pub(super) service: &'a ServiceModel,
    pub(super) now: Duration,
    /// The beginning and the end of its time to recover.
    pub(super) start: Duration,
    pub(super) deadline: Duration,
    /// Whether the service was started after the fault, while a member was down.
    pub(super) is_start_scenario: bool,
    /// What is surely wrong, and what [may be harmless](is_guess).
    pub(super) facts: Vec<Problem>,
    pub(super) guesses: Vec<Problem>,
    /// What each client has not been seen to do.
    pub(super) missing_evidence: Vec<(Arc<str>, MissingEvidence)>,
    /// When something of a client last began to work again.
    pub(super) last_repair: Duration,
}

impl Recovery<'_> {
    /// `None` while the faults go on.
    pub(super) fn of(service: &ServiceModel, now: Duration) -> Option<Recovery<'_>> {
        let Model { faults, process, .. } = &service.model;
        let end_of_faults = faults.recovery_start?;
        let started = process.started(now)?;
        // During the allowance, the scenario has yet to kill the member that hangs, or an instance has yet to return.
        if faults.works_since.is_none() || now < end_of_faults + service.allowance {
            return None;
        }
        let is_start_scenario = started >= end_of_faults;
        let boot_time =
            if is_start_scenario { service.expected.profile.start } else { Duration::ZERO };
        let start = end_of_faults.max(started + boot_time);
        // The time to boot varies much on a busy machine, so the deadline allows three times the usual one.
        let deadline = start + service.expected.within + service.allowance + 2 * boot_time;
        let Assessment { problems, missing_evidence, last_repair } = assess(&service.model, now);
        let (guesses, facts) = problems.into_iter().partition(|problem| is_guess(service, problem));
        Some(Recovery {
            service,
            now,
            start,
            deadline,
            is_start_scenario,
            facts,
            guesses,
            missing_evidence,
            last_repair,
        })
    }

    /// The time that a busy machine has taken from the service does not count.
    pub(super) fn is_overdue(&self, problem: &Problem) -> bool {
        is_overdue(problem, self.now, self.deadline + self.service.stalled)
    }
}

fn assess(model: &Model, now: Duration) -> Assessment {
    // The watches and requests of an operator are those of its API server, which is not judged.
    if model.process.is_operator() {
        return Assessment::default();
    }
    let mut assessment = model.assess(now, model.named());
    // A dead lease does harm through its keys, which have their own problem.
    assessment.problems.retain(|problem| !matches!(problem.symptom, Symptom::DeadLeaseUsed { .. }));
    assessment
}
