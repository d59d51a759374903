//! What kvorum offers to the tests of other programs: the command `kvorum test-cluster`, and the flags of
//! the server that etcd does not have.

mod command;
mod explore;
mod failover;
mod flags;
mod kubernetes;
mod processes;
mod run;
mod schedules;

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::common;
use crate::common::process::{Process, strings};
use crate::common::server::kvorum;
use crate::common::wait::until_blocking;

/// Within this time everything must be gone. It takes less than a second if the machine is not busy.
const GONE_MAX: Duration = Duration::from_secs(5);

/// A shell in `directory` that starts kvorum in the background and then does `then`, and the process ID
/// of kvorum.
fn start_below_shell(directory: &Path, arguments: &[&str], then: &str) -> (Process, u32) {
    let script = format!("\"$@\" & echo $! > pid.new; mv pid.new pid; {then}");
    let program = kvorum().display().to_string();
    let mut words = strings(&["-c", &script, "sh", &program]);
    words.extend(strings(arguments));
    let shell = Process::start(Path::new("/bin/sh"), directory, &words);
    let pid = until_blocking("the process ID", || {
        std::fs::read_to_string(directory.join("pid")).ok()?.trim().parse().ok()
    });
    (shell, pid)
}

/// Reads a JSON file when it is there.
fn json_file(path: &Path) -> Value {
    let text = until_blocking("the file of a ready server", || std::fs::read_to_string(path).ok());
    // The file appears complete.
    serde_json::from_str(&text).unwrap()
}

/// Whether a process has ended. It may still wait for its parent to ask how.
fn has_ended(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['Z', 'X']))
}

/// Waits until it is so, for at most [`GONE_MAX`].
#[track_caller]
fn soon_gone(what: &str, is_gone: impl Fn() -> bool) {
    let began = Instant::now();
    until_blocking(what, || is_gone().then_some(()));
    assert!(began.elapsed() < GONE_MAX, "{what} took {:?}", began.elapsed());
}
