//! Reads the flags of `kvorum run`, `explore` and `failover`.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use kvorum::internal::failover::{Failover, Scenario, Summary};
use kvorum::testing::schedule::Faults;
use kvorum::testing::{Builder, Exploration, Explorer, Schedule};

use super::super::Failure;
use super::super::arguments::{Arguments, items};
use super::{Mode, OF_START, choice, time};
use crate::program::terminal::tell;
use crate::program::test_cluster::{Explore, Report, Runs, Scenarios};

/// A random seed is below this, so that it is short.
const SEEDS: u32 = 1_000_000;
/// The most runs at a time. Each has a cluster.
const PARALLEL_MAX: u64 = 256;

/// The limits of `--within`. The upper one is also that of `--timeout` for `failover`.
const WITHIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// The default of `--timeout` for `failover`.
const START_MAX: Duration = Duration::from_secs(120);

/// The default of `--known`.
const KNOWN: &str = "kvorum-explore.txt";

/// The formats of the report of `explore`.
pub(super) const OF_EXPLORATION: [fn(&Exploration) -> String; 3] =
    [Exploration::to_json, Exploration::to_html, Exploration::to_junit];

/// Flags that exclude each other, and why.
const EXCLUSIVE: [(&str, &str, &str); 2] = [
    ("faults", "schedule", "selects kinds of faults"),
    ("ready", "start", "says when faults begin"),
];

pub(super) fn read(
    arguments: &Arguments,
    schedule: Option<&Schedule>,
    ports: Vec<u16>,
    mode: Mode,
    builder: &Builder,
) -> Result<Runs, Failure> {
    let command = arguments.positional.get(1..).filter(|words| !words.is_empty());
    let command = command.ok_or_else(|| {
        let word = match mode {
            Mode::Failover => "failover -- ./my-service",
            Mode::Explore => "explore -- go test ./...",
            _ => "run -- go test ./...",
        };
        Failure::usage(format!("the command is missing; write `kvorum {word}`"))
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
    let faults =
        arguments.given("faults").filter(|_| mode == Mode::Run).map(str::parse).transpose();
    let fixed = (is_given("parallel") || !ports.is_empty()).then_some(parallel);
    Ok(Runs {
        command: command.to_vec(),
        starts_kubernetes: starts_kubernetes(command),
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
        shrinks: arguments.is_set("shrink"),
        explore: (mode == Mode::Explore)
            .then(|| explore(arguments, schedule, fixed))
            .transpose()?,
        failover: (mode == Mode::Failover)
            .then(|| {
                failover(
                    arguments,
                    builder,
                    parallel,
                    [script("setup")?, script("ready")?, script("probe")?, script("invariant")?],
                )
            })
            .transpose()?,
    })
}

fn explore(
    arguments: &Arguments,
    schedule: Option<&Schedule>,
    parallel: Option<usize>,
) -> Result<Explore, Failure> {
    let mut explorer = Explorer::default().budget(time(arguments, "budget")?.unwrap_or_default());
    if let Some(list) = arguments.given("faults") {
        explorer =
            explorer.faults(list).map_err(|error| Failure::usage(format!("--faults: {error}")))?;
    }
    if let Some(schedule) = schedule {
        explorer = explorer
            .schedule(&schedule.to_string())
            .map_err(|error| Failure::usage(format!("--schedule: {error}")))?;
    }
    if arguments.is_set("strict") {
        explorer = explorer.strict();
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
    explorer = explorer.test_name(arguments.get("test-name"));
    let reports = reports(arguments, OF_EXPLORATION)?;
    let flags = same_flags(
        arguments,
        &["check", "known", "parallel", "start", "strict", "test-name", "timeout"],
    );
    let repeat = ["kvorum", "explore"].map(str::to_owned).into_iter().chain(flags).collect();
    Ok(Explore { explorer, reports, repeat })
}

fn failover(
    arguments: &Arguments,
    builder: &Builder,
    parallel: usize,
    [setup, ready, probe, invariant]: [Option<String>; 4],
) -> Result<Scenarios, Failure> {
    let scenarios = Scenario::select(arguments.given("faults").unwrap_or(Scenario::DEFAULT));
    let within = time(arguments, "within")?.filter(|within| (WITHIN.0..=WITHIN.1).contains(within));
    let start_max = time(arguments, "timeout")?.unwrap_or(START_MAX);
    if start_max > WITHIN.1 {
        return Err(Failure::usage("--timeout: give a time of at most 1h, such as 2m"));
    }
    if setup.is_some() && starts_kubernetes(&arguments.positional) {
        return Err(Failure::usage(
            "--setup runs before there is a control plane; use --apply of `kvorum kubernetes` instead",
        ));
    }
    let failover = Failover {
        builder: builder.clone(),
        scenarios: scenarios.map_err(|error| Failure::usage(format!("--faults: {error}")))?,
        parallel,
        within: within
            .ok_or_else(|| Failure::usage("--within: give a time from 1s to 1h, such as 30s"))?,
        start_max,
        is_supervised: arguments.is_set("supervised"),
        setup,
        ready,
        probe,
        invariant,
        say: tell,
    };
    let flags = same_flags(
        arguments,
        &["setup", "ready", "probe", "invariant", "within", "supervised", "timeout"],
    );
    Ok(Scenarios {
        failover,
        reports: reports(arguments, [Summary::to_json, Summary::to_html, Summary::to_junit])?,
        repeat: ["kvorum", "failover"].map(str::to_owned).into_iter().chain(flags).collect(),
    })
}

/// Reads `--report` for a result that has these functions for JSON, HTML and JUnit.
fn reports<T: ToString>(
    arguments: &Arguments,
    formats: [fn(&T) -> String; 3],
) -> Result<Vec<Report<T>>, Failure> {
    let report =
        |path| Report::of(path, formats).and_then(|report| report.check().map(|()| report));
    super::files(arguments)
        .into_iter()
        .map(report)
        .collect::<Result<_, _>>()
        .map_err(Failure::usage)
}

/// The given flags of the cluster and its clients, and those of `more`, for a command that repeats a failure.
fn same_flags(arguments: &Arguments, more: &[&str]) -> Vec<String> {
    let flags = OF_START
        .iter()
        .map(|flag| &flag.name)
        .chain(&["clients", "endpoints-variable"])
        .chain(more)
        .filter_map(|name| {
            // Reports are often public.
            let value = if *name == "root-password" {
                arguments.given(name).and(Some("PASSWORD"))
            } else {
                arguments.given(name)
            };
            Some(format!("--{name}={}", value?))
        });
    flags.collect()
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

/// Whether a command has the words `kvorum kubernetes`, also inside a script for `sh -c`.
pub(super) fn starts_kubernetes(command: &[OsString]) -> bool {
    let line = command.join(" ".as_ref());
    let line = line.to_string_lossy().to_lowercase();
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_own = |word: &str| {
        word.rsplit('/').next().is_some_and(|name| name.contains("kvorum"))
            || std::env::args_os().next().is_some_and(|own| own.eq_ignore_ascii_case(word))
    };
    words.windows(2).any(|pair| matches!(pair, [program, "kubernetes"] if is_own(program)))
}
