//! A tokio runtime that does not depend on that of the caller.
//!
//! An embedded server runs the traffic between members on such a runtime, and a test cluster runs its members on one.

use std::io;
use std::sync::{Arc, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};

/// Time for blocking tasks when it ends.
const END_MAX: Duration = Duration::from_secs(5);

/// Dropping it ends its tasks, and does not wait for that.
pub struct Runtime {
    handle: Arc<Handle>,
    end: EndOnDrop,
    /// A thread owns the runtime, because a task of another runtime must not drop it.
    owner: Option<JoinHandle<()>>,
}

/// Ends a [`Runtime`] when it is dropped.
pub struct EndOnDrop(mpsc::Sender<()>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        // An error means that it has ended already.
        let _ = self.0.send(());
    }
}

/// Refers to a [`Runtime`], and keeps none of its descriptors open. The default stands for the current runtime.
#[derive(Clone, Default)]
pub struct WeakRuntime(Weak<Handle>);

impl WeakRuntime {
    /// The tasks and sockets that `create` creates belong to this runtime.
    pub fn enter<T>(&self, create: impl FnOnce() -> T) -> T {
        let handle = self.0.upgrade();
        let _entered = handle.as_deref().map(Handle::enter);
        create()
    }
}

impl Runtime {
    /// It has a worker for each processor, up to `workers_max`.
    pub fn new(name: &'static str, workers_max: usize) -> io::Result<Runtime> {
        let (started, handle) = mpsc::channel();
        let (end, ended) = mpsc::channel();
        let workers = thread::available_parallelism().map_or(1, usize::from).min(workers_max);
        let owner = thread::Builder::new().name(name.to_owned()).spawn(move || {
            match Builder::new_multi_thread()
                .worker_threads(workers)
                .thread_name(name)
                .enable_all()
                .build()
            {
                Ok(runtime) => {
                    let _ = (started.send(Ok(runtime.handle().clone())), ended.recv());
                    runtime.shutdown_timeout(END_MAX);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let handle = Arc::new(handle.recv().map_err(io::Error::other)??);
        Ok(Runtime { handle, end: EndOnDrop(end), owner: Some(owner) })
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    pub fn downgrade(&self) -> WeakRuntime {
        WeakRuntime(Arc::downgrade(&self.handle))
    }

    pub fn end_on_drop(&self) -> EndOnDrop {
        EndOnDrop(self.end.0.clone())
    }

    /// Ends its tasks, and waits for its threads.
    pub fn end(&mut self) {
        drop(self.end_on_drop());
        let _ = self.owner.take().map(JoinHandle::join);
    }
}
