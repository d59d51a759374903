//! `kvorum test-cluster`: starts a cluster for tests, or applies an action to one that runs.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum::config::{LogLevel, decode_text, parse_duration};
use kvorum::testing::{Action, Builder, Cluster, Error, MEMBERS_MAX, Schedule, Selector};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::Failure;
use super::arguments::{self, Arguments, Flag, did_you_mean, duration, list, string, switch, uint};
use super::help::{Rows, columns};
use crate::program::test_cluster::{self, Options, Report, Runs, request};

const LOG_LEVELS: [LogLevel; 4] =
    [LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];

pub(crate) const FLAGS: &[Flag] = &[
    uint("members", "3", "number of members"),
    string(
        "program",
        "",
        "run each member as a process of this program, such as etcd, instead of kvorum in one process",
    ),
    string(
        "errors",
        "",
        "etcd: requests that meet a change of leader fail as in etcd (default of run); kvorum: they are repeated",
    ),
    list(
        "member-flags",
        "",
        "flags for each member, such as \"--quota-backend-bytes=1000000 --max-txn-ops=10\"",
    ),
    switch(
        "tls",
        "serve clients with generated certificates, and write their paths with the addresses",
    ),
    string("root-password", "", "add the user root with this password, and enable authentication"),
    string(
        "output",
        "",
        "write the addresses to this file when the cluster is ready, instead of to standard output",
    ),
    string(
        "log-level",
        "error",
        "least level of the members' log on standard error: debug, info, warn or error",
    ),
    string(
        "schedule",
        "",
        "faults to cause, such as \"every 10s for 1m: kill leader, after 2s restart all\", or a file with them; default of run: a random mix",
    ),
    string(
        "report",
        "",
        "write the report to this file, as .html, .json or .svg, instead of a table to standard output",
    ),
    string(
        "control",
        "",
        "for an action or a schedule: the URL of a running cluster's HTTP API, or the file of its --output; default $KVORUM_TEST_CLUSTER",
    ),
    duration(
        "max-unavailable",
        "",
        "fail if writes or reads are unavailable for longer during the schedule",
    ),
    uint("runs", "1", "for run: try so many seeds, until the command fails"),
    uint(
        "seed",
        "",
        "for run: the seed of the first run; default: that of --schedule, or a random one",
    ),
    string(
        "start",
        "first-request",
        "for run: when faults begin. first-request: with the command's first request; request: after `kvorum test-cluster start`",
    ),
    option(0),
    option(1),
    option(2),
    option(3),
    option(4),
];

/// The flags that shape a new cluster.
const OF_START: [&str; 7] =
    ["members", "program", "errors", "member-flags", "tls", "root-password", "log-level"];
const OF_SCHEDULE: [&str; 3] = ["schedule", "report", "max-unavailable"];
const OF_RUN: [&str; 3] = ["runs", "seed", "start"];

/// A random seed is below this, so that it is short.
const SEEDS: u32 = 1_000_000;

/// One of the OPTIONS of an action, as a flag.
#[expect(clippy::indexing_slicing, reason = "the compiler evaluates it")]
const fn option(index: usize) -> Flag {
    string(Selector::OPTIONS[index].0, "", Selector::OPTIONS[index].1)
}

/// The flags of the program to run look like unknown flags without `--`.
pub(crate) fn explain(arguments: &[OsString], failure: Failure) -> Failure {
    let is_run = arguments.first().is_some_and(|word| word == "run");
    let parse =
        || arguments::parse(&[(FLAGS, "")], &String::new, arguments.iter().cloned(), &|_| None);
    match failure.message.lines().next() {
        Some(first) if is_run && !arguments.contains(&"--".into()) && parse().is_err() => {
            Failure::usage(format!("{first}; write -- before the command"))
        }
        _ => failure,
    }
}

/// The end of the help text, with all actions.
pub(crate) fn more_help() -> String {
    format!(
        "A cluster ends with the process that started it.\n\n\
         run gives COMMAND the variables ETCDCTL_ENDPOINTS and KVORUM_TEST_CLUSTER,\n\
         causes faults while it runs, and exits with its exit code.\n\n\
         Actions (MEMBER is leader, follower, m1, m2, … or all; OPTIONS are the flags\n\
         from --prefix to --probability):\n{}",
        columns(request::QUESTIONS.iter().copied().chain(Action::explanations()))
    )
}

/// The names of actions and questions with their help texts, for shell completion.
pub(crate) fn words() -> Rows {
    let actions = Action::explanations()
        .map(|(syntax, what)| (syntax.split(' ').next().unwrap_or_default(), what));
    let run = ("run", "runs a command on a cluster with faults");
    request::QUESTIONS.into_iter().chain([run]).chain(actions).collect()
}

pub(crate) fn run(arguments: &Arguments) -> Result<String, Failure> {
    let words = arguments.positional.iter().map(|word| word.to_string_lossy().trim().to_owned());
    let words: Vec<String> = words.collect();
    let variable = std::env::var(request::VARIABLE).unwrap_or_default();
    let control =
        arguments.given("control").filter(|control| !control.is_empty()).unwrap_or(&variable);
    let is = |name: &str| words.first().is_some_and(|word| word.eq_ignore_ascii_case(name));
    // A schedule is for a new cluster only if no running one is meant.
    let is_for_running = || {
        let is_new = OF_START.iter().chain(&["output"]).any(|flag| arguments.given.contains(flag));
        arguments.given.contains("control")
            || arguments.given.contains("schedule") && !is_new && request::is_running(control)
    };
    if is("run") {
        only(arguments, &[&OF_START, &OF_SCHEDULE, &OF_RUN], "`run`")?;
        start(arguments, true)?;
    } else if arguments.before_dashes == Some(0)
        && OF_RUN.iter().any(|flag| arguments.given.contains(flag))
    {
        return Err(Failure::usage(
            "`run` is missing; write `kvorum test-cluster run [flags] -- COMMAND`",
        ));
    } else if is("report") && words.len() == 1 {
        only(arguments, &[&["control", "report"]], "a report")?;
        request::report(control, None, report(arguments)?.as_ref(), None).map_err(Failure::new)?;
    } else if !words.is_empty() {
        let options = Selector::OPTIONS.map(|(name, _)| name);
        let mut text = words.join(" ");
        if let Some(flag) = OF_START
            .iter()
            .chain(&["output"])
            .chain(&OF_SCHEDULE)
            .find(|flag| arguments.given.contains(*flag))
        {
            return Err(Failure::usage(format!(
                "--{flag} is for the start of a cluster, and {text:?} is for one that runs; remove one of them",
            )));
        }
        only(arguments, &[&["control"], &options], "an action")?;
        for (name, value) in options.iter().filter_map(|name| Some((name, arguments.given(name)?)))
        {
            text.push_str(&format!(" {name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        }
        return request::send(control, &text).map_err(Failure::new);
    } else if is_for_running() {
        only(arguments, &[&["control"], &OF_SCHEDULE], "the running cluster of --control")?;
        let missing =
            || Failure::usage("--control is for a cluster that runs; add an action or --schedule");
        let schedule = schedule(arguments.given("schedule").ok_or_else(missing)?, None)?;
        let (file, limit) = (report(arguments)?, limit(arguments)?);
        request::report(control, Some(&schedule.to_string()), file.as_ref(), limit)
            .map_err(Failure::new)?;
    } else {
        only(
            arguments,
            &[&OF_START, &["output"], &OF_SCHEDULE],
            "the start of a cluster without `run`",
        )?;
        if let Some(flag) = OF_SCHEDULE.iter().find(|flag| !arguments.get(flag).is_empty())
            && !arguments.given.contains("schedule")
        {
            return Err(Failure::usage(format!("--{flag} needs a --schedule")));
        }
        start(arguments, false)?;
    }
    Ok(String::new())
}

/// Refuses the flags that are not in these groups, because they would be ignored.
fn only(arguments: &Arguments, groups: &[&[&str]], purpose: &str) -> Result<(), Failure> {
    match arguments.given.iter().find(|flag| !groups.concat().contains(flag)) {
        Some(flag) => Err(Failure::usage(format!("--{flag} is not for {purpose}; remove it"))),
        None => Ok(()),
    }
}

/// Starts a cluster, and waits for its end.
fn start(arguments: &Arguments, has_command: bool) -> Result<(), Failure> {
    let members = arguments.get("members").trim();
    let members = members.parse().map_err(|_| {
        Failure::usage(format!("--members={members}: give the number of members, such as 1 or 3"))
    })?;
    if !(1..=MEMBERS_MAX).contains(&members) {
        return Err(Failure::usage(Error::Members { members, most: MEMBERS_MAX }));
    }
    let level = choice(arguments, "log-level", &LOG_LEVELS.map(LogLevel::as_str))?;
    let log_level = LOG_LEVELS.into_iter().find(|known| Some(known.as_str()) == level);
    let schedule =
        arguments.given("schedule").map(|given| schedule(given, Some(members))).transpose()?;
    let root_password = arguments.given("root-password").map(str::to_owned);
    test_cluster::run(&Options {
        builder: builder(arguments, members, has_command)?,
        root_password,
        output: path(arguments, "output"),
        runs: has_command.then(|| runs(arguments, schedule.as_ref())).transpose()?,
        schedule,
        report: report(arguments)?,
        max_unavailable: limit(arguments)?,
        log_level: log_level.unwrap_or(LogLevel::Error),
    })
}

fn builder(arguments: &Arguments, members: usize, has_command: bool) -> Result<Builder, Failure> {
    // A second --member-flags follows a comma.
    let flags = arguments.get("member-flags").replace(",--", " --");
    let flags = flags.split_whitespace().map(|flag| flag.replace(['"', '\''], ""));
    let mut builder = Cluster::builder().members(members).fail_without_majority().flags(flags);
    let program = arguments.get("program").trim().trim_matches(['"', '\'']);
    if !program.is_empty() {
        if arguments.given.contains("errors") {
            return Err(Failure::usage(
                "with --program, the errors are that program's; remove --errors",
            ));
        }
        builder = builder.program(program);
    }
    if choice(arguments, "errors", &["etcd", "kvorum"])?.map_or(has_command, |name| name == "etcd")
    {
        builder = builder.etcd_errors();
    }
    if arguments.is_set("tls") {
        builder = builder.tls();
    }
    match arguments.given("root-password") {
        Some("") => {
            Err(Failure::usage("--root-password is empty, perhaps because a variable is not set"))
        }
        Some(password) => Ok(builder.root_password(password)),
        None => Ok(builder),
    }
}

fn runs(arguments: &Arguments, schedule: Option<&Schedule>) -> Result<Runs, Failure> {
    let [_, program, rest @ ..] = &arguments.positional[..] else {
        return Err(Failure::usage(
            "the command is missing; write `kvorum test-cluster run -- go test ./...`",
        ));
    };
    let number = |name: &str, least: u64| {
        let wrong = || {
            Failure::usage(format!(
                "--{name}={}: give a whole number from {least}",
                arguments.get(name)
            ))
        };
        arguments.get(name).trim().parse().ok().filter(|number| *number >= least).ok_or_else(wrong)
    };
    let seed = match schedule {
        _ if arguments.given.contains("seed") => number("seed", 0)?,
        Some(schedule) => schedule.seed(),
        None => (getrandom::u32().unwrap_or_default() % SEEDS).into(),
    };
    let waits_for_start =
        choice(arguments, "start", &["first-request", "request"])? == Some("request");
    Ok(Runs {
        command: (program.clone(), rest.to_vec()),
        count: number("runs", 1)?,
        seed,
        waits_for_start,
    })
}

/// The value of a flag that has one of these; `None` if it has no default and is not given.
fn choice(
    arguments: &Arguments,
    name: &str,
    known: &[&'static str],
) -> Result<Option<&'static str>, Failure> {
    let value = arguments.get(name).trim().to_ascii_lowercase();
    let found = known.iter().copied().find(|known| *known == value);
    if found.is_none() && arguments.given.contains(name) {
        let meant = did_you_mean(&value, known.iter().copied());
        return Err(Failure::usage(format!(
            "--{name}={value}: use one of {}{meant}",
            known.join(", ")
        )));
    }
    Ok(found)
}

fn path(arguments: &Arguments, name: &str) -> Option<PathBuf> {
    Some(arguments.get(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn report(arguments: &Arguments) -> Result<Option<Report>, Failure> {
    let report = path(arguments, "report").map(Report::new).transpose().map_err(Failure::usage)?;
    report.as_ref().map_or(Ok(()), Report::check).map_err(Failure::new)?;
    Ok(report)
}

fn limit(arguments: &Arguments) -> Result<Option<Duration>, Failure> {
    let wrong =
        |error| Failure::usage(format!("--max-unavailable: {error}; write it like 500ms or 2s"));
    arguments
        .given("max-unavailable")
        .map(|text| parse_duration(text.trim()).map_err(wrong))
        .transpose()
}

/// Reads `--schedule`: a file with this name, or the text itself. A running cluster checks the members.
fn schedule(given: &str, members: Option<usize>) -> Result<Schedule, Failure> {
    let unreadable =
        |error: String| Failure::new(format!("cannot read the schedule {given}: {error}"));
    let text = match Path::new(given).is_file() {
        true => {
            let bytes = std::fs::read(given).map_err(|error| unreadable(error.to_string()))?;
            decode_text(&bytes).map_err(|error| unreadable(format!("{error}; save it as UTF-8")))?
        }
        // Every step has several words.
        false if given.split_whitespace().count() == 1 && !given.contains(':') => {
            return Err(unreadable("there is no such file; check the path".to_owned()));
        }
        false => given.to_owned(),
    };
    let schedule: Schedule = text.parse().map_err(Failure::usage)?;
    let events =
        members.map(|members| schedule.events(members)).transpose().map_err(Failure::usage)?;
    if events.is_some_and(|events| events.is_empty()) && schedule.end().is_zero() {
        return Err(Failure::usage(
            "the schedule is empty, perhaps because a variable is not set; write what happens when, \
             such as --schedule=\"at 5s: kill leader, after 2s restart all\", or leave --schedule out \
             to start a cluster that runs until it is stopped",
        ));
    }
    Ok(schedule)
}
