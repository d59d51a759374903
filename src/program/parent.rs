//! `--exit-with-parent`: stops this process when the one that started it ends.
//!
//! When a process ends, however it ends, the system gives its children another parent. So this module
//! watches the ID of the parent. Linux can also send a signal then (`PR_SET_PDEATHSIG`), but it sends
//! it as soon as the *thread* that started this process ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use kvorum_member::os::session::session_of;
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
        tracing::info!("the process that started this one has exited; shutting down");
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
    let own = std::process::id();
    match (session_of(own), session_of(parent.as_raw_pid().unsigned_abs())) {
        (Some(ours), Some(its)) => ours != own && ours != its,
        // Without /proc, or if the parent has ended just now, which the next look shows.
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_that_started_this_one_is_no_stranger() {
        assert!(!is_stranger(getppid().unwrap()));
    }
}
