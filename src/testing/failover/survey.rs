//! Judges a service before its faults: whether it works at all, and what it usually does. This module has no clock.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::os::same_user::explain_refusal;

use super::scenario::MEMBERS;
use super::texts::{exited, quote_last_lines};
use crate::error::advice_without_requests;
use crate::model::{ClientModel, Model, PROBES_MIN, START_TIME, ServiceModel};
use crate::rules::failover::busy_machine;
use crate::trace::download::DOWNLOAD_WAIT_MAX;
use crate::trace::{Profile, RequestGroup};

/// The run without faults lasts at least this long after the start, so that it sees requests that are sent every ten seconds.
const LENGTH_MIN: Duration = Duration::from_secs(12);
/// The same for an operator whose probe or Lease has shown often enough that it works. Its other requests are not judged.
const LENGTH_MIN_OF_OPERATOR: Duration = Duration::from_secs(4);
/// Its length while a lease has yet to be renewed, or a request may turn out to be regular.
const LENGTH_MAX: Duration = Duration::from_secs(45);
/// Requests in this many different seconds, or this many probes, show what is usual.
const SAMPLES: u32 = 3;

/// How long a service runs before its fault.
const WARM_UP: Duration = Duration::from_millis(500);
/// The holder of a lock, and those who wait for it, must first show what they write.
const WARM_UP_WITH_LOCK: Duration = Duration::from_secs(2);
/// A careful attempt lets a service finish its start, and shows whether the probe is reliable now.
const CAREFUL_WARM_UP: Duration = Duration::from_secs(10);

/// What the service does without faults. `None` until the run has been long enough.
pub(super) fn profile(service: &ServiceModel, now: Duration) -> Option<Profile> {
    let ServiceModel { model, probes, start, .. } = service;
    let started = model.process.started(now)?;
    let ready = model.process.ready?;
    if now < end_of_survey(service, ready, now) {
        return None;
    }
    let clients = own_clients(model);
    let registered: BTreeSet<_> =
        clients.iter().flat_map(|client| client.leases.registered()).collect();
    let rates = clients.iter().map(|client| client.requests.usual_rate_max());
    Some(Profile {
        start: ready.saturating_sub(started),
        probe: probes.slowest,
        intervals: intervals(model, now),
        registered: registered.into_iter().collect(),
        clients: clients.iter().filter(|client| client.last_answer().is_some()).count(),
        watches: model.watch_count(),
        keys: model.registered_key_count(),
        has_lock: model.locks.count() > 0,
        settling: start.last_acquisition.saturating_sub(ready),
        per_second: rates.max().unwrap_or_default(),
        has_login: clients.iter().any(|client| client.requests.has_logged_in()),
        is_operator: model.process.is_operator(),
        control_planes: model.process.planes_started,
        has_lease_object: model.lease_objects.leader().is_some(),
    })
}

/// An operator has no client of its own. The client of the store is its API server.
fn own_clients(model: &Model) -> Vec<&ClientModel> {
    if model.process.is_operator() {
        return Vec::new();
    }
    model.named().map(|(_, client)| client).collect()
}

fn end_of_survey(service: &ServiceModel, ready: Duration, now: Duration) -> Duration {
    let ServiceModel { model, probes, start, .. } = service;
    let end_of_start = ready.max(start.last_acquisition);
    let awaits_renewal = own_clients(model)
        .iter()
        .any(|client| client.leases.has_unrenewed(end_of_start + START_TIME));
    let has_samples = !model.periodic.ongoing(now, SAMPLES).is_empty() || probes.count >= SAMPLES;
    let length = if model.process.is_operator() {
        // A probe can pass before the instances have elected their leader.
        let awaits_election =
            model.process.planes_started > 1 && model.lease_objects.leader().is_none();
        if has_samples && !awaits_election { LENGTH_MIN_OF_OPERATOR } else { LENGTH_MIN }
    } else if awaits_renewal || model.periodic.awaits_sample(ready, now, SAMPLES) {
        LENGTH_MAX
    } else {
        LENGTH_MIN
    };
    (end_of_start.max(start.last_timeout) + length).min(ready + LENGTH_MAX)
}

fn intervals(model: &Model, now: Duration) -> Vec<(RequestGroup, Duration)> {
    let mut intervals = model.periodic.ongoing(now, SAMPLES);
    // Fewer samples still show that a slow service sends some request regularly.
    if intervals.is_empty() {
        intervals = model.periodic.ongoing(now, SAMPLES - 1);
        intervals.retain(|(group, _)| *group == RequestGroup::Any);
    }
    intervals
}

/// Whether the faults can begin.
pub(super) fn is_warm(service: &ServiceModel, now: Duration, is_careful: bool) -> bool {
    let ServiceModel { model, expected, probes, start, .. } = service;
    let Some(ready) = model.process.ready else { return false };
    // A client that takes the members in turn has used all after a few probes.
    let probes_needed = if is_careful { PROBES_MIN } else { MEMBERS as u32 };
    if expected.has_probe && probes.count < probes_needed {
        return false;
    }
    let warm_up = if !holds_as_usual(service) {
        CAREFUL_WARM_UP + 3 * expected.profile.settling
    } else if is_careful {
        CAREFUL_WARM_UP
    } else if model.locks.count() > 0 {
        let intervals = expected.profile.intervals.iter().map(|(_, interval)| *interval);
        intervals.fold(WARM_UP_WITH_LOCK, Duration::max)
    } else {
        WARM_UP
    };
    now >= ready.max(start.last_acquisition) + warm_up
}

/// Whether it has the watches, keys, instances and lock of the run without faults.
fn holds_as_usual(service: &ServiceModel) -> bool {
    let (model, profile) = (&service.model, &service.expected.profile);
    if profile.is_operator {
        return true;
    }
    if profile.has_lock && model.locks.count() == 0 {
        return false;
    }
    let clients = model.named().filter(|(_, client)| client.last_answer().is_some()).count();
    clients >= profile.clients
        && model.watch_count() >= profile.watches
        && model.registered_key_count() >= profile.keys
}

/// Why the service cannot be judged, even though there was no fault yet.
pub(super) fn obstacle(service: &ServiceModel, now: Duration) -> Option<String> {
    let mut reason = exits_early(service)
        .or_else(|| has_bad_probe(service))
        .or_else(|| does_not_start(service, now))?;
    // The reason has the refusal already if no request has arrived.
    if let Some(refusal) = service.model.process.refused_user.map(explain_refusal)
        && !reason.contains(&refusal)
    {
        reason = format!("{reason}; {refusal}");
    }
    Some(match busy_machine(service) {
        Some(busy) => format!("{reason}; or {busy}"),
        None => reason,
    })
}

fn exits_early(service: &ServiceModel) -> Option<String> {
    let process = &service.model.process;
    let exit = &process.last_exit.as_ref()?.instance;
    let exited = exited(exit);
    if process.first_answer.is_none() && !process.is_operator() {
        if process.downloads.has_failed {
            return Some(format!("the {exited} after its download of Kubernetes had failed"));
        }
        let advice = advice_without_requests(process.refused_user);
        return Some(format!("the {exited} before its first request; {advice}"));
    }
    let advice = if exit.code == 0 { ". Test a short script with `kvorum explore`" } else { "" };
    Some(format!("the {exited} before any fault; it must keep running{advice}"))
}

fn has_bad_probe(service: &ServiceModel) -> Option<String> {
    let ServiceModel { model, probes, .. } = service;
    // The probe may fail until the service is ready.
    if model.process.ready.is_none() || !probes.keep_failing_after(Duration::ZERO) {
        return None;
    }
    Some(format!(
        "{} of {} probes failed without a fault{}; fix the probe first",
        probes.failure_count,
        probes.count,
        quote_last_lines(&probes.failure_output)
    ))
}

fn does_not_start(service: &ServiceModel, now: Duration) -> Option<String> {
    let ServiceModel { model: Model { process, .. }, expected, probes, .. } = service;
    let limit = expected.start_max;
    if process.ready.is_some() || now <= process.started(now)? + limit {
        return None;
    }
    let output = quote_last_lines(&probes.failure_output);
    let advice = advice_without_requests(process.refused_user);
    Some(match process.first_answer {
        None if !process.is_operator() && process.downloads.is_running() => format!(
            "the download of Kubernetes did not finish within {DOWNLOAD_WAIT_MAX:?}; check the network and the mirror"
        ),
        None if !process.is_operator() && process.downloads.has_failed => {
            "the download of Kubernetes has failed; check the network and the mirror".to_owned()
        }
        None if !process.is_operator() && !expected.has_probe && process.refused_user.is_none() => {
            format!(
                "the service sent no request within {limit:?}{output}. If it uses the store only when it is asked, \
             give a --probe that asks it. Otherwise {advice}"
            )
        }
        None if !process.is_operator() => {
            format!("the service sent no request within {limit:?}{output}; {advice}")
        }
        None if !expected.has_probe => format!(
            "the operator wrote no Lease within {limit:?}, so nothing shows that it works; give a --probe, or turn on its leader election"
        ),
        _ => format!("--ready or --probe did not succeed within {limit:?}{output}"),
    })
}
