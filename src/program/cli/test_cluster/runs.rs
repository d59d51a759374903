//! Reads the flags of `kvorum run`, `explore` and `failover`.

use std::ffi::OsString;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use kvorum::testing::schedule::Faults;
use kvorum::testing::{Exploration, Explorer, Schedule};
use kvorum_testing::explore::known::Known;
use kvorum_testing::failover::{Failover, Scenario, Summary};

use super::super::Failure;
use super::super::arguments::{Arguments, flags_of, items};
use super::flags::{self, Cluster, Instances, Shape, Start};
use super::{Mode, given, options, ports, remove_reports};
use crate::program::terminal::tell;
use crate::program::test_cluster::{self, Explore, Options, Report, Runs, Scenarios};

/// A random seed is below this, so that it is short.
const SEEDS: u32 = 1_000_000;

/// The limits of `--within`. The upper one is also that of `--timeout` for `failover`.
const WITHIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// The scenarios of `failover` are for this number of members.
const FAILOVER_MEMBERS: usize = 3;
/// The default of `--timeout` for `failover`.
const START_MAX: Duration = Duration::from_secs(120);

/// The quiet end of the commands that have no `--quiet-time`.
const QUIET_TIME: Duration = Duration::from_secs(15);

/// The default of `--known`.
const KNOWN: &str = "kvorum-explore.txt";

/// The formats of the report of `explore`.
pub(super) const OF_EXPLORATION: [fn(&Exploration) -> String; 3] =
    [Exploration::to_json, Exploration::to_html, Exploration::to_junit];

/// `kvorum run`.
pub(crate) fn run(flags: flags::Run, arguments: &Arguments) -> Result<(), Failure> {
    remove_reports(&flags.schedule.report, Mode::Run);
    let members = flags.shape.members;
    let schedule = schedule(flags.schedule.schedule.as_deref(), &flags.faults, members)?;
    let options = options(&flags.cluster, members, flags.shape.errors, Mode::Run, arguments)?;
    let ports = ports(&flags.cluster, members)?;
    let base = runs(arguments, "run -- go test ./...", &flags.instances, ports, flags.parallel)?;
    if flags.ready.is_some() && flags.start.is_some() {
        return Err(excluded("ready", "says when faults begin", "start"));
    }
    let faults = faults(&flags.faults).map(|list| list.parse()).transpose();
    let known_file = known_file(flags.known.as_deref());
    let known = known_file.map(|file| Known::read(Path::new(file), "")).transpose();
    let runs = Runs {
        known: known.map_err(Failure::usage)?.unwrap_or_default(),
        known_file: known_file.unwrap_or(KNOWN).to_owned(),
        count: flags.runs,
        seed: flags.seed.or(schedule.as_ref().map(Schedule::seed)).unwrap_or(base.seed),
        faults: faults.map_err(wrong_faults)?.unwrap_or_default(),
        waits_for_start: flags.start == Some(Start::Request),
        ready: flags.ready,
        check: flags.check,
        duration: flags.duration,
        quiet_time: flags.quiet_time,
        timeout: flags.timeout,
        shrinks: flags.shrink,
        ..base
    };
    test_cluster::run(&Options {
        schedule,
        reports: super::reports(&flags.schedule.report).map_err(wrong_flag)?,
        max_unavailable: flags.schedule.max_unavailable,
        runs: Some(runs),
        ..options
    })
}

/// `kvorum explore`.
pub(crate) fn explore(flags: flags::Explore, arguments: &Arguments) -> Result<(), Failure> {
    remove_reports(&flags.report, Mode::Explore);
    let members = flags.shape.members;
    let schedule = schedule(flags.schedule.as_deref(), &flags.faults, members)?;
    let options = options(&flags.cluster, members, flags.shape.errors, Mode::Explore, arguments)?;
    let (ports, parallel) = (ports(&flags.cluster, members)?, flags.parallel.unwrap_or(1));
    let base = runs(arguments, "explore -- go test ./...", &flags.instances, ports, parallel)?;
    let mut explorer = match (flags.budget, flags.end_within) {
        (Some(budget), _) => Explorer::default().budget(budget),
        (None, Some(time)) => Explorer::default().end_within(time),
        (None, None) => Explorer::default(),
    };
    if let Some(list) = faults(&flags.faults) {
        explorer = explorer.faults(&list).map_err(wrong_faults)?;
    }
    if let Some(schedule) = &schedule {
        explorer = explorer
            .schedule(&schedule.to_string())
            .map_err(|error| Failure::usage(format!("--schedule: {error}")))?;
    }
    if flags.strict {
        explorer = explorer.strict();
    }
    if flags.parallel.is_some() || !base.ports.is_empty() {
        explorer = explorer.parallel(base.parallel);
    }
    if let Some(timeout) = flags.timeout {
        explorer = explorer.timeout(timeout);
    }
    if let Some(file) = known_file(flags.known.as_deref()) {
        explorer = explorer.known(file);
    }
    let same = ["check", "known", "parallel", "start", "strict", "test-name", "timeout"];
    let explore = Explore {
        explorer: explorer.test_name(flags.test_name.as_deref().unwrap_or_default()),
        reports: reports(&flags.report, OF_EXPLORATION)?,
        repeat: repeat("explore", arguments, &same),
    };
    let runs = Runs {
        seed: schedule.as_ref().map_or(base.seed, Schedule::seed),
        waits_for_start: flags.start == Some(Start::Request),
        check: flags.check,
        timeout: flags.timeout,
        explore: Some(explore),
        ..base
    };
    test_cluster::run(&Options { schedule, runs: Some(runs), ..options })
}

/// `kvorum failover`.
pub(crate) fn failover(flags: flags::Failover, arguments: &Arguments) -> Result<(), Failure> {
    remove_reports(&flags.report, Mode::Failover);
    let options = options(&flags.cluster, FAILOVER_MEMBERS, None, Mode::Failover, arguments)?;
    let ports = ports(&flags.cluster, FAILOVER_MEMBERS)?;
    let base =
        runs(arguments, "failover -- ./my-service", &flags.instances, ports, flags.parallel)?;
    let scenarios = Scenario::select(faults(&flags.faults).as_deref().unwrap_or(Scenario::DEFAULT));
    let start_max = flags.timeout.unwrap_or(START_MAX);
    if start_max > WITHIN.1 {
        return Err(Failure::usage("--timeout: give a time of at most 1h, such as 2m"));
    } else if !(WITHIN.0..=WITHIN.1).contains(&flags.within) {
        return Err(Failure::usage("--within: give a time from 1s to 1h, such as 30s"));
    } else if flags.setup.is_some() && base.starts_kubernetes {
        return Err(Failure::usage(
            "--setup runs before there is a control plane; use --apply of `kvorum kubernetes` instead",
        ));
    }
    let same = ["setup", "ready", "probe", "invariant", "within", "supervised", "timeout"];
    let scenarios = Scenarios {
        failover: Failover {
            builder: options.builder.clone(),
            scenarios: scenarios.map_err(wrong_faults)?,
            parallel: base.parallel,
            within: flags.within,
            start_max,
            is_supervised: flags.supervised,
            setup: flags.setup,
            ready: flags.ready.clone(),
            probe: flags.probe,
            invariant: flags.invariant,
            say: tell,
        },
        reports: reports(&flags.report, [Summary::to_json, Summary::to_html, Summary::to_junit])?,
        repeat: repeat("failover", arguments, &same),
    };
    let runs =
        Runs { ready: flags.ready, timeout: flags.timeout, failover: Some(scenarios), ..base };
    test_cluster::run(&Options { runs: Some(runs), ..options })
}

/// One run with a random seed. `example` is a call with a command.
fn runs(
    arguments: &Arguments,
    example: &str,
    instances: &Instances,
    ports: Vec<u16>,
    parallel: u64,
) -> Result<Runs, Failure> {
    let command = &arguments.positional;
    let missing = || Failure::usage(format!("the command is missing; write `kvorum {example}`"));
    let first = command.first().ok_or_else(missing)?.to_string_lossy();
    if arguments.before_dashes.is_some_and(|before| before > 0)
        && (first.parse::<Faults>().is_ok() || first.parse::<u64>().is_ok())
    {
        return Err(Failure::usage(format!(
            "{first:?} before -- belongs to no flag; write lists with commas and without spaces"
        )));
    }
    if parallel > 1 && !ports.is_empty() {
        return Err(Failure::usage(
            "runs at the same time cannot share --client-ports; remove --parallel",
        ));
    }
    let variable =
        instances.endpoints_variable.trim().trim_matches(['"', '\'']).trim_start_matches('$');
    if !variable.chars().all(|char| char.is_ascii_alphanumeric() || char == '_') {
        return Err(Failure::usage(
            "--endpoints-variable: give a name such as ETCD_ENDPOINTS, or nothing",
        ));
    }
    Ok(Runs {
        command: command.clone(),
        starts_kubernetes: starts_kubernetes(command),
        clients: clients(&instances.clients.join(","))?,
        ports,
        variable: variable.to_owned(),
        count: 1,
        parallel: parallel as usize,
        seed: (getrandom::u32().unwrap_or_default() % SEEDS).into(),
        faults: Faults::default(),
        waits_for_start: false,
        ready: None,
        check: None,
        duration: None,
        quiet_time: QUIET_TIME,
        timeout: None,
        shrinks: false,
        known: Known::default(),
        known_file: KNOWN.to_owned(),
        explore: None,
        failover: None,
    })
}

/// The file of `--known`, or the default one if it exists. An empty name selects none.
fn known_file(given: Option<&str>) -> Option<&str> {
    match given {
        Some("") => None,
        None if Path::new(KNOWN).exists() => Some(KNOWN),
        _ => given,
    }
}

fn schedule(
    given: Option<&str>,
    faults: &[String],
    members: usize,
) -> Result<Option<Schedule>, Failure> {
    if given.is_some() && !faults.is_empty() {
        return Err(excluded("faults", "selects kinds of faults", "schedule"));
    }
    given.map(|given| super::schedule(given, Some(members))).transpose().map_err(wrong_flag)
}

/// The value of `--faults`, if it is set.
fn faults(lists: &[String]) -> Option<String> {
    (!lists.is_empty()).then(|| lists.join(","))
}

fn wrong_faults(error: impl Display) -> Failure {
    Failure::usage(format!("--faults: {error}"))
}

/// The exit code 1 would say that the command has failed.
fn wrong_flag(failure: Failure) -> Failure {
    Failure::usage(failure.message)
}

fn excluded(one: &str, why: &str, other: &str) -> Failure {
    Failure::usage(format!(
        "--{one} {why}, so it cannot be used with --{other}; remove one of them"
    ))
}

/// Reads `--report` for a result that has these functions for JSON, HTML and JUnit.
fn reports<T: ToString>(
    names: &[String],
    formats: [fn(&T) -> String; 3],
) -> Result<Vec<Report<T>>, Failure> {
    let report =
        |path| Report::of(path, formats).and_then(|report| report.check().map(|()| report));
    super::files(names).into_iter().map(report).collect::<Result<_, _>>().map_err(Failure::usage)
}

/// The command that repeats a failure: it has the given flags of the cluster and its clients, and those of `more`.
fn repeat(command: &str, arguments: &Arguments, more: &[&str]) -> Vec<String> {
    let common = [flags_of::<Shape>(), flags_of::<Cluster>(), flags_of::<Instances>()].concat();
    let more = more.iter().filter_map(|name| Some((*name, arguments.given(name)?)));
    let flags = given(arguments, &common).chain(more).map(|(name, value)| {
        // Reports are often public.
        format!("--{name}={}", if name == "root-password" { "PASSWORD" } else { value })
    });
    ["kvorum", command].map(str::to_owned).into_iter().chain(flags).collect()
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
