//! The verdict of one scenario, from its trace. This module has no clock.
//!
//! The limit and the time to recover count from the moment at which a majority has a leader again.

use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use super::control_plane::{RENEWAL_MAX, is_of_api_server};
use crate::testing::error::GIVE_ENDPOINTS;
use crate::testing::recovery::{CALM, Problem, Recovery, SUCCESSES_MIN, Symptom};
use crate::testing::trace::seen::{Library, Seen};
use crate::testing::trace::{Event, Expected, Reader, UNNAMED};

/// A service with regular requests has stopped if it sends none for this time, and for three of its usual pauses.
const SILENCE: Duration = Duration::from_secs(10);
/// So many probes must succeed in a row. After earlier series that ended with a failure, it takes more.
pub(super) const PROBES_MIN: u32 = 10;
const PROBES_MAX: u32 = 50;
/// Fewer failed probes after the limit are no failure of the service.
const FAILED_PROBES_MIN: u32 = 3;
/// The machine was too busy if it has delayed kvorum itself by more than this part of the limit.
const STALLED_PART: u32 = 5;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Verdict {
    /// After this time.
    Recovered(Duration),
    Failed(Cause),
    /// The scenario says nothing about the service, for this reason.
    Undecided(String),
}

/// Why a service has not recovered.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Cause {
    Client(Problem),
    Exit(u8),
    /// With the last output of `--ready` or of the probe.
    NotReady(String),
    Silent,
    Probe {
        failed: u32,
        all: u32,
        output: String,
    },
}

impl Cause {
    /// Whether a busy machine does not explain it: the service has had its time for one step, and has not taken it.
    pub(super) fn is_sure(&self) -> bool {
        use Symptom::{LeaseNotReplaced, WatchEnded, WatchGap, WatchStays};
        let Cause::Client(Problem { symptom, .. }) = self else { return false };
        matches!(
            symptom,
            LeaseNotReplaced { .. } | WatchEnded { .. } | WatchGap { .. } | WatchStays { .. }
        )
    }

    /// Equal for causes that differ only in their details.
    pub(super) fn kind(&self) -> (Discriminant<Cause>, Option<Discriminant<Symptom>>) {
        let symptom = if let Cause::Client(problem) = self {
            Some(discriminant(&problem.symptom))
        } else {
            None
        };
        (discriminant(self), symptom)
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Judge {
    expected: Expected,
    pub(super) recovery: Recovery,
    started: Option<Duration>,
    pub(super) ready: Option<Duration>,
    exit: Option<(Duration, u8)>,
    /// When a member that is not lost last answered the service.
    pub(super) answered: Option<Duration>,
    /// The times of its last successful requests, and of the first one since the cluster works.
    successes: VecDeque<Duration>,
    first_success: Option<Duration>,
    /// Whether it still sent its regular requests when the faults began.
    is_regular: bool,
    /// The number of its requests that have failed since then.
    pub(super) failed_requests: u64,
    pub(super) probes: Probes,
    stalled: Duration,
    /// Whether the control plane of an operator starts. A Lease is then written by `--apply`.
    is_plane_starting: bool,
}

/// The probes before the faults, and then those that began when the cluster worked again.
#[derive(Default)]
pub(super) struct Probes {
    pub(super) all: u32,
    failed: u32,
    /// The beginnings of the last ones that failed, and the output of the last.
    failures: VecDeque<Duration>,
    output: String,
    /// The end of the last one that failed or was slow.
    trouble: Duration,
    /// The successes since then, and the most before a failure.
    series: u32,
    longest: u32,
}

impl Reader for Judge {
    fn read(&mut self, now: Duration, event: &Event) {
        let had_begun = self.recovery.cluster.began.is_some();
        let is_operator = self.expected.usual.is_operator;
        let is_of_client = matches!(event, Event::Client { .. });
        if is_operator && is_of_client && (self.is_plane_starting || is_of_api_server(event)) {
            return;
        } else if !is_operator || !is_of_client {
            self.recovery.read(now, event);
        }
        if is_operator
            && self.expected.has_probe
            && matches!(event, Event::Probe { failure: None, .. })
        {
            // An operator needs no Lease.
            self.answered = Some(now);
        }
        let cluster = &self.recovery.cluster;
        self.first_success.take_if(|_| cluster.works_since.is_none());
        match event {
            Event::Expected(expected) => self.expected = *expected,
            Event::ControlPlane { is_ready } => {
                self.is_plane_starting = !is_ready;
                (self.expected.usual.is_operator, self.answered) = (true, None);
                self.successes.clear();
            }
            Event::Action { .. } if !had_begun => {
                let is_recent = |gap: Duration| {
                    self.successes.back().is_none_or(|last| now < *last + 2 * gap + CALM)
                };
                if is_operator && !self.expected.has_probe {
                    self.expected.usual.gap.get_or_insert(RENEWAL_MAX);
                }
                self.is_regular = self.expected.usual.gap.is_some_and(is_recent);
                self.probes = Probes::default();
            }
            Event::Started => (self.started, self.answered) = (self.started.or(Some(now)), None),
            Event::Ready => (self.ready, self.probes) = (Some(now), Probes::default()),
            Event::Ended { code: Some(code), .. } => self.exit = Some((now, *code)),
            Event::Stalled(time) => self.stalled += *time,
            Event::Probe { took, failure }
                if !had_begun || cluster.works_since.is_some_and(|since| since + *took <= now) =>
            {
                self.probes.record(now, *took, failure.as_deref());
                // A probe is slow if it takes three times longer than usual. If that happens only later, the machine is busy.
                let follows = now
                    <= self.probes.trouble.max(cluster.works_since.unwrap_or_default())
                        + CALM
                        + *took;
                if follows && *took > CALM.max(3 * self.expected.usual.probe) {
                    self.probes.trouble = now;
                }
            }
            Event::Client { name, member, seen, .. } if **name != *UNNAMED => match seen {
                Seen::Call { error: Some(_), .. } => self.failed_requests += u64::from(had_begun),
                _ if cluster.lost.contains_key(member) => {}
                Seen::Call { .. } => {
                    self.first_success = self.first_success.or(cluster.works_since.and(Some(now)));
                    self.answered = Some(now);
                    self.successes.push_back(now);
                    self.successes
                        .drain(..self.successes.len().saturating_sub(SUCCESSES_MIN as usize));
                }
                Seen::Watching { .. } | Seen::Renewed { .. } => self.answered = Some(now),
                _ => {}
            },
            _ => {}
        }
    }
}

impl Probes {
    fn record(&mut self, now: Duration, took: Duration, failure: Option<&str>) {
        self.all += 1;
        let Some(output) = failure else { return self.series += 1 };
        self.longest = self.longest.max(std::mem::take(&mut self.series));
        (self.failed, self.trouble, self.output) = (self.failed + 1, now, output.to_owned());
        self.failures.push_back(now.saturating_sub(took));
        self.failures.drain(..self.failures.len().saturating_sub(FAILED_PROBES_MIN as usize));
    }

    /// If a third of the probes fail at random, some long series succeed.
    fn have_passed(&self) -> bool {
        self.series >= (PROBES_MIN + 2 * self.longest).min(PROBES_MAX)
    }
}

impl Judge {
    pub(super) fn library(&self) -> Library {
        if self.expected.usual.is_operator { Library::Operator } else { self.recovery.library() }
    }

    /// Why the service cannot be judged, even though there was no fault yet.
    pub(super) fn without_fault(&self, now: Duration) -> Option<String> {
        let reason = self.trouble(now)?;
        Some(self.busy().map_or(reason.clone(), |busy| format!("{busy}; otherwise, {reason}")))
    }

    fn busy(&self) -> Option<String> {
        (self.stalled > self.expected.within / STALLED_PART).then(|| {
            format!(
                "a busy machine delayed kvorum by {:.1?}; stop other work and run it again",
                self.stalled
            )
        })
    }

    fn trouble(&self, now: Duration) -> Option<String> {
        let Probes { all, failed, output, .. } = &self.probes;
        let (limit, is_operator) = (self.expected.start_max, self.expected.usual.is_operator);
        match (self.exit, self.ready) {
            (Some((_, code)), _) if self.answered.is_none() && !is_operator => Some(format!(
                "the service exited with {code} before its first request; {GIVE_ENDPOINTS}"
            )),
            (Some((_, code)), _) => Some(format!(
                "the service exited with {code} before any fault; it must keep running"
            )),
            (_, Some(_)) if *failed >= FAILED_PROBES_MIN => Some(format!(
                "{failed} of {all} probes failed without a fault{}; fix the probe first",
                last_words(output)
            )),
            (_, None) if now > self.started? + limit => Some(match self.answered {
                None if is_operator && !self.expected.has_probe => format!(
                    "the operator wrote no Lease within {limit:?}, so nothing shows that it works; give a --probe, or turn on its leader election"
                ),
                None if !is_operator => format!(
                    "the service sent no request within {limit:?}{}; {GIVE_ENDPOINTS}",
                    last_words(output)
                ),
                _ => format!(
                    "--ready or --probe did not succeed within {limit:?}{}",
                    last_words(output)
                ),
            }),
            _ => None,
        }
    }

    /// `None` until that is known. Call this after the last fault of the scenario.
    pub(super) fn verdict(&self, now: Duration) -> Option<Verdict> {
        Some(match (self.decide(now)?, self.busy()) {
            (Verdict::Failed(_), Some(busy)) => Verdict::Undecided(busy),
            (verdict, _) => verdict,
        })
    }

    fn decide(&self, now: Duration) -> Option<Verdict> {
        let Expected { within, is_supervised, has_probe, usual, .. } = self.expected;
        if let Some((_, code)) = self.exit.filter(|_| !is_supervised) {
            return Some(Verdict::Failed(Cause::Exit(code)));
        }
        // A service that starts during the fault has its usual time for that.
        let since = self.recovery.cluster.works_since?.max(self.started? + usual.start);
        let limit = since.saturating_add(within);
        let problems = self.recovery.problems(now);
        if let Some(problem) = problems.iter().find(|one| one.is_final(now, limit, within)) {
            return Some(Verdict::Failed(Cause::Client(problem.clone())));
        }
        let Probes { all, failed, failures, output, .. } = &self.probes;
        let exited = self.exit.map_or(Duration::ZERO, |(at, _)| at);
        let gap = usual.gap.filter(|_| self.is_regular);
        let last = self.successes.back().copied().unwrap_or_default();
        // Probes that fail say more, and their timeouts cause pauses.
        let is_probed = *failed > 0 && self.probes.series == 0;
        let is_silent =
            !is_probed && gap.is_some_and(|gap| last < since || last + SILENCE.max(3 * gap) < now);
        let cause = match (self.ready, self.answered) {
            // The time of a start varies much on a busy machine.
            (None, _) if now < limit + 2 * usual.start => return None,
            (None, _) => Some(Cause::NotReady(output.clone())),
            (_, answered) if exited >= limit || answered.is_none() && now >= exited + CALM => {
                Some(self.exit.map_or(Cause::Silent, |(_, code)| Cause::Exit(code)))
            }
            _ if is_silent && gap.is_some_and(|gap| now >= since + 2 * gap) => Some(Cause::Silent),
            _ if *failed >= FAILED_PROBES_MIN && failures.front() >= Some(&limit) => {
                Some(Cause::Probe { failed: *failed, all: *all, output: output.clone() })
            }
            _ => None,
        };
        if let Some(cause) = cause {
            return (now >= limit).then_some(Verdict::Failed(cause));
        }
        let late_start = self.ready.filter(|ready| *ready > since).unwrap_or_default();
        let trouble = self.recovery.last_trouble(now).max(exited).max(late_start).max(since);
        let is_steady = self.successes.len() == SUCCESSES_MIN as usize
            && self.successes.front() > Some(&trouble);
        if !problems.is_empty()
            || is_silent
            || gap.is_some() && !is_steady && now < limit
            || now < trouble + CALM
            || self.recovery.awaits_request(now)
            || self.answered.is_none()
            || has_probe && !self.probes.have_passed()
            || self.recovery.awaits_renewal()
        {
            return None;
        }
        // A pause between its regular requests is no delay.
        let first =
            self.first_success.filter(|first| gap.is_some_and(|gap| *first > since + 2 * gap));
        let probed = self.probes.trouble;
        Some(Verdict::Recovered(
            (trouble.max(probed).max(first.unwrap_or_default()) - since).min(within),
        ))
    }
}

/// The last line of an output, in parentheses.
pub(super) fn last_words(output: &str) -> String {
    output.trim().lines().last().map(|line| format!(" (last output: {line:?})")).unwrap_or_default()
}
