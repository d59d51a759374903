//! The results of the probe: before the faults, and then from the beginning of the recovery. This module has no clock.

use std::collections::VecDeque;
use std::time::Duration;

use crate::testing::model::CALM;
use crate::testing::trace::seen::Seen;
use crate::testing::trace::{Event, UNNAMED};

/// So many probes must succeed in a row. After earlier series that ended with a failure, it takes more.
pub(super) const PROBES_MIN: u32 = 10;
const PROBES_MAX: u32 = 50;
/// Fewer failures do not show that the probe keeps failing.
const FAILURES_MIN: usize = 3;

#[derive(Default)]
pub(super) struct Probes {
    pub(super) all: u32,
    pub(super) failed: u32,
    /// The beginnings of the last ones that failed, and the output of the last.
    failures: VecDeque<Duration>,
    pub(super) output: String,
    /// The end of the last one that failed, or that had to wait for the service.
    pub(super) trouble: Duration,
    /// The time of the slowest one that succeeded.
    pub(super) slowest: Duration,
    /// The successes since the last failure, and the most before a failure.
    series: u32,
    longest: u32,
    /// When the faults last made one of the probe's own requests to the store fail or wait.
    hindered: Duration,
}

impl Probes {
    /// `since` is the beginning of the recovery, and `usual` the time of a probe without faults.
    pub(super) fn read(&mut self, now: Duration, event: &Event, since: Duration, usual: Duration) {
        match event {
            Event::Ready | Event::Recovering { .. } => {
                *self = Probes { hindered: self.hindered, ..Probes::default() }
            }
            Event::Client { name, seen: Seen::Call { error, took, .. }, .. }
                if **name == *UNNAMED && (error.is_some() || *took > CALM) =>
            {
                self.hindered = now
            }
            Event::Probe { took, failure } => {
                let began = now.saturating_sub(*took);
                // It says nothing about the service.
                if began < since.min(self.hindered) {
                    return;
                }
                self.all += 1;
                match failure {
                    Some(output) => self.fail(began, now, output),
                    None => self.succeed(now, *took, usual),
                }
            }
            _ => {}
        }
    }

    fn succeed(&mut self, now: Duration, took: Duration, usual: Duration) {
        // A later one that is slow shows a busy machine, or a service that repeats a request.
        if self.series < 2 && took > CALM.max(3 * usual) {
            self.trouble = now;
        }
        (self.series, self.slowest) = (self.series + 1, self.slowest.max(took));
    }

    fn fail(&mut self, began: Duration, now: Duration, output: &str) {
        self.longest = self.longest.max(std::mem::take(&mut self.series));
        (self.failed, self.trouble, self.output) = (self.failed + 1, now, output.to_owned());
        self.failures.push_back(began);
        self.failures.drain(..self.failures.len().saturating_sub(FAILURES_MIN));
    }

    /// If a third of the probes fail at random, some long series succeed.
    pub(super) fn have_passed(&self) -> bool {
        self.series >= (PROBES_MIN + 2 * self.longest).min(PROBES_MAX)
    }

    pub(super) fn has_last_failed(&self) -> bool {
        self.failed > 0 && self.series == 0
    }

    pub(super) fn keep_failing_after(&self, time: Duration) -> bool {
        self.failures.len() == FAILURES_MIN && self.failures.front() >= Some(&time)
    }
}

/// The last line of an output, in parentheses.
pub(super) fn last_words(output: &str) -> String {
    output.trim().lines().last().map(|line| format!(" (last output: {line:?})")).unwrap_or_default()
}
