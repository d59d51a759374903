//! What kvorum offers to the tests of other programs: the command `kvorum test-cluster`, and the flags of
//! the server that etcd does not have.

mod command;
mod explore;
mod failover;
mod flags;
mod kubernetes;
mod one_url;
mod other_users;
mod processes;
mod run;
mod schedules;

use std::path::Path;

use serde_json::Value;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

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

/// Waits until something has ended or is removed. Without the clean-up under test, it would stay for ten minutes or
/// for ever.
#[track_caller]
fn soon_gone(what: &str, is_gone: impl Fn() -> bool) {
    until_blocking(what, || is_gone().then_some(()));
}

/// Checks each case in a thread of its own, so that their waits overlap.
fn side_by_side<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| check(case));
        }
    });
}
