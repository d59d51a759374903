//! Repeats requests until they have their effect.

use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::super::client::{Client, Error, POLL_INTERVAL};

/// The longest pause between two requests.
const BACKOFF_MAX: Duration = Duration::from_millis(50);
/// Time to delete a probe. It begins only then, so that a wait that has failed leaves no probe either.
const REMOVE_MAX: Duration = Duration::from_secs(4);

/// Repeats `attempt` until it succeeds. At the deadline, it returns the last error.
pub(super) async fn repeat<T>(
    deadline: Instant,
    attempt: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, String> {
    let (mut reason, mut pause) = ("there is no answer".to_owned(), POLL_INTERVAL);
    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => reason = error.to_string(),
            Err(_) => break,
        }
        sleep(pause).await;
        pause = BACKOFF_MAX.min(pause * 2);
    }
    Err(reason)
}

/// Deletes an object if it exists, and waits for its finalizers.
pub(super) async fn remove(path: &str, client: &Client) -> Result<(), String> {
    let is_gone = async || match client.send(Method::DELETE, path, &Value::Null).await {
        // A conflict gives this error too.
        Ok(()) | Err(Error::Outdated) => match client.check(path).await {
            Err(Error::Outdated) => Ok(()),
            found => found.and(Err(Error::Unavailable("it still exists".to_owned()))),
        },
        Err(error) => Err(error),
    };
    let removed = repeat(Instant::now() + REMOVE_MAX, is_gone).await;
    removed.map_err(|error| format!("cannot delete {path}: {error}"))
}
