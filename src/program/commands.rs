//! The commands of `kvorum`. Help texts, suggestions, shell completion and the man page come from their definitions.
//!
//! The syntax is that of etcd's tools: `--flag=v`, `--flag v`, `-w v`, and `--flag` alone for a
//! boolean. Flags may stand before the command and anywhere between the arguments. `--` ends the
//! flags. The flags of etcdctl's commands can also be set by environment variables:
//! `ETCDCTL_ENDPOINTS` sets `--endpoints`.
//!
//! | exit code | |
//! |---|---|
//! | 0 | success |
//! | 1 | the command failed or is unknown, or a flag of `snapshot` is wrong |
//! | 2 | wrong number of arguments, or a wrong flag of another command |
//! | 3 | `snapshot rescue` wrote a file that lacks data |
//! | 4 | unknown output format |
//! | 5 | `snapshot save` reached no server, or it returned an error |
//!
//! These are etcd's codes, except for 2 and 3. etcd uses 128, which shells take for a signal. The commands
//! below `state` have the codes of diff(1).

use std::ffi::OsString;

use clap::{Arg, CommandFactory as _, Parser};
use kvorum::config::{self, Outcome};
use kvorum_server::config::help::{ABOUT, flags_help};
use kvorum_server::config::{closest, help as server_flags};

use super::cli::arguments::{Arguments, did_you_mean};
use super::cli::help::{Rows, about, columns};
use super::cli::line::{Line, Mistake, Request, Words};
use super::cli::test_cluster::{self, COMMANDS, Mode, flags, help, runs};
use super::cli::{completion, history, kubernetes, snapshot, state, top};
use super::failure::{EXIT_ERROR, Failure};
use super::kubernetes::writes::{audit, failure};
use super::kubernetes::{controller_manager, in_cluster};
use super::terminal::command_line;
use super::{etcdctl, etcdutl};

const ETCDCTL: &str = "etcdctl";
const ETCDUTL: &str = "etcdutl";

/// The text of each fits into its line of `kvorum --help`.
#[derive(Parser)]
#[command(name = "kvorum")]
enum Command {
    #[command(about = help::ABOUT_EXPLORE, override_usage = "kvorum explore [options] -- COMMAND")]
    #[command(before_help = help::EXPLORE)]
    Explore(flags::Explore),
    #[command(about = help::ABOUT_FAILOVER, override_usage = "kvorum failover [options] -- COMMAND")]
    #[command(before_help = help::FAILOVER)]
    Failover(flags::Failover),
    #[command(about = help::ABOUT_RUN, override_usage = "kvorum run [options] -- COMMAND")]
    #[command(before_help = help::RUN)]
    Run(flags::Run),
    /// Starts a cluster for tests, or causes a fault in it
    #[command(override_usage = "kvorum test-cluster [options] [ACTION]")]
    #[command(before_help = help::TEST_CLUSTER)]
    TestCluster(flags::TestCluster),
    /// Starts a Kubernetes control plane for tests
    #[command(override_usage = "kvorum kubernetes [options] [-- COMMAND]")]
    #[command(before_help = kubernetes::DETAILS)]
    Kubernetes(kubernetes::Flags),
    /// Shows the members, the largest keys and the busiest clients
    #[command(before_help = "On a terminal, the screen is refreshed until you press q.\n\n\
        Example:\n  kvorum top --endpoints 127.0.0.1:2379")]
    #[command(override_usage = "kvorum top [options]")]
    Top(top::Flags),
    /// Shows the revisions of a key, with their differences
    #[command(before_help = "Example:\n  kvorum history /config/mode")]
    #[command(override_usage = "kvorum history <key> [options]")]
    History(history::Flags),
    /// Saves the keys of a store, compares it with them, or resets it to them
    #[command(subcommand)]
    State(state::Command),
    /// Saves, inspects and restores snapshots, and rescues damaged data
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Prints a script for shell completion of commands and flags
    #[command(
        before_help = "Example:\n  kvorum completion bash >~/.local/share/bash-completion/completions/kvorum"
    )]
    #[command(override_usage = "kvorum completion bash|fish|zsh")]
    Completion,
    /// Shows the version of kvorum, and the etcd version it matches
    Version,
    /// Shows the help of the server or of a command
    #[command(before_help = "Example:\n  kvorum help snapshot restore")]
    #[command(override_usage = "kvorum help [command]")]
    Help,
}

/// The commands with their flags, and those of etcd's tools.
fn definition() -> clap::Command {
    Command::command().subcommands([etcdctl::definition(), etcdutl::definition()])
}

/// The commands that only kvorum and its packages use, with their functions.
type Helper = ([&'static str; 2], fn(&[OsString]) -> Result<String, Failure>);
const HELPERS: [Helper; 4] = [
    (audit::WORDS, audit::run),
    (controller_manager::WORDS, controller_manager::run),
    (failure::WORDS, failure::run),
    (in_cluster::WORDS, |words| in_cluster::run(words).map(|()| String::new())),
];

/// Returns the output of a command, or `None` if the command line starts a server.
pub(crate) fn answer(arguments: &[OsString]) -> Option<Result<String, Failure>> {
    if let [word, command @ ..] = arguments
        && word == etcdctl::job::WORD
    {
        return Some(etcdctl::job::supervise(command).map(|()| String::new()));
    }
    if let Some((words, rest)) = arguments.split_first_chunk()
        && let Some((_, run)) = HELPERS.iter().find(|(own, _)| *words == own.map(OsString::from))
    {
        return Some(run(rest));
    }
    // etcd's tools find their own commands, because a flag such as --prefix has no value there.
    let program = Command::command().subcommands([ETCDCTL, ETCDUTL].map(clap::Command::new));
    let mut line = Line::new(&program, arguments.to_vec(), Words::Whole);
    let first = *line.words().first()?;
    if first == ETCDCTL {
        return Some(etcdctl::answer(line.rest).map(|()| String::new()));
    }
    line.rest = match line.rest.iter().map(without_line_end).collect() {
        Ok(rest) => rest,
        Err(failure) => return Some(Err(failure)),
    };
    if first == ETCDUTL {
        return Some(etcdutl::answer(line.rest));
    }
    Some(parse(&line).and_then(|request| match request {
        Request::Help(text) => Ok(text),
        Request::Run(command, arguments) => run(command, &arguments),
    }))
}

/// Adds the help texts and the advice of the commands for tests, and gives a wrong flag its exit code.
fn parse(line: &Line<'_>) -> Result<Request<Command>, Failure> {
    let mode = match line.words().as_slice() {
        ["explore"] => Mode::Explore,
        ["failover"] => Mode::Failover,
        ["run"] => Mode::Run,
        ["test-cluster"] => Mode::Serve,
        ["snapshot", ..] => return Ok(line.parse()?),
        _ => return line.parse().map_err(|mistake| as_usage(mistake.into())),
    };
    let word =
        line.first_argument().filter(|_| mode == Mode::Serve).unwrap_or_default().to_lowercase();
    if COMMANDS.iter().any(|(name, _)| *name == word) {
        return Err(Failure::usage(format!(
            "`{word}` is a command of its own; write `kvorum {word}`"
        )));
    }
    match line.parse() {
        Ok(Request::Help(_)) if test_cluster::words().iter().any(|(name, _)| *name == word) => {
            Ok(Request::Help(help::of_actions()))
        }
        Ok(Request::Help(text)) => Ok(Request::Help(text + &help::list_of(mode))),
        Ok(request) => Ok(request),
        Err(Mistake::UnknownFlag(flag, failure)) => {
            Err(Failure::usage(advice(line, mode, &flag).unwrap_or(failure.message)))
        }
        Err(Mistake::Value(arguments, failure)) => {
            let starts_cluster = mode != Mode::Serve || arguments.positional.is_empty();
            let reports = arguments.given("report").filter(|_| starts_cluster);
            test_cluster::remove_reports(reports.map(str::to_owned).as_slice(), mode);
            Err(as_usage(*failure))
        }
        Err(Mistake::Other(failure)) => Err(as_usage(*failure)),
    }
}

/// What to do about an unknown flag of a command for tests, unless it is a typing error.
fn advice(line: &Line<'_>, mode: Mode, flag: &str) -> Option<String> {
    let (name, command, program) =
        (flag.trim_start_matches('-'), line.command(), Command::command());
    let has_flag =
        |other: &&clap::Command| other.get_arguments().any(|flag| flag.get_long() == Some(name));
    let owner =
        COMMANDS.iter().filter_map(|(other, _)| program.find_subcommand(other)).find(has_flag);
    let is_misspelled = closest(name, command.get_arguments().filter_map(Arg::get_long)).is_some();
    match owner.filter(|_| !is_misspelled) {
        Some(owner) => Some(format!(
            "{flag} is not for `{}`, but for `{}`; remove it",
            command.get_name(),
            owner.get_name()
        )),
        // The flags of the program to run look like unknown flags.
        None if mode != Mode::Serve && !line.rest.contains(&"--".into()) => {
            Some(format!("unknown flag: {flag}; write -- before the command"))
        }
        None => None,
    }
}

fn run(command: Command, arguments: &Arguments) -> Result<String, Failure> {
    let no_text = |()| String::new();
    match command {
        Command::Explore(flags) => runs::explore(flags, arguments).map(no_text).map_err(as_usage),
        Command::Failover(flags) => runs::failover(flags, arguments).map(no_text).map_err(as_usage),
        Command::Run(flags) => runs::run(flags, arguments).map(no_text),
        Command::TestCluster(flags) => test_cluster::run(&flags, arguments),
        Command::Kubernetes(flags) => kubernetes::run(&flags, arguments).map_err(as_usage),
        Command::Top(flags) => top::run(flags, arguments),
        Command::History(flags) => history::run(&flags, arguments),
        Command::State(command) => state::run(command, arguments),
        Command::Snapshot(command) => snapshot::run(command, arguments),
        Command::Completion => completion::script("kvorum", arguments, &contexts()),
        Command::Version if arguments.positional.is_empty() => server("--version"),
        Command::Version => Err(Failure::usage("wrong number of arguments; use `kvorum version`")),
        Command::Help => help_on(&arguments.positional),
    }
}

/// Leaves the exit code 1 to a result, such as a bug that was found or a command that has failed. That has no text.
fn as_usage(failure: Failure) -> Failure {
    match failure.exit_code {
        EXIT_ERROR if !failure.message.is_empty() => Failure::usage(failure.message),
        _ => failure,
    }
}

/// The words of all commands, and what they do. Each of etcd's tools has one row.
fn rows() -> Rows {
    let row = |words: String, command: &clap::Command| (words, about(command));
    let mut rows = Rows::new();
    for command in definition().get_subcommands() {
        let name = command.get_name();
        if command.has_subcommands() && ![ETCDCTL, ETCDUTL].contains(&name) {
            rows.extend(
                command
                    .get_subcommands()
                    .map(|below| row(format!("{name} {}", below.get_name()), below)),
            );
        } else {
            rows.push(row(name.to_owned(), command));
        }
    }
    rows
}

/// The text of `kvorum --help`: the usage and the commands, which fit one screen, and then the flags of the server.
pub(crate) fn overview() -> String {
    format!(
        "{ABOUT}\n\n\
         Usage: kvorum [flags]              Starts a server, with the flags below\n       \
         kvorum <command> [options]  Runs a command; each has its own --help\n\n\
         Commands:\n{}\n{}",
        columns(rows().into_iter()),
        flags_help()
    )
}

fn help_on(words: &[OsString]) -> Result<String, Failure> {
    let Some(first) = words.first().map(|word| word.to_string_lossy()) else {
        return Ok(overview());
    };
    if ["gateway", "grpc-proxy"].contains(&&*first) {
        return server(&first);
    }
    answer(&[words, &["--help".into()]].concat()).unwrap_or_else(|| {
        let meant =
            did_you_mean(&first, definition().get_subcommands().map(clap::Command::get_name));
        Err(Failure::new(format!("unknown command {first:?} for \"kvorum\"{meant}")))
    })
}

/// What to write instead, if the server has refused these arguments because they were meant as a command.
pub(crate) fn suggestion(arguments: &[OsString]) -> Option<String> {
    let program = definition();
    let line = Line::new(&program, arguments.to_vec(), Words::Whole);
    let word = line.first_argument()?;
    let text = if etcdctl::definition().find_subcommand(word).is_some() {
        // Flags and the arguments of `user` are not repeated, because one can be a password.
        let has_flags = arguments.iter().any(|word| word.as_encoded_bytes().starts_with(b"-"));
        match has_flags || word == "user" {
            true => format!("{word} is a command of etcdctl: see `kvorum etcdctl {word} --help`\n"),
            false => format!(
                "{word} is a command of etcdctl: run `kvorum etcdctl {}`\n",
                command_line(arguments)
            ),
        }
    } else {
        let names = program.get_subcommands().map(clap::Command::get_name);
        let meant = closest(word, names).filter(|_| !word.starts_with('-'))?;
        format!("Or did you mean the command {meant}?\n")
    };
    Some(text)
}

/// Returns what the server prints with this argument.
fn server(argument: &str) -> Result<String, Failure> {
    match config::parse([argument], []) {
        Outcome::Print(text) => Ok(text),
        Outcome::Fail { message, exit_code } => Err(Failure::with_code(message, exit_code)),
        Outcome::Run { .. } => Err(Failure::new("there is nothing to print")),
    }
}

/// What may follow each command, for shell completion.
fn contexts() -> Vec<completion::Context> {
    let mut contexts = completion::contexts(&definition());
    let commands = contexts.first().map(|first| first.commands.clone()).unwrap_or_default();
    for context in &mut contexts {
        match context.words.as_str() {
            "" => context.flags.extend(server_flags::flags().map(|flag| (flag, None))),
            "test-cluster" => context.commands = test_cluster::words(),
            "help" => context.commands.clone_from(&commands),
            _ => {}
        }
    }
    contexts
}

/// Removes the carriage return that a script with Windows line endings adds to an argument. It
/// would become part of a file name.
fn without_line_end(argument: &OsString) -> Result<OsString, Failure> {
    match argument.to_str().map(|text| (text, text.trim_end_matches(['\r', '\n']))) {
        Some((text, "")) if !text.is_empty() => Err(Failure::usage(
            "an argument is only a carriage return: the script has Windows line endings, which \
             break continued lines; convert it with dos2unix",
        )),
        Some((_, text)) => Ok(text.into()),
        None => Ok(argument.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::failure::{EXIT_BAD_FEATURE, EXIT_USAGE};
    use super::*;

    #[test]
    fn what_is_no_server_answers() {
        let answer = |text: &str| {
            let arguments: Vec<OsString> = text.split(' ').map(OsString::from).collect();
            answer(&arguments)
        };
        let printed = |text: &str| answer(text).expect(text).expect(text);
        assert_eq!(printed("help"), overview());
        assert_eq!(printed("version"), server("--version").unwrap());
        assert_eq!(printed("help snapshot"), printed("snapshot --help"));
        assert_eq!(printed("help snapshot save"), printed("snapshot save --help"));
        assert_eq!(printed("help state reset"), printed("state reset --help"));
        assert!(printed("state").contains("\n  diff ") && !printed("snapshot").contains("diff"));
        assert_eq!(printed("help version"), printed("version --help"));
        assert_eq!(printed("help test-cluster"), printed("test-cluster --help"));
        assert!(
            printed("test-cluster actions -h")
                .contains("\n  delay-disk MEMBER DURATION        delays each fsync")
        );
        for (text, expected, code) in [
            ("help snapshto", "Did you mean this?\n\tsnapshot", EXIT_ERROR),
            ("help gateway", "Use etcd's own gateway", EXIT_ERROR),
            ("version 3", "wrong number of arguments", EXIT_USAGE),
            ("completion", "kvorum completion bash|fish|zsh", EXIT_USAGE),
            ("completion tcsh", "use one of bash, fish, zsh", EXIT_USAGE),
            ("snapshot destroy", "unknown command", EXIT_ERROR),
            ("test-cluster --members many", "give the number of members", EXIT_USAGE),
            ("test-cluster --members 10", "1 to 9 members, not 10", EXIT_USAGE),
            ("test-cluster --members 0", "1 to 9 members, not 0", EXIT_USAGE),
            ("test-cluster members --output x.json", "remove one of them", EXIT_USAGE),
            ("test-cluster --program etcd members", "remove one of them", EXIT_USAGE),
            ("test-cluster --members=1 run -- true", "write `kvorum run`", EXIT_USAGE),
            ("run mysql -ps3cret", "unknown flag: -p; write -- before", EXIT_USAGE),
            ("explore --seed 3 true", "--seed is not for `explore`, but for `run`", EXIT_USAGE),
            ("run --runs x true", "give a whole number from 1", EXIT_USAGE),
            ("test-cluster nosuch", "quiet, members, leader", EXIT_ERROR),
            ("test-cluster membrs", "did you mean members?", EXIT_ERROR),
            ("test-cluster --log-level warm", "Did you mean this?\n\twarn", EXIT_USAGE),
            ("test-cluster kil leader", "did you mean kill?", EXIT_ERROR),
            ("snapshot stats x", "Did you mean this?\n\tstatus", EXIT_ERROR),
            ("snapshot restore x --data_dir=d", "Did you mean this?\n\tdata-dir", EXIT_ERROR),
            ("snapshot status", "requires exactly one argument", EXIT_USAGE),
            ("etcdutl snap stat x -w yaml", "set -w to fields", EXIT_BAD_FEATURE),
            ("snapshot status \r", "Windows line endings", EXIT_USAGE),
            ("snapshot status /no/such/file\r", "/no/such/file", EXIT_ERROR),
        ] {
            let failure = answer(text).expect(text).expect_err(text);
            assert!(failure.message.contains(expected), "{text}\n{}", failure.message);
            assert!(!failure.message.contains("/file\r"), "{}", failure.message);
            assert_eq!(failure.exit_code, code, "{text}");
        }
        assert!(answer("--name=help").is_none() && answer("serve").is_none());
    }

    #[test]
    fn a_wrong_value_removes_the_last_report_but_an_unknown_flag_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let report = directory.path().join("report.json");
        for (flag, stays) in [("--verbose", true), ("--runs=x", false)] {
            std::fs::write(&report, "{}").unwrap();
            let line = ["run", "tool", "--report", report.to_str().unwrap(), flag];
            answer(&line.map(OsString::from)).unwrap().unwrap_err();
            assert_eq!(report.exists(), stays, "{flag}");
        }
    }

    #[test]
    fn a_command_may_stand_behind_its_flags() {
        let words = |text: &str| text.split_whitespace().map(OsString::from).collect::<Vec<_>>();
        let program = definition();
        for (arguments, expected) in [
            ("snapshot save f --cert c", Some("save f --cert c")),
            ("--endpoints=a snapshot save f", Some("save --endpoints=a f")),
            ("snapshot --endpoints a save f", Some("save --endpoints a f")),
            (
                "--endpoints a --insecure-skip-tls-verify -w json snapshot -wtable save f",
                Some("save --endpoints a --insecure-skip-tls-verify -w json -wtable f"),
            ),
            ("--endpoints=a snapshot", Some("--endpoints=a")),
            ("snapshot", Some("")),
            ("snapshot --help", Some("--help")),
            ("-w=json snapshot -h", Some("-w=json -h")),
            // A flag's value, or an argument after a server flag, is not the command.
            ("--name snapshot", None),
            ("--name", None),
            ("--log-level snapshot", None),
            ("--listen-client-urls=a snapshot", None),
            ("", None),
        ] {
            // The name of the command in its group, and the other arguments.
            let first = Some(Line::new(&program, words(arguments), Words::Whole))
                .filter(|line| !line.words().is_empty())
                .map(|line| [words(&line.words()[1..].join(" ")), line.rest].concat());
            assert_eq!(first, expected.map(words), "{arguments}");
        }
        let of_get = answer(&words("etcdctl --prefix get put end")).unwrap().unwrap_err();
        assert!(of_get.message.contains("only accept one argument when `--prefix`"), "{of_get}");
        let failure = answer(&words("--name=a snapshot destroy"));
        assert!(failure.is_some(), "it is no server");
    }

    /// The words and the help text of the server, and of each command.
    fn all_help() -> Vec<(String, String)> {
        let all = contexts().into_iter().map(|context| context.words);
        let help = |words: String| {
            let arguments = Vec::from_iter(words.split_whitespace().map(OsString::from));
            // etcdctl prints its help itself.
            let text = if words.starts_with(ETCDCTL) {
                let program = definition();
                let line = Line::new(&program, arguments, Words::Whole);
                super::super::cli::help::of(&words, line.command())
            } else {
                help_on(&arguments).unwrap()
            };
            (words, text)
        };
        all.chain(["test-cluster actions".to_owned()]).map(help).collect()
    }

    #[test]
    fn each_help_begins_with_a_description_and_the_usage_and_fits_the_terminal() {
        for (words, text) in all_help() {
            let (description, rest) = text.split_once("\n\n").unwrap();
            assert!(description.contains(' ') && description.lines().count() <= 2, "{text}");
            assert!(!description.starts_with("Example") && rest.starts_with("Usage: "), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
            assert!(!text.contains("(default "), "write [default: …] in {words}");
        }
    }

    #[test]
    fn the_help_shows_which_flags_take_a_value_and_has_the_connection_flags_apart() {
        let help =
            |words: &str| help_on(&Vec::from_iter(words.split(' ').map(OsString::from))).unwrap();
        let explore = help("explore");
        assert!(explore.contains(" --budget <TIME>\n") && explore.contains(" --strict\n"));
        assert!(explore.contains("+KIND") && explore.contains("  kill\n"), "{explore}");
        for words in ["top", "history", "state save", "state diff", "state reset", "snapshot save"]
        {
            let text = help(words);
            let (own, connection) = text.split_once("\nConnection options:\n").expect(words);
            assert!(own.contains("--write-out <FORMAT>\n") && !own.contains("--cacert"), "{text}");
            assert!(connection.starts_with("      --endpoints <URLS>\n"), "{text}");
        }
    }

    #[test]
    fn each_command_is_listed_on_the_first_screen_and_suggested() {
        let overview = overview();
        let screen: Vec<&str> = overview.lines().take(25).collect();
        for (words, text) in rows() {
            let is_listed = |line: &&str| line.trim().starts_with(&words) && line.ends_with(&text);
            assert!(
                screen.iter().any(is_listed),
                "{words} is not on the first screen, in one line"
            );
        }
        for (written, expected) in [
            ("histroy", Some("the command history?")),
            ("--name a snapshto", Some("the command snapshot?")),
            ("failovr", Some("the command failover?")),
            ("stat", Some("the command state?")),
            ("put a b", Some("`kvorum etcdctl put a b`")),
            ("--endpoints h:1 member list", Some("`kvorum etcdctl member")),
            ("--stat", None),
            ("serve", None),
        ] {
            let found = suggestion(&written.split(' ').map(OsString::from).collect::<Vec<_>>());
            assert_eq!(found.is_some(), expected.is_some(), "{written}");
            assert!(
                found.zip(expected).is_none_or(|(found, expected)| found.contains(expected)),
                "{written}"
            );
        }
    }
}
