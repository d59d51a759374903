//! Runs the user's command, or waits in its place, until it ends or a signal arrives.

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use kvorum_testing::failover::RESTART_PAUSE;
use rustix::process::Signal;
use tokio::time::sleep;

use super::{Kubernetes, trouble};
use crate::program::failure::Failure;
use crate::program::test_cluster::process::{Output, Process, Variables};
use crate::program::test_cluster::store::{SUPERVISED, is_cut_off, report_exit};
use crate::program::test_cluster::supervisor::{EXIT_SIGNAL, Signals};

/// Time for the command to end after a signal. A second signal kills it at once.
const STOP_MAX: Duration = Duration::from_secs(10);

pub(super) fn signals() -> Result<Signals, Failure> {
    Signals::listen(&[]).map_err(|error| trouble(format!("cannot get signals: {error}")))
}

pub(super) async fn wait_for_signal(
    options: &Kubernetes,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let signal = signals.next().await;
    // This tells a test of Ctrl-C, even if the code under test has taken over that signal.
    if options.is_json && signal == Signal::INT { interrupted(signal) } else { Ok(()) }
}

pub(super) async fn run_command(
    words: &[OsString],
    variables: &Variables,
    control: &str,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let is_interactive = io::stdin().is_terminal();
    let start = || {
        let command = match is_interactive {
            true => Process::start_on_terminal(words, variables),
            false => Process::start(words, variables, &Output::new(true, false), true),
        };
        command.map_err(|error| {
            trouble(format!("cannot start the command: {error}; check the words after --"))
        })
    };
    let (mut command, mut stopped) = (start()?, None);
    loop {
        let signal = tokio::select! {
            code = command.ended() => {
                if stopped.is_some() {
                    return exit(code);
                }
                // A correct leader may exit when it loses its Lease, and Kubernetes then restarts it.
                if !is_cut_off() {
                    if env::var_os(SUPERVISED).is_none() {
                        return exit(code);
                    }
                    report_exit(control, code).map_err(trouble)?;
                }
                sleep(RESTART_PAUSE).await;
                command = start()?;
                continue;
            }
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
}

/// Whether the command has failed by itself, and not because somebody has stopped it.
pub(super) fn has_failed(ended: &Result<(), Failure>) -> bool {
    let stop_codes = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(code_after);
    ended.as_ref().is_err_and(|failure| !stop_codes.contains(&failure.exit_code))
}

pub(super) fn interrupted(signal: Signal) -> Result<(), Failure> {
    exit(code_after(signal))
}

fn code_after(signal: Signal) -> u8 {
    u8::try_from(EXIT_SIGNAL + signal.as_raw()).unwrap_or(1)
}

fn exit(code: u8) -> Result<(), Failure> {
    if code == 0 { Ok(()) } else { Err(Failure::with_code("", code)) }
}
