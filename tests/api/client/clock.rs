//! Stops the clock of the test's runtime, on which the timers of the client run.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::common::wait::PATIENCE;

/// Until this is dropped, only [`StoppedClock::advance`] ends a timer.
pub(super) struct StoppedClock {
    stopped_at: Instant,
    /// Dropping this ends the blocking task.
    _running_task: mpsc::Sender<()>,
}

impl StoppedClock {
    pub(super) fn new() -> StoppedClock {
        let stopped_at = Instant::now();
        tokio::time::pause();
        // A paused clock jumps to the next timer when the runtime is idle, unless a blocking task runs.
        let (sender, receiver) = mpsc::channel();
        let blocking = tokio::task::spawn_blocking(move || receiver.recv_timeout(PATIENCE));
        tokio::spawn(async {
            // A test that waits in vain must still reach its timeout.
            if matches!(blocking.await, Ok(Err(RecvTimeoutError::Timeout))) {
                tokio::time::advance(PATIENCE).await;
            }
        });
        StoppedClock { stopped_at, _running_task: sender }
    }

    /// Ends the timers that are due within this time.
    pub(super) async fn advance(&self, time: Duration) {
        // tokio rounds each deadline up to the next millisecond.
        tokio::time::advance(time + Duration::from_millis(1)).await;
    }
}

impl Drop for StoppedClock {
    fn drop(&mut self) {
        tokio::time::resume();
        // After the limit of the blocking task, the test may have passed because of a timer that it has not ended.
        if !std::thread::panicking() {
            assert!(
                self.stopped_at.elapsed() < PATIENCE,
                "waited {PATIENCE:?} with a stopped clock"
            );
        }
    }
}
