//! Stops tokio's clock, so that the timeouts of a test's runtime do not depend on the speed of the machine.

use std::sync::mpsc;

use super::wait::PATIENCE;

/// Waits for `future` while no timer of this runtime fires, unless the future calls `tokio::time::advance`.
///
/// So a call with a short timeout cannot time out, and a call that ends has not waited for a timeout. The runtime must
/// have one thread.
pub(crate) async fn with_frozen_clock<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::pause();
    // A paused clock jumps to the next timer when the runtime is idle, but not while a blocking task runs.
    let (_running, ended) = mpsc::channel::<()>();
    let limit = tokio::task::spawn_blocking(move || ended.recv_timeout(PATIENCE));
    let output = tokio::select! {
        biased;
        _ = limit => panic!("waited {PATIENCE:?} for {what}, with a frozen clock"),
        output = future => output,
    };
    tokio::time::resume();
    output
}
