//! `etcdctl`: etcd's command-line client, with its commands, flags, output and exit codes.
//!
//! The kvorum program runs it if it is called by a name that begins with `etcdctl`, or as
//! `kvorum etcdctl`. [`Command`] lists all commands. The function of each gets a [`Call`] and its flags, sends requests
//! with [`Call::connect`] and prints responses with [`Call::print`].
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
mod watch;
mod words;

use std::ffi::OsString;
use std::io::{self, Write as _};

use clap::{CommandFactory as _, Parser, Subcommand};
use kvorum::config::parse_int;

pub(crate) use self::lock::job;
use self::output::{Output, Reply};
use super::cli::arguments::{Arguments, flags_of};
use super::cli::client::{self, Client};
use super::cli::connection::{COMMAND_TIMEOUT, Common, Connection, DIAL_TIMEOUT};
use super::cli::line::{Line, Request, Words};
use super::cli::{EXIT_USAGE, Failure, completion, help};
use super::failure::{EXIT_BAD_CONNECTION, bad_arguments};

/// The input of `txn` or `watch -i` is invalid.
const EXIT_INVALID_INPUT: u8 = 3;
/// The server ended the command.
const EXIT_INTERRUPTED: u8 = 5;

/// Runs a command of etcdctl, such as put or get
#[derive(Parser)]
#[command(name = "etcdctl", mut_args = |flag| flag.global(true))]
struct Etcdctl {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Prints keys with their values
    #[command(override_usage = "etcdctl get [options] <key> [range_end]")]
    Get(kv::Get),
    /// Sets the value of a key; without one, reads it from standard input
    #[command(override_usage = "etcdctl put [options] <key> [value]")]
    Put(kv::Put),
    /// Deletes keys and prints how many there were
    #[command(override_usage = "etcdctl del [options] <key> [range_end]")]
    Del(kv::Del),
    /// Discards old values, so that earlier revisions cannot be read
    #[command(override_usage = "etcdctl compaction [options] <revision>")]
    Compaction {
        /// Answer only when the server has finished the compaction
        #[arg(long)]
        physical: bool,
    },
    /// Reads conditions and requests from standard input, and runs them atomically
    Txn {
        /// Print what to enter next
        #[arg(long, short)]
        interactive: bool,
    },
    /// Prints each change of a key or range when it happens
    #[command(override_usage = "etcdctl watch [options] [key] [range_end] [-- command]")]
    Watch(watch::Flags),
    /// Grants, renews, lists and revokes leases
    #[command(subcommand)]
    Lease(lease::Command),
    /// Shows the health, status or checksum of each server
    #[command(subcommand)]
    Endpoint(endpoint::Command),
    /// Lists and clears alarms
    #[command(subcommand)]
    Alarm(maintenance::Alarm),
    /// Frees unused disk space, on one server after the other
    Defrag {
        /// Run on every member; --endpoints is only used to find them
        #[arg(long)]
        cluster: bool,
    },
    /// Changes the version that the cluster reports
    #[command(subcommand)]
    Downgrade(maintenance::Downgrade),
    /// Makes the member with this ID the leader
    #[command(override_usage = "etcdctl move-leader <transferee-member-id>")]
    MoveLeader,
    /// Saves, checks and restores backups
    #[command(subcommand)]
    Snapshot(maintenance::Snapshot),
    /// Adds, lists, changes and removes members
    #[command(subcommand)]
    Member(member::Command),
    /// Waits to become the leader of an election, or prints its leaders
    #[command(override_usage = "etcdctl elect [options] <election-name> [proposal]")]
    Elect {
        /// Print each new leader and do not take part
        #[arg(long, short)]
        listen: bool,
    },
    /// Waits for a lock, and holds it while a program runs or until interrupted
    #[command(override_usage = "etcdctl lock [options] <lockname> [exec-command arg1 arg2 ...]")]
    Lock {
        /// Seconds until the lock is released if this process dies
        #[arg(long, value_name = "N", default_value = "10", value_parser = parse_int)]
        ttl: i64,
    },
    /// Enables and disables authentication
    #[command(subcommand)]
    Auth(user::Auth),
    /// Manages users, their passwords and their roles
    #[command(subcommand)]
    User(user::Command),
    /// Manages roles and their permissions
    #[command(subcommand)]
    Role(role::Command),
    /// Tests the speed or the memory use of a cluster
    #[command(subcommand)]
    Check(check::Command),
    /// Copies keys to another cluster, and then their changes, until it is stopped
    #[command(override_usage = "etcdctl make-mirror [options] <destination>")]
    MakeMirror(Box<mirror::Flags>),
    /// Shows which etcd release this client is compatible with
    Version,
    /// Lists the flags that all commands have
    Options,
    /// Prints a script for shell completion of commands and flags
    #[command(override_usage = "etcdctl completion bash|fish|zsh")]
    Completion,
}

impl Command {
    fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Get(flags) => kv::get(call, &flags),
            Command::Put(flags) => kv::put(call, &flags),
            Command::Del(flags) => kv::del(call, &flags),
            Command::Compaction { physical } => kv::compaction(call, physical),
            Command::Txn { interactive } => txn::txn(call, interactive),
            Command::Watch(flags) => watch::watch(call, &flags),
            Command::Lease(command) => command.run(call),
            Command::Endpoint(command) => command.run(call),
            Command::Alarm(command) => command.run(call),
            Command::Downgrade(command) => command.run(call),
            Command::Snapshot(command) => command.run(call),
            Command::Member(command) => command.run(call),
            Command::Auth(command) => command.run(call),
            Command::User(command) => command.run(call),
            Command::Role(command) => command.run(call),
            Command::Check(command) => command.run(call),
            Command::Defrag { cluster } => maintenance::defrag(call, cluster),
            Command::MoveLeader => maintenance::move_leader(call),
            Command::Elect { listen } => lock::elect(call, listen),
            Command::Lock { ttl } => lock::lock(call, ttl),
            Command::MakeMirror(flags) => mirror::mirror(call, &flags),
            Command::Version => output::write(help::version_of("etcdctl")),
            Command::Options => output::write(help::options_of("etcdctl", definition())),
            Command::Completion => {
                let script = completion::script(
                    "etcdctl",
                    &call.arguments,
                    &completion::contexts(&definition()),
                );
                output::write(script.map_err(with_etcdctls_code)?)
            }
        }
    }
}

/// A command line.
struct Call {
    arguments: Arguments,
    connection: Connection,
    output: Output,
}

impl Call {
    /// Prepares requests to the servers of `--endpoints`. The first request connects.
    fn connect(&self) -> Result<Client, Failure> {
        Client::new(&self.connection).map_err(with_etcdctls_code)
    }

    /// See [`Client::with_own_thread`].
    fn connect_with_own_thread(&self) -> Result<Client, Failure> {
        Client::with_own_thread(&self.connection).map_err(with_etcdctls_code)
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

/// The commands with their flags.
pub(super) fn definition() -> clap::Command {
    fn with_note(command: clap::Command) -> clap::Command {
        let note = "`etcdctl --help` lists the flags of all commands.\nWrite -- before arguments that begin with a dash.";
        command.after_help(note).mut_subcommands(with_note)
    }
    Etcdctl::command().mut_subcommands(with_note)
}

/// Runs the command that the arguments name.
pub(super) fn answer(arguments: Vec<OsString>) -> Result<(), Failure> {
    let request = Line::new(&definition(), arguments, Words::Abbreviated).parse();
    match request.map_err(|mistake| with_etcdctls_code(mistake.into()))? {
        Request::Help(text) => output::write(text),
        Request::Run(Etcdctl { common, command }, arguments) => {
            if common.debug {
                show_flags(&common.connection, &arguments);
            }
            let output =
                Output { format: common.write_out, is_hex: common.hex, is_value_only: false };
            command.run(&Call { arguments, connection: common.connection, output })
        }
    }
}

fn show_flags(connection: &Connection, arguments: &Arguments) {
    for flag in flags_of::<Common>() {
        let default = flag.get_default_values().first().and_then(|value| value.to_str());
        let name = flag.get_long().unwrap_or_default();
        let value = match (name, arguments.given(name)) {
            ("password" | "user" | "auth-jwt-token", _) => continue,
            ("endpoints", _) => connection.endpoints(),
            ("discovery-srv", _) => connection.domain().unwrap_or_default(),
            ("dial-timeout", None) => format!("{DIAL_TIMEOUT:?}"),
            ("command-timeout", None) => format!("{COMMAND_TIMEOUT:?}"),
            (_, None) if !flag.get_action().takes_values() => default.unwrap_or("false").to_owned(),
            (_, given) => given.or(default).unwrap_or_default().to_owned(),
        };
        let _ = writeln!(io::stderr(), "ETCDCTL_{}={value}", flag.get_id().as_str().to_uppercase());
    }
}
