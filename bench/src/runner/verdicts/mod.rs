//! Decides whether the series of a group meet its [targets](crate::runner::targets). It measures nothing itself.
//!
//! Noise misses a limit in one series, and a regression misses it in each. So a miss counts only if it occurs in
//! [`SERIES_MAX`] series in a row. A target that was met is not judged again, because each further series would be
//! another chance for noise. A failure of kvorum is not noise: it counts at once, in any round.

#[cfg(test)]
mod tests;

use kvorum_bench_cli::groups::Group;

use crate::report::figures::{Aspect, Figures, Value, cell, median_of};
use crate::report::{BASELINE, KVORUM, tables};
use crate::runner::series::Series;
use crate::runner::targets::{Limit, Target};
use crate::scenarios::beyond_memory::OUT_OF_MEMORY;

/// The most series that a group gets.
const SERIES_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Met,
    Missed,
    /// The figure to compare with is missing.
    NotCompared,
}

/// The medians of one series for one target, or why they are missing.
struct Check {
    baseline: Result<Value, String>,
    kvorum: Result<Value, String>,
    verdict: Verdict,
}

/// A target, with a check for each series until the first that met it.
struct Row {
    target: Target,
    checks: Vec<Check>,
}

/// The state of a group's targets after some series.
pub struct Verdicts {
    group: Group,
    rows: Vec<Row>,
    series_count: usize,
    /// The first failure of kvorum.
    failure: Option<String>,
}

impl Verdicts {
    pub fn new(group: Group, targets: Vec<Target>) -> Verdicts {
        let rows = targets.into_iter().map(|target| Row { target, checks: Vec::new() }).collect();
        Verdicts { group, rows, series_count: 0, failure: None }
    }

    /// Judges the targets that no earlier series has met.
    pub fn add(&mut self, series: &Series) {
        self.series_count += 1;
        if self.failure.is_none() {
            self.failure = series[KVORUM].iter().find_map(Figures::first_failure);
        }
        for row in self.rows.iter_mut().filter(|row| !row.is_met()) {
            row.checks.push(check(self.group, &row.target, series));
        }
    }

    /// Whether another series could change the result.
    pub fn needs_another_series(&self) -> bool {
        if self.failure.is_some() || self.series_count >= SERIES_MAX {
            return false;
        }
        !self.rows.iter().all(Row::is_met)
    }

    /// A line for the failure of kvorum, and for each target that is not met.
    pub fn problems(&self) -> Vec<String> {
        let mut problems: Vec<String> = self.failure.iter().cloned().collect();
        for row in self.rows.iter().filter(|row| !row.is_met()) {
            let results: Vec<String> =
                row.checks.iter().map(|check| check.result(row.target.limit)).collect();
            problems.push(format!(
                "{}: {}; the limit is {}",
                row.title(),
                results.join(", "),
                row.limit()
            ));
        }
        problems
    }

    /// Each target, with the last series that judged it.
    pub fn table(&self, baseline_name: &str) -> String {
        let mut table = format!(
            "| | {baseline_name} | kvorum | ratio | limit | result |\n|---|---|---|---|---|---|\n"
        );
        for row in &self.rows {
            let Some(last) = row.checks.last() else { continue };
            let result = match (last.verdict, row.checks.len()) {
                (Verdict::Met, 1) => "met".to_owned(),
                (Verdict::Met, series) => format!("met in series {series}"),
                (Verdict::Missed, _) => "**missed**".to_owned(),
                (Verdict::NotCompared, _) => "**not compared**".to_owned(),
            };
            let cells = [
                row.title(),
                cell(&last.baseline),
                cell(&last.kvorum),
                last.ratio(),
                row.limit(),
                result,
            ];
            table += &format!("| {} |\n", cells.join(" | "));
        }
        table
    }
}

impl Row {
    fn is_met(&self) -> bool {
        self.checks.last().is_some_and(|check| check.verdict == Verdict::Met)
    }

    fn title(&self) -> String {
        let Target { name, aspect, .. } = &self.target;
        let aspect = match aspect {
            Aspect::Amount => "",
            Aspect::Rate => ": rate",
            Aspect::P50 => ": p50",
            Aspect::P99 => ": p99",
            Aspect::Max => ": max",
            Aspect::Cpu => ": CPU per operation",
        };
        format!("{name}{aspect}")
    }

    fn limit(&self) -> String {
        match self.target.limit {
            Limit::AtLeast(times) => format!("≥ {times}x"),
            Limit::AtMost(times) => format!("≤ {times}x"),
            Limit::Below(limit) => format!("< {limit}"),
            Limit::Works => "works".to_owned(),
        }
    }
}

impl Check {
    fn ratio(&self) -> String {
        match (&self.baseline, &self.kvorum) {
            (Ok(baseline), Ok(kvorum)) => tables::ratio(baseline.0, kvorum.0),
            _ => String::new(),
        }
    }

    /// What was compared with the limit.
    fn result(&self, limit: Limit) -> String {
        if self.verdict == Verdict::NotCompared {
            return "not compared".to_owned();
        }
        match (limit, &self.kvorum) {
            (Limit::AtLeast(_) | Limit::AtMost(_), Ok(_)) => format!("{}x", self.ratio()),
            _ => cell(&self.kvorum),
        }
    }
}

fn check(group: Group, target: &Target, series: &Series) -> Check {
    let baseline = median_of(&series[BASELINE], &target.name, target.aspect);
    let kvorum = median_of(&series[KVORUM], &target.name, target.aspect);
    let verdict = match (&baseline, &kvorum) {
        (_, Err(_)) => Verdict::Missed,
        // An etcd that ran out of memory has no rate. Any rate of kvorum is better.
        (Err(_), Ok(_)) if group == Group::BeyondMemory && ran_out_of_memory(series) => {
            Verdict::Met
        }
        (_, Ok(kvorum)) => {
            judge(target.limit, baseline.as_ref().ok().map(|value| value.0), kvorum.0)
        }
    };
    Check { baseline, kvorum, verdict }
}

fn ran_out_of_memory(series: &Series) -> bool {
    let mut failures = series[BASELINE].iter().filter_map(|round| round.failure.as_ref());
    failures.any(|failure| failure.contains(OUT_OF_MEMORY))
}

/// NaN meets no limit.
fn judge(limit: Limit, baseline: Option<f64>, kvorum: f64) -> Verdict {
    let is_met = match (limit, baseline) {
        (Limit::Works, _) => true,
        (Limit::Below(limit), _) => kvorum < limit,
        (Limit::AtLeast(times), Some(baseline)) if baseline > 0.0 => kvorum / baseline >= times,
        (Limit::AtMost(times), Some(baseline)) if baseline > 0.0 => kvorum / baseline <= times,
        _ => return Verdict::NotCompared,
    };
    if is_met { Verdict::Met } else { Verdict::Missed }
}
