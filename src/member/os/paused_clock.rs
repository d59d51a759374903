//! Lets a test pause tokio's clock.
//!
//! A runtime whose clock is paused moves it to the next timer as soon as no task can run. It does not
//! know that a thread of a member is working on a request, so the request would time out at once. But it
//! waits for blocking tasks.

use std::cell::Cell;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::task;

/// The clock stands still for so long, and then catches up. Most requests take less, and so do not move it.
const STEP: Duration = Duration::from_millis(50);

thread_local! {
    /// The paused time that a request saw last, and the real time until which it stays. Requests share this, so
    /// that a series of short ones does not stop the clock for ever. A paused runtime has one thread.
    static STANDS: Cell<Option<(tokio::time::Instant, Instant)>> = const { Cell::new(None) };
}

/// How much longer the clock stands still.
fn rest_of_step() -> Duration {
    let (paused, real) = (tokio::time::Instant::now(), Instant::now());
    let same = STANDS.get().filter(|(seen, _)| *seen == paused);
    let (_, until) = same.unwrap_or((paused, real + STEP));
    STANDS.set(Some((paused, until)));
    until.saturating_duration_since(real)
}

/// Until the result is dropped, a paused clock runs no faster than the real one. Hold it while you wait for a
/// thread or another runtime.
#[must_use = "the clock jumps again when this is dropped"]
pub fn slow_down() -> Option<JoinSet<()>> {
    let (before, now) = (Instant::now(), tokio::time::Instant::now().into_std());
    // The simulation and the unit tests pause the clock to reach timeouts.
    if cfg!(test) || (before..=Instant::now()).contains(&now) {
        return None;
    }
    let mut steps = JoinSet::new();
    steps.spawn(task::boxed(async {
        loop {
            let rest = rest_of_step();
            if !rest.is_zero() {
                // The blocking task ends when this one is aborted.
                let (_waits, waiting) = mpsc::channel::<()>();
                let _ = task::spawn_blocking(move || waiting.recv_timeout(rest)).await;
            }
            tokio::time::sleep(STEP).await;
        }
    }));
    Some(steps)
}
