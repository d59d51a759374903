//! Removes a session's key from a queue if a put that has timed out creates it later.
//!
//! Such a put can be applied at any time, also after the lock was released. Nobody would use or delete its key, and
//! the session's renewals would keep it, so it would block the queue.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::txn::Compare;
use super::{Client, RETRY_BACKOFF};

/// Time between two looks at whether the session still uses the key. A wait for the turn itself would make a
/// `try_lock` fail that directly follows a release.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Deletes the key whenever it exists while no task of the session has its `turn`. Returns the error that keeps it
/// from doing so.
pub(super) async fn remove_orphans(client: Client, key: Bytes, turn: Arc<Mutex<()>>) -> Error {
    loop {
        let Err(error) = follow(&client, &key, &turn).await;
        let may_pass = error == Error::Compacted || error.is_temporary() || error.is_ambiguous();
        if !may_pass {
            return error;
        }
        sleep(RETRY_BACKOFF).await;
    }
}

async fn follow(client: &Client, key: &Bytes, turn: &Mutex<()>) -> Result<Infallible, Error> {
    loop {
        // Only waits. The turn stays free during the read and the watch.
        while turn.try_lock().is_err() {
            sleep(TURN_POLL_INTERVAL).await;
        }
        let mut read = client.get_range(key, [key.as_ref(), b"\0"].concat()).keys_only().await?;
        let Some(found) = read.kvs.pop() else {
            client.watch(key).start_revision(read.revision + 1).no_delete().await?.recv().await?;
            continue;
        };
        // A new lock takes the key over, and deletes it at its release.
        let Ok(_turn) = turn.try_lock() else { continue };
        // This delete can be late too. A later lock writes the key, so that the condition fails.
        let is_unchanged = Compare::mod_revision(key).equal(found.mod_revision);
        client.txn().when(is_unchanged).then(client.delete(key)).await?;
    }
}
