//! The process of a control plane. Ctrl-C ends it, and then the tests too.
//!
//! An operator that runs inside the tests may handle SIGINT, so that their process survives it. kvorum gets the same
//! signal from the terminal, and reports it with its exit code.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{self, Child, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use crate::kvorum;

const SIGINT: i32 = 2;
const EXIT_INTERRUPTED: i32 = 128 + SIGINT;
/// Time between two checks whether it has ended.
const INTERVAL: Duration = Duration::from_millis(50);

/// Dropping it ends the process.
pub(crate) struct Process(Arc<Mutex<Child>>);

impl Process {
    pub(crate) fn new(child: Child) -> Process {
        let child = Arc::new(Mutex::new(child));
        let watched = Arc::clone(&child);
        thread::spawn(move || {
            while status(&watched).is_none() {
                thread::sleep(INTERVAL);
            }
        });
        Process(child)
    }

    /// Its exit status, if it has ended.
    pub(crate) fn status(&self) -> Option<ExitStatus> {
        status(&self.0)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        kvorum::end(&mut lock(&self.0), "TERM");
        self.status();
    }
}

/// Does not return after Ctrl-C.
fn status(child: &Mutex<Child>) -> Option<ExitStatus> {
    let status = lock(child).try_wait().ok()??;
    if status.code() == Some(EXIT_INTERRUPTED) || status.signal() == Some(SIGINT) {
        process::exit(EXIT_INTERRUPTED);
    }
    Some(status)
}

fn lock(child: &Mutex<Child>) -> MutexGuard<'_, Child> {
    child.lock().unwrap_or_else(PoisonError::into_inner)
}
