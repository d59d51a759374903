//! A service at one time after the faults, as the rules get it.

use std::time::Duration;

use crate::testing::model::{Assessment, Model, ServiceModel, Symptom};

pub(super) struct Recovery<'a> {
    pub(super) service: &'a ServiceModel,
    pub(super) now: Duration,
    /// The beginning and the end of its time to recover.
    pub(super) start: Duration,
    pub(super) deadline: Duration,
    /// Whether the service was started after the fault, while a member was down.
    pub(super) is_start_scenario: bool,
    pub(super) assessment: Assessment,
}

impl Recovery<'_> {
    /// `None` while the faults go on.
    pub(super) fn of(service: &ServiceModel, now: Duration) -> Option<Recovery<'_>> {
        let Model { faults, process, .. } = &service.model;
        let end_of_faults = faults.recovery_start?;
        let started = process.started?;
        // During the allowance, the scenario has yet to kill the member that hangs.
        if faults.works_since.is_none() || now < end_of_faults + service.allowance {
            return None;
        }
        let is_start_scenario = started >= end_of_faults;
        let boot_time =
            if is_start_scenario { service.expected.profile.start } else { Duration::ZERO };
        let start = end_of_faults.max(started + boot_time);
        // The time to boot varies much on a busy machine, so the deadline allows three times the usual one.
        let deadline = start + service.expected.within + service.allowance + 2 * boot_time;
        let assessment = assess(&service.model, now);
        Some(Recovery { service, now, start, deadline, is_start_scenario, assessment })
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
