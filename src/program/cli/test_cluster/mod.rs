//! `kvorum test-cluster`: starts a cluster for tests, or applies an action to one that runs.

mod help;
mod runs;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum::config::{Config, LogLevel};
use kvorum::internal::config::{decode_text, parse_duration};
use kvorum::internal::os::input::{SETTINGS_BYTES_MAX, read_file};

use kvorum::testing::{Action, Builder, Error, MEMBERS_MAX, Schedule, Selector};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use self::help::{COMMANDS, CONTROL, OF_ACTION, OF_SCHEDULE, OF_START, OUTPUT};
pub(crate) use self::help::{FLAGS, commands};
use super::Failure;
use super::arguments::{self, Arguments, Flag, did_you_mean, flags_len, items};
use super::help::Rows;
use crate::program::failure::EXIT_ERROR;
use crate::program::test_cluster::refuse_web_pages;
use crate::program::test_cluster::{self, Options, Report, request, supervisor};

const LOG_LEVELS: [LogLevel; 4] =
    [LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];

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

/// The word that lists the actions.
const ACTIONS: &str = "actions";

/// The flags of the program to run look like unknown flags without `--`.
pub(crate) fn explain(arguments: &[OsString], failure: Failure) -> Failure {
    let is = |name: &str| arguments.first().is_some_and(|word| word == name);
    let is_run = is("run") || is("explore") || is("failover");
    let parse = || arguments::parse(FLAGS, &String::new, arguments.iter().cloned(), &|_| None);
    match failure.message.lines().next() {
        Some(first) if is_run && !arguments.contains(&"--".into()) && parse().is_err() => {
            Failure::usage(format!("{first}; write -- before the command"))
        }
        Some(_) if is_run && parse().is_err() => Failure::usage(failure.message),
        // 1 means that these have found something. Such a failure has no text.
        Some(_) if (is("explore") || is("failover")) && failure.exit_code == EXIT_ERROR => {
            Failure::usage(failure.message)
        }
        _ => failure,
    }
}

/// Whether this word is a command that tests a program.
pub(crate) fn is_command(word: &str) -> bool {
    COMMANDS.iter().any(|(name, ..)| *name == word)
}

/// The commands that test a program, and what they do.
pub(crate) fn test_commands() -> impl Iterator<Item = (&'static str, &'static str)> + Clone {
    COMMANDS.into_iter().map(|(name, _, text)| (name, text))
}

/// The first argument that is neither a flag nor its value.
fn first_word(arguments: &[OsString]) -> Option<&OsString> {
    arguments.get(flags_len(arguments, &|| FLAGS.iter().flat_map(|(flags, _)| *flags)))
}

/// The command that tests a program, if these arguments name one.
pub(crate) fn command_in(arguments: &[OsString]) -> Option<&'static str> {
    let word = first_word(arguments)?;
    COMMANDS.into_iter().map(|(name, ..)| name).find(|name| word.eq_ignore_ascii_case(name))
}

/// The words that name the command with these arguments, and its help text.
pub(crate) fn help(arguments: &[OsString]) -> (String, String) {
    let word = first_word(arguments);
    match COMMANDS.into_iter().find(|(name, ..)| Some(*name) == command_in(arguments)) {
        Some((name, mode, _)) => (name.to_owned(), help::of(mode)),
        None if words()
            .iter()
            .any(|(name, _)| word.is_some_and(|word| word.eq_ignore_ascii_case(name))) =>
        {
            (format!("test-cluster {ACTIONS}"), help::of_actions())
        }
        None => ("test-cluster".to_owned(), help::of(Mode::Serve)),
    }
}

/// The names of actions and questions with their help texts, for shell completion.
pub(crate) fn words() -> Rows {
    let actions = Action::explanations()
        .map(|(syntax, what)| (syntax.split(' ').next().unwrap_or_default(), what));
    request::QUESTIONS.into_iter().chain([(ACTIONS, "lists the actions")]).chain(actions).collect()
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
        let is_new = first_given(arguments, &[OF_START, OUTPUT]).is_some();
        let has_schedule = arguments.given.contains("schedule");
        let is_for_variable = has_schedule && !is_new && !control.is_empty();
        arguments.given.contains("control") || is_for_variable
    };
    if is(ACTIONS) {
        return Ok(help::of_actions());
    } else if is(supervisor::WORD) {
        supervisor::run(arguments.positional.get(1..).unwrap_or_default())?;
    } else if let Some((name, mode, _)) = COMMANDS.into_iter().find(|(name, ..)| is(name)) {
        only(arguments, &mode.flags(), &format!("`{name}`"))?;
        start(arguments, mode)?;
    } else if arguments.before_dashes == Some(0)
        && only(arguments, &[OF_START, OUTPUT, OF_SCHEDULE, CONTROL, OF_ACTION], "").is_err()
    {
        return Err(Failure::usage(
            "`run`, `explore` or `failover` is missing; write it in the place of `test-cluster`",
        ));
    } else if is("report") && words.len() == 1 {
        only(arguments, &[CONTROL, &[help::REPORT]], "a report")?;
        let files = reports(arguments)?;
        for file in files.iter().map(Some).chain(files.is_empty().then_some(None)) {
            request::report(control, None, file, None).map_err(Failure::new)?;
        }
    } else if !words.is_empty() {
        let options = Selector::OPTIONS.map(|(name, _)| name);
        let mut text = words.join(" ");
        if let Some(flag) = first_given(arguments, &[OF_START, OUTPUT, OF_SCHEDULE]) {
            return Err(Failure::usage(format!(
                "--{flag} is for the start of a cluster, and {text:?} is for one that runs; remove one of them",
            )));
        }
        only(arguments, &[CONTROL, OF_ACTION], "an action")?;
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
        only(arguments, &[CONTROL, OF_SCHEDULE], "the running cluster of --control")?;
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
        only(arguments, &Mode::Serve.flags(), "the start of a cluster without `run`")?;
        if let Some(flag) = names(&[OF_SCHEDULE]).find(|flag| !arguments.get(flag).is_empty())
            && !arguments.given.contains("schedule")
        {
            return Err(Failure::usage(format!("--{flag} needs a --schedule")));
        }
        start(arguments, Mode::Serve)?;
    }
    Ok(String::new())
}

fn names<'a>(groups: &'a [&[Flag]]) -> impl Iterator<Item = &'static str> + 'a {
    groups.iter().copied().flatten().map(|flag| flag.name)
}

fn first_given(arguments: &Arguments, groups: &[&[Flag]]) -> Option<&'static str> {
    names(groups).find(|name| arguments.given.contains(name))
}

/// Refuses the flags that are not in these groups, because they would be ignored.
fn only(arguments: &Arguments, groups: &[&[Flag]], purpose: &str) -> Result<(), Failure> {
    let has = |flag: &str| names(groups).any(|name| name == flag);
    match arguments.given.iter().find(|flag| !has(flag)) {
        Some(&"client") if has("clients") => {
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
    // With a command, the exit code 1 says that the command has failed.
    let wrong_flag =
        |failure: Failure| if has_command { Failure::usage(failure.message) } else { failure };
    let schedule = arguments.given("schedule").map(|given| schedule(given, Some(members)));
    let schedule = schedule.transpose().map_err(wrong_flag)?;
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
            reports(arguments).map_err(wrong_flag)?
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
    let mut builder = test_cluster::builder().members(members);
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
        let has_kubernetes = !has_processes && runs::starts_kubernetes(&arguments.positional);
        builder = builder.config(move |config| {
            if has_kubernetes {
                refuse_web_pages(config);
            }
            config.snapshot_count = RUN_LOG_ENTRIES;
            if !has_processes {
                config.snapshot_catchup_entries = RUN_LOG_ENTRIES / 2;
            }
            // The small cache would keep the data of a control plane out of sled.
            if !has_processes && !has_kubernetes {
                config.value_cache_bytes = RUN_CACHE_BYTES;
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
    if choice(arguments, "errors", &["etcd", "kvorum"])? == Some("kvorum") {
        builder = builder.kvorum_errors();
    }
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
            let bytes = read_file(path, SETTINGS_BYTES_MAX)
                .map_err(|error| unreadable(format!("{error}; check the path")))?;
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
