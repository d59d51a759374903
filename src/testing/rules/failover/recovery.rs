//! A service at one time after the faults, as the rules get it.

use std::time::Duration;

use crate::testing::model::{Assessment, Model, ServiceModel, Symptom};

pub(super) struct Recovery<'a> {
    pub(super) service: &'a ServiceModel,
    pub(super) now: Duration,
    /// The beginning and the end of its time to recover.
    pub(super) start: Duration,
    pub(super) deadline: Duration,
    pub(super) assessment: Assessment,
}

impl Recovery<'_> {
    /// `None` while the faults go on.
    pub(super) fn of(service: &ServiceModel, now: Duration) -> Option<Recovery<'_>> {
        let Model { faults, process, .. } = &service.model;
        let end_of_faults = faults.recovery_start?;
        let started = process.started?;
        if faults.works_since.is_none() || now < end_of_faults + service.allowance {
            return None;
        }
        // A service that starts during the fault gets its usual time for that. Its deadline is later by twice that time
        // more, because a start varies much on a busy machine.
        let start_time =
            if started < end_of_faults { Duration::ZERO } else { service.expected.profile.start };
        let start = end_of_faults.max(started + start_time);
        let deadline = start + service.expected.within + service.allowance + 2 * start_time;
        Some(Recovery { service, now, start, deadline, assessment: assess(&service.model, now) })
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
