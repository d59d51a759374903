//! Stops tokio's clock, so that the timeouts of a test's runtime do not depend on the speed of the machine.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use test_support::wait::WAIT_TIMEOUT;
use tokio::task::JoinHandle;

/// Waits for `future` while no timer of this runtime fires, unless the future calls `tokio::time::advance`.
///
/// So a call with a short timeout cannot time out, and a call that ends has not waited for a timeout. The runtime must
/// have one thread.
pub async fn with_frozen_clock<F: Future>(what: &str, future: F) -> F::Output {
    let (_running, limit) = freeze();
    let output = tokio::select! {
        biased;
        _ = limit => panic!("waited {WAIT_TIMEOUT:?} for {what}, with a frozen clock"),
        output = future => output,
    };
    tokio::time::resume();
    output
}

/// Until this is dropped, only [`FrozenClock::advance`] ends a timer. The runtime must have one thread.
pub struct FrozenClock {
    frozen_at: Instant,
    /// Dropping this ends the blocking task.
    _running_task: mpsc::Sender<()>,
}

impl FrozenClock {
    pub fn new() -> FrozenClock {
        let frozen_at = Instant::now();
        let (sender, limit) = freeze();
        tokio::spawn(async {
            // A test that waits in vain must still reach its timeout.
            if matches!(limit.await, Ok(Err(RecvTimeoutError::Timeout))) {
                tokio::time::advance(WAIT_TIMEOUT).await;
            }
        });
        FrozenClock { frozen_at, _running_task: sender }
    }

    /// Ends the timers that are due within this time.
    pub async fn advance(&self, time: Duration) {
        // tokio rounds each deadline up to the next millisecond.
        tokio::time::advance(time + Duration::from_millis(1)).await;
    }
}

impl Drop for FrozenClock {
    fn drop(&mut self) {
        tokio::time::resume();
        // After the limit of the blocking task, the test may have passed because of a timer that it has not ended.
        if !std::thread::panicking() {
            assert!(
                self.frozen_at.elapsed() < WAIT_TIMEOUT,
                "waited {WAIT_TIMEOUT:?} with a frozen clock"
            );
        }
    }
}

/// Pauses the clock, and keeps it still until the returned task ends: with the sender, or after [`WAIT_TIMEOUT`].
fn freeze() -> (mpsc::Sender<()>, JoinHandle<Result<(), RecvTimeoutError>>) {
    tokio::time::pause();
    // A paused clock jumps to the next timer when the runtime is idle, but not while a blocking task runs.
    let (sender, receiver) = mpsc::channel();
    (sender, tokio::task::spawn_blocking(move || receiver.recv_timeout(WAIT_TIMEOUT)))
}
