//! Ends a program of a test before its control plane goes to the next test.

use std::io;
use std::marker::PhantomData;
use std::process::{Child, ExitStatus};

use crate::kvorum;

/// The signal that tells kvorum's supervisor to kill the program and its children.
const KILL_PROGRAM: &str = "USR1";

/// A program that [`ControlPlane::spawn`](crate::ControlPlane::spawn) has started. Dropping it kills the program and
/// its children, and waits for their end.
#[derive(Debug)]
#[must_use = "the program is killed when this is dropped"]
pub struct Program<'plane> {
    supervisor: Child,
    /// With this borrow, the program cannot write to the control plane of the next test.
    _plane: PhantomData<&'plane ()>,
}

impl Program<'_> {
    pub(crate) fn new(supervisor: Child) -> Self {
        Program { supervisor, _plane: PhantomData }
    }

    /// Returns the exit status, or `None` if the program still runs. After a signal, the exit code is 128 plus its
    /// number.
    ///
    /// # Errors
    /// Those of [`Child::try_wait`].
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.supervisor.try_wait()
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        kvorum::end(&mut self.supervisor, KILL_PROGRAM);
    }
}
