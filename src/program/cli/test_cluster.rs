//! `kvorum test-cluster`: starts a cluster for tests, or applies an action to one that runs.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum::config::{LogLevel, decode_text};
use kvorum::testing::{Action, Error, MEMBERS_MAX, Schedule};

use super::arguments::{Arguments, Flag, did_you_mean, string, uint};
use super::{Command, Failure, help_of};
use crate::program::test_cluster::{self, Options, Report, request};

/// The command.
pub(super) const COMMAND: Command = Command {
    name: "test-cluster",
    path: "test-cluster",
    arguments: "[--members 3] [--output FILE] [--schedule TEXT] | ACTION",
    help: "Starts a cluster for tests, with faults on demand, or applies an action to it",
    flags: FLAGS,
    variables: "",
    run,
};

const LOG_LEVELS: [LogLevel; 4] =
    [LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];

const FLAGS: &[Flag] = &[
    uint("members", "3", "number of members"),
    string(
        "program",
        "",
        "run each member as a process of this program, such as etcd, instead of kvorum in one process",
    ),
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
        "faults to cause, such as \"every 10s for 1m: kill leader, after 2s restart all\", or a file with them; then the cluster ends",
    ),
    string(
        "report",
        "",
        "write what the schedule did to requests to this file, as .html, .json or .svg, instead of a table to standard output",
    ),
    string(
        "control",
        "",
        "for an action: the URL of the cluster's HTTP API, or the file of its --output; default $KVORUM_TEST_CLUSTER",
    ),
];

/// Runs the command with these arguments.
pub(super) fn answer(arguments: Vec<OsString>) -> Result<String, Failure> {
    match COMMAND.parse(arguments.into_iter(), &|_| None)? {
        Some(arguments) => run(&arguments),
        None => Ok(help()),
    }
}

/// The help text, with all actions.
pub(super) fn help() -> String {
    let mut text = help_of(&COMMAND);
    text.push_str("\nActions (MEMBER is leader, follower, m1, m2, … or all):\n");
    for (name, what) in request::QUESTIONS {
        text.push_str(&format!("  {name:<32}{what}\n"));
    }
    for syntax in Action::syntax() {
        text.push_str(&format!("  {syntax}\n"));
    }
    text
}

/// The names of actions and questions with their help texts, for shell completion.
pub(super) fn actions() -> impl Iterator<Item = (&'static str, &'static str)> {
    let actions =
        Action::syntax().map(|syntax| (syntax.split(' ').next().unwrap_or_default(), syntax));
    request::QUESTIONS.into_iter().chain(actions)
}

fn run(arguments: &Arguments) -> Result<String, Failure> {
    let action = arguments.positional.iter().map(|word| word.to_string_lossy().into_owned());
    let action: Vec<String> = action.collect();
    if !action.is_empty() {
        if let Some(flag) = arguments.given.iter().find(|flag| **flag != "control") {
            return Err(Failure::usage(format!(
                "--{flag} is for the start of a cluster, and {:?} is for one that runs; remove one of them",
                action.join(" ")
            )));
        }
        let variable = || std::env::var(request::VARIABLE).unwrap_or_default();
        let control = Some(arguments.get("control")).filter(|control| !control.is_empty());
        let control = control.map_or_else(variable, str::to_owned);
        return request::send(&control, &action).map_err(Failure::new);
    }
    let members = arguments.get("members").trim();
    let members = members.parse().map_err(|_| {
        Failure::usage(format!("--members={members}: give the number of members, such as 1 or 3"))
    })?;
    if !(1..=MEMBERS_MAX).contains(&members) {
        return Err(Failure::usage(Error::Members { members, most: MEMBERS_MAX }));
    }
    let level = arguments.get("log-level").trim().to_ascii_lowercase();
    let log_level = LOG_LEVELS.into_iter().find(|known| known.as_str() == level);
    let log_level = log_level.ok_or_else(|| {
        let meant = did_you_mean(&level, LOG_LEVELS.into_iter().map(LogLevel::as_str));
        Failure::usage(format!(
            "--log-level={level}: use one of {}{meant}",
            LOG_LEVELS.map(LogLevel::as_str).join(", ")
        ))
    })?;
    let path = |name| Some(arguments.get(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let program = arguments.get("program").trim().trim_matches(['"', '\'']);
    let program = Some(program).filter(|program| !program.is_empty()).map(PathBuf::from);
    let schedule = arguments.given("schedule").map(|given| schedule(given, members)).transpose()?;
    let report = path("report").map(|path| Report::new(path, schedule.is_some()));
    let report = report.transpose().map_err(Failure::usage)?;
    report.as_ref().map_or(Ok(()), Report::check).map_err(Failure::new)?;
    let options = Options { members, program, output: path("output"), schedule, report, log_level };
    test_cluster::run(&options).map_err(Failure::new)
}

/// Reads `--schedule`: a file with this name, or the text itself.
fn schedule(given: &str, members: usize) -> Result<Schedule, Failure> {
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
    let events = schedule.events(members).map_err(Failure::usage)?;
    if events.is_empty() && schedule.end().is_zero() {
        return Err(Failure::usage(
            "the schedule is empty, perhaps because a variable is not set; write what happens when, \
             such as --schedule=\"at 5s: kill leader, after 2s restart all\", or leave --schedule out \
             to start a cluster that runs until it is stopped",
        ));
    }
    Ok(schedule)
}
