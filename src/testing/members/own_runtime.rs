//! The tokio runtime of a test cluster. The members do not use that of the test, so a test that blocks its
//! thread causes no election.

use std::io;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};

use crate::os::{paused_clock, task};
use crate::testing::error::Error;

/// Many tests run at the same time, each with its own cluster.
const WORKERS_MAX: usize = 4;

/// Time for blocking tasks when the cluster ends.
const END_MAX: Duration = Duration::from_secs(5);

/// See the module documentation.
pub(crate) struct OwnRuntime {
    handle: Handle,
    /// A thread owns the runtime, because a task of another runtime must not drop it.
    owner: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl OwnRuntime {
    pub(crate) fn new() -> io::Result<OwnRuntime> {
        let (started, handle) = mpsc::channel();
        let (end, ended) = mpsc::channel();
        let workers = thread::available_parallelism().map_or(1, usize::from).min(WORKERS_MAX);
        let thread = thread::Builder::new().name("test-cluster".to_owned()).spawn(move || {
            let mut builder = Builder::new_multi_thread();
            match builder.worker_threads(workers).thread_name("test-cluster").enable_all().build() {
                Ok(runtime) => {
                    let _ = (started.send(Ok(runtime.handle().clone())), ended.recv());
                    runtime.shutdown_timeout(END_MAX);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        Ok(OwnRuntime {
            handle: handle.recv().map_err(io::Error::other)??,
            owner: Some((end, thread)),
        })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Runs an operation to its end, even if the caller no longer waits for it.
    pub(crate) async fn complete(
        &self,
        operation: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        let _slow = paused_clock::slow_down();
        match self.handle.spawn(task::boxed(operation)).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(Error::Nobody("the cluster has ended")),
        }
    }

    /// Ends its tasks, and waits for its threads.
    pub(crate) fn end(&mut self) {
        if let Some((end, thread)) = self.owner.take() {
            drop(end);
            let _ = thread.join();
        }
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        self.end();
    }
}
