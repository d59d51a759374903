//! `--exit-with-parent`: stops this process when the one that started it ends.
//!
//! When a process ends, however it ends, the system gives its children another parent. So this module
//! watches the ID of the parent. Linux can also send a signal then (`PR_SET_PDEATHSIG`), but it sends
//! it as soon as the *thread* that started this process ends.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};

/// Time between two looks at the ID of the parent.
const INTERVAL: Duration = Duration::from_millis(50);
/// Time for an orderly shutdown. All acknowledged writes are on disk before it, so that a process that
/// is too slow can be killed. Together with [`INTERVAL`] this is less than a second.
const SHUTDOWN_MAX: Duration = Duration::from_millis(800);

/// The process that started this one.
pub(crate) struct Parent(Option<Pid>);

/// Reads the ID of the parent. Call this early, while the parent is likely to run.
pub(crate) fn find() -> Parent {
    Parent(getppid())
}

/// Starts a thread that sends this process a SIGTERM when its parent ends, and later a SIGKILL. Handle
/// SIGTERM first, or the process can end before its log has the reason. A second call does nothing.
///
/// # Errors
/// The thread cannot be started.
pub(crate) fn exit_with(Parent(parent): Parent) -> io::Result<()> {
    static IS_WATCHED: AtomicBool = AtomicBool::new(false);
    if IS_WATCHED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    thread::Builder::new().name("parent".to_owned()).spawn(move || {
        if !parent.is_some_and(is_stranger) {
            while getppid() == parent {
                thread::sleep(INTERVAL);
            }
        }
        tracing::info!("the process that started this one has ended; shutting down");
        // A process can always send itself signals.
        let _ = kill_process(getpid(), Signal::TERM);
        thread::sleep(SHUTDOWN_MAX);
        let _ = kill_process(getpid(), Signal::KILL);
    })?;
    Ok(())
}

/// Whether the parent is a process that adopted this one, because the process that started it had
/// ended before this code ran. A process begins in the session of the one that starts it. It can leave
/// it only by creating a session of its own, and then this remains unknown. It also remains unknown
/// if the adopting process is in the same session: the system keeps no record of the first parent.
fn is_stranger(parent: Pid) -> bool {
    match (session(getpid()), session(parent)) {
        (Some(ours), Some(its)) => ours != getpid().as_raw_pid() && ours != its,
        // Without /proc, or if the parent has ended just now, which the next look shows.
        _ => false,
    }
}

/// The session of a process.
fn session(process: Pid) -> Option<i32> {
    // QEMU, which runs containers of other processors, makes up `/proc/self/stat` with the session 0.
    let stat = std::fs::read_to_string(format!("/proc/{process}/task/{process}/stat")).ok()?;
    session_in(&stat)
}

/// `pid (name) state ppid pgrp session …`; the name may contain anything.
fn session_in(stat: &str) -> Option<i32> {
    stat.rsplit_once(") ")?.1.split(' ').nth(3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_is_found_behind_any_name() {
        assert_eq!(session_in("7 (a) b 1 (2) S 4 5 6 0 -1"), Some(6));
        assert_eq!(session_in(""), None);
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
        assert_eq!(session(getpid()).unwrap(), session_in(&stat).unwrap());
    }

    #[test]
    fn the_process_that_started_this_one_is_no_stranger() {
        assert!(!is_stranger(getppid().unwrap()));
    }
}
