//! Removes a session's key from a queue if a put that has timed out creates it later.
//!
//! Such a put can be applied at any time, also after the lock was released. Nobody would use or delete its key, and
//! the session's renewals would keep it, so it would block the queue.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::txn::Compare;
use super::{Client, RETRY_PAUSE};
use crate::error::Error;

/// Time between two looks at whether the session still uses the key. A wait for the turn itself would make a
/// `try_lock` fail that directly follows a release.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Deletes the key whenever it exists while no task of the session has its `turn`. Returns the error that keeps it
/// from doing so.
pub(super) async fn remove_orphans(client: Client, key: Bytes, turn: Arc<Mutex<()>>) -> Error {
    loop {
        let Err(error) = follow(&client, &key, &turn).await;
        if error != Error::Compacted && !error.is_temporary() {
            return error;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn follow(client: &Client, key: &Bytes, turn: &Mutex<()>) -> Result<Infallible, Error> {
    loop {
        while turn.try_lock().is_err() {
            sleep(TURN_POLL_INTERVAL).await;
        }
        let mut read = client.get_range(key, [key.as_ref(), b"\0"].concat()).keys_only().await?;
        let Some(found) = read.kvs.pop() else {
            client.watch(key).start_revision(read.revision + 1).no_delete().await?.recv().await?;
            continue;
        };
        // Otherwise a new lock has taken the key over, and deletes it at its release.
        if let Ok(_turn) = turn.try_lock() {
            // This delete can be late too. It must not hit the key of a later lock.
            let is_same = Compare::mod_revision(key).equal(found.mod_revision);
            client.txn().when(is_same).then(client.delete(key)).await?;
        }
    }
}
