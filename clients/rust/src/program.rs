//! Ends a program of a test before its control plane goes to the next test.

use std::ffi::{OsStr, OsString};
use std::marker::PhantomData;
use std::process::{Child, ExitStatus};
use std::{io, thread};

use crate::kvorum;

/// The signal that tells kvorum's supervisor to kill the program and its children.
const KILL_PROGRAM: &str = "USR1";

/// A program that [`ControlPlane::spawn`](crate::ControlPlane::spawn) has started. Dropping it kills the program and
/// its children, and waits for their end.
///
/// # Panics
/// When it is dropped, if the program could not start or has crashed, unless [`try_wait`](Program::try_wait) has
/// returned its status. A test that expects no change would otherwise pass without an operator.
#[derive(Debug)]
#[must_use = "the program is killed when this is dropped"]
pub struct Program<'plane> {
    supervisor: Child,
    name: OsString,
    has_returned_status: bool,
    /// With this borrow, the program cannot write to the control plane of the next test.
    _plane: PhantomData<&'plane ()>,
}

impl Program<'_> {
    pub(crate) fn new(supervisor: Child, name: &OsStr) -> Self {
        Program {
            supervisor,
            name: name.to_owned(),
            has_returned_status: false,
            _plane: PhantomData,
        }
    }

    /// Returns the exit status, or `None` if the program still runs. After a signal, the exit code is 128 plus its
    /// number.
    ///
    /// # Errors
    /// Those of [`Child::try_wait`].
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.supervisor.try_wait()?;
        self.has_returned_status = status.is_some();
        Ok(status)
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        kvorum::end(&mut self.supervisor, KILL_PROGRAM);
        if self.has_returned_status || thread::panicking() {
            return;
        }
        if let Ok(Some(status)) = self.supervisor.try_wait()
            && let Some(failure) = failure(status)
        {
            panic!(
                "{} {failure} ({status}); see its output, or call Program::try_wait if the test expects that",
                self.name.display()
            );
        }
    }
}

/// Other exits can be correct, such as that of an operator that has lost its leadership.
fn failure(status: ExitStatus) -> Option<&'static str> {
    const PANIC: i32 = 101;
    const NOT_EXECUTABLE: i32 = 126;
    const NOT_FOUND: i32 = 127;
    const SIGABRT: i32 = 128 + 6;
    const SIGSEGV: i32 = 128 + 11;
    match status.code()? {
        NOT_EXECUTABLE | NOT_FOUND => Some("could not start"),
        PANIC | SIGABRT | SIGSEGV => Some("has crashed"),
        _ => None,
    }
}
