//! `kvorum test-cluster`: starts a cluster for tests, or applies an action to one that runs.

mod runs;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum::config::{Config, LogLevel, decode_text, parse_duration};
use kvorum::testing::failover::Scenario;
use kvorum::testing::schedule::Faults;
use kvorum::testing::{Action, Builder, Cluster, Error, Explorer, MEMBERS_MAX, Schedule, Selector};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::Failure;
use super::arguments::{
    self, Arguments, Flag, did_you_mean, duration, items, list, string, switch, uint,
};
use super::help::{Rows, columns};
use crate::program::failure::EXIT_ERROR;
use crate::program::test_cluster::refuse_web_pages;
use crate::program::test_cluster::{self, Options, Report, request, supervisor};

const LOG_LEVELS: [LogLevel; 4] =
    [LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];

pub(crate) const FLAGS: &[Flag] = &[
    uint("members", "3", "number of members; default of explore: 1"),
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
    list(
        "client-ports",
        "",
        "ports for the first members, such as 2379,22379,32379, instead of free ones",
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
        "save-traces",
        "",
        "write all that happens on each cluster to a file in this directory, for a bug report about a verdict",
    ),
    string(
        "schedule",
        "",
        "faults to cause, such as \"every 10s for 1m: kill leader, after 2s restart all\", or a file or pipe with them; default of run: a random mix; for explore: the only plan to try",
    ),
    list(
        "report",
        "",
        "write the report to these files, as .html, .json or .xml (JUnit); without explore and failover also as .svg, instead of a table to standard output",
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
        "for run and explore: when faults begin. first-request: with the command's first request; request: after `kvorum test-cluster start`",
    ),
    list(
        "faults",
        "",
        "for run, explore and failover: the kinds of faults, such as requests,kill, or changes of the default, such as -pause,+expire-lease",
    ),
    switch(
        "strict",
        "for run: fail if there is a finding; for explore: fail if a run is undecided or a plan is left",
    ),
    switch("shrink", "for run: after a failure, find the few actions that repeat it"),
    uint(
        "parallel",
        "1",
        "for run, explore and failover: so many runs at a time; only the end of a failed run's output is shown then; default of explore: two for each processor",
    ),
    duration(
        "timeout",
        "",
        "for run: after this time, end the faults, and fail if the command still runs after --quiet-time; for explore: a run hangs after this time; for failover: the time for the service to start, by default 2m",
    ),
    duration(
        "duration",
        "",
        "for run: the command is a service; end the faults after this time, and stop it after --quiet-time",
    ),
    duration("quiet-time", "15s", "for run: the time without faults after --duration or --timeout"),
    string(
        "ready",
        "",
        "for run and failover: a shell command that is repeated until it succeeds; then faults begin",
    ),
    string(
        "check",
        "",
        "for run and explore: a shell command that checks the result after the faults have ended",
    ),
    list(
        "clients",
        "command",
        "for run, explore and failover: start the command once for each of these names, each as a client of its own",
    ),
    string(
        "endpoints-variable",
        "ETCDCTL_ENDPOINTS",
        "for run, explore and failover: the variable in which the command gets its endpoints; empty for none",
    ),
    string(
        "probe",
        "",
        "for failover: a shell command that uses the service from end to end; it is repeated all the time",
    ),
    duration("within", "30s", "for failover: the time that the service has to recover"),
    switch(
        "supervised",
        "for failover: start the service again when it exits, as a supervisor does",
    ),
    duration("budget", "5m", "for explore: begin no plan after this time"),
    string(
        "known",
        "",
        "for explore: the file with accepted symptoms and earlier failures; default: kvorum-explore.txt, if it exists",
    ),
    list(Selector::OPTIONS[0].0, "", Selector::OPTIONS[0].1),
    list(Selector::OPTIONS[1].0, "", Selector::OPTIONS[1].1),
    list(Selector::OPTIONS[2].0, "", Selector::OPTIONS[2].1),
    string(Selector::OPTIONS[3].0, "", Selector::OPTIONS[3].1),
    string(Selector::OPTIONS[4].0, "", Selector::OPTIONS[4].1),
];

/// The flags that shape a new cluster.
const OF_START: [&str; 9] = [
    "members",
    "client-ports",
    "program",
    "errors",
    "member-flags",
    "tls",
    "root-password",
    "log-level",
    "save-traces",
];
const OF_SCHEDULE: [&str; 3] = ["schedule", "report", "max-unavailable"];
/// The flags of all three commands that run a program, and those that each one adds.
const OF_COMMAND: [&str; 5] = ["faults", "parallel", "timeout", "clients", "endpoints-variable"];
const OF_RUN: [&str; 9] =
    ["runs", "seed", "start", "strict", "shrink", "duration", "quiet-time", "ready", "check"];
const OF_EXPLORE: [&str; 5] = ["strict", "start", "check", "budget", "known"];
const OF_FAILOVER: [&str; 4] = ["ready", "probe", "within", "supervised"];

/// What follows the start of a cluster.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Serve,
    Run,
    Explore,
    Failover,
}

/// The members of `run` keep a short log and a small cache, because their files are in memory too.
const RUN_LOG_ENTRIES: u64 = 1000;
const RUN_CACHE_BYTES: u64 = 16 << 20;

/// The longest file of a schedule.
const SCHEDULE_BYTES_MAX: u64 = 4 << 20;

/// The flags of the program to run look like unknown flags without `--`.
pub(crate) fn explain(arguments: &[OsString], failure: Failure) -> Failure {
    let is = |name: &str| arguments.first().is_some_and(|word| word == name);
    let is_run = is("run") || is("explore") || is("failover");
    let parse =
        || arguments::parse(&[(FLAGS, "")], &String::new, arguments.iter().cloned(), &|_| None);
    match failure.message.lines().next() {
        Some(first) if is_run && !arguments.contains(&"--".into()) && parse().is_err() => {
            Failure::usage(format!("{first}; write -- before the command"))
        }
        // 1 means that these have found something. Such a failure has no text.
        Some(_) if (is("explore") || is("failover")) && failure.exit_code == EXIT_ERROR => {
            Failure::usage(failure.message)
        }
        _ => failure,
    }
}

/// The end of the help text, with all actions.
pub(crate) fn more_help() -> String {
    let groups = |kinds: &[(&'static str, &'static str)]| {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        kinds.iter().for_each(|(kind, group)| groups.entry(*group).or_default().push(*kind));
        columns(groups.iter().map(|(group, kinds)| (*group, kinds.join(", "))))
    };
    format!(
        "A cluster ends with the process that started it.\n\n\
         run gives COMMAND the variables ETCDCTL_ENDPOINTS and KVORUM_TEST_CLUSTER,\n\
         causes faults while it runs, and exits with its exit code. It exits with 124\n\
         after --timeout, and with 125 if no fault met COMMAND or kvorum had trouble.\n\n\
         explore runs COMMAND without faults, and then with one fault at one request in\n\
         each run. It exits with 1 if a run crashes, hangs, gives a wrong answer or\n\
         leaves wrong data, and with 125 if it could test nothing.\n\n\
         failover runs the service COMMAND while the leader is killed, paused or cut off\n\
         and stays so. It exits with 1 if the service does not recover, and with 125 if\n\
         it could not be judged.\n\n\
         Groups and kinds of --faults for run (the default has all but operator):\n{}\n\
         For explore (the default has all but command):\n{}\n\
         For failover (the default has all):\n{}\n\
         Actions (MEMBER is leader, follower, m1, m2, … or all; OPTIONS are the flags\n\
         from --prefix to --probability):\n{}",
        columns(Faults::groups().into_iter().map(|(group, kinds)| (group, kinds.join(", ")))),
        groups(&Explorer::FAULTS),
        groups(&Scenario::names()),
        columns(request::QUESTIONS.iter().copied().chain(Action::explanations()))
    )
}

/// The names of actions and questions with their help texts, for shell completion.
pub(crate) fn words() -> Rows {
    let actions = Action::explanations()
        .map(|(syntax, what)| (syntax.split(' ').next().unwrap_or_default(), what));
    let run = ("run", "runs a command on a cluster with faults");
    let explore = ("explore", "tries one fault at each request of a command");
    let failover = ("failover", "tells whether a service survives the loss of the leader");
    request::QUESTIONS.into_iter().chain([run, explore, failover]).chain(actions).collect()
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
    if is(supervisor::WORD) {
        supervisor::run(arguments.positional.get(1..).unwrap_or_default())?;
    } else if is("run") {
        only(arguments, &[&OF_START, &OF_SCHEDULE, &OF_COMMAND, &OF_RUN], "`run`")?;
        start(arguments, Mode::Run)?;
    } else if is("explore") {
        only(
            arguments,
            &[&OF_START, &["schedule", "report"], &OF_COMMAND, &OF_EXPLORE],
            "`explore`",
        )?;
        start(arguments, Mode::Explore)?;
    } else if is("failover") {
        // It has three members, with etcd's errors.
        let of_start = Vec::from_iter(
            OF_START.into_iter().filter(|flag| !["members", "errors"].contains(flag)),
        );
        only(arguments, &[&of_start, &["report"], &OF_COMMAND, &OF_FAILOVER], "`failover`")?;
        start(arguments, Mode::Failover)?;
    } else if arguments.before_dashes == Some(0)
        && [&OF_COMMAND[..], &OF_RUN, &OF_EXPLORE, &OF_FAILOVER]
            .concat()
            .iter()
            .any(|flag| arguments.given.contains(flag))
    {
        return Err(Failure::usage(
            "`run`, `explore` or `failover` is missing; write `kvorum test-cluster run [flags] -- COMMAND`",
        ));
    } else if is("report") && words.len() == 1 {
        only(arguments, &[&["control", "report"]], "a report")?;
        let files = reports(arguments)?;
        for file in files.iter().map(Some).chain(files.is_empty().then_some(None)) {
            request::report(control, None, file, None).map_err(Failure::new)?;
        }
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
            // The comma of a probability is a decimal one.
            let is_list = value.contains(',') && *name != "probability";
            for value in if is_list { items(value).collect() } else { vec![value] } {
                text.push_str(&format!(" {name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
            }
        }
        return request::send(control, &text).map_err(Failure::new);
    } else if is_for_running() {
        only(arguments, &[&["control"], &OF_SCHEDULE], "the running cluster of --control")?;
        let missing =
            || Failure::usage("--control is for a cluster that runs; add an action or --schedule");
        let schedule = schedule(arguments.given("schedule").ok_or_else(missing)?, None)?;
        let (files, limit) = (reports(arguments)?, time(arguments, "max-unavailable")?);
        if files.len() > 1 {
            return Err(Failure::usage(
                "a schedule on a running cluster has one report; give --report one file",
            ));
        }
        request::report(control, Some(&schedule.to_string()), files.first(), limit)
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
        start(arguments, Mode::Serve)?;
    }
    Ok(String::new())
}

/// Refuses the flags that are not in these groups, because they would be ignored.
fn only(arguments: &Arguments, groups: &[&[&str]], purpose: &str) -> Result<(), Failure> {
    match arguments.given.iter().find(|flag| !groups.concat().contains(flag)) {
        Some(&"client") if groups.concat().contains(&"clients") => {
            Err(Failure::usage("--client is for an action; did you mean --clients?"))
        }
        Some(flag) => Err(Failure::usage(format!("--{flag} is not for {purpose}; remove it"))),
        None => Ok(()),
    }
}

/// Starts a cluster, and waits for its end.
fn start(arguments: &Arguments, mode: Mode) -> Result<(), Failure> {
    // First of all, so that no earlier report survives a failed start.
    for file in files(arguments) {
        match mode {
            Mode::Serve | Mode::Run => Report::new(file).iter().for_each(Report::remove),
            // Both have the same extensions.
            Mode::Explore | Mode::Failover => {
                Report::of(file, runs::OF_EXPLORATION).iter().for_each(Report::remove)
            }
        }
    }
    let (has_command, is_explored) = (mode != Mode::Serve, mode == Mode::Explore);
    let members = members(if is_explored {
        arguments.given("members").unwrap_or("1")
    } else {
        arguments.get("members")
    })?;
    let level = choice(arguments, "log-level", &LOG_LEVELS.map(LogLevel::as_str))?;
    let log_level = LOG_LEVELS.into_iter().find(|known| Some(known.as_str()) == level);
    let schedule =
        arguments.given("schedule").map(|given| schedule(given, Some(members))).transpose()?;
    let root_password = arguments.given("root-password").map(str::to_owned);
    let ports = ports(arguments, members)?;
    // The command of `run` reaches the members through the endpoints of its client.
    let builder = builder(arguments, members, mode)?
        .client_ports(ports.clone().into_iter().filter(|_| !has_command));
    test_cluster::run(&Options {
        builder: builder.clone(),
        root_password,
        saves_traces: path(arguments, "save-traces").is_some(),
        output: path(arguments, "output"),
        runs: has_command
            .then(|| runs::read(arguments, schedule.as_ref(), ports, mode, &builder))
            .transpose()?,
        schedule,
        reports: if is_explored || mode == Mode::Failover {
            Vec::new()
        } else {
            reports(arguments)?
        },
        max_unavailable: time(arguments, "max-unavailable")?,
        log_level: log_level.unwrap_or(LogLevel::Error),
    })
}

/// Reads `--members`.
pub(super) fn members(text: &str) -> Result<usize, Failure> {
    let members = text.trim();
    let members = members.parse().map_err(|_| {
        Failure::usage(format!("--members={members}: give the number of members, such as 1 or 3"))
    })?;
    if !(1..=MEMBERS_MAX).contains(&members) {
        return Err(Failure::usage(Error::Members { members, most: MEMBERS_MAX }));
    }
    Ok(members)
}

fn builder(arguments: &Arguments, members: usize, mode: Mode) -> Result<Builder, Failure> {
    let flags = flag_words(arguments.get("member-flags"));
    let mut builder = Cluster::builder().members(members).fail_without_majority();
    let program = arguments.get("program").trim().trim_matches(['"', '\'']);
    if !program.is_empty() {
        match choice(arguments, "errors", &["etcd", "kvorum"])? {
            // A test that asks for etcd's errors can run on etcd unchanged.
            Some("etcd") => builder = builder.refuse_kvorum(),
            Some(_) => {
                return Err(Failure::usage(
                    "with --program, the errors are that program's; remove --errors",
                ));
            }
            None => {}
        }
        builder = builder.program(program);
    }
    if mode != Mode::Serve {
        let is_timing = |flag: &String| {
            flag.contains("-heartbeat-interval") || flag.contains("-election-timeout")
        };
        let (has_processes, has_timing) = (!program.is_empty(), flags.iter().any(is_timing));
        let has_secrets = !has_processes && runs::starts_kubernetes(&arguments.positional);
        builder = builder.config(move |config| {
            if has_secrets {
                refuse_web_pages(config);
            }
            config.snapshot_count = RUN_LOG_ENTRIES;
            if !has_processes {
                (config.snapshot_catchup_entries, config.value_cache_bytes) =
                    (RUN_LOG_ENTRIES / 2, RUN_CACHE_BYTES);
            }
            if (has_processes || mode == Mode::Failover) && !has_timing {
                // With less than etcd's defaults, a busy machine causes elections between processes.
                let Config { heartbeat_interval, election_timeout, .. } = Config::default();
                (config.heartbeat_interval, config.election_timeout) =
                    (heartbeat_interval, election_timeout);
            }
        });
    }
    builder = builder.flags(flags);
    builder = match (choice(arguments, "errors", &["etcd", "kvorum"])?, mode) {
        (Some("etcd"), _) | (None, Mode::Run | Mode::Failover) => builder.etcd_errors(),
        (None, Mode::Serve) => builder,
        _ => builder.kvorum_errors(),
    };
    if let Some(directory) = path(arguments, "save-traces") {
        builder = builder.save_traces(directory);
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

/// The words of `--member-flags`. Quotes keep the spaces of a value, but not those around all flags.
pub(super) fn flag_words(text: &str) -> Vec<String> {
    // A second --member-flags follows a comma.
    let text = text.replace(",--", " --");
    let (mut words, mut quote) = (vec![String::new()], None);
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        match (char, quote) {
            (_, Some(open)) if open == char => quote = None,
            ('"' | '\'', None) => {
                quote = Some(char).filter(|_| {
                    chars.peek().is_some_and(|next| *next != '-' && !next.is_whitespace())
                })
            }
            (_, None) if char.is_whitespace() => words.push(String::new()),
            _ => words.last_mut().into_iter().for_each(|word| word.push(char)),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

fn ports(arguments: &Arguments, members: usize) -> Result<Vec<u16>, Failure> {
    let text = arguments.get("client-ports");
    let ports = items(text)
        .map(|port| port.parse().ok().filter(|port| *port != 0))
        .collect::<Option<Vec<u16>>>();
    let are_fit = |ports: &Vec<u16>| {
        ports.len() <= members && ports.iter().collect::<BTreeSet<_>>().len() == ports.len()
    };
    ports.filter(are_fit).ok_or_else(|| {
        Failure::usage(format!(
            "--client-ports={text}: give different numbers from 1 to 65535, such as 2379, and at most one for each member"
        ))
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

/// The files of `--report`. A comma is a part of a name unless it follows an extension.
fn files(arguments: &Arguments) -> Vec<PathBuf> {
    let text = arguments.get("report");
    match items(text).all(|name| Path::new(name).extension().is_some()) {
        true => items(text).map(PathBuf::from).collect(),
        false => vec![text.into()],
    }
}

fn reports(arguments: &Arguments) -> Result<Vec<Report>, Failure> {
    let report = |path| {
        let report = Report::new(path).map_err(Failure::usage)?;
        report.check().map(|()| report).map_err(Failure::new)
    };
    files(arguments).into_iter().map(report).collect()
}

/// The value of a flag with a duration, unless it has none.
fn time(arguments: &Arguments, name: &str) -> Result<Option<Duration>, Failure> {
    let wrong = |error| Failure::usage(format!("--{name}: {error}; write it like 500ms or 2s"));
    let text =
        Some(arguments.get(name)).filter(|text| !text.is_empty() || arguments.given.contains(name));
    text.map(|text| parse_duration(&text.trim().to_lowercase()).map_err(wrong)).transpose()
}

/// Reads `--schedule`: a file or a pipe with this name, `-` for standard input, or the text itself. A running cluster checks the members.
fn schedule(given: &str, members: Option<usize>) -> Result<Schedule, Failure> {
    let unreadable =
        |error: String| Failure::new(format!("cannot read the schedule {given}: {error}"));
    let path = Path::new(if given == "-" { "/dev/stdin" } else { given });
    let text = match path.exists() {
        true => {
            let (file, mut bytes) = (std::fs::File::open(path), Vec::new());
            let read =
                file.and_then(|file| file.take(SCHEDULE_BYTES_MAX + 1).read_to_end(&mut bytes));
            if read.map_err(|error| unreadable(error.to_string()))? as u64 > SCHEDULE_BYTES_MAX {
                return Err(unreadable(format!(
                    "it has more than {SCHEDULE_BYTES_MAX} bytes; check the path"
                )));
            }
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
    if events.is_some_and(|events| events.is_empty())
        && schedule.end().is_zero()
        && !schedule.has_faults()
    {
        return Err(Failure::usage(
            "the schedule is empty, perhaps because a variable is not set; write what happens when, \
             such as --schedule=\"at 5s: kill leader, after 2s restart all\", or leave --schedule out \
             to start a cluster that runs until it is stopped",
        ));
    }
    Ok(schedule)
}

#[cfg(test)]
mod tests {
    #[test]
    fn quotes_keep_the_spaces_of_a_value() {
        for (text, words) in [
            ("\"--a=1  --b 2\"", &["--a=1", "--b", "2"][..]),
            ("--a='x y' '--b=1' --c \"it's\"", &["--a=x y", "--b=1", "--c", "it's"]),
        ] {
            assert_eq!(super::flag_words(text), words);
        }
    }
}
