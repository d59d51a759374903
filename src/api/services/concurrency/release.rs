//! The delete of Unlock and Resign.
//!
//! A partitioned member can deliver that delete long after its client has given up and taken the lock again with the
//! same lease. So the delete is conditional on the `mod_revision` that the member knew when the call arrived. A later
//! call that succeeds has written the key, and the late delete then misses. It also misses if the member was behind,
//! so it is repeated, but only while its client waits.

use bytes::Bytes;

use super::failure::Failure;
use super::requests::{created_at, delete_when, first_kv, get, modified_at, results};
use crate::api::services::call::Disconnect;
use crate::engine::Engine;
use crate::error::Error;
use crate::os::task;
use crate::pb::etcdserverpb::{DeleteRangeRequest, RangeRequest, ResponseHeader};
use crate::pb::mvccpb::KeyValue;

/// Maximum retries of the conditional delete. If other calls keep writing the key, the last attempt ignores its
/// `mod_revision`.
const MISSES_MAX: usize = 8;

/// Deletes `key`. With a `create_revision`, a key that was created at another revision stays.
pub(crate) async fn release(
    engine: Engine,
    key: Bytes,
    create_revision: Option<i64>,
    disconnect: Disconnect,
) -> Result<Option<ResponseHeader>, Failure> {
    let release = Release { engine, key, create_revision };
    // The first attempt runs in a task, because a client may close its connection without waiting for the response.
    let first = task::spawn(release.clone().attempt());
    disconnect.ends_call();
    let mut attempt = first.await.map_err(|_| Error::Stopped)??;
    let mut misses = 0;
    loop {
        match attempt {
            Attempt::Done(header) => return Ok(header),
            Attempt::Missed if misses == MISSES_MAX => return release.delete_any_version().await,
            Attempt::Missed => misses += 1,
        }
        attempt = release.clone().attempt().await?;
    }
}

enum Attempt {
    Done(Option<ResponseHeader>),
    /// The key has another `mod_revision` than this member knew.
    Missed,
}

#[derive(Clone)]
struct Release {
    engine: Engine,
    key: Bytes,
    create_revision: Option<i64>,
}

impl Release {
    async fn attempt(self) -> Result<Attempt, Failure> {
        let Ok(known) = self.read_locally().await else {
            // The client may have the permission to delete the key, but not to read it. Otherwise the delete returns
            // the error that etcd returns.
            return self.delete_any_version().await.map(Attempt::Done);
        };
        let mod_revision = known.as_ref().map_or(0, |known| known.mod_revision);
        let mut txn = delete_when(modified_at(&self.key, mod_revision), self.key.clone());
        if let Some(create_revision) = self.create_revision {
            txn.compare.push(created_at(&self.key, create_revision));
        }
        txn.failure.push(get(&self.key));
        let response = self.engine.txn(txn).await?;
        match results(&response)?.pop().flatten() {
            Some(found) if self.is_meant(&found) => Ok(Attempt::Missed),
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
