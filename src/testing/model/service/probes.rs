//! The results of the probe: before the faults, and then from the beginning of the recovery.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::model::Faults;
use crate::trace::seen::Seen;
use crate::trace::{Event, UNNAMED};

/// This many probes must succeed in a row. After earlier series that ended with a failure, it takes more.
pub(crate) const PROBES_MIN: u32 = 10;
/// The most successes in a row that are required.
const PROBES_MAX: u32 = 50;
/// The most probes that are remembered as failed because of the service.
const FAILED_RUNS_MAX: usize = 1000;
/// Fewer failures do not show that the probe keeps failing.
const FAILURES_MIN: usize = 3;
/// A request of the probe itself that takes longer has met the fault.
const SLOW_REQUEST: Duration = Duration::from_secs(2);
/// A probe has waited for the service if it takes longer than this, and than three times its usual time.
const SLOW_PROBE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Probes {
    pub(crate) count: u32,
    pub(crate) failure_count: u32,
    /// The beginnings of the last ones that failed.
    last_failures: VecDeque<Duration>,
    /// The output of the last one that failed.
    pub(crate) failure_output: String,
    /// The end of the last one that failed, or that had to wait for the service.
    pub(crate) last_trouble: Duration,
    /// The time of the slowest one that succeeded.
    pub(crate) slowest: Duration,
    successes_in_a_row: u32,
    /// The longest series of successes that a failure has ended.
    longest_broken_series: u32,
    /// When the faults last made one of the probe's own requests to the store fail or wait.
    last_store_failure: Duration,
    /// Since when a member is lost or a client has a fault.
    fault_start: Option<Duration>,
    /// Those that began and failed between that time and the recovery. They decide no verdict.
    pub(crate) failed_during_fault: Option<FailedProbes>,
    /// The times of all that have failed since then, although their own requests succeeded.
    failed_runs: Vec<RangeInclusive<Duration>>,
}

#[derive(Debug, Clone)]
pub(crate) struct FailedProbes {
    pub(crate) count: u32,
    /// How long after the beginning of the fault the first one failed.
    pub(crate) first_after: Duration,
    pub(crate) last_output: String,
}

impl Probes {
    /// `usual` is the time of a probe without faults.
    pub(super) fn read(&mut self, now: Duration, event: &Event, faults: &Faults, usual: Duration) {
        if !faults.lost_members.is_empty() || faults.has_client_fault {
            self.fault_start.get_or_insert(now);
        }
        match event {
            Event::Ready | Event::Recovering { .. } => {
                *self = Probes {
                    last_store_failure: self.last_store_failure,
                    fault_start: self.fault_start,
                    failed_during_fault: self.failed_during_fault.take(),
                    failed_runs: std::mem::take(&mut self.failed_runs),
                    ..Probes::default()
                };
            }
            Event::Client { name, seen: Seen::Call { error, took, .. }, .. }
                if **name == *UNNAMED && (error.is_some() || *took > SLOW_REQUEST) =>
            {
                self.last_store_failure = now;
            }
            Event::Probe { took, failure } => {
                let began = now.saturating_sub(*took);
                // A probe that has met the fault itself says nothing about the service.
                let has_met_fault = began < self.last_store_failure;
                let is_of_service = failure.is_some() && !has_met_fault;
                if is_of_service
                    && self.fault_start.is_some()
                    && self.failed_runs.len() < FAILED_RUNS_MAX
                {
                    self.failed_runs.push(began..=now);
                }
                match (faults.recovery_start, failure) {
                    (Some(start), _) if has_met_fault && began < start => return,
                    (None, Some(output)) if !has_met_fault => {
                        self.note_if_during_fault(began, now, output)
                    }
                    _ => {}
                }
                self.count += 1;
                match failure {
                    Some(output) => self.note_failure(began, now, output),
                    None => self.note_success(now, *took, usual),
                }
            }
            _ => {}
        }
    }

    fn note_if_during_fault(&mut self, began: Duration, now: Duration, output: &str) {
        let Some(start) = self.fault_start.filter(|start| *start <= began) else { return };
        let first = FailedProbes { count: 0, first_after: now - start, last_output: String::new() };
        let failed = self.failed_during_fault.get_or_insert(first);
        failed.count += 1;
        output.clone_into(&mut failed.last_output);
    }

    fn note_success(&mut self, now: Duration, took: Duration, usual: Duration) {
        // A later one that is slow shows a busy machine, or a service that repeats a request.
        if self.successes_in_a_row < 2 && took > SLOW_PROBE.max(3 * usual) {
            self.last_trouble = now;
        }
        self.successes_in_a_row += 1;
        self.slowest = self.slowest.max(took);
    }

    fn note_failure(&mut self, began: Duration, now: Duration, output: &str) {
        self.longest_broken_series = self.longest_broken_series.max(self.successes_in_a_row);
        self.successes_in_a_row = 0;
        self.failure_count += 1;
        self.last_trouble = now;
        output.clone_into(&mut self.failure_output);
        if self.last_failures.len() == FAILURES_MIN {
            self.last_failures.pop_front();
        }
        self.last_failures.push_back(began);
    }

    /// Whether enough have succeeded in a row. If a third of them fail at random, some long series still succeed.
    pub(crate) fn have_passed(&self) -> bool {
        self.successes_in_a_row >= (PROBES_MIN + 2 * self.longest_broken_series).min(PROBES_MAX)
    }

    /// Whether the probe that ran at this time has failed because of the service.
    pub(crate) fn has_failed_at(&self, time: Duration) -> bool {
        self.failed_runs.iter().any(|run| run.contains(&time))
    }

    pub(crate) fn has_last_failed(&self) -> bool {
        self.failure_count > 0 && self.successes_in_a_row == 0
    }

    pub(crate) fn keep_failing_after(&self, time: Duration) -> bool {
        self.last_failures.len() == FAILURES_MIN && self.last_failures.front() >= Some(&time)
    }
}
