//! `kvorum test-cluster`: starts a cluster for tests, or applies an action to one that runs.

pub(crate) mod flags;
pub(crate) mod help;
pub(crate) mod runs;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Arg;
use kvorum::config::Config;
use kvorum::testing::{Action, Builder, Schedule};
use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_file};
use kvorum_server::config::decode_text;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use self::flags::{Cluster, Errors, OfAction, OfSchedule, Output, Shape, TestCluster};
use super::Failure;
use super::arguments::{Arguments, filled, flags_of, items};
use super::help::Rows;
use crate::program::test_cluster::refuse_web_pages;
use crate::program::test_cluster::{self, Options, Report, request, supervisor};

/// What follows the start of a cluster.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    Serve,
    Run,
    Explore,
    Failover,
}

/// The commands that test a program, and what they do.
pub(crate) const COMMANDS: [(&str, &str); 3] = [
    ("explore", help::ABOUT_EXPLORE),
    ("failover", help::ABOUT_FAILOVER),
    ("run", help::ABOUT_RUN),
];

/// The members of `run` keep a short log and a small cache, because their files are in memory too.
const RUN_LOG_ENTRIES: u64 = 1000;
const RUN_CACHE_BYTES: u64 = 16 << 20;

/// The word that lists the actions.
const ACTIONS: &str = "actions";

/// The names of actions and questions with their help texts, for shell completion.
pub(crate) fn words() -> Rows {
    let actions = Action::explanations()
        .map(|(syntax, what)| (syntax.split(' ').next().unwrap_or_default(), what));
    let words =
        request::QUESTIONS.into_iter().chain([(ACTIONS, "lists the actions")]).chain(actions);
    words.map(|(word, what)| (word.to_owned(), what.to_owned())).collect()
}

pub(crate) fn run(flags: &TestCluster, arguments: &Arguments) -> Result<String, Failure> {
    let words = arguments.positional.iter().map(|word| word.to_string_lossy().trim().to_owned());
    let words: Vec<String> = words.collect();
    let variable = std::env::var(request::VARIABLE).unwrap_or_default();
    let control = filled(&flags.control.control).unwrap_or(&variable);
    let is = |name: &str| words.first().is_some_and(|word| word.eq_ignore_ascii_case(name));
    let of_start = [flags_of::<Shape>(), flags_of::<Cluster>(), flags_of::<Output>()].concat();
    let (of_schedule, of_action) = (flags_of::<OfSchedule>(), flags_of::<OfAction>());
    let first_given =
        |flags: &[Arg]| given(arguments, flags).next().map(|(name, _)| name.to_owned());
    // Other flags would be ignored.
    let refuse = |flags: &[&[Arg]], purpose: &str| match first_given(&flags.concat()) {
        Some(flag) => Err(Failure::usage(format!("--{flag} is not for {purpose}; remove it"))),
        None => Ok(()),
    };
    let OfSchedule { schedule: steps, report, max_unavailable } = &flags.schedule;
    // A schedule is for a new cluster only if no running one is meant.
    let is_for_variable =
        steps.is_some() && first_given(&of_start).is_none() && !control.is_empty();
    if is(ACTIONS) {
        return Ok(help::of_actions());
    } else if is(supervisor::WORD) {
        supervisor::run(arguments.positional.get(1..).unwrap_or_default())?;
    } else if is("report") && words.len() == 1 {
        let others =
            Vec::from_iter(of_schedule.into_iter().filter(|flag| flag.get_id() != "report"));
        refuse(&[&of_start, &others, &of_action], "a report")?;
        let files = reports(report)?;
        for file in files.iter().map(Some).chain(files.is_empty().then_some(None)) {
            request::report(control, None, file, None).map_err(Failure::new)?;
        }
    } else if !words.is_empty() {
        let mut text = words.join(" ");
        if let Some(flag) = first_given(&[of_start, of_schedule].concat()) {
            return Err(Failure::usage(format!(
                "--{flag} is for the start of a cluster, and {text:?} is for one that runs; remove one of them",
            )));
        }
        for (name, value) in given(arguments, &of_action) {
            // The comma of a probability is a decimal one.
            let is_list = value.contains(',') && name != "probability";
            for value in if is_list { items(value).collect() } else { vec![value] } {
                text.push_str(&format!(" {name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
            }
        }
        return request::send(control, &text).map_err(Failure::new);
    } else if flags.control.control.is_some() || is_for_variable {
        refuse(&[&of_start, &of_action], "the running cluster of --control")?;
        let missing =
            || Failure::usage("--control is for a cluster that runs; add an action or --schedule");
        let (schedule, files) =
            (schedule(steps.as_ref().ok_or_else(missing)?, None)?, reports(report)?);
        if files.len() > 1 {
            return Err(Failure::usage(
                "a schedule on a running cluster has one report; give --report one file",
            ));
        }
        request::report(control, Some(&schedule.to_string()), files.first(), *max_unavailable)
            .map_err(Failure::new)?;
    } else {
        refuse(&[&of_action], "the start of a cluster without `run`")?;
        if let Some((flag, _)) =
            given(arguments, &of_schedule).find(|(_, value)| steps.is_none() && !value.is_empty())
        {
            return Err(Failure::usage(format!("--{flag} needs a --schedule")));
        }
        remove_reports(report, Mode::Serve);
        let members = flags.shape.members;
        let options = options(&flags.cluster, members, flags.shape.errors, Mode::Serve, arguments)?;
        test_cluster::run(&Options {
            builder: options.builder.client_ports(ports(&flags.cluster, members)?),
            output: filled(&flags.output.output).map(PathBuf::from),
            schedule: steps.as_ref().map(|steps| schedule(steps, Some(members))).transpose()?,
            reports: reports(report)?,
            max_unavailable: *max_unavailable,
            ..options
        })?;
    }
    Ok(String::new())
}

/// Those of these flags that are set, with their values as they were written.
fn given<'a>(
    arguments: &'a Arguments,
    flags: &'a [Arg],
) -> impl Iterator<Item = (&'a str, &'a str)> {
    flags.iter().filter_map(|flag| Some((flag.get_long()?, arguments.given(flag.get_long()?)?)))
}

/// Removes the files of `--report`. Call it first, so that no earlier report survives a failed start.
pub(crate) fn remove_reports(names: &[String], mode: Mode) {
    for file in files(names) {
        match mode {
            Mode::Serve | Mode::Run => Report::new(file).iter().for_each(Report::remove),
            // Both have the same extensions.
            Mode::Explore | Mode::Failover => {
                Report::of(file, runs::OF_EXPLORATION).iter().for_each(Report::remove)
            }
        }
    }
}

/// The options of a cluster without a schedule and a command.
fn options(
    cluster: &Cluster,
    members: usize,
    errors: Option<Errors>,
    mode: Mode,
    arguments: &Arguments,
) -> Result<Options, Failure> {
    Ok(Options {
        builder: builder(cluster, errors, mode, arguments)?.members(members),
        root_password: cluster.root_password.clone(),
        saves_traces: filled(&cluster.save_traces).is_some(),
        output: None,
        schedule: None,
        reports: Vec::new(),
        max_unavailable: None,
        log_level: cluster.log_level,
        runs: None,
    })
}

fn builder(
    cluster: &Cluster,
    errors: Option<Errors>,
    mode: Mode,
    arguments: &Arguments,
) -> Result<Builder, Failure> {
    let flags = flag_words(&cluster.member_flags.join(","));
    let mut builder = test_cluster::builder();
    let program = filled(&cluster.program).unwrap_or_default().trim().trim_matches(['"', '\'']);
    if !program.is_empty() {
        match errors {
            // A test that asks for etcd's errors can run on etcd unchanged.
            Some(Errors::Etcd) => builder = builder.refuse_kvorum(),
            Some(Errors::Kvorum) => {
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
    if errors == Some(Errors::Kvorum) {
        builder = builder.kvorum_errors();
    }
    if let Some(directory) = filled(&cluster.save_traces) {
        builder = builder.save_traces(directory);
    }
    if cluster.tls {
        builder = builder.tls();
    }
    match cluster.root_password.as_deref() {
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

fn ports(cluster: &Cluster, members: usize) -> Result<Vec<u16>, Failure> {
    let text = &cluster.client_ports.join(",");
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

/// The files of `--report`. A comma is a part of a name unless it follows an extension.
fn files(names: &[String]) -> Vec<PathBuf> {
    let text = &names.join(",");
    match items(text).all(|name| Path::new(name).extension().is_some()) {
        true => items(text).map(PathBuf::from).collect(),
        false => vec![text.into()],
    }
}

fn reports(names: &[String]) -> Result<Vec<Report>, Failure> {
    let report = |path| {
        let report = Report::new(path).map_err(Failure::usage)?;
        report.check().map(|()| report).map_err(Failure::new)
    };
    files(names).into_iter().map(report).collect()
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
