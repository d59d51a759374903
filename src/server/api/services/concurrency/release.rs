//! The delete of Unlock and Resign.
//!
//! A partitioned member can deliver that delete long after its client has given up and taken the lock again with the
//! same lease, and it need not have noticed that the client is gone. So the delete is conditional on the `mod_revision`
//! that the member knew when the call arrived. A later call that succeeds has written the key, and the late delete then
//! misses.
//!
//! It also misses if the member was behind. The member cannot tell these cases apart, except by time: it deletes the
//! version that it has found only if that was written before the client can have given up. Otherwise the call fails.

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::engine::Engine;
use kvorum_member::error::Error;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::{DeleteRangeRequest, RangeRequest, ResponseHeader};
use kvorum_member::pb::mvccpb::KeyValue;
use tokio::time::Instant;

use super::failure::Failure;
use super::requests::{created_at, delete_when, first_kv, get, modified_at, results};
use crate::api::services::call::Disconnect;

/// A delete that has missed is retried only within this time after the arrival of its call.
const RETRY_WINDOW_MIN: Duration = Duration::from_millis(500);
/// The same for a slow network, in heartbeat intervals. A delete takes about two round trips.
const RETRY_WINDOW_HEARTBEATS: u32 = 5;

/// Deletes `key`. With a `create_revision`, a key that was created at another revision stays.
pub(crate) async fn release(
    engine: Engine,
    key: Bytes,
    create_revision: Option<i64>,
    disconnect: Disconnect,
) -> Result<Option<ResponseHeader>, Failure> {
    let window = RETRY_WINDOW_MIN.max(engine.limits().heartbeat * RETRY_WINDOW_HEARTBEATS);
    let retry_deadline = Instant::now() + window;
    let release = Release { engine, key, create_revision };
    // The first attempt runs in a task, because a client may close its connection without waiting for the response.
    let first = task::spawn(release.clone().delete_known_version());
    disconnect.ends_call();
    let mut attempt = first.await.map_err(|_| Error::Stopped)??;
    loop {
        attempt = match attempt {
            Attempt::Done(header) => return Ok(header),
            Attempt::Missed { mod_revision } if Instant::now() < retry_deadline => {
                release.delete_version(mod_revision).await?
            }
            Attempt::Missed { .. } => return Err(Failure::LateRelease),
        };
    }
}

enum Attempt {
    Done(Option<ResponseHeader>),
    /// The key has this `mod_revision`, instead of the expected one.
    Missed {
        mod_revision: i64,
    },
}

#[derive(Clone)]
struct Release {
    engine: Engine,
    key: Bytes,
    create_revision: Option<i64>,
}

impl Release {
    async fn delete_known_version(self) -> Result<Attempt, Failure> {
        let Ok(known) = self.read_locally().await else {
            // The client may have the permission to delete the key, but not to read it. Otherwise the delete returns
            // the error that etcd returns.
            return self.delete_any_version().await.map(Attempt::Done);
        };
        self.delete_version(known.map_or(0, |known| known.mod_revision)).await
    }

    async fn delete_version(&self, mod_revision: i64) -> Result<Attempt, Failure> {
        let mut txn = delete_when(modified_at(&self.key, mod_revision), self.key.clone());
        if let Some(create_revision) = self.create_revision {
            txn.compare.push(created_at(&self.key, create_revision));
        }
        txn.failure.push(get(&self.key));
        let response = self.engine.txn(txn).await?;
        match results(&response)?.pop().flatten() {
            Some(found) if self.is_meant(&found) => {
                Ok(Attempt::Missed { mod_revision: found.mod_revision })
            }
            Some(_) | None => Ok(Attempt::Done(response.header)),
        }
    }

    fn is_meant(&self, found: &KeyValue) -> bool {
        self.create_revision.is_none_or(|revision| revision == found.create_revision)
    }

    async fn read_locally(&self) -> Result<Option<KeyValue>, Failure> {
        let key = self.key.clone();
        let request =
            RangeRequest { key, serializable: true, keys_only: true, ..RangeRequest::default() };
        first_kv(&self.engine.range(request).await?)
    }

    async fn delete_any_version(&self) -> Result<Option<ResponseHeader>, Failure> {
        let key = self.key.clone();
        match self.create_revision {
            Some(revision) => {
                let txn = delete_when(created_at(&self.key, revision), key);
                Ok(self.engine.txn(txn).await?.header)
            }
            None => {
                let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                Ok(self.engine.delete_range(delete).await?.header)
            }
        }
    }
}
