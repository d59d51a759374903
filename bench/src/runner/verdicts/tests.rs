//! Noise must not fail `--assert`. A regression, a failure and a missing comparison must.

use kvorum_bench_cli::groups::{Baseline, GROUPS};
use kvorum_bench_cli::options::{Options, Request};

use super::*;
use crate::error::Disturbed;
use crate::runner::targets;

/// A round with these figures, which are named "0", "1" and so on.
fn round(values: &[f64]) -> Figures {
    let mut figures = Figures::default();
    for (index, value) in values.iter().enumerate() {
        figures.amount(&index.to_string(), *value, "ms");
    }
    figures
}

fn failed(mut figures: Figures, why: &str) -> Figures {
    figures.fail(&why.into());
    figures
}

/// A series of one round, in which each figure of etcd is 100.
fn series(kvorum: &[f64]) -> Series {
    [vec![round(&vec![100.0; kvorum.len()])], vec![round(kvorum)]]
}

fn verdicts(group: Group, limits: &[Limit]) -> Verdicts {
    let target =
        |(index, limit): (usize, &Limit)| Target::new(&index.to_string(), Aspect::Amount, *limit);
    Verdicts::new(group, limits.iter().enumerate().map(target).collect())
}

/// Adds series as the runner does. Returns their number, and the problems.
fn run(mut verdicts: Verdicts, series: impl Fn(usize) -> Series) -> (usize, Vec<String>) {
    verdicts.add(&series(0));
    while verdicts.needs_another_series() {
        verdicts.add(&series(verdicts.series_count));
    }
    (verdicts.series_count, verdicts.problems())
}

fn options() -> Box<Options> {
    match Request::parse(&["calls".to_owned()]).unwrap() {
        Request::Run(options) => options,
        Request::Help | Request::List => panic!("a group starts a run"),
    }
}

#[test]
fn a_series_with_a_disturbed_round_is_repeated_and_never_passes() {
    let disturbed = || {
        let mut figures = Figures::default();
        figures.fail(&Disturbed("leadership moved").into());
        [vec![round(&[100.0])], vec![figures]]
    };
    let new = || verdicts(Group::SlidingWindow, &[Limit::Below(2.0)]);
    let once = |number| if number == 0 { disturbed() } else { series(&[1.0]) };
    assert_eq!(run(new(), once), (2, Vec::new()));
    let (count, problems) = run(new(), |_| disturbed());
    assert_eq!((count, problems.len()), (SERIES_MAX, 1));
}

#[test]
fn the_median_meets_a_limit_up_to_its_bound() {
    for (limit, met, missed) in [
        (Limit::AtLeast(3.0), 300.0, 299.0),
        (Limit::AtMost(0.5), 50.0, 51.0),
        (Limit::Below(16.0), 15.0, 16.0),
    ] {
        let of = |value| {
            let rounds = [0.0, 1e6, value].map(|value| round(&[value]));
            let series = [vec![round(&[100.0])], rounds.into()];
            check(Group::Watch, &Target::new("0", Aspect::Amount, limit), &series).verdict
        };
        assert_eq!([of(met), of(missed)], [Verdict::Met, Verdict::Missed]);
        assert_eq!(judge(limit, Some(100.0), f64::NAN), Verdict::Missed);
    }
}

#[test]
fn a_series_that_meets_all_limits_is_the_only_one() {
    assert_eq!(
        run(verdicts(Group::Watch, &[Limit::AtMost(1.0)]), |_| series(&[90.0])),
        (1, vec![])
    );
}

#[test]
fn a_miss_that_does_not_recur_passes() {
    let noisy = |number: usize| series(&[[500.0, 101.0, 90.0][number]]);
    assert_eq!(run(verdicts(Group::Watch, &[Limit::AtMost(1.0)]), noisy), (3, vec![]));
}

#[test]
fn noise_in_a_later_series_does_not_fail_a_target_that_was_met() {
    let noisy = |number: usize| series(&[[90.0, 500.0], [500.0, 90.0]][number]);
    assert_eq!(run(verdicts(Group::Watch, &[Limit::AtMost(1.0); 2]), noisy), (2, vec![]));
}

#[test]
fn a_regression_fails_even_just_beyond_its_limit() {
    let slower = |number: usize| series(&[[126.0, 158.0, 127.0][number]]);
    let problems = vec!["0: 1.26x, 1.58x, 1.27x; the limit is ≤ 1.25x".to_owned()];
    assert_eq!(run(verdicts(Group::Watch, &[Limit::AtMost(1.25)]), slower), (3, problems));
}

#[test]
fn a_failure_of_kvorum_counts_at_once_even_without_a_limit() {
    let crash = |_| [vec![], vec![round(&[1.0]), failed(round(&[1.0]), "killed")]];
    for limits in [&[][..], &[Limit::Works]] {
        assert_eq!(run(verdicts(Group::Watch, limits), crash), (1, vec!["failed: killed".into()]));
    }
}

#[test]
fn a_failure_of_kvorum_in_a_later_series_counts() {
    let crash = |number| match number {
        0 => series(&[500.0]),
        _ => [vec![round(&[100.0])], vec![failed(round(&[90.0]), "killed")]],
    };
    let problems = vec!["failed: killed".to_owned()];
    assert_eq!(run(verdicts(Group::Watch, &[Limit::AtMost(1.0)]), crash), (2, problems));
}

#[test]
fn what_was_not_compared_never_passes() {
    let baselines: [fn() -> Vec<Figures>; 3] =
        [Vec::new, || vec![round(&[0.0])], || vec![failed(round(&[]), "killed")]];
    for baseline in baselines {
        let series = |_| [baseline(), vec![round(&[1.0])]];
        let (_, problems) = run(verdicts(Group::Watch, &[Limit::AtLeast(1.0)]), series);
        assert!(problems[0].contains("not compared"), "{problems:?}");
    }
    let (_, problems) = run(verdicts(Group::Watch, &[Limit::Works]), |_| Series::default());
    assert_eq!(problems.len(), 1);
}

#[test]
fn a_failure_of_etcd_meets_a_limit_only_if_it_ran_out_of_memory() {
    let passes = |why| {
        let series = |_| [vec![failed(round(&[]), why)], vec![round(&[1.0])]];
        run(verdicts(Group::BeyondMemory, &[Limit::AtLeast(1.0)]), series).1.is_empty()
    };
    assert!(passes(OUT_OF_MEMORY));
    assert!(!passes("the disk is full"));
}

/// The command line refuses `--assert` early, by what [`GROUPS`] says about the limits.
#[test]
fn the_command_line_knows_which_groups_have_limits_and_need_a_baseline() {
    for spec in &GROUPS {
        let targets = targets::of(spec.group, &options());
        assert_eq!(spec.has_limits, !targets.is_empty(), "{}", spec.name);
        let compares =
            targets.iter().any(|target| !matches!(target.limit, Limit::Below(_) | Limit::Works));
        assert_eq!(
            matches!(spec.baseline, Baseline::EtcdCompared | Baseline::Before),
            compares,
            "{}",
            spec.name
        );
    }
}

#[test]
fn no_limit_accepts_a_result_that_is_worse_than_that_of_etcd() {
    for spec in GROUPS.iter().filter(|spec| spec.baseline == Baseline::EtcdCompared) {
        for target in targets::of(spec.group, &options()) {
            let accepts_worse = match target.limit {
                Limit::AtLeast(times) => times < 1.0,
                Limit::AtMost(times) => times > 1.0,
                Limit::Below(_) | Limit::Works => false,
            };
            assert!(!accepts_worse, "{}: {}", spec.name, target.name);
        }
    }
}
