//! The evidence that a service needs for a pass, and how long it is awaited.

use std::sync::Arc;
use std::time::Duration;

use super::recovery::Recovery;
use super::verdict::{Cause, Checked, Pass, ScenarioVerdict};
use crate::model::{MissingEvidence, Model, Problem, SUCCESSES_MAX, ServiceModel, Symptom};
use crate::trace::RequestGroup;

/// A service has recovered when nothing has been wrong for this time.
const STABLE_TIME: Duration = Duration::from_secs(2);
/// After the deadline, evidence is awaited for as long as `--within`, but at least for this time.
const EVIDENCE_WAIT_MIN: Duration = Duration::from_secs(10);
/// Slow probes, rare requests and the renewal of a long lease are awaited for this time.
pub(crate) const EVIDENCE_WAIT_MAX: Duration = Duration::from_secs(120);

/// The verdict of a service that nothing has failed so far. It can still fail by recovering too late. `None` while
/// waiting can change the verdict.
pub(super) fn verdict(recovery: &Recovery<'_>) -> Option<ScenarioVerdict> {
    let Recovery { service, now, start, deadline, .. } = *recovery;
    let missing = missing_evidence(recovery);
    // Wait for the missing evidence.
    if missing.iter().any(|(_, evidence)| now < deadline + evidence_wait(service, evidence)) {
        return None;
    }
    let recovered = recovery_time(recovery);
    let are_guesses_final = recovery.guesses.iter().all(|guess| is_final(recovery, guess));
    let is_stable =
        recovery.facts.is_empty() && are_guesses_final && now >= recovered + STABLE_TIME;
    // Wait until nothing has been wrong for a moment.
    if !is_stable && now < deadline + usual_evidence_wait(service) + service.stalled {
        return None;
    }
    if !missing.is_empty() {
        return Some(ScenarioVerdict::Unproved(missing));
    }
    if recovered > deadline {
        return Some(ScenarioVerdict::Failed(Cause::Late(recovered - start)));
    }
    // A recent problem must first end or become overdue.
    if !is_stable {
        return None;
    }
    let guesses = recovery.guesses.clone();
    if !guesses.is_empty() && !service.expected.has_probe {
        return Some(ScenarioVerdict::NeedsProbe(guesses));
    }
    let time = recovered - start;
    Some(ScenarioVerdict::Passed(Pass { time, checked: checked(service), warnings: guesses }))
}

/// The service gets its whole time to repair what may be harmless, too.
fn is_final(recovery: &Recovery<'_>, guess: &Problem) -> bool {
    // A second read would show that the service polls. That can come later than the deadline.
    if guess.symptom == (Symptom::WatchDropped { has_read: true }) {
        return recovery.now >= recovery.deadline + usual_evidence_wait(recovery.service);
    }
    recovery.is_overdue(guess)
}

/// What has not been seen to work. An entry has no client if it concerns the whole service.
fn missing_evidence(recovery: &Recovery<'_>) -> Vec<(Option<Arc<str>>, MissingEvidence)> {
    let ServiceModel { model, expected, probes, invariant, .. } = recovery.service;
    let mut missing = Vec::new();
    for (client, evidence) in &recovery.missing_evidence {
        missing.push((Some(Arc::clone(client)), evidence.clone()));
    }
    let stopped = model.periodic.stopped(recovery.start, recovery.now);
    for group in model.periodic.expected.keys() {
        if stopped.contains_key(group) {
            missing.push((None, MissingEvidence::PeriodicRequest(group.clone())));
        } else if !avoids_or_retries_lost_member(model, group) {
            missing.push((None, MissingEvidence::Turn(group.clone())));
        }
    }
    if model.process.first_answer.is_none() {
        missing.push((None, MissingEvidence::Answer));
    }
    if !has_completed_start(recovery) {
        missing.push((None, MissingEvidence::Start));
    }
    if expected.has_probe && !probes.have_passed() {
        missing.push((None, MissingEvidence::Probes));
    }
    if expected.has_invariant && !invariant.has_held_until(recovery.start) {
        missing.push((None, MissingEvidence::Invariant));
    }
    missing
}

/// A client that uses the members in turn reaches the lost one only after a few requests of each kind. All instances run
/// the same code, so one of them is enough.
fn avoids_or_retries_lost_member(model: &Model, group: &RequestGroup) -> bool {
    // An operator does not choose the member. Its API server does.
    if model.faults.lost_members.is_empty() || model.process.is_operator() {
        return true;
    }
    model.named().any(|(_, client)| client.requests.has_had_turn(group))
}

/// A service that is started while a member is down has held nothing that it could lose. So it must show that it takes what it
/// holds without faults.
fn has_completed_start(recovery: &Recovery<'_>) -> bool {
    let ServiceModel { model, expected, .. } = recovery.service;
    if model.process.ready.is_none() {
        return false;
    }
    if !recovery.is_start_scenario {
        return true;
    }
    let lacks_watch = expected.profile.watches > 0 && model.watch_count() == 0;
    let lacks_key = expected.profile.keys > 0 && model.registered_key_count() == 0;
    !lacks_watch && !lacks_key
}

/// How long this evidence is awaited after the deadline.
fn evidence_wait(service: &ServiceModel, evidence: &MissingEvidence) -> Duration {
    let interval = longest_interval(service);
    let needed = match evidence {
        // Other instances send the periodic requests. This one may be idle by design. An answer after the
        // deadline would fail the service as late, so the scenario ends as undecided before.
        MissingEvidence::Answer if !interval.is_zero() => return Duration::ZERO,
        MissingEvidence::Probes => EVIDENCE_WAIT_MAX,
        MissingEvidence::Turn(_) => EVIDENCE_WAIT_MAX.min(SUCCESSES_MAX * interval),
        // A former holder must leave out two of its writes, whose interval may be unknown.
        MissingEvidence::StepDown(_) | MissingEvidence::EndOfWork { .. } => {
            2 * interval.max(EVIDENCE_WAIT_MIN)
        }
        MissingEvidence::Renewal(_, ttl) => EVIDENCE_WAIT_MAX.min(*ttl),
        _ => return usual_evidence_wait(service),
    };
    needed.max(service.expected.within).max(EVIDENCE_WAIT_MIN)
}

/// Enough for two turns of each periodic request.
fn usual_evidence_wait(service: &ServiceModel) -> Duration {
    (2 * longest_interval(service)).max(service.expected.within).max(EVIDENCE_WAIT_MIN)
}

fn longest_interval(service: &ServiceModel) -> Duration {
    service.model.periodic.expected.values().max().copied().unwrap_or_default()
}

/// When the last thing began to work again.
fn recovery_time(recovery: &Recovery<'_>) -> Duration {
    let Model { process, periodic, .. } = &recovery.service.model;
    let mut times =
        vec![recovery.last_repair, periodic.last_resumption, recovery.service.probes.last_trouble];
    times.extend(process.ready);
    // A service that was restarted works again with its first answer.
    if let Some(exit) = &process.last_exit {
        times.push(exit.at);
        times.extend(process.first_answer);
    }
    times.into_iter().fold(recovery.start, Duration::max)
}

fn checked(service: &ServiceModel) -> Checked {
    let model = &service.model;
    let mut checked = Checked {
        has_periodic_requests: !model.periodic.expected.is_empty(),
        has_probe: service.expected.has_probe,
        has_invariant: service.expected.has_invariant,
        ..Checked::default()
    };
    if let Some((_, at)) = &model.lease_objects.last_takeover {
        checked.has_takeover = model.faults.first_action.is_some_and(|first| first <= *at);
    }
    // For an operator, the rest is that of its API server.
    if !model.process.is_operator() {
        checked.has_answers = true;
        checked.watches = model.watch_count();
        checked.keys = model.registered_key_count();
        checked.locks = model.locks.count();
        checked.has_former_holder = model.locks.has_former_holder_with_work();
    }
    checked
}
