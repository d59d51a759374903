//! The tokio runtime of a test cluster. The members do not use that of the test, so a test that blocks its
//! thread causes no election.

use std::io;

use kvorum_member::os::runtime::Runtime;
use kvorum_member::os::{paused_clock, task};
use tokio::runtime::Handle;

use crate::error::Error;

/// Many tests run at the same time, each with its own cluster.
const WORKERS_MAX: usize = 4;

/// See the module documentation.
pub(crate) struct OwnRuntime(Runtime);

impl OwnRuntime {
    pub(crate) fn new() -> io::Result<OwnRuntime> {
        Runtime::new("test-cluster", WORKERS_MAX).map(OwnRuntime)
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.0.handle()
    }

    /// Runs an operation to its end, even if the caller no longer waits for it.
    pub(crate) async fn complete(
        &self,
        operation: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        let _slow = paused_clock::slow_down();
        match self.handle().spawn(task::boxed(operation)).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(Error::Nobody("the cluster has stopped")),
        }
    }

    /// Ends its tasks, and waits for its threads.
    pub(crate) fn end(&mut self) {
        self.0.end();
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        self.end();
    }
}
