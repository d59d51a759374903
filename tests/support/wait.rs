//! Waiting for something, with a limit after which the test fails.

use std::future::Future;
use std::time::{Duration, Instant};

/// How long anything may take. Far more than it takes, also on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest pause between two checks of a condition.
pub const POLL: Duration = Duration::from_millis(5);
/// The longest one.
const POLL_MAX: Duration = Duration::from_millis(50);

/// The pause before the next check. It grows to a tenth of the wait so far, because most checks are requests, which
/// take processor time from the servers that the test waits for.
pub fn pause_since(began: Instant) -> Duration {
    (began.elapsed() / 10).clamp(POLL, POLL_MAX)
}

/// Waits for `future`.
pub async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(WAIT_TIMEOUT, future).await {
        Ok(output) => output,
        Err(_) => panic!("waited {WAIT_TIMEOUT:?} for {what}"),
    }
}

/// Waits until `condition` returns a value.
pub async fn until<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let began = Instant::now();
    soon(what, async {
        loop {
            if let Some(value) = condition().await {
                return value;
            }
            tokio::time::sleep(pause_since(began)).await;
        }
    })
    .await
}

/// Like [`until`], for tests without a runtime.
#[track_caller]
pub fn until_blocking<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "waited {WAIT_TIMEOUT:?} for {what}");
        std::thread::sleep(pause_since(began));
    }
}
