//! `kvorum kubernetes`: a store, the user's API server and perhaps a controller manager, for the time of one command.

mod plane;
mod programs;

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use kvorum::config::LogLevel;
use kvorum::testing::Cluster;
use rustix::process::Signal;
use tokio::time::sleep;

use self::plane::Plane;
use self::programs::Programs;
use super::process::{Output, Process, command_line};
use super::store::Store;
use super::supervisor::{EXIT_SIGNAL, EXIT_TROUBLE, Signals};
use super::{block_on, write_line};
use crate::program::failure::Failure;

/// Time for the command to end after a signal. A second signal kills it at once.
const STOP_MAX: Duration = Duration::from_secs(10);

/// What to start.
pub(crate) struct Kubernetes {
    pub(crate) members: usize,
    pub(crate) has_controllers: bool,
    pub(crate) manifests: Vec<String>,
    pub(crate) api_server_flags: Vec<String>,
    /// It may be empty.
    pub(crate) command: Vec<OsString>,
}

/// The failure has the exit code of the command.
pub(crate) fn run(options: &Kubernetes) -> Result<(), Failure> {
    let trouble = |message| Failure::with_code(message, EXIT_TROUBLE);
    let programs = Programs::find(options.has_controllers).map_err(trouble)?;
    block_on(LogLevel::Error, async |_| {
        let mut signals = Signals::listen(&[])
            .map_err(|error| trouble(format!("cannot get signals: {error}")))?;
        let store =
            Store::start(Cluster::builder().members(options.members), 0).await.map_err(trouble)?;
        let faults = if store.own.is_none() { "; faults begin when it is ready" } else { "" };
        let _ = writeln!(io::stderr(), "kvorum: starting Kubernetes{faults}");
        let mut plane = tokio::select! {
            plane = Plane::start(options, programs, &store) => plane.map_err(trouble)?,
            signal = signals.next() => return interrupted(signal),
        };
        store.ready().map_err(trouble)?;
        if options.command.is_empty() {
            for (name, value) in &plane.variables {
                let set = |value: &OsString| {
                    format!("export {name}={}", command_line(std::slice::from_ref(value)))
                };
                write_line(&value.as_ref().map_or_else(|| format!("unset {name}"), set));
            }
            write_line("# Kubernetes is ready. Ctrl-C ends it.");
            return tokio::select! {
                error = plane.failure() => Err(trouble(error)),
                _ = signals.next() => Ok(()),
            };
        }
        let is_interactive = io::stdin().is_terminal();
        let command = match is_interactive {
            true => Process::start_on_terminal(&options.command, &plane.variables),
            false => {
                Process::start(&options.command, &plane.variables, &Output::new(true, false), true)
            }
        };
        let mut command = command.map_err(|error| {
            trouble(format!("cannot start the command: {error}; check the words after --"))
        })?;
        let mut stopped = None;
        loop {
            let signal = tokio::select! {
                code = command.ended() => return exit(code),
                error = plane.failure() => return Err(trouble(error)),
                signal = signals.next() => signal,
                () = sleep(STOP_MAX), if stopped.is_some() => return interrupted(stopped.unwrap_or(Signal::TERM)),
            };
            // The terminal sends its own signals to the command too. An interactive shell ignores SIGTERM, but not SIGHUP.
            if !is_interactive || ![Signal::INT, Signal::QUIT].contains(&signal) {
                command.signal(signal);
                if is_interactive {
                    command.signal(Signal::HUP);
                }
                if stopped.replace(signal).is_some() {
                    return interrupted(signal);
                }
            }
        }
    })
}

fn interrupted(signal: Signal) -> Result<(), Failure> {
    exit(u8::try_from(EXIT_SIGNAL + signal.as_raw()).unwrap_or(1))
}

fn exit(code: u8) -> Result<(), Failure> {
    if code == 0 { Ok(()) } else { Err(Failure::with_code("", code)) }
}
