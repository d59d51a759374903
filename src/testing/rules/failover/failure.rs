//! The rules by which a service fails a scenario.

use super::recovery::Recovery;
use super::verdict::Cause;
use crate::model::{Invariant, Problem, ServiceModel, Symptom};
use crate::trace::RequestGroup;

/// The rules that need no time limit, and so also apply during the faults.
pub(super) fn at_any_time(service: &ServiceModel) -> Option<Cause> {
    let rules = [violates_invariant, exits_without_supervisor, has_two_lock_holders];
    rules.iter().find_map(|rule| rule(service))
}

/// The rules that apply after the faults, the most telling first.
pub(super) fn after_faults(recovery: &Recovery<'_>) -> Option<Cause> {
    let rules = [keeps_exiting, has_overdue_problem, is_not_ready, sends_no_requests, fails_probes];
    rules.iter().find_map(|rule| rule(recovery))
}

/// The user has said that this must never happen, so it comes before all that kvorum finds itself.
fn violates_invariant(service: &ServiceModel) -> Option<Cause> {
    let Invariant::Violated(output) = &service.invariant else { return None };
    Some(Cause::Invariant(output.clone()))
}

/// A service that exits stays down if nobody starts it again.
fn exits_without_supervisor(service: &ServiceModel) -> Option<Cause> {
    if service.expected.is_supervised {
        return None;
    }
    service.model.process.last_exit.as_ref().map(|exit| Cause::Exit(exit.instance.clone()))
}

/// Two instances have done the work of one lock at the same time. Stopping later does not undo that.
fn has_two_lock_holders(service: &ServiceModel) -> Option<Cause> {
    // The locks of an API server are not the operator's.
    if service.model.process.is_operator() {
        return None;
    }
    let mut problems = service.model.irreparable.iter();
    let problem = problems.find(|problem| matches!(problem.symptom, Symptom::TwoHolders { .. }))?;
    Some(Cause::Client(problem.clone()))
}

/// A supervisor helps only if the service stays up after the deadline.
fn keeps_exiting(recovery: &Recovery<'_>) -> Option<Cause> {
    let exit = recovery.service.model.process.last_exit.as_ref()?;
    if exit.at < recovery.deadline {
        return None;
    }
    Some(Cause::Exit(exit.instance.clone()))
}

/// The service has had its time to repair a watch, a lease or its requests.
fn has_overdue_problem(recovery: &Recovery<'_>) -> Option<Cause> {
    let causes = recovery.facts.iter().filter(|problem| !is_consequence(recovery, problem));
    let overdue = causes.filter(|problem| recovery.is_overdue(problem));
    // A cause that does not depend on timing comes first, because it needs no repetition.
    overdue.cloned().map(Cause::Client).min_by_key(Cause::depends_on_timing)
}

/// A client whose requests keep failing at a lost member may never get as far as its next watch, for example in a campaign.
/// These requests are then the cause to report.
fn is_consequence(recovery: &Recovery<'_>, problem: &Problem) -> bool {
    if !matches!(problem.symptom, Symptom::WatchEnded(..)) {
        return false;
    }
    let mut of_client = recovery.facts.iter().filter(|other| other.client == problem.client);
    of_client.any(|other| matches!(other.symptom, Symptom::Requests { .. }))
}

/// A service that is started while a member is down must become ready without that member.
fn is_not_ready(recovery: &Recovery<'_>) -> Option<Cause> {
    let ServiceModel { model, probes, .. } = recovery.service;
    if model.process.ready.is_some() || recovery.now < recovery.deadline {
        return None;
    }
    Some(Cause::NotReady(probes.failure_output.clone()))
}

/// A service that sends requests regularly without faults has stopped working if it sends none.
fn sends_no_requests(recovery: &Recovery<'_>) -> Option<Cause> {
    let Recovery { service, now, start, deadline, .. } = *recovery;
    // A probe that fails says more, and its timeouts can be the cause of the silence.
    if service.probes.has_last_failed() {
        return None;
    }
    let interval = *service.model.periodic.stopped(start, now).get(&RequestGroup::Any)?;
    // A service with a long interval must have had two turns.
    if now < deadline || now < start + 2 * interval {
        return None;
    }
    Some(Cause::Silent)
}

/// If the probe keeps failing after the deadline, the users of the service still cannot use it.
fn fails_probes(recovery: &Recovery<'_>) -> Option<Cause> {
    let probes = &recovery.service.probes;
    if !probes.keep_failing_after(recovery.deadline) {
        return None;
    }
    Some(Cause::Probe {
        failed: probes.failure_count,
        all: probes.count,
        output: probes.failure_output.clone(),
        suspects: recovery.guesses.clone(),
    })
}
