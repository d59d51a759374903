//! Decides whether the server is behind the reference in a scenario.

use std::collections::BTreeMap;
use std::time::Duration;

use super::TIMING_MS;
use super::probe::Probe;
use super::scenario::Scenario;

/// A program is behind if its clients wait longer by more than this: two election timeouts.
const TOLERANCE: Duration = Duration::from_millis(2 * TIMING_MS.1);

/// A part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// From the first fault to the beginning of the repair.
    During,
    /// From then to the end of the run.
    After,
}

/// What is measured: the longest wait of one client in one phase.
pub(super) type Metric = (Probe, Phase);

/// The result of one run.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) waits: BTreeMap<Metric, Duration>,
    /// Members that have exited, and repairs that have failed.
    pub(super) complaints: Vec<String>,
}

/// The runs of a scenario. Both programs have the same number.
pub(super) struct Outcome {
    pub(super) scenario: Scenario,
    pub(super) server: Vec<Sample>,
    pub(super) reference: Vec<Sample>,
}

/// The upper median, or zero if there are no values.
pub(super) fn median(mut values: Vec<Duration>) -> Duration {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// The value of each run.
pub(super) fn values(samples: &[Sample], metric: Metric) -> Vec<Duration> {
    samples.iter().filter_map(|sample| sample.waits.get(&metric).copied()).collect()
}

impl Outcome {
    /// The metrics that the scenario has.
    pub(super) fn metrics(&self) -> impl Iterator<Item = Metric> {
        self.server.iter().take(1).flat_map(|sample| sample.waits.keys().copied())
    }

    /// The medians of the server and of the reference.
    pub(super) fn medians(&self, metric: Metric) -> (Duration, Duration) {
        (median(values(&self.server, metric)), median(values(&self.reference, metric)))
    }

    pub(super) fn is_behind_in(&self, metric: Metric) -> bool {
        let (server, reference) = self.medians(metric);
        server > reference + TOLERANCE
    }

    /// Whether the server waits too long, or has complaints in most runs while the reference has not.
    pub(super) fn is_behind(&self) -> bool {
        if mostly_complains(&self.server) && !mostly_complains(&self.reference) {
            return true;
        }
        self.metrics().any(|metric| self.is_behind_in(metric))
    }

    /// Whether the reference waits too long. That causes no further runs, so it is less certain.
    pub(super) fn is_ahead(&self) -> bool {
        let mut medians = self.metrics().map(|metric| self.medians(metric));
        medians.any(|(server, reference)| reference > server + TOLERANCE)
    }

    pub(super) fn has_complaints(&self) -> bool {
        self.server.iter().chain(&self.reference).any(|sample| !sample.complaints.is_empty())
    }

    /// Whether to run the scenario again. Only an odd number of runs has a clear median.
    pub(super) fn needs_run(&self, runs_max: usize) -> bool {
        let runs = self.server.len();
        runs < runs_max && (runs.is_multiple_of(2) || self.is_behind())
    }
}

fn mostly_complains(samples: &[Sample]) -> bool {
    2 * samples.iter().filter(|sample| !sample.complaints.is_empty()).count() > samples.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::Fault;
    use crate::schedule::Mix;

    fn samples(waits_ms: &[u64]) -> Vec<Sample> {
        let mut samples = Vec::new();
        for wait_ms in waits_ms {
            let mut sample = Sample::default();
            sample.waits.insert((Probe::Write, Phase::During), Duration::ZERO);
            sample.waits.insert((Probe::Read, Phase::After), Duration::from_millis(*wait_ms));
            samples.push(sample);
        }
        samples
    }

    fn outcome(server_ms: &[u64], reference_ms: &[u64]) -> Outcome {
        let mix = Mix { faults: vec![Fault::Kill], pair_percent: 0 };
        let scenario = Scenario::draw(0, &mix, None);
        Outcome { scenario, server: samples(server_ms), reference: samples(reference_ms) }
    }

    #[test]
    fn a_server_is_behind_only_by_more_than_two_election_timeouts() {
        assert!(!outcome(&[3_000], &[1_000]).is_behind());
        assert!(outcome(&[3_001], &[1_000]).is_behind());
        assert!(!outcome(&[3_001], &[1_000]).is_ahead());
        assert!(!outcome(&[1_000], &[3_001]).is_behind());
        assert!(outcome(&[1_000], &[3_001]).is_ahead());
    }

    #[test]
    fn one_outlier_of_either_program_does_not_decide() {
        assert!(!outcome(&[9_000, 100, 200], &[100, 100, 100]).is_behind());
        assert!(outcome(&[5_000, 5_000, 5_000], &[100, 9_000, 100]).is_behind());
    }

    #[test]
    fn a_scenario_runs_again_while_the_server_is_behind() {
        assert!(outcome(&[], &[]).needs_run(5));
        assert!(!outcome(&[0], &[0]).needs_run(5));
        assert!(outcome(&[9_000], &[0]).needs_run(5));
        assert!(!outcome(&[9_000], &[0]).needs_run(1));
        assert!(outcome(&[9_000, 0], &[0, 9_000]).needs_run(5));
        assert!(!outcome(&[9_000, 0, 0], &[0; 3]).needs_run(5));
        assert!(outcome(&[9_000, 0, 9_000], &[0; 3]).needs_run(5));
        assert!(!outcome(&[9_000; 5], &[0; 5]).needs_run(5));
    }

    #[test]
    fn a_failed_repair_counts_unless_that_of_the_reference_fails_too() {
        let mut outcome = outcome(&[0], &[0]);
        outcome.server[0].complaints.push("m1 ended by itself".to_owned());
        assert!(outcome.is_behind());
        outcome.reference[0].complaints.push("m2 ended by itself".to_owned());
        assert!(!outcome.is_behind());
    }
}
