//! Runs the selected groups, prints their tables, and checks their limits for `--assert`.
//!
//! ```text
//! for each group: a series of rounds ─▶ tables ─▶ verdicts ─▶ after a miss, another series
//! ```

mod series;
mod targets;
mod verdicts;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Instant;

use kvorum_bench_cli::options::{HOW_TO_GET_ETCD, Options};
use kvorum_bench_cli::programs::{ETCD_OF_LIMITS, Program};

use crate::error::Failure;
use crate::runner::verdicts::Verdicts;
use crate::scenarios::{self, plan::Plan};

/// Runs the groups of `options`. Fails if kvorum does, or if `--assert` does not hold.
pub async fn run(options: Options) -> Result<(), Failure> {
    let begun = Instant::now();
    let options = Rc::new(options);
    let (kvorum, directory) = kvorum_and_directory(&options)?;
    let mut plans = Vec::new();
    for spec in &options.groups {
        let plan = Plan::new(spec, &options, &kvorum.path, &directory)?;
        let prepared = scenarios::prepare(&plan).await;
        if let Err(why) = &prepared {
            if options.groups.len() == 1 {
                return Err(why.to_string().into());
            }
            if options.assert {
                return Err(format!(
                    "--assert cannot check {0}: {why}; or give --skip {0}",
                    spec.name
                )
                .into());
            }
        }
        plans.push((plan, prepared));
    }

    println!("{}", introduction(&options, &kvorum));
    let mut problems = Vec::new();
    for (plan, prepared) in plans {
        println!("## {}: {}\n", plan.spec.name, plan.spec.subject);
        match prepared {
            Ok(Some(note)) => println!("{note}\n"),
            Ok(None) => {}
            Err(why) => {
                println!("Not measured: {why}.\n");
                continue;
            }
        }
        for problem in run_group(&plan).await {
            problems.push(format!("{}: {problem}", plan.spec.name));
        }
    }
    if let Some(advice) = advice(&options) {
        println!("{advice}\n");
    }
    eprintln!(
        "Finished after {} s. `cargo bench -- --list` shows all groups.",
        begun.elapsed().as_secs()
    );
    if !problems.is_empty() {
        return Err(format!("the run did not pass:\n  {}", problems.join("\n  ")).into());
    }
    if options.assert {
        let is_trial =
            options.scale != 1.0 || options.rounds.is_some() || options.duration.is_some();
        if is_trial {
            println!(
                "This trial meets the limits. They are set for runs without --scale, --rounds and --seconds."
            );
        } else {
            println!("All limits are met.");
        }
    }
    Ok(())
}

/// Measures a group, and returns what makes the run fail.
async fn run_group(plan: &Plan) -> Vec<String> {
    // Without `--assert`, only a failure of kvorum counts.
    let targets =
        if plan.options.assert { targets::of(plan.spec.group, &plan.options) } else { Vec::new() };
    let has_targets = !targets.is_empty();
    let mut verdicts = Verdicts::new(plan.spec.group, targets);
    loop {
        verdicts.add(&series::measure_and_print(plan).await);
        if !verdicts.needs_another_series() {
            break;
        }
        println!("Another series must confirm this:\n\n- {}\n", verdicts.problems().join("\n- "));
    }
    if has_targets {
        println!("{}", verdicts.table(series::baseline_name(plan)));
    }
    verdicts.problems()
}

/// The kvorum to measure, and the directory for data. Both defaults are in cargo's target directory.
fn kvorum_and_directory(options: &Options) -> Result<(Program, PathBuf), Failure> {
    // This program is TARGET/PROFILE/examples/kvorum-bench.
    let this = std::env::current_exe()?;
    let profile = this.ancestors().nth(2).unwrap_or(Path::new("/"));
    let kvorum = match &options.kvorum {
        Some(kvorum) => kvorum.clone(),
        None => Program::at(&profile.join("kvorum"))
            .map_err(|error| format!("{error}; use `cargo bench`, or give --kvorum PATH"))?,
    };
    let directory = options.directory.clone().unwrap_or_else(|| profile.with_file_name("bench"));
    std::fs::create_dir_all(&directory).map_err(|error| {
        format!("cannot create {}: {error}; give another --dir", directory.display())
    })?;
    Ok((kvorum, std::path::absolute(directory)?))
}

/// The programs and the machine.
fn introduction(options: &Options, kvorum: &Program) -> String {
    let mut text = format!("- Measured: {kvorum}\n");
    for baseline in [&options.etcd, &options.before].into_iter().flatten() {
        text += &format!("- Compared with: {baseline}\n");
    }
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name"));
    let model =
        model.map_or("unknown processor", |model| model.trim_start_matches([' ', '\t', ':']));
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    text += &format!("- Machine: {processors} x {model}, shared with the load generator\n");
    if options.scale != 1.0 {
        text += &format!("- A trial with {} times the sizes that the rows name\n", options.scale);
    }
    text
}

/// How to get a comparison, or a better one.
fn advice(options: &Options) -> Option<String> {
    if !options.wants_etcd() {
        return None;
    }
    match &options.etcd {
        None => Some(format!("etcd was not measured. For a comparison, {HOW_TO_GET_ETCD}.")),
        Some(other) if !other.is_etcd_of_limits() => Some(format!(
            "This run compared with {other}. For the usual build of etcd {ETCD_OF_LIMITS}, \
             {HOW_TO_GET_ETCD}."
        )),
        Some(_) => None,
    }
}
