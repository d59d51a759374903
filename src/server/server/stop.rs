//! Stops a server: on request, when it is dropped, or after a fatal error.
//!
//! ```text
//! signal ──▶ listeners and streams end ──▶ raft ──▶ log (synced), apply ──▶ checkpoint ──▶ spans sent
//! ```
//!
//! Each stage stops after the stage before it, so that no work in its queue is lost. A panic in a
//! thread is a fatal error.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle as ThreadHandle;

use kvorum_member::error::Error;
use kvorum_member::os::task;
use kvorum_member::runtime::fatal::FatalCell;
use kvorum_member::runtime::mailbox::Mailbox;
use kvorum_member::runtime::messages::{CheckpointTask, RaftInput};
use kvorum_member::runtime::shared::MemberHandles;
use kvorum_member::runtime::waiters::Waiters;
use kvorum_member::runtime::watch_hub::HubHandle;
use kvorum_member::trace::Export;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::StartError;

/// Stops all tasks and threads.
pub(super) struct Stop {
    pub(super) signal: watch::Sender<bool>,
    pub(super) hub: HubHandle,
    pub(super) tasks: Vec<JoinHandle<()>>,
    pub(super) threads: Option<Threads>,
    /// Sends the spans, if distributed tracing is enabled.
    pub(super) export: Option<Export>,
}

impl Stop {
    /// Completes when the stop begins.
    pub(super) fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stopped = self.signal.subscribe();
        async move {
            // An error means that the sender was dropped, which also means stop.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        }
    }

    /// Refuses new work and ends all streams.
    pub(super) fn begin(&self) {
        self.signal.send_replace(true);
        self.hub.close();
    }

    /// Stops all tasks and threads, and waits until they have ended.
    pub(super) async fn finish(self) {
        self.finish_with(CheckpointTask::Stop).await;
    }

    /// Like [`Stop::finish`]. `last` ends the checkpoint thread.
    pub(super) async fn finish_with(mut self, last: CheckpointTask) {
        self.begin();
        if let Some(threads) = self.take_threads() {
            // Joining threads blocks. Ignore their panics here; `PanicGuard` reports them.
            let _ = task::spawn_blocking(move || threads.join(last)).await;
        }
        if let Some(export) = self.export.take() {
            export.finish().await;
        }
    }

    /// Like [`Stop::finish`], but blocks the calling thread, and needs no runtime.
    pub(super) fn finish_blocking(mut self) {
        self.begin();
        if let Some(threads) = self.take_threads() {
            threads.join(CheckpointTask::Stop);
        }
    }

    /// Returns the threads, or `None` if they were already taken. Aborts the tasks.
    fn take_threads(&mut self) -> Option<Threads> {
        for task in self.tasks.drain(..) {
            task.abort();
        }
        self.threads.take()
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.begin();
        if let Some(threads) = self.take_threads() {
            threads.tell();
        }
    }
}

/// The threads and the channels that tell them to stop.
pub(super) struct Threads {
    pub(super) raft: Mailbox<RaftInput>,
    pub(super) checkpoint: mpsc::Sender<CheckpointTask>,
    pub(super) waiters: Arc<Waiters>,
    /// The raft, log and apply threads. The raft thread stops the other two.
    pub(super) front: [ThreadHandle<()>; 3],
    pub(super) checkpointer: ThreadHandle<()>,
    /// Ends after the `front` threads, with a last check. `None` if the data is in memory.
    pub(super) file_watch: Option<ThreadHandle<()>>,
    /// Tells that thread that nobody waits for it.
    pub(super) is_dropped: Arc<AtomicBool>,
}

impl Threads {
    /// Tells the threads to stop. An error means that a thread has already ended.
    fn tell(&self) {
        self.is_dropped.store(true, Ordering::Release);
        let _ = self.raft.send(RaftInput::Stop);
        let _ = self.checkpoint.send(CheckpointTask::Stop);
    }

    /// Stops the threads and waits for them. Afterwards all acknowledged writes are on disk.
    /// Blocks.
    fn join(self, last: CheckpointTask) {
        let _ = self.raft.send(RaftInput::Stop);
        for thread in self.front {
            // An error means that the thread panicked, so it has ended too.
            let _ = thread.join();
        }
        self.waiters.fail_all(&Error::Stopped);
        // While the checkpoint is open, no other member can start on these files.
        let _ = self.file_watch.map(ThreadHandle::join);
        let _ = self.checkpoint.send(last);
        let _ = self.checkpointer.join();
    }
}

/// After a fatal error, fails all waiting requests and refuses new ones.
pub(super) async fn end_on_fatal(
    shared: MemberHandles,
    hub: HubHandle,
    raft: Mailbox<RaftInput>,
    stop: watch::Sender<bool>,
) {
    let mut stopped = stop.subscribe();
    tokio::select! {
        _ = shared.fatal.wait() => {
            hub.close();
            // This stops the remaining threads and rejects all pending requests.
            let _ = raft.send(RaftInput::Stop);
            shared.waiters.fail_all(&Error::Stopped);
            stop.send_replace(true);
        }
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Starts a thread. A panic in it stops the server like any other fatal error.
pub(super) fn spawn(
    name: &'static str,
    fatal: &FatalCell,
    run: impl FnOnce() + Send + 'static,
) -> Result<ThreadHandle<()>, StartError> {
    let guard = PanicGuard { thread: name, fatal: fatal.clone() };
    let run = move || {
        let guard = guard;
        let _ = guard.fatal.guard(name, run);
    };
    std::thread::Builder::new()
        .name(format!("kvorum-{name}"))
        .spawn(run)
        .map_err(StartError::Thread)
}

/// Starts a task that can reach an invariant outside of [`MemberHandles::read`]. A violation stops the server.
pub(super) fn spawn_task(
    name: &'static str,
    fatal: &FatalCell,
    run: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let fatal = fatal.clone();
    task::spawn(async move { _ = fatal.guard_future(name, run).await })
}

struct PanicGuard {
    thread: &'static str,
    fatal: FatalCell,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fatal.raise(
                self.thread,
                "the thread panicked; please report the panic message from the log",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvorum_member::pb::etcdserverpb::RangeRequest;
    use tokio::time::timeout;

    use super::super::first_start::PeerListeners;
    use super::super::start;
    use super::*;
    use crate::config::Config;

    /// Time limit for steps that hang. It is far longer than a shutdown takes.
    const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn a_thread_that_panics_is_a_fatal_error_and_one_that_ends_is_not() {
        let fatal = FatalCell::default();
        spawn("calm", &fatal, || {}).unwrap().join().unwrap();
        assert!(fatal.get().is_none());
        spawn("test", &fatal, || panic!("on purpose")).unwrap().join().unwrap_err();
        let fatal = fatal.get().unwrap().to_string();
        assert!(fatal.starts_with("test: ") && fatal.contains("panicked"), "{fatal}");
    }

    #[test]
    fn a_panic_of_the_raft_thread_is_reported_and_does_not_keep_a_server_from_stopping() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (fatal, answer, finished) = runtime.block_on(async {
            let config = Config::in_memory();
            let mut peers = PeerListeners::new(&config);
            let member =
                start::member(&config, &mut peers, None, Default::default()).await.unwrap();
            member.ready(&config, Default::default()).await.unwrap();
            // This index was never committed.
            let too_far = RaftInput::Applied(u64::MAX);
            member.stop.threads.as_ref().unwrap().raft.send(too_far).unwrap();
            let fatal = timeout(WAIT_TIMEOUT, member.fatal.wait()).await;
            let answer =
                member.engine.range(RangeRequest { key: "key".into(), ..Default::default() });
            let answer = timeout(WAIT_TIMEOUT, answer).await;
            (fatal, answer, timeout(WAIT_TIMEOUT, member.stop.finish()).await)
        });
        // Dropping the runtime would wait for threads that hang.
        runtime.shutdown_background();
        let fatal = fatal.unwrap().to_string();
        assert!(fatal.starts_with("raft: an invariant is violated"), "{fatal}");
        assert_eq!(answer.unwrap().unwrap_err(), Error::Stopped, "nobody leads any more");
        assert!(finished.is_ok(), "a thread did not end");
    }
}
