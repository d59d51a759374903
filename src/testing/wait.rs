//! Waits for conditions.

use std::time::{Duration, Instant};

/// Pause between two checks.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Repeats `check` until it returns a value; `None` if that takes longer than `time_limit`.
pub(super) async fn until<T>(
    time_limit: Duration,
    mut check: impl FnMut() -> Option<T>,
) -> Option<T> {
    let (began, _slow) = (Instant::now(), kvorum_member::os::paused_clock::slow_down());
    loop {
        if let Some(found) = check() {
            return Some(found);
        }
        if began.elapsed() > time_limit {
            return None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
