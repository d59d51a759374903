//! The verdict of one scenario, from its trace. This module has no clock.
//!
//! A scenario fails by one of [`RULES`]. It passes when all that the service holds has been seen to work again, in
//! time. Otherwise it is undecided.

use std::sync::Arc;
use std::time::Duration;

use super::probes::Probes;
use super::start::Start;
use super::verdict::{Cause, Checked, Verdict};
use crate::testing::model::{Assessment, CALM, Kind, Model, SUCCESSES_MIN, Symptom, Unseen};
use crate::testing::trace::seen::{Library, Seen};
use crate::testing::trace::{Event, Expected, Reader, Routine};

/// The machine was too busy if it has delayed kvorum itself by more than this part of the limit.
const STALLED_PART: u32 = 5;
/// After the limit, evidence is awaited for as long again, but at least for this time.
const PATIENCE_MIN: Duration = Duration::from_secs(10);
/// Slow probes, and the renewal of a long lease, are awaited for this time.
pub(super) const PATIENCE_MAX: Duration = Duration::from_secs(120);

/// The reasons for a failure, the most telling first.
const RULES: [fn(&Judge, &Look) -> Option<Cause>; 5] = [
    Judge::keeps_exiting,
    Judge::has_overdue_problem,
    Judge::is_not_ready,
    Judge::is_silent,
    Judge::fails_probes,
];

/// See the module documentation.
#[derive(Default)]
pub(super) struct Judge {
    pub(super) expected: Expected,
    pub(super) model: Model,
    pub(super) probes: Probes,
    pub(super) start: Start,
    /// The number of its requests that have failed since the faults began.
    pub(super) failed_requests: u64,
    allowance: Duration,
    stalled: Duration,
}

/// The service at one time after the faults.
struct Look {
    now: Duration,
    /// The beginning and the end of its time to recover.
    since: Duration,
    limit: Duration,
    found: Assessment,
}

impl Reader for Judge {
    fn read(&mut self, now: Duration, event: &Event) {
        self.model.read(now, event);
        self.start.read(now, event, &self.model);
        let cluster = &self.model.cluster;
        self.probes.read(
            now,
            event,
            cluster.recovery.unwrap_or_default(),
            self.expected.usual.probe,
        );
        match (event, self.model.process.own(event)) {
            (Event::Expected(expected), _) => self.expected = expected.clone(),
            (Event::Recovering { allowance }, _) => self.allowance = *allowance,
            (Event::Stalled(time), _) => self.stalled += *time,
            (_, Some((_, Seen::Call { error: Some(_), .. }))) => {
                self.failed_requests += u64::from(cluster.began.is_some())
            }
            _ => {}
        }
    }
}

impl Judge {
    /// That of the client that comes first in the alphabet.
    pub(super) fn library(&self) -> Library {
        let own = self.model.named().next().map(|(_, client)| client.library);
        if self.model.process.is_operator { Library::Operator } else { own.unwrap_or_default() }
    }

    pub(super) fn busy(&self) -> Option<String> {
        (self.stalled > self.expected.within / STALLED_PART).then(|| {
            format!(
                "a busy machine delayed kvorum by {:.1?}; stop other work and run it again",
                self.stalled
            )
        })
    }

    /// `None` until that is known.
    pub(super) fn verdict(&self, now: Duration) -> Option<Verdict> {
        self.model.cluster.began?;
        // These need no time limit, so they also count during the faults.
        if let Some(cause) = self.has_exited().or_else(|| self.has_two_holders()) {
            return Some(Verdict::Failed(cause));
        }
        let look = self.look(now)?;
        let failed = RULES.iter().find_map(|rule| rule(self, &look)).map(Verdict::Failed);
        Some(match (failed.or_else(|| self.prove(&look))?, self.busy()) {
            (Verdict::Failed(cause), Some(busy)) if !cause.is_sure() => Verdict::Untested(busy),
            (verdict, _) => verdict,
        })
    }

    fn look(&self, now: Duration) -> Option<Look> {
        let Model { cluster, process, .. } = &self.model;
        let (recovery, started) = cluster.recovery.zip(process.started)?;
        cluster.works_since.filter(|_| now >= recovery + self.allowance)?;
        // A service that starts during the fault has its usual time for that, which varies much on a busy machine.
        let start = if started < recovery { Duration::ZERO } else { self.expected.usual.start };
        let since = recovery.max(started + start);
        let limit = since + self.expected.within + self.allowance + 2 * start;
        // The watches and requests of an operator's API server are not judged.
        let mut found = self.model.assess(now, self.model.named().filter(|_| !process.is_operator));
        // A dead lease does harm through its keys, which have their own problem.
        found.problems.retain(|problem| problem.kind() != Kind::DeadLeaseUsed);
        Some(Look { now, since, limit, found })
    }

    /// Nobody starts it again.
    fn has_exited(&self) -> Option<Cause> {
        let (_, code) = self.model.process.exit.filter(|_| !self.expected.is_supervised)?;
        Some(Cause::Exit(code))
    }

    /// Stopping later does not undo the work of two holders.
    fn has_two_holders(&self) -> Option<Cause> {
        let mut past = self.model.past.iter().filter(|_| !self.model.process.is_operator);
        past.find(|problem| matches!(problem.symptom, Symptom::TwoHolders { .. }))
            .cloned()
            .map(Cause::Client)
    }

    /// A supervisor helps only if the service then stays up.
    fn keeps_exiting(&self, look: &Look) -> Option<Cause> {
        let (_, code) = self.model.process.exit.filter(|(at, _)| *at >= look.limit)?;
        Some(Cause::Exit(code))
    }

    /// It has had its time to repair something. The time that a busy machine has taken does not count.
    fn has_overdue_problem(&self, look: &Look) -> Option<Cause> {
        let overdue = look
            .found
            .problems
            .iter()
            .filter(|problem| problem.is_overdue(look.now, look.limit + self.stalled));
        overdue.cloned().map(Cause::Client).min_by_key(|cause| !cause.is_sure())
    }

    /// It needs the member that is down for its start.
    fn is_not_ready(&self, look: &Look) -> Option<Cause> {
        (self.model.process.ready.is_none() && look.now >= look.limit)
            .then(|| Cause::NotReady(self.probes.output.clone()))
    }

    /// It has stopped all its regular requests.
    fn is_silent(&self, look: &Look) -> Option<Cause> {
        // Probes that fail say more, and their timeouts cause pauses.
        if self.probes.has_last_failed() {
            return None;
        }
        let mut stopped = self.model.regular.stopped(look.since, look.now);
        let (_, pause) = stopped.find(|(routine, _)| **routine == Routine::Any)?;
        (look.now >= look.limit.max(look.since + 2 * *pause)).then_some(Cause::Silent)
    }

    /// Its users still cannot use it.
    fn fails_probes(&self, look: &Look) -> Option<Cause> {
        let Probes { all, failed, output, .. } = &self.probes;
        self.probes.keep_failing_after(look.limit).then(|| Cause::Probe {
            failed: *failed,
            all: *all,
            output: output.clone(),
        })
    }

    /// The verdict of a service that has broken no rule.
    fn prove(&self, look: &Look) -> Option<Verdict> {
        let unseen = self.unseen(look);
        if unseen.iter().any(|(_, unseen)| look.now < look.limit + self.patience(unseen)) {
            return None;
        }
        let recovered = self.recovered(look);
        let is_calm = look.found.problems.is_empty() && look.now >= recovered + CALM;
        if !is_calm && look.now < look.limit + self.patience(&Unseen::Repetition) + self.stalled {
            return None;
        }
        if !unseen.is_empty() {
            return Some(Verdict::Unproved(unseen));
        }
        if recovered > look.limit {
            return Some(Verdict::Failed(Cause::Late(recovered - look.since)));
        }
        (is_calm && !self.may_lose_requests(look))
            .then(|| Verdict::Passed(recovered - look.since, self.checked()))
    }

    /// What has not been seen to work. It has no client if it concerns the whole service.
    fn unseen(&self, look: &Look) -> Vec<(Option<Arc<str>>, Unseen)> {
        let (model, usual) = (&self.model, &self.expected.usual);
        let stopped = model.regular.stopped(look.since, look.now);
        let mut of_service =
            Vec::from_iter(stopped.map(|(routine, _)| Unseen::Routine(routine.clone())));
        if model.process.answered.is_none() {
            of_service.push(Unseen::Answer);
        }
        // A service that starts during the fault has held nothing that it could lose.
        let (watches, keys) = model.held();
        let lacks_usual = watches < usual.watches.min(1) || keys < usual.keys.min(1);
        if model.process.ready.is_none()
            || lacks_usual && model.process.started >= model.cluster.recovery
        {
            of_service.push(Unseen::Start);
        }
        if self.expected.has_probe && !self.probes.have_passed() {
            of_service.push(Unseen::Probes);
        }
        let of_clients = look
            .found
            .unseen
            .iter()
            .map(|(client, unseen)| (Some(Arc::clone(client)), unseen.clone()));
        of_clients.chain(of_service.into_iter().map(|unseen| (None, unseen))).collect()
    }

    /// How long this is awaited after the limit.
    fn patience(&self, unseen: &Unseen) -> Duration {
        let pause = self.model.regular.expected.values().max().copied().unwrap_or_default();
        let needed = match unseen {
            // An instance that is idle by design would otherwise count as late.
            Unseen::Answer if !pause.is_zero() => return Duration::ZERO,
            Unseen::Probes => PATIENCE_MAX,
            Unseen::Resignation(_) => 2 * pause.max(PATIENCE_MIN),
            Unseen::Renewal(_, ttl) => PATIENCE_MAX.min(*ttl),
            _ => 2 * pause,
        };
        needed.max(self.expected.within).max(PATIENCE_MIN)
    }

    /// When the last thing began to work again.
    fn recovered(&self, look: &Look) -> Duration {
        let Model { process, regular, .. } = &self.model;
        let restarted = process.exit.map(|(at, _)| at.max(process.answered.unwrap_or_default()));
        let times = [look.found.repaired, regular.resumed, self.probes.trouble];
        times.into_iter().chain(process.ready).chain(restarted).fold(look.since, Duration::max)
    }

    /// A client that takes the members in turn may not have come to the lost one yet.
    fn may_lose_requests(&self, look: &Look) -> bool {
        let successes = self.model.named().map(|(_, client)| client.requests.successes).max();
        let is_regular = self.model.regular.expected.contains_key(&Routine::Any);
        is_regular && successes < Some(SUCCESSES_MIN) && look.now < look.limit
    }

    fn checked(&self) -> Checked {
        let Model { locks, regular, process, .. } = &self.model;
        let of_any = Checked {
            has_routines: !regular.expected.is_empty(),
            has_probe: self.expected.has_probe,
            ..Checked::default()
        };
        if process.is_operator {
            return of_any;
        }
        let (watches, keys) = self.model.held();
        Checked {
            has_answers: true,
            watches,
            keys,
            locks: locks.count(),
            has_former_holder: locks.has_former_holder(),
            ..of_any
        }
    }
}
