//! Finds, runs and ends the program `kvorum`.

use std::path::{self, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, io, thread};

/// Time for a process to end after a signal, before it is killed.
const END_MAX: Duration = Duration::from_secs(60);
/// Time between two checks whether a process has ended.
const END_INTERVAL: Duration = Duration::from_millis(10);

/// The program in `$KVORUM`, or else the one in `$PATH`.
fn path() -> PathBuf {
    let Some(given) = env::var_os("KVORUM").filter(|given| !given.is_empty()) else {
        return PathBuf::from("kvorum");
    };
    let given = PathBuf::from(given);
    if given.components().count() == 1 {
        return given;
    }
    // A test can give a command another working directory.
    path::absolute(&given).unwrap_or(given)
}

/// A command without arguments and without input.
pub(crate) fn command() -> Command {
    let mut command = Command::new(path());
    command.stdin(Stdio::null());
    command
}

/// The text for a [`command`] that has not started.
pub(crate) fn cannot_run(error: io::Error) -> String {
    format!(
        "cannot run {}: {error}; install it with `cargo install --locked --git URL`, where URL is the \
         repository of kvorum-kubernetes in your Cargo.toml, or set $KVORUM to the path of a kvorum binary",
        path().display()
    )
}

/// Runs a [`command`] to its end. The error has its standard error.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(cannot_run)?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    Err(format!("{} ({})", reason.trim(), output.status))
}

/// Sends a signal such as `TERM`, and waits until the process has ended.
pub(crate) fn end(child: &mut Child, signal: &str) {
    // The ID of a process that has been waited for can belong to another one.
    if !is_running(child) {
        return;
    }
    // The standard library sends only SIGKILL, after which kvorum could not clean up. Not every system has a
    // program `kill`, but every shell has the command.
    let script = format!("kill -s {signal} {}", child.id());
    let sent = Command::new("/bin/sh").args(["-c", &script]).status();
    if sent.is_ok_and(|status| status.success()) {
        let began = Instant::now();
        while is_running(child) && began.elapsed() < END_MAX {
            thread::sleep(END_INTERVAL);
        }
    }
    // Both do nothing if it has ended.
    let _ = child.kill();
    let _ = child.wait();
}

fn is_running(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}
