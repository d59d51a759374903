//! Ends a program of a test before its control plane goes to the next test.

use std::ffi::{OsStr, OsString};
use std::marker::PhantomData;
use std::process::{Child, ExitStatus};
use std::{io, thread};

use crate::kvorum;

/// The signal that tells kvorum's supervisor to kill the program and its children.
const KILL_PROGRAM: &str = "USR1";
/// The exit code of the supervisor after that.
const EXIT_KILLED: i32 = 128 + 9;

/// A program that [`ControlPlane::spawn`](crate::ControlPlane::spawn) has started. Dropping it kills the program and
/// its children, and waits for their end.
///
/// # Panics
/// When it is dropped, if the program has exited with an error, unless the test has [allowed](Program::allow_failure)
/// that or has got the status from [`try_wait`](Program::try_wait). A test that expects no change would otherwise pass
/// without an operator.
#[derive(Debug)]
#[must_use = "the program is killed when this is dropped"]
pub struct Program<'plane> {
    supervisor: Child,
    name: OsString,
    may_fail: bool,
    /// With this borrow, the program cannot write to the control plane of the next test.
    _plane: PhantomData<&'plane ()>,
}

impl Program<'_> {
    pub(crate) fn new(supervisor: Child, name: &OsStr) -> Self {
        Program { supervisor, name: name.to_owned(), may_fail: false, _plane: PhantomData }
    }

    /// Lets the test pass although the program exits with an error, as an operator may after it has lost its leadership.
    pub fn allow_failure(&mut self) {
        self.may_fail = true;
    }

    /// Returns the exit status, or `None` if the program still runs. After a signal, the exit code is 128 plus its
    /// number.
    ///
    /// # Errors
    /// Those of [`Child::try_wait`].
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.supervisor.try_wait()?;
        self.may_fail |= status.is_some();
        Ok(status)
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        let was_running = matches!(self.supervisor.try_wait(), Ok(None));
        kvorum::end(&mut self.supervisor, KILL_PROGRAM);
        let Ok(Some(status)) = self.supervisor.try_wait() else { return };
        // A supervisor that has just started dies of the signal itself.
        let is_killed = was_running && matches!(status.code(), Some(EXIT_KILLED) | None);
        if status.success() || is_killed || self.may_fail || thread::panicking() {
            return;
        }
        panic!(
            "{} has failed ({status}); see its output, or call Program::allow_failure if the test expects that",
            self.name.display()
        );
    }
}
