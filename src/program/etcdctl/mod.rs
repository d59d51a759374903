//! `etcdctl`: etcd's command-line client, with its commands, flags, output and exit codes.
//!
//! The kvorum program runs it if it is called by a name that begins with `etcdctl`, or as
//! `kvorum etcdctl`. [`GROUPS`] lists all commands. Each one is a [`Command`] with its words, its
//! flags and the function that runs it. The function gets a [`Call`], sends requests with
//! [`Call::connect`] and prints responses with [`Call::print`].
//!
//! | exit code | |
//! |---|---|
//! | 0 | success |
//! | 1 | the command failed, or the command or flag is unknown |
//! | 2 | no connection: the settings are invalid, or the login failed |
//! | 3 | the input of `txn` or `watch -i` is invalid, or `snapshot save` has saved a member without a leader |
//! | 4 | a flag has a value that is not supported |
//! | 5 | the server ended a watch |
//! | 128 | wrong arguments |

mod check;
mod endpoint;
mod fields;
mod json;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod notation;
mod output;
mod role;
mod simple;
mod text;
mod txn;
mod user;
mod utility;
mod watch;
mod words;

use std::ffi::OsString;
use std::io::{self, Write as _};

use kvorum::internal::config::wrapped;

pub(crate) use self::lock::job;
use self::output::{Output, Reply};
pub(crate) use self::utility::contexts;
use super::cli::arguments::{self, Arguments, Flag, did_you_mean, flags_len, variable};
use super::cli::client::{self, Client};
use super::cli::{EXIT_USAGE, Failure, connection, help};
use super::failure::{EXIT_BAD_CONNECTION, bad_arguments};

/// The input of `txn` or `watch -i` is invalid.
const EXIT_INVALID_INPUT: u8 = 3;
/// The server ended the command.
const EXIT_INTERRUPTED: u8 = 5;

/// A command.
struct Command {
    /// The words that call it, such as `member list`.
    words: &'static str,
    /// Its arguments, for the help text.
    arguments: &'static str,
    /// A one-line description.
    help: &'static str,
    /// Its own flags. Every command also has [`connection::FLAGS`].
    flags: &'static [Flag],
    run: fn(&Call) -> Result<(), Failure>,
}

/// All commands, in groups with titles for the help text.
const GROUPS: &[(&str, &[Command])] = &[
    ("Key-value commands", kv::COMMANDS),
    ("Key-value commands", txn::COMMANDS),
    ("Key-value commands", watch::COMMANDS),
    ("Key-value commands", lease::COMMANDS),
    ("Cluster maintenance commands", endpoint::COMMANDS),
    ("Cluster maintenance commands", maintenance::COMMANDS),
    ("Cluster maintenance commands", member::COMMANDS),
    ("Concurrency commands", lock::COMMANDS),
    ("Authentication commands", user::COMMANDS),
    ("Authentication commands", role::COMMANDS),
    ("Utility commands", check::COMMANDS),
    ("Utility commands", mirror::COMMANDS),
    ("Utility commands", utility::COMMANDS),
];

/// A command line.
struct Call {
    arguments: Arguments,
    output: Output,
}

impl Call {
    /// Prepares requests to the servers of `--endpoints`. The first request connects.
    fn connect(&self) -> Result<Client, Failure> {
        Client::new(&self.arguments).map_err(with_etcdctls_code)
    }

    /// See [`Client::with_own_thread`].
    fn connect_with_own_thread(&self) -> Result<Client, Failure> {
        Client::with_own_thread(&self.arguments).map_err(with_etcdctls_code)
    }

    /// Prints a response in the format of `--write-out`.
    fn print(&self, reply: &impl Reply) -> Result<(), Failure> {
        output::write(self.output.render(reply)?)
    }

    /// Prints one of many responses. Ends the command if nobody reads them.
    fn print_next(&self, reply: &impl Reply) -> Result<(), Failure> {
        output::write_next(&self.output.render(reply)?)
    }
}

/// Gives a failure of code that is shared with `kvorum snapshot` the exit code of etcdctl.
fn with_etcdctls_code(failure: Failure) -> Failure {
    match failure.exit_code {
        EXIT_USAGE => bad_arguments(failure.message),
        _ => failure,
    }
}

/// Runs the command that the arguments name.
pub(super) fn answer(mut arguments: Vec<OsString>) -> Result<(), Failure> {
    let words = take_words(&mut arguments);
    let is_help = words.first().is_some_and(|word| word == "help");
    let words = words.get(usize::from(is_help)..).unwrap_or_default().join(" ");
    let Some(command) = commands().find(|command| command.words == words) else {
        return help_of_group(&words, arguments);
    };
    let help = || help_of(command);
    let flags = [(command.flags, ""), (connection::FLAGS, "ETCDCTL_")];
    let parsed = arguments::parse(&flags, &help, arguments.into_iter(), &variable)?;
    let Some(arguments) = parsed.filter(|_| !is_help) else {
        return output::write(help());
    };
    if arguments.is_set("debug") {
        let secret = |name| ["password", "user", "auth-jwt-token"].contains(&name);
        for flag in connection::FLAGS.iter().filter(|flag| !secret(flag.name)) {
            let name = arguments::variable_of("ETCDCTL_", flag);
            let _ = writeln!(io::stderr(), "{name}={}", arguments.get(flag.name));
        }
    }
    let output = Output::new(&arguments)?;
    (command.run)(&Call { arguments, output })
}

fn commands() -> impl Iterator<Item = &'static Command> + Clone {
    GROUPS.iter().flat_map(|(_, commands)| *commands)
}

/// The words of all commands, and what they do.
pub(super) fn rows() -> impl Iterator<Item = (&'static str, &'static str)> + Clone {
    commands().map(|command| (command.words, command.help))
}

#[cfg(test)]
pub(super) fn help_texts() -> Vec<String> {
    commands().map(help_of).chain([overview("", "etcdctl")]).collect()
}

/// Removes the words of the command from the arguments and returns them in full. A word may be
/// shortened as long as it is unique, and flags may stand before it, as in etcdctl.
fn take_words(arguments: &mut Vec<OsString>) -> Vec<String> {
    let flags = || commands().flat_map(|command| command.flags).chain(connection::FLAGS);
    let mut words: Vec<String> = Vec::new();
    let mut at = 0;
    loop {
        at += flags_len(arguments.get(at..).unwrap_or_default(), &flags);
        let Some(written) = arguments.get(at).and_then(|argument| argument.to_str()) else { break };
        let written = written.trim_end_matches(['\r', '\n']);
        let is_topic = words.first().is_some_and(|word| word == "help");
        let above = words.get(usize::from(is_topic)..).unwrap_or_default();
        let mut next: Vec<&str> = commands()
            .filter_map(|command| {
                let mut words = command.words.split(' ');
                above
                    .iter()
                    .all(|word| words.next() == Some(word.as_str()))
                    .then(|| words.next())?
            })
            .chain(words.is_empty().then_some("help"))
            .filter(|word| word.starts_with(written) && !written.is_empty())
            .collect();
        next.sort_unstable();
        next.dedup();
        let exact = next.iter().find(|word| **word == written);
        let Some(word) = exact.or(next.first().filter(|_| next.len() == 1)) else { break };
        words.push((*word).to_owned());
        arguments.remove(at);
    }
    words
}

/// Prints the help text for a word with several commands, such as `member`, or for all commands.
fn help_of_group(words: &str, arguments: Vec<OsString>) -> Result<(), Failure> {
    let path = format!("etcdctl {words}");
    let path = path.trim_end();
    let usage = || format!("\nRun '{path} --help' for usage.");
    let flags = [(connection::FLAGS, "")];
    let parsed = arguments::parse(&flags, &usage, arguments.into_iter(), &|_| None)?;
    if let Some(unknown) = parsed.unwrap_or_default().positional.first() {
        let unknown = unknown.to_string_lossy();
        let last = |command: &'static Command| command.words.split(' ').next_back();
        let meant = did_you_mean(&unknown, commands().filter_map(last));
        return Err(Failure::new(format!(
            "unknown command {unknown:?} for {path:?}{meant}\n{}",
            usage()
        )));
    }
    output::write(overview(words, path))
}

/// Lists the commands that begin with these words.
fn overview(words: &str, path: &str) -> String {
    let mut text = format!("Usage:\n  {path} [command]\n");
    let mut last_title = "";
    for (title, commands) in GROUPS {
        for command in commands.iter().filter(|command| command.words.starts_with(words)) {
            if last_title != *title {
                text.push_str(&format!("\n{title}:\n"));
                last_title = title;
            }
            text.push_str(&wrapped(&format!("  {:<24}", command.words), 26, command.help));
        }
    }
    text.push_str("\nFlags of all commands:\n");
    text.push_str(&help::of_flags(connection::FLAGS.iter()));
    text + &format!("\nUse \"{path} [command] --help\" for the flags of a command.\n")
}

fn help_of(Command { words, arguments, help, flags, .. }: &Command) -> String {
    help::of_command(help, &format!("etcdctl {words} {arguments}"), flags.iter())
        + "\nUse \"etcdctl --help\" for the flags of all commands.\nWrite -- before arguments that begin with a dash.\n"
}
