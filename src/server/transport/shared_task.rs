//! Runs the futures of one outgoing connection in one task.
//!
//! tonic and hyper start a task for the connection, and others for its queue and for the body of each request.
//! They wake each other several times for each message, and tokio then wakes an idle worker thread that has
//! nothing to do. In one task, they need [no scheduler](super::self_wakes) for that.

use std::panic::AssertUnwindSafe;
use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kvorum_member::os::task;
use tokio::sync::mpsc;

use super::self_wakes::absorb_self_wakes;

/// The most futures in the task. That is enough for a connection with a few calls. Further ones get tasks of their
/// own, because they would use up tokio's budget for the task before the connection has its turn.
const FUTURES_MAX: usize = 8;

type Job = BoxFuture<'static, ()>;

/// Receives the futures of one channel. The task ends when they have ended and all clones are dropped.
#[derive(Clone)]
pub(super) struct SharedTask {
    /// The task empties this queue each time that it runs. The calls in progress limit it.
    jobs: mpsc::UnboundedSender<Job>,
}

impl SharedTask {
    /// Starts the task in the current runtime.
    pub(super) fn spawn() -> SharedTask {
        let (jobs, arriving) = mpsc::unbounded_channel();
        task::spawn(run(arriving));
        SharedTask { jobs }
    }
}

impl hyper::rt::Executor<Job> for SharedTask {
    fn execute(&self, job: Job) {
        // An error means that the runtime has ended, which drops all other tasks too.
        let _ = self.jobs.send(job);
    }
}

async fn run(mut arriving: mpsc::UnboundedReceiver<Job>) {
    let mut running = FuturesUnordered::new();
    absorb_self_wakes(None, |cx| {
        let mut is_closed = false;
        while let Poll::Ready(job) = arriving.poll_recv(cx) {
            match job {
                Some(job) if running.len() < FUTURES_MAX => {
                    // As in a task of its own, a panic ends only this future. The channel can then reconnect.
                    running.push(AssertUnwindSafe(job).catch_unwind());
                }
                Some(job) => drop(tokio::spawn(job)),
                None => {
                    is_closed = true;
                    break;
                }
            }
        }
        while let Poll::Ready(Some(_ended)) = running.poll_next_unpin(cx) {}
        if is_closed && running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use hyper::rt::Executor as _;
    use tokio::runtime::Handle;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_panic_ends_only_its_own_future() {
        let executor = SharedTask::spawn();
        let (done, has_run) = tokio::sync::oneshot::channel();
        executor.execute(Box::pin(async { panic!("on purpose") }));
        executor.execute(Box::pin(async { done.send(()).unwrap() }));
        assert_eq!(has_run.await, Ok(()));
    }

    #[tokio::test]
    async fn a_limited_number_of_futures_share_a_task_that_ends_after_them() {
        let executor = SharedTask::spawn();
        let (report, mut reports) = mpsc::unbounded_channel();
        let end = watch::Sender::new(());
        for _ in 0..FUTURES_MAX + 2 {
            let (report, mut ended) = (report.clone(), end.subscribe());
            executor.execute(Box::pin(async move {
                report.send(tokio::task::id()).unwrap();
                ended.changed().await.unwrap();
                report.send(tokio::task::id()).unwrap();
            }));
        }
        drop((executor, report));
        let mut tasks = HashSet::new();
        for _ in 0..FUTURES_MAX + 2 {
            tasks.insert(reports.recv().await.unwrap());
        }
        assert_eq!(tasks.len(), 3);

        end.send_replace(());
        for _ in 0..FUTURES_MAX + 2 {
            assert!(reports.recv().await.is_some(), "a future was dropped before its end");
        }
        tokio::task::yield_now().await;
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    }
}
