//! Reads the flags of `kvorum test-cluster run` and `explore`.

use std::path::Path;

use kvorum::testing::schedule::Faults;
use kvorum::testing::{Explorer, Schedule};

use super::super::Failure;
use super::super::arguments::{Arguments, items};
use super::{OF_START, choice, time};
use crate::program::test_cluster::{Explore, Report, Runs};

/// A random seed is below this, so that it is short.
const SEEDS: u32 = 1_000_000;
/// The most runs at a time. Each has a cluster.
const PARALLEL_MAX: u64 = 256;

/// The default of `--known`.
const KNOWN: &str = "kvorum-explore.txt";

/// Flags that exclude each other, and why.
const EXCLUSIVE: [(&str, &str, &str); 2] = [
    ("faults", "schedule", "selects the faults of the random mix"),
    ("ready", "start", "says when faults begin"),
];

pub(super) fn read(
    arguments: &Arguments,
    schedule: Option<&Schedule>,
    ports: Vec<u16>,
    is_explored: bool,
) -> Result<Runs, Failure> {
    let command = arguments.positional.get(1..).filter(|words| !words.is_empty());
    let command = command.ok_or_else(|| {
        let word = if is_explored { "explore" } else { "run" };
        Failure::usage(format!(
            "the command is missing; write `kvorum test-cluster {word} -- go test ./...`"
        ))
    })?;
    let first = command.first().map(|word| word.to_string_lossy()).unwrap_or_default();
    if arguments.before_dashes.is_some_and(|before| before > 1)
        && (first.parse::<Faults>().is_ok() || first.parse::<u64>().is_ok())
    {
        return Err(Failure::usage(format!(
            "{first:?} before -- belongs to no flag; write lists with commas and without spaces"
        )));
    }
    let is_given = |name: &str| arguments.given.contains(name);
    if let Some((one, other, why)) =
        EXCLUSIVE.into_iter().find(|(one, other, _)| is_given(one) && is_given(other))
    {
        return Err(Failure::usage(format!(
            "--{one} {why}, so it cannot be used with --{other}; remove one of them"
        )));
    }
    let number = |name: &str, least: u64, most: u64| {
        let text = arguments.get(name);
        let limit = if most == u64::MAX { String::new() } else { format!(" to {most}") };
        let wrong =
            || Failure::usage(format!("--{name}={text}: give a whole number from {least}{limit}"));
        text.trim().parse().ok().filter(|number| (least..=most).contains(number)).ok_or_else(wrong)
    };
    let seed = match schedule {
        _ if is_given("seed") => number("seed", 0, u64::MAX)?,
        Some(schedule) => schedule.seed(),
        None => (getrandom::u32().unwrap_or_default() % SEEDS).into(),
    };
    let parallel = number("parallel", 1, PARALLEL_MAX)? as usize;
    if parallel > 1 && !ports.is_empty() {
        return Err(Failure::usage(
            "runs at the same time cannot share --client-ports; remove --parallel",
        ));
    }
    let script = |name: &str| match arguments.given(name) {
        Some(script) if script.trim().is_empty() => {
            Err(Failure::usage(format!("--{name} is empty, perhaps because a variable is not set")))
        }
        script => Ok(script.map(str::to_owned)),
    };
    let variable = arguments
        .get("endpoints-variable")
        .trim()
        .trim_matches(['"', '\''])
        .trim_start_matches('$');
    if !variable.chars().all(|char| char.is_ascii_alphanumeric() || char == '_') {
        return Err(Failure::usage(
            "--endpoints-variable: give a name such as ETCD_ENDPOINTS, or nothing",
        ));
    }
    let faults = arguments.given("faults").filter(|_| !is_explored).map(str::parse).transpose();
    let fixed = (is_given("parallel") || !ports.is_empty()).then_some(parallel);
    Ok(Runs {
        command: command.to_vec(),
        clients: clients(arguments.get("clients"))?,
        ports,
        variable: variable.to_owned(),
        count: number("runs", 1, u64::MAX)?,
        parallel,
        seed,
        faults: faults
            .map_err(|error| Failure::usage(format!("--faults: {error}")))?
            .unwrap_or_default(),
        waits_for_start: choice(arguments, "start", &["first-request", "request"])?
            == Some("request"),
        ready: script("ready")?,
        check: script("check")?,
        duration: time(arguments, "duration")?,
        quiet_time: time(arguments, "quiet-time")?.unwrap_or_default(),
        timeout: time(arguments, "timeout")?,
        is_strict: arguments.is_set("strict"),
        shrinks: arguments.is_set("shrink"),
        explore: is_explored.then(|| explore(arguments, fixed)).transpose()?,
    })
}

fn explore(arguments: &Arguments, parallel: Option<usize>) -> Result<Explore, Failure> {
    let mut explorer = Explorer::default().budget(time(arguments, "budget")?.unwrap_or_default());
    if let Some(list) = arguments.given("faults") {
        explorer =
            explorer.faults(list).map_err(|error| Failure::usage(format!("--faults: {error}")))?;
    }
    if let Some(runs) = parallel {
        explorer = explorer.parallel(runs);
    }
    if let Some(timeout) = time(arguments, "timeout")? {
        explorer = explorer.timeout(timeout);
    }
    let known = arguments.given("known").or(Path::new(KNOWN).exists().then_some(KNOWN));
    if let Some(file) = known.filter(|file| !file.is_empty()) {
        explorer = explorer.known(file);
    }
    let report = |path: &str| {
        Report::of_exploration(path.into()).and_then(|report| report.check().map(|()| report))
    };
    let reports = items(arguments.get("report"))
        .map(report)
        .collect::<Result<_, _>>()
        .map_err(Failure::usage)?;
    let members = (!arguments.given.contains("members")).then(|| "--members=1".to_owned());
    let flags = OF_START.iter().chain(&["clients", "endpoints-variable"]).filter_map(|name| {
        // Reports are often public.
        let value = if *name == "root-password" {
            arguments.given(name).and(Some("PASSWORD"))
        } else {
            arguments.given(name)
        };
        Some(format!("--{name}={}", value?))
    });
    let repeat = ["kvorum", "test-cluster", "run"]
        .map(str::to_owned)
        .into_iter()
        .chain(members)
        .chain(flags)
        .collect();
    Ok(Explore { explorer, reports, repeat })
}

fn clients(text: &str) -> Result<Vec<String>, Failure> {
    let names: Vec<String> = items(text).map(str::to_lowercase).collect();
    let is_repeated = |(at, name)| names.iter().take(at).any(|other| other == name);
    let is_count = matches!(&names[..], [one] if one.parse::<u64>().is_ok());
    if names.is_empty() || is_count || names.iter().enumerate().any(is_repeated) {
        return Err(Failure::usage(format!(
            "--clients={text}: give a different name for each process, such as db1,db2"
        )));
    }
    Ok(names)
}
