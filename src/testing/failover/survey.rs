//! Judges a service before its faults: whether it works at all, and what it usually does. This module has no clock.

use std::collections::BTreeSet;
use std::time::Duration;

use super::judge::Judge;
use super::probes::{PROBES_MIN, Probes, last_words};
use super::scenario::MEMBERS;
use crate::testing::error::GIVE_ENDPOINTS;
use crate::testing::model::{CALM, START_TIME};
use crate::testing::trace::{Routine, Usual};

/// The run without faults lasts at least so long after the start. It lasts longer while it has seen few requests or probes, and while a
/// lease has yet to be renewed.
const LENGTH_MIN: Duration = Duration::from_secs(4);
const LENGTH_IF_QUIET: Duration = Duration::from_secs(12);
const LENGTH_MAX: Duration = Duration::from_secs(45);
/// Requests in so many different seconds, or so many probes, show what is usual.
const SAMPLES: u32 = 3;

/// How long a service runs before its fault. It gets more time to take what it usually holds. A careful attempt lets
/// a service finish its start, and shows whether the probe is reliable now.
const WARM_UP: Duration = Duration::from_millis(500);
const CAREFUL_WARM_UP: Duration = Duration::from_secs(10);

impl Judge {
    /// `None` until the run has been long enough.
    pub(super) fn usual(&self, now: Duration) -> Option<Usual> {
        let model = &self.model;
        let (started, ready) = model.process.started.zip(model.process.ready)?;
        let is_operator = model.process.is_operator;
        let clients = || model.named().filter(|_| !is_operator).map(|(_, client)| client);
        let mut routines = Vec::from_iter(model.regular.routines(now, SAMPLES));
        let length = if clients()
            .any(|client| client.leases.has_unrenewed(ready.max(self.start.grown) + START_TIME))
        {
            LENGTH_MAX
        } else if routines.is_empty() && self.probes.all < SAMPLES {
            LENGTH_IF_QUIET
        } else {
            LENGTH_MIN
        };
        if routines.is_empty() {
            routines.extend(
                model
                    .regular
                    .routines(now, SAMPLES - 1)
                    .filter(|(routine, _)| *routine == Routine::Any),
            );
        }
        let (watches, keys) = model.held();
        let settled = ready.max(self.start.grown).max(self.start.hindered);
        (now >= (settled + length).min(ready + LENGTH_MAX)).then(|| Usual {
            has_lock: model.locks.count() > 0,
            settling: self.start.grown.saturating_sub(ready),
            start: ready.saturating_sub(started),
            probe: self.probes.slowest,
            routines,
            registered: BTreeSet::from_iter(
                clients().flat_map(|client| client.leases.registered()),
            )
            .into_iter()
            .collect(),
            clients: clients().filter(|client| client.answered.is_some()).count(),
            watches,
            keys,
            per_second: clients()
                .map(|client| client.requests.usual_count)
                .max()
                .unwrap_or_default(),
            has_login: clients().any(|client| client.requests.has_login),
            is_operator,
        })
    }

    /// Whether the faults can begin.
    pub(super) fn is_warm(&self, now: Duration, is_careful: bool) -> bool {
        let (model, usual) = (&self.model, &self.expected.usual);
        let Some(ready) = model.process.ready else { return false };
        // A client that takes the members in turn has used all after a few probes.
        let probes = if is_careful { PROBES_MIN } else { MEMBERS as u32 };
        if self.expected.has_probe && self.probes.all < probes {
            return false;
        }
        let time = match model.locks.count() {
            _ if !self.holds_usual() => CAREFUL_WARM_UP + 3 * usual.settling,
            _ if is_careful => CAREFUL_WARM_UP,
            0 => WARM_UP,
            // The holder of a lock, and those who wait, must first show what they write.
            _ => usual.routines.iter().map(|(_, pause)| *pause).fold(CALM, Duration::max),
        };
        now >= ready.max(self.start.grown) + time
    }

    fn holds_usual(&self) -> bool {
        let (model, usual) = (&self.model, &self.expected.usual);
        let (watches, keys) = model.held();
        let clients = model.named().filter(|(_, client)| client.answered.is_some()).count();
        let counts = [
            (watches, usual.watches),
            (keys, usual.keys),
            (clients, usual.clients),
            (model.locks.count(), usual.has_lock.into()),
        ];
        usual.is_operator || counts.iter().all(|(held, usual)| held >= usual)
    }

    /// Why the service cannot be judged, even though there was no fault yet.
    pub(super) fn without_fault(&self, now: Duration) -> Option<String> {
        let reason = self
            .exits_early()
            .or_else(|| self.has_bad_probe())
            .or_else(|| self.does_not_start(now))?;
        Some(self.busy().map_or(reason.clone(), |busy| format!("{reason}; or {busy}")))
    }

    fn exits_early(&self) -> Option<String> {
        let process = &self.model.process;
        let (_, code) = process.exit?;
        Some(match process.answered {
            None if !process.is_operator => {
                format!("the service exited with {code} before its first request; {GIVE_ENDPOINTS}")
            }
            _ if code != 0 => {
                format!("the service exited with {code} before any fault; it must keep running")
            }
            _ => format!(
                "the service exited with {code} before any fault; it must keep running. Test a short script with `kvorum explore`"
            ),
        })
    }

    fn has_bad_probe(&self) -> Option<String> {
        let Probes { all, failed, output, .. } = &self.probes;
        self.model.process.ready.filter(|_| self.probes.keep_failing_after(Duration::ZERO))?;
        Some(format!(
            "{failed} of {all} probes failed without a fault{}; fix the probe first",
            last_words(output)
        ))
    }

    fn does_not_start(&self, now: Duration) -> Option<String> {
        let (process, limit) = (&self.model.process, self.expected.start_max);
        process.started.filter(|started| process.ready.is_none() && now > *started + limit)?;
        let output = last_words(&self.probes.output);
        Some(match process.answered {
            None if !process.is_operator => {
                format!("the service sent no request within {limit:?}{output}; {GIVE_ENDPOINTS}")
            }
            None if !self.expected.has_probe => format!(
                "the operator wrote no Lease within {limit:?}, so nothing shows that it works; give a --probe, or turn on its leader election"
            ),
            _ => format!("--ready or --probe did not succeed within {limit:?}{output}"),
        })
    }
}
