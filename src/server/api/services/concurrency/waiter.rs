//! A call of Lock or Campaign, from its entry into a queue until it is first or has left.
//!
//! Calls with the same lease share one key. They can overlap on different members, because a client may retry while
//! its first member is partitioned. Two rules keep a lock at one holder:
//!
//! 1. A call succeeds only if its key is the first of the queue, in one linearizable request.
//! 2. A call that fails or is abandoned deletes the key only if nobody has written the key since this call did, and
//!    never if it found the key already first. So a call that shares a key writes it before it succeeds, which makes
//!    the deletes of all other calls miss.
//!
//! etcd has neither rule, and can have two holders. `client::queue` follows the same rules.
//!
//! A task does the work, so that a call that is abandoned during a write still learns what it has to undo. If that
//! write times out, the key can remain: the call cannot tell its own key from one that a retry has created.

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::engine::Engine;
use kvorum_member::error::Error;
use kvorum_member::invariant::Must as _;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::{
    Compare, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::call_lease::CallLease;
use super::failure::Failure;
use super::requests::{
    Queue, created_at, delete_when, deletes, get, modified_at, put, touch, two_results,
    txn_revision, without_value,
};
use super::watcher::Watcher;

/// How long a member without a leader retries the delete of an abandoned key. After that, the key ends with its lease.
const DELETE_RETRY_TIME_MAX: Duration = Duration::from_secs(3600);
/// Backoff before that delete is retried.
const DELETE_RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// A key that is the first of its queue.
#[derive(Debug)]
pub(crate) struct Acquired {
    /// Has a revision at which the key was first.
    pub header: Option<ResponseHeader>,
    pub key: Bytes,
    pub create_revision: i64,
    pub lease: i64,
}

/// The channel to the call. It is closed if the call is abandoned.
type Reply = oneshot::Sender<Result<Acquired, Failure>>;

/// Enters a queue, and waits until the key of `lease` is first. Dropping the future leaves the queue.
///
/// A candidate has a `value`, which also replaces that of an existing key.
pub(crate) async fn acquire(
    engine: Engine,
    queue: Queue,
    lease: i64,
    value: Option<Bytes>,
) -> Result<Acquired, Failure> {
    let (reply, replied) = oneshot::channel();
    task::spawn(async move {
        match CallLease::open(&engine, lease).await {
            Ok(lease) => {
                let key = queue.key(lease.id());
                Waiter { engine, queue, lease, key, own_write: None }.serve(value, reply).await;
            }
            // An error means that the call was abandoned.
            Err(error) => _ = reply.send(Err(error.into())),
        }
    });
    replied.await.map_err(|_| Error::Stopped)?
}

/// The place of a key in its queue, after a call has written it.
enum Place {
    First(Acquired),
    Behind { create_revision: i64 },
}

struct Waiter {
    engine: Engine,
    queue: Queue,
    lease: CallLease,
    key: Bytes,
    /// The `mod_revision` at which this call may delete the key.
    own_write: Option<i64>,
}

impl Waiter {
    async fn serve(mut self, value: Option<Bytes>, mut reply: Reply) {
        let outcome = match self.enter(value, &reply).await {
            Ok(Place::First(acquired)) => Ok(acquired),
            Ok(Place::Behind { create_revision }) => tokio::select! {
                () = reply.closed() => Err(Failure::Abandoned),
                outcome = self.wait(create_revision) => outcome,
            },
            Err(failure) => Err(failure),
        };
        match outcome {
            Ok(acquired) => {
                let is_abandoned = reply.send(Ok(acquired)).is_err();
                if is_abandoned {
                    self.leave().await;
                }
            }
            // The delete would delay the error by another timeout, while the client could try another member.
            Err(Failure::Engine(error)) if may_pass(&error) => {
                let _ = reply.send(Err(error.into()));
                self.leave().await;
            }
            Err(failure) => {
                self.leave().await;
                let _ = reply.send(Err(failure));
            }
        }
    }

    /// Creates the key, or writes it if another call has created it.
    async fn enter(&mut self, value: Option<Bytes>, reply: &Reply) -> Result<Place, Failure> {
        let create = put(&self.key, value.clone().unwrap_or_default(), self.lease.id());
        let is_missing = created_at(&self.key, 0);
        // This request leaves an existing key alone, because it can wait for a leader until long after the client has
        // retried. A write would then let this abandoned call delete the key with which the retry waits.
        let mut entered =
            self.txn(Some(is_missing.clone()), create.clone(), Some(get(&self.key))).await?;
        if !entered.succeeded {
            if reply.is_closed() {
                return Err(Failure::Abandoned);
            }
            let [existing, _] = two_results(&entered)?;
            let existing = existing.must("the comparison has found the key");
            entered = if value.is_some_and(|value| value != existing.value) {
                self.txn(None, create, None).await?
            } else {
                self.txn(Some(is_missing), create, Some(touch(&self.key))).await?
            };
        }
        let [overwritten, first] = two_results(&entered)?;
        let revision = txn_revision(&entered);
        let create_revision = overwritten.as_ref().map_or(revision, |key| key.create_revision);
        let is_first =
            first.must("the queue has this call's key").create_revision == create_revision;
        // A key that was already first may belong to an earlier call that has succeeded.
        if overwritten.is_none() || !is_first {
            self.own_write = Some(revision);
        }
        if is_first {
            Ok(Place::First(self.acquired(entered, create_revision)))
        } else {
            Ok(Place::Behind { create_revision })
        }
    }

    /// Runs a transaction whose branches end with a read of the first key. As in etcd, they have at most two
    /// operations, because `--max-txn-ops` applies to them.
    async fn txn(
        &self,
        when: Option<Compare>,
        then: RequestOp,
        otherwise: Option<RequestOp>,
    ) -> Result<TxnResponse, Error> {
        let first = without_value(self.queue.oldest());
        let txn = TxnRequest {
            compare: Vec::from_iter(when),
            success: vec![then, first.clone()],
            failure: otherwise.into_iter().chain([first]).collect(),
        };
        self.engine.txn(txn).await
    }

    /// Waits until the key is first. Each further round follows a change of the queue.
    async fn wait(&self, mut create_revision: i64) -> Result<Acquired, Failure> {
        loop {
            let previous = without_value(self.queue.youngest(create_revision - 1));
            let read =
                TxnRequest { success: vec![previous, get(&self.key)], ..TxnRequest::default() };
            let read = self.engine.txn(read).await?;
            let [previous, own] = two_results(&read)?;
            let own = own.ok_or(Failure::SessionExpired)?;
            if own.create_revision != create_revision {
                // The key was deleted, and another call has put it at the end of the queue.
                create_revision = own.create_revision;
            } else if let Some(previous) = previous {
                self.wait_for_delete(previous.key, txn_revision(&read) + 1).await?;
            } else if Some(own.mod_revision) == self.own_write {
                return Ok(self.acquired(read, create_revision));
            } else {
                // The call that has written the key last could still delete it.
                let is_same_key = created_at(&self.key, create_revision);
                let written = self.txn(Some(is_same_key), touch(&self.key), None).await?;
                if written.succeeded {
                    return Ok(self.acquired(written, create_revision));
                }
            }
        }
    }

    /// Also returns if `start_revision` is compacted.
    async fn wait_for_delete(&self, key: Bytes, start_revision: i64) -> Result<(), Failure> {
        let mut watch = Watcher::open(&self.engine, deletes(key, start_revision)).await?;
        while let Some(response) = watch.next().await? {
            if !response.events.is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn acquired(&self, response: TxnResponse, create_revision: i64) -> Acquired {
        let key = self.key.clone();
        Acquired { header: response.header, key, create_revision, lease: self.lease.id() }
    }

    /// Removes the key, so that others do not wait for a client that has left.
    async fn leave(&self) {
        match (self.lease, self.own_write) {
            (CallLease::Granted(_), _) => self.lease.revoke_if_granted(&self.engine).await,
            (CallLease::OfClient(_), Some(mod_revision)) => self.delete(mod_revision).await,
            (CallLease::OfClient(_), None) => {}
        }
    }

    /// Retries during an outage, because the client may renew its lease at another member for ever.
    async fn delete(&self, mod_revision: i64) {
        // The client's token may have expired during the wait.
        let engine = self.engine.for_member();
        let deadline = Instant::now() + DELETE_RETRY_TIME_MAX;
        while Instant::now() < deadline {
            let is_unchanged = modified_at(&self.key, mod_revision);
            match engine.txn(delete_when(is_unchanged, self.key.clone())).await {
                Err(error) if may_pass(&error) => sleep(DELETE_RETRY_BACKOFF).await,
                Ok(_) | Err(_) => return,
            }
        }
    }
}

/// Whether a later request to this member can succeed.
fn may_pass(error: &Error) -> bool {
    error.is_temporary() && *error != Error::Stopped
}
