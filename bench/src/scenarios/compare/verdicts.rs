//! Compares figures with their [targets](crate::scenarios::compare::targets), as rows of a table.
//!
//! A figure that kvorum failed to deliver misses its target.

use crate::report::figures::{Aspect, Figures, cell, median_of};
use crate::report::{ETCD, KVORUM};
use crate::scenarios::compare::targets::{Goal, Group, Target};

const HEADER: &str = "\
| group | measurement | etcd | kvorum | ratio | target | result |
|---|---|---|---|---|---|---|
";

/// The rounds of etcd and kvorum in a group. There are none if this machine cannot run it.
pub struct Measured {
    pub group: Group,
    pub sides: [Vec<Figures>; 2],
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Met,
    Missed,
    /// The figure to compare with is missing.
    NotCompared,
    NotMeasured,
}

/// A target and its result.
pub struct Row {
    text: String,
    verdict: Verdict,
}

impl Row {
    /// Whether `--assert` fails because of it.
    pub fn fails(&self) -> bool {
        matches!(self.verdict, Verdict::Missed | Verdict::NotCompared)
    }
}

/// The rows of one group.
pub fn rows(measured: &Measured) -> Vec<Row> {
    measured.group.targets().into_iter().map(|target| row(target, measured)).collect()
}

/// The rows as a table.
pub fn table(rows: &[Row]) -> String {
    rows.iter().fold(HEADER.to_owned(), |table, row| table + &row.text)
}

fn row((name, aspect, goal): Target, measured: &Measured) -> Row {
    let Measured { group, sides } = measured;
    let [etcd, kvorum] = sides.each_ref().map(|rounds| median_of(rounds, name, aspect));
    let target = match goal {
        Goal::AtLeast(times) => format!("≥ {times}x"),
        Goal::AtMost(times) => format!("≤ {times}x"),
        Goal::Below(limit) => format!("< {limit}"),
        Goal::Works => "works".to_owned(),
    };
    let ratio = kvorum.as_ref().ok().zip(etcd.as_ref().ok()).map(|(ours, etcd)| ours.0 / etcd.0);
    // An etcd that ran out of memory has no rate. Any rate of kvorum then meets the target.
    let out_of_memory = *group == Group::BeyondMemory
        && sides[ETCD].iter().any(|round| round.failure.is_some() && !round.samples.is_empty());
    let verdict = match (goal, ratio.filter(|ratio| ratio.is_finite())) {
        _ if sides[KVORUM].is_empty() => Verdict::NotMeasured,
        _ if kvorum.is_err() => Verdict::Missed,
        (Goal::Works, _) => Verdict::Met,
        (Goal::Below(limit), _) if kvorum.as_ref().is_ok_and(|ours| ours.0 < limit) => Verdict::Met,
        (Goal::Below(_), _) => Verdict::Missed,
        (Goal::AtLeast(_), None) if out_of_memory => Verdict::Met,
        (_, None) => Verdict::NotCompared,
        (Goal::AtLeast(times), Some(ratio)) if ratio >= times => Verdict::Met,
        (Goal::AtMost(times), Some(ratio)) if ratio <= times => Verdict::Met,
        _ => Verdict::Missed,
    };
    let aspect = match aspect {
        Aspect::Amount => "",
        Aspect::Rate => ": rate",
        Aspect::P50 => ": p50",
        Aspect::P99 => ": p99",
        Aspect::Max => ": max",
        Aspect::Cpu => ": CPU per operation",
    };
    let result = match verdict {
        Verdict::Met => "met",
        Verdict::Missed => "**missed**",
        Verdict::NotCompared => "**not compared**",
        Verdict::NotMeasured => "not measured",
    };
    let ratio = ratio.map(|ratio| format!("{ratio:.2}x")).unwrap_or_default();
    let (group, etcd, kvorum) = (group.name(), cell(&etcd), cell(&kvorum));
    let text = format!(
        "| {group} | {name}{aspect} | {etcd} | {kvorum} | {ratio} | {target} | {result} |\n"
    );
    Row { text, verdict }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::puts::Latencies;

    /// Rounds that have "before", and then have "x" or fail.
    fn rounds(values: &[Option<f64>]) -> Vec<Figures> {
        let round = |value: &Option<f64>| {
            let mut figures = Figures::default();
            figures.amount("before", 10.0, "ms");
            match value {
                Some(value) => figures.amount("x", *value, "ms"),
                None => figures.fail(&"killed".into()),
            }
            figures
        };
        values.iter().map(round).collect()
    }

    fn judge(group: Group, goal: Goal, etcd: &[Option<f64>], kvorum: &[Option<f64>]) -> Row {
        row(("x", Aspect::Amount, goal), &Measured { group, sides: [etcd, kvorum].map(rounds) })
    }

    #[test]
    fn the_median_meets_a_target_up_to_its_bound() {
        for (goal, met, missed) in [
            (Goal::AtLeast(3.0), 300.0, 299.0),
            (Goal::AtMost(0.5), 50.0, 51.0),
            (Goal::Below(16.0), 15.0, 16.0),
        ] {
            let of = |value| judge(Group::Put, goal, &[Some(100.0)], &[0.0, 1e6, value].map(Some));
            assert_eq!([of(met).verdict, of(missed).verdict], [Verdict::Met, Verdict::Missed]);
        }
    }

    #[test]
    fn one_failed_round_of_kvorum_is_shown_and_misses() {
        let row = judge(Group::Put, Goal::Works, &[Some(2.0)], &[Some(1.0), None, Some(1.0)]);
        assert_eq!(row.text, "| put | x | 2.00 ms | failed: killed |  | works | **missed** |\n");
        assert!(row.fails());
    }

    #[test]
    fn a_failure_of_etcd_meets_a_target_only_beyond_its_memory() {
        let of = |group, kvorum| judge(group, Goal::AtLeast(1.0), &[None], &[kvorum]).verdict;
        assert_eq!(of(Group::Put, Some(1.0)), Verdict::NotCompared);
        assert_eq!(of(Group::BeyondMemory, Some(1.0)), Verdict::Met);
        assert_eq!(of(Group::BeyondMemory, None), Verdict::Missed);
        assert!(judge(Group::Put, Goal::AtLeast(1.0), &[Some(0.0)], &[Some(1.0)]).fails());
    }

    #[test]
    fn a_group_that_cannot_run_is_not_measured() {
        let row = judge(Group::BeyondMemory, Goal::Works, &[], &[]);
        assert_eq!((row.verdict, row.fails()), (Verdict::NotMeasured, false));
    }

    #[test]
    fn failed_puts_and_no_puts_have_no_latency() {
        let mut failed = Latencies::default();
        failed.count(std::time::Instant::now(), Err("no leader".into()));
        for latencies in [failed, Latencies::default()] {
            let mut figures = Figures::default();
            figures.paced("x", latencies);
            assert!(median_of(&[figures], "x", Aspect::P99).is_err());
        }
    }
}
