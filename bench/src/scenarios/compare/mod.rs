//! Measures etcd and kvorum in turns, and prints the table of [`targets`].
//!
//! Each group of measurements starts a server with an empty directory, measures, and stops it. In a
//! round, a group runs on one program and then on the other. The order changes with each round, so
//! that other load on the machine affects both. The medians of a group are printed after its last
//! round. A failure ends only one round of one program. A round is repeated if the host of a virtual
//! machine has taken much of its processor time.

mod beyond_memory;
mod kubernetes;
mod lists;
mod million;
mod one_client;
mod physical;
mod single;
mod slow_disk;
mod targets;
mod verdicts;

use std::time::{Duration, Instant};

use crate::args::Args;
use crate::error::Failure;
use crate::load::usage;
use crate::report::figures::Figures;
use crate::report::{self, ETCD, KVORUM, SIDES, tables};
use crate::scenarios::compare::beyond_memory::Sizes;
use crate::scenarios::compare::targets::Group;
use crate::scenarios::compare::verdicts::Measured;
use crate::scenarios::plan::{self, Plan};
use crate::scenarios::throughput;
use crate::servers::disk::wait_for_idle_disk;

/// How long a round of one server may take, besides the time of [`RUNS_MAX`] runs.
const TIMEOUT: Duration = Duration::from_secs(600);
const BEYOND_MEMORY_TIMEOUT: Duration = Duration::from_secs(3_600);
const RUNS_MAX: u32 = 24;
/// A round is disturbed if more than this share of the processor time was stolen, in percent.
const STOLEN_PERCENT_MAX: f64 = 3.0;
/// How often a round is tried. The last try counts, disturbed or not.
const TRIES_MAX: usize = 3;

/// `kvorum-bench compare`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let plan = Plan::from(&mut args, 1.5)?;
    let sizes = Sizes::of(&plan);
    let rounds = args.count("rounds", 3)?;
    let groups = plan::select(&mut args, &Group::ALL, Group::name)?;
    args.finish()?;
    let trial = plan.trial().map(|trial| trial + "\n\n").unwrap_or_default();
    println!(
        "{trial}{}",
        report::header(&plan.options.programs, (rounds, plan.duration.as_secs_f64()))
    );
    let mut all_rows = Vec::new();
    for group in groups {
        println!("## {}\n", group.name());
        let rounds = introduce(group, &sizes, rounds);
        let measured = in_turns(group, &plan, &sizes, rounds).await;
        print!("{}", tables::render(&measured.sides));
        let rows = verdicts::rows(&measured);
        if !rows.is_empty() {
            println!("{}", verdicts::table(&rows));
        }
        all_rows.extend(rows);
    }
    println!("## All targets\n\n{trial}{}", verdicts::table(&all_rows));
    let failed = all_rows.iter().filter(|row| row.fails()).count();
    let summary = format!("{failed} of {} targets were missed or not compared", all_rows.len());
    if plan.options.assert && failed > 0 {
        return Err(summary.into());
    }
    println!("{summary}.");
    Ok(())
}

/// Prints the notes of a group. Returns the number of its rounds.
fn introduce(group: Group, sizes: &Sizes, rounds: usize) -> usize {
    match group {
        Group::Cluster => println!("Three members. Processor time and memory are sums.\n"),
        Group::Million => println!(
            "1,000,000 keys of 1 KiB, put in transactions. Only the first round puts second versions \
             and compacts them.\n"
        ),
        Group::SlowDisk => println!("Three members of the kvorum library in one process.\n"),
        Group::BeyondMemory => {
            if let Err(why) = sizes.cgroup() {
                println!("Not measured: {why}.\n");
                return 0;
            }
            println!("{} One round.\n", sizes.description());
            return 1;
        }
        _ => {}
    }
    rounds
}

async fn in_turns(group: Group, plan: &Plan, sizes: &Sizes, rounds: usize) -> Measured {
    let timeout = if group == Group::BeyondMemory { BEYOND_MEMORY_TIMEOUT } else { TIMEOUT };
    let timeout = timeout + plan.duration * RUNS_MAX;
    let (begun, mut sides) = (Instant::now(), [Vec::new(), Vec::new()]);
    let (mut stolen_percent, mut repeated) = (0.0_f64, 0);
    for round in 0..rounds {
        let order: &[usize] = match group {
            Group::Physical | Group::SlowDisk => &[KVORUM],
            _ if round.is_multiple_of(2) => &[ETCD, KVORUM],
            _ => &[KVORUM, ETCD],
        };
        for &side in order {
            eprintln!("round {} of {rounds}, {}, {}", round + 1, group.name(), SIDES[side]);
            for tried in 1..=TRIES_MAX {
                wait_for_idle_disk().await;
                let (mut figures, since) = (Figures::default(), (Instant::now(), usage::stolen()));
                let measuring = measure(group, plan, sizes, (round, side), &mut figures);
                match tokio::time::timeout(timeout, measuring).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => figures.fail(&error),
                    Err(_) => figures.fail(&format!("not finished after {timeout:?}").into()),
                }
                let stolen = usage::stolen().unwrap_or_default() - since.1.unwrap_or_default();
                let percent = 100.0 * stolen.div_duration_f64(since.0.elapsed());
                if percent <= STOLEN_PERCENT_MAX || figures.failure.is_some() || tried == TRIES_MAX
                {
                    stolen_percent = percent.max(stolen_percent);
                    sides[side].push(figures);
                    break;
                }
                eprintln!("{percent:.1} % of the processor time was stolen; once more");
                repeated += 1;
            }
        }
    }
    eprintln!("{} took {} s", group.name(), begun.elapsed().as_secs());
    println!(
        "Stolen processor time: at most {stolen_percent:.1} % of a round. Repeated rounds: {repeated}.\n"
    );
    Measured { group, sides }
}

async fn measure(
    group: Group,
    plan: &Plan,
    sizes: &Sizes,
    (round, side): (usize, usize),
    figures: &mut Figures,
) -> Result<(), Failure> {
    match group {
        Group::Physical => physical::measure(plan, figures).await,
        Group::OneClient => one_client::measure(plan, side, figures).await,
        Group::Put => single::put(plan, side, figures).await,
        Group::Small => single::small(plan, side, figures).await,
        Group::Lists => lists::measure(plan, side, figures).await,
        Group::Watch => single::watch(plan, side, figures).await,
        Group::Cluster => throughput::with_fixed_puts(plan, side, figures).await,
        // The compaction takes long, and no target depends on it.
        Group::Million => million::measure(plan, side, round == 0, figures).await,
        Group::Kubernetes => kubernetes::measure(plan, side, figures).await,
        Group::SlowDisk => slow_disk::measure(plan, figures).await,
        Group::BeyondMemory => beyond_memory::measure(plan, sizes, side, figures).await,
    }
}
