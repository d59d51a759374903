//! A series: the rounds of one group, whose medians are its result.
//!
//! In a round, a group runs on one program and then on the other. The order changes with each round, so that other
//! load on the machine affects both. A failure ends only one round of one program. A disturbed round is repeated.

use std::time::{Duration, Instant};

use kvorum_bench_cli::groups::{Group, TABLES};
use kvorum_bench_cli::programs::Product;

use crate::load::usage;
use crate::report::figures::Figures;
use crate::report::{BASELINE, KVORUM, tables};
use crate::scenarios::{self, plan::Plan};
use crate::servers::disk::wait_for_idle_disk;

/// How long a round of one program may take at the usual sizes, besides the time of [`RUNS_MAX`] runs.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The same for the groups that are too long for more than one round.
const LONG_TIMEOUT: Duration = Duration::from_secs(7_200);
const RUNS_MAX: u32 = 24;
/// A round is disturbed if the host of a virtual machine took more than this share of the processor time.
const STOLEN_PERCENT_MAX: f64 = 3.0;
/// How often a round is tried. The last try counts, disturbed or not.
const TRIES_MAX: usize = 3;

/// The rounds of the baseline and of kvorum. The baseline has none if it was not measured.
pub type Series = [Vec<Figures>; 2];

/// What tables call the baseline.
pub fn baseline_name(plan: &Plan) -> &'static str {
    match plan.options.baseline(plan.spec) {
        Some(program) if program.product == Product::Kvorum => "other kvorum",
        _ => "etcd",
    }
}

/// Measures a series, and prints its tables.
pub async fn measure_and_print(plan: &Plan) -> Series {
    let measured = if plan.spec.group == Group::EmptyServer { "tonic" } else { "kvorum" };
    let names = [baseline_name(plan), measured];
    let has_baseline = plan.options.baseline(plan.spec).is_some();
    let sides: &[usize] = if has_baseline { &[BASELINE, KVORUM] } else { &[KVORUM] };
    let rounds = plan.options.rounds.unwrap_or(plan.spec.rounds);
    let mut series = Series::default();
    let mut stolen_percent = 0.0_f64;
    for round in 0..rounds {
        for turn in 0..sides.len() {
            let side = sides[(round + turn) % sides.len()];
            eprintln!("{}, round {} of {rounds}, {}", plan.spec.name, round + 1, names[side]);
            let kept = undisturbed(plan, round, side).await;
            stolen_percent = stolen_percent.max(kept.stolen_percent);
            series[side].push(kept.figures);
        }
    }

    let columns: Vec<_> = sides.iter().map(|&side| (names[side], &series[side][..])).collect();
    print!("{}", tables::render(&columns));
    if rounds > 1 {
        println!("Medians of {rounds} rounds. A range in parentheses spans all of them.\n");
    }
    if stolen_percent > STOLEN_PERCENT_MAX {
        println!("The host took up to {stolen_percent:.1} % of the processor time of a round.\n");
    }
    series
}

/// One try of a round on one program.
struct Try {
    figures: Figures,
    stolen_percent: f64,
    /// Why the round should be repeated.
    disturbance: Option<String>,
}

async fn undisturbed(plan: &Plan, round: usize, side: usize) -> Try {
    for _ in 1..TRIES_MAX {
        let tried = try_round(plan, round, side).await;
        match &tried.disturbance {
            Some(why) => eprintln!("{why}; once more"),
            None => return tried,
        }
    }
    try_round(plan, round, side).await
}

async fn try_round(plan: &Plan, round: usize, side: usize) -> Try {
    let group = plan.spec.group;
    // The disk has no effect on these.
    if !matches!(group, Group::Calls | Group::EmptyServer | Group::Count) {
        wait_for_idle_disk().await;
    }
    let usual = if plan.spec.rounds == 1 { LONG_TIMEOUT } else { TIMEOUT };
    let timeout = usual.mul_f64(plan.options.scale.max(1.0)) + plan.duration * RUNS_MAX;
    let mut figures = Figures::default();
    let begun = Instant::now();
    let stolen_before = usage::stolen().unwrap_or_default();
    let measuring = scenarios::measure(plan, round, side, &mut figures);
    let result = match tokio::time::timeout(timeout, measuring).await {
        Ok(result) => result,
        Err(_) => Err(format!("not finished after {timeout:?}").into()),
    };
    let stolen = usage::stolen().unwrap_or_default().saturating_sub(stolen_before);
    let stolen_percent = 100.0 * stolen.div_duration_f64(begun.elapsed());

    if let Err(error) = result {
        figures.fail(&error);
    }
    let disturbance = if figures.first_failure().is_some() {
        // Another try would hide the failure.
        None
    } else if figures.is_disturbed {
        Some("the round was disturbed".to_owned())
    } else if stolen_percent > STOLEN_PERCENT_MAX && TABLES.contains(&group) {
        // Only published figures are worth the time. For the others, `--assert` confirms a miss anyway.
        Some(format!("{stolen_percent:.1} % of the processor time was stolen"))
    } else {
        None
    };
    Try { figures, stolen_percent, disturbance }
}
