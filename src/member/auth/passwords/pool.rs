//! Threads for long computations that async tasks wait for. Users take turns ([`Turns`]).
//!
//! The threads start at first use, and end when the pool is dropped: after the computation that they
//! are at, because it cannot be interrupted.

use std::io;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::turns::Turns;
use crate::error::Error;

type Job = Box<dyn FnOnce() + Send>;

/// How much lower the threads' priority is. Requests are served while many clients log in.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

pub(super) struct Pool {
    threads: usize,
    /// The number of threads that were started.
    started: Mutex<usize>,
    queue: Arc<Queue>,
}

struct Queue {
    /// `None` when the pool was dropped.
    jobs: Mutex<Option<Turns<Job>>>,
    changed: Condvar,
}

impl Pool {
    pub(super) fn new(threads: usize, waiting_max: usize) -> Pool {
        let jobs = Mutex::new(Some(Turns::new(waiting_max)));
        let queue = Arc::new(Queue { jobs, changed: Condvar::new() });
        Pool { threads, started: Mutex::default(), queue }
    }

    /// Computes a value for a user on one of the threads. If the future is dropped before the
    /// computation has begun, it is skipped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        user: &str,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (answer, answered) = oneshot::channel();
        let job: Job = Box::new(move || {
            if !answer.is_closed() {
                // The caller may have stopped waiting meanwhile.
                let _ = answer.send(compute());
            }
        });
        self.start().map_err(|error| {
            tracing::warn!(
                %error,
                "cannot start a thread to check passwords; retrying at the next login. Check the \
                 limit on processes"
            );
            Error::TooManyRequests
        })?;
        // The job that has no place is dropped after the lock is released.
        let removed = self.queue.jobs.lock().as_mut().map(|jobs| jobs.push(user, job));
        drop(removed);
        self.queue.changed.notify_one();
        // The pool exists as long as this future. So the job was removed from the full queue.
        answered.await.map_err(|_| Error::TooManyRequests)
    }

    /// Starts the threads that are not running yet. One is enough to continue.
    fn start(&self) -> io::Result<()> {
        let mut started = self.started.lock();
        while *started < self.threads {
            let queue = Arc::clone(&self.queue);
            let thread = std::thread::Builder::new().name("passwords".to_owned());
            match thread.spawn(move || queue.work()) {
                Ok(_) => *started += 1,
                Err(error) if *started == 0 => return Err(error),
                Err(_) => break,
            }
        }
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        *self.queue.jobs.lock() = None;
        self.queue.changed.notify_all();
    }
}

impl Queue {
    fn work(&self) {
        // On Linux this changes the thread, elsewhere the whole process. A failure costs only speed.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(NICE);
        while let Some(job) = self.next() {
            job();
        }
    }

    /// Waits for a job. Returns `None` when the pool was dropped.
    fn next(&self) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        loop {
            if let Some(job) = jobs.as_mut()?.pop() {
                return Some(job);
            }
            self.changed.wait(&mut jobs);
        }
    }
}
