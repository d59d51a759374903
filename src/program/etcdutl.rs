//! `etcdutl`: etcd's tool for the files of a stopped member.

use std::ffi::OsString;

use clap::ValueHint::AnyPath;
use clap::{CommandFactory as _, Parser};
use kvorum::config::parse_int;

use super::cli::arguments::WriteOut;
use super::cli::line::{Line, Request, Words};
use super::cli::{completion, help, offline, snapshot};
use super::failure::Failure;

/// Runs a command of etcdutl, such as defrag or hashkv
#[derive(Parser)]
#[command(name = "etcdutl")]
enum Command {
    /// Frees the disk space of a stopped member
    #[command(before_help = "Example:\n  kvorum etcdutl defrag --data-dir default.etcd")]
    #[command(override_usage = "etcdutl defrag --data-dir <directory>")]
    Defrag {
        /// The data directory; no server may use it
        #[arg(long, value_name = "DIR", value_hint = AnyPath)]
        data_dir: Option<String>,
        #[command(flatten)]
        timeout: offline::Timeout,
        #[command(flatten)]
        format: WriteOut,
    },
    /// Prints a checksum of the keys and revisions in a snapshot
    #[command(before_help = "Example:\n  kvorum etcdutl hashkv backup.db")]
    #[command(override_usage = "etcdutl hashkv <filename or data-dir> [options]")]
    Hashkv {
        /// Leave out changes after this revision; 0 leaves out none
        #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
        rev: i64,
        #[command(flatten)]
        timeout: offline::Timeout,
        #[command(flatten)]
        format: WriteOut,
    },
    /// Checks, restores and rescues snapshots
    #[command(subcommand)]
    Snapshot(Box<snapshot::Command>),
    /// Shows which etcd release this tool is compatible with
    Version(WriteOut),
    /// Prints a script for shell completion of commands and flags
    #[command(override_usage = "etcdutl completion bash|fish|zsh")]
    Completion,
}

/// The commands with their flags.
pub(super) fn definition() -> clap::Command {
    Command::command()
}

/// Runs the command that the arguments name, and returns its output.
pub(super) fn answer(arguments: Vec<OsString>) -> Result<String, Failure> {
    let (command, arguments) =
        match Line::new(&definition(), arguments, Words::Abbreviated).parse()? {
            Request::Help(text) => return Ok(text),
            Request::Run(command, arguments) => (command, arguments),
        };
    match command {
        Command::Defrag { data_dir, .. } => {
            offline::defrag(&data_dir.unwrap_or_default(), &arguments)
        }
        Command::Hashkv { rev, format, .. } => offline::hashkv(rev, format.write_out, &arguments),
        Command::Snapshot(command) => snapshot::run(*command, &arguments),
        Command::Version(_) => Ok(help::version_of("etcdutl")),
        Command::Completion => {
            completion::script("etcdutl", &arguments, &completion::contexts(&definition()))
        }
    }
}
