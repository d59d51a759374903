//! The queue of keys behind locks and elections, as in etcd's `clientv3/concurrency`.
//!
//! Each session puts the key `<name>/<lease in hexadecimal>`. The key with the lowest create revision
//! holds the lock. Each other one waits for the deletion of the key before it.
//!
//! A task puts and deletes the key, so that a caller that is dropped at any point leaves none. A key that
//! nobody uses must not have a lease that is renewed, because it would block the queue for ever. So if
//! the task cannot delete its key, it ends the session. `late_put` handles a put whose outcome is unknown.
//!
//! A call of the Lock or Election service can use the session's lease, and so the same key. This file therefore follows
//! the two rules of `api::services::concurrency::waiter`: a waiter succeeds only if its key is first, and a waiter that
//! leaves does not delete a key that another call has written or may hold. `late_put` is the exception: it cannot tell
//! a late key from that of such a call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::mvcc::is_after_missing_jump;
use kvorum_member::os::task;
use kvorum_member::pb::mvccpb::KeyValue;
use tokio::sync::{OwnedMutexGuard, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::data::copy;
use super::kv::{GetPrefix, Put, SortOrder, SortTarget};
use super::session::{Session, Use};
use super::txn::{Compare, OpResponse};
use super::{Client, RETRY_BACKOFF};

/// How often a session tries to take over its own key, which late requests can change meanwhile.
const ADOPTIONS_MAX: usize = 8;

/// The keys with one name.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) client: Client,
    pub(super) prefix: Bytes,
}

impl Queue {
    pub(super) fn new(client: &Client, name: &[u8]) -> Queue {
        Queue { client: client.clone(), prefix: [name, b"/"].concat().into() }
    }

    /// Waits until the session's key is the first one.
    pub(super) async fn acquire(&self, session: &Session, value: Bytes) -> Result<Guard, Error> {
        Error::check_runtime()?;
        let entered = async {
            let turn = session.turn(&self.key(session)).lock_owned().await;
            self.enter(session, value, turn).await
        };
        let place = unless(session.lost(), entered).await?;
        unless(place.lost(), async {
            loop {
                match self.wait_for_previous(&place).await {
                    Ok(true) => return Ok(()),
                    Ok(false) | Err(Error::Compacted) => {}
                    Err(error) if error.is_temporary() => sleep(RETRY_BACKOFF).await,
                    Err(error) => return Err(error),
                }
            }
        })
        .await?;
        place.into_holder()
    }

    /// Like [`Queue::acquire`], but leaves the queue if another key is before the session's.
    pub(super) async fn try_acquire(&self, session: &Session) -> Result<Option<Guard>, Error> {
        let Ok(turn) = session.turn(&self.key(session)).try_lock_owned() else { return Ok(None) };
        let place = unless(session.lost(), self.enter(session, Bytes::new(), turn)).await?;
        match unless(place.lost(), self.previous(&place)).await? {
            Some(_) => place.release().await.map(|()| None),
            None => place.into_holder().map(Some),
        }
    }

    fn key(&self, session: &Session) -> Bytes {
        [&self.prefix, format!("{:x}", session.lease_id()).as_bytes()].concat().into()
    }

    /// Puts the session's key. The guard is not the first in the queue yet.
    async fn enter(
        &self,
        session: &Session,
        value: Bytes,
        turn: OwnedMutexGuard<()>,
    ) -> Result<Guard, Error> {
        let place = Place {
            queue: self.clone(),
            session: session.clone(),
            key: self.key(session),
            is_holder: Arc::default(),
        };
        let (answer, answered) = oneshot::channel();
        let (deleted, is_deleted) = watch::channel(false);
        let task =
            session.runtime.spawn(task::boxed(place.clone().keep(value, answer, deleted, turn)));
        let written = answered.await.map_err(|_| Error::Stopped)??;
        Ok(Guard { place, written, is_deleted, task })
    }

    /// Returns `true` if the guard is the first one, or `false` after the one before it has left.
    async fn wait_for_previous(&self, guard: &Guard) -> Result<bool, Error> {
        let Some((previous, revision)) = self.previous(guard).await? else { return Ok(true) };
        deletion(&self.client, previous.key, revision).await.map(|()| false)
    }

    /// The key before that of the guard, and the revision of this read. After `None`, no other call can delete the
    /// guard's key by leaving.
    async fn previous(&self, guard: &Guard) -> Result<Option<(KeyValue, i64)>, Error> {
        let client = &self.client;
        let earlier = client.get_prefix(&self.prefix).max_create_revision(guard.revision() - 1);
        let last = earlier.sort(SortTarget::Create, SortOrder::Descend).limit(1).keys_only();
        // The guard's own key may have been deleted during the wait.
        let read =
            client.txn().when(guard.is_held()).then(last).then(client.get(guard.key())).await?;
        let mut found = found_keys(read.responses);
        let own = found.pop().ok_or(Error::SessionLost)?;
        if let Some(previous) = found.pop() {
            return Ok(Some((previous, read.revision)));
        }
        if own.mod_revision != guard.written.mod_revision {
            let touch = client.put(guard.key(), "").ignore_value().ignore_lease();
            if !client.txn().when(guard.is_held()).then(touch).await?.succeeded {
                return Err(Error::SessionLost);
            }
        }
        Ok(None)
    }

    /// A read of the first key.
    pub(super) fn first(&self) -> GetPrefix {
        self.client.get_prefix(&self.prefix).sort(SortTarget::Create, SortOrder::Ascend).limit(1)
    }
}

/// The keys that the reads of a transaction have found, in their order.
fn found_keys(responses: Vec<OpResponse>) -> Vec<KeyValue> {
    let mut found = Vec::new();
    for response in responses {
        if let OpResponse::Get(read) = response {
            found.extend(read.kvs);
        }
    }
    found
}

/// A lock that is held, or an election that was won. Dropping it releases it in a task.
///
/// It keeps its [`Session`] alive.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    place: Place,
    written: Written,
    /// Dropping this lets the task delete the key.
    is_deleted: watch::Receiver<bool>,
    task: JoinHandle<Result<(), Error>>,
}

impl Guard {
    /// Makes a waiter whose key is first the holder.
    fn into_holder(self) -> Result<Guard, Error> {
        self.place.is_holder.store(true, Ordering::SeqCst);
        if self.is_lost() { Err(Error::SessionLost) } else { Ok(self) }
    }

    /// Its key: the name, a slash, and the lease's ID in hexadecimal.
    pub fn key(&self) -> &Bytes {
        &self.place.key
    }

    /// The fencing token: the create revision of its key. Each later holder has a higher one. Send it with
    /// writes to another system, which must refuse a lower token than the highest that it has seen.
    pub fn revision(&self) -> i64 {
        self.written.create_revision
    }

    /// A condition for [`Txn::when`](super::Txn::when) that is true only while this guard holds the lock.
    /// It also protects a write of a process that was paused. The result can be stale only in a transaction
    /// whose requests are all serializable reads.
    pub fn is_held(&self) -> Compare {
        self.place.created_at(self.revision())
    }

    /// Whether the lock is [lost](Guard::lost).
    pub fn is_lost(&self) -> bool {
        self.place.session.is_lost() || *self.is_deleted.borrow()
    }

    /// Waits until the lock is lost. Cancel-safe.
    ///
    /// This returns when [`Session::lost`] does, which is before the lease can expire. If somebody else
    /// deletes the key or revokes the lease, it returns when its member has learned of that, which is too
    /// late to exclude the next holder.
    pub async fn lost(&self) {
        let mut is_deleted = self.is_deleted.clone();
        tokio::select! {
            () = self.place.session.lost() => {}
            // An error means that the task's runtime has ended.
            _ = is_deleted.wait_for(|is_deleted| *is_deleted) => {}
        }
    }

    /// Changes the value of its key, which [observers](super::Election::observe) of an election get.
    ///
    /// # Errors
    /// [`Error::SessionLost`], and those of a put.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let client = self.place.client();
        let put = client.put(self.key(), copy(value)).ignore_lease();
        let written = client.txn().when(self.is_held()).then(put).await?;
        if written.succeeded { Ok(()) } else { Err(Error::SessionLost) }
    }

    /// Releases the lock, or resigns, and waits until the cluster has confirmed that.
    ///
    /// # Errors
    /// The cluster did not confirm it within the TTL. The session is then lost, so the key is deleted when
    /// the lease expires.
    pub async fn release(self) -> Result<(), Error> {
        drop(self.is_deleted);
        self.task.await.unwrap_or(Err(Error::Stopped))
    }
}

/// The write with which a waiter has entered its queue.
#[derive(Debug, Clone, Copy)]
struct Written {
    create_revision: i64,
    mod_revision: i64,
    /// The key was already first before the write, so a call of the Lock or Election service may hold it.
    was_first: bool,
}

impl Written {
    fn created(revision: i64) -> Written {
        Written { create_revision: revision, mod_revision: revision, was_first: false }
    }
}

/// A session's key in a queue.
#[derive(Debug, Clone)]
struct Place {
    queue: Queue,
    session: Session,
    key: Bytes,
    /// Whether the caller has got the guard. Shared with the task.
    is_holder: Arc<AtomicBool>,
}

impl Place {
    fn client(&self) -> &Client {
        &self.queue.client
    }

    fn created_at(&self, revision: i64) -> Compare {
        Compare::create_revision(&self.key).equal(revision)
    }

    /// Puts the key and answers with that write. Leaves the queue when `deleted` has no receiver.
    async fn keep(
        self,
        value: Bytes,
        answer: oneshot::Sender<Result<Written, Error>>,
        deleted: watch::Sender<bool>,
        _turn: OwnedMutexGuard<()>,
    ) -> Result<(), Error> {
        let put = self.put(value).await;
        // An error means that the caller was dropped.
        let _ = answer.send(put.clone());
        let written = put?;
        tokio::select! {
            biased;
            () = deleted.closed() => self.leave(written).await,
            () = self.deleted(written.create_revision) => {
                deleted.send_replace(true);
                Ok(())
            }
        }
    }

    async fn leave(&self, written: Written) -> Result<(), Error> {
        if self.is_holder.load(Ordering::SeqCst) {
            self.delete_if(self.created_at(written.create_revision), written.mod_revision).await
        } else if written.was_first {
            // If the key is from a late put of this session, `late_put` deletes it.
            Ok(())
        } else {
            let is_unchanged = Compare::mod_revision(&self.key).equal(written.mod_revision);
            self.delete_if(is_unchanged, written.mod_revision).await
        }
    }

    async fn put(&self, value: Bytes) -> Result<Written, Error> {
        let put = self.client().put(&self.key, value).lease(self.session.lease_id());
        let created = match self.session.usage {
            Use::Once => self.put_if_missing(put).await,
            Use::Repeated => self.put_or_resolve(put).await,
        };
        let is_lost = match &created {
            Err(Error::LeaseNotFound) => true,
            // The put may still happen. The revocation of the lease then removes its key.
            Err(error) => error.is_ambiguous() && self.session.usage == Use::Once,
            Ok(_) => false,
        };
        if is_lost {
            self.session.end();
            // A new session would not help against a full quota.
            if !matches!(created, Err(Error::NoSpaceAmbiguous)) {
                return Err(Error::SessionLost);
            }
        }
        created
    }

    /// Puts the key. If the outcome is unknown, a second attempt finds out whether the key exists.
    async fn put_or_resolve(&self, put: Put) -> Result<Written, Error> {
        match self.create_or_adopt(&put).await {
            Err(error) if error.is_ambiguous() => {
                self.session.expect_late_put(self.client(), &self.key);
                self.create_or_adopt(&put).await
            }
            created => created,
        }
    }

    /// The key can exist already: from an attempt with an unknown outcome, or from the Lock service. Each write has a
    /// condition, so a late one can create the key again, but cannot change the key of a guard.
    async fn create_or_adopt(&self, put: &Put) -> Result<Written, Error> {
        for _ in 0..ADOPTIONS_MAX {
            let create = self.client().txn().when(self.created_at(0)).then(put.clone());
            let mut done = create.otherwise(self.client().get(&self.key)).await?;
            let Some(OpResponse::Get(mut found)) = done.responses.pop() else {
                return Ok(Written::created(done.revision));
            };
            let existing = found.kvs.pop().ok_or(Error::Corrupt)?;
            // The write also makes a late delete of `late_put` miss the key.
            let is_unchanged = Compare::mod_revision(&self.key).equal(existing.mod_revision);
            let adopt = self.client().txn().when(is_unchanged).then(put.clone());
            let adopted = adopt.then(self.queue.first().keys_only()).await?;
            if adopted.succeeded {
                let first = found_keys(adopted.responses).pop().ok_or(Error::Corrupt)?;
                return Ok(Written {
                    create_revision: existing.create_revision,
                    mod_revision: adopted.revision,
                    was_first: first.create_revision == existing.create_revision,
                });
            }
        }
        Err(Error::TooManyConflicts)
    }

    /// This request can be repeated after a failure of its server, because it creates the key only once.
    async fn put_if_missing(&self, put: Put) -> Result<Written, Error> {
        let txn = self.client().txn().when(self.created_at(0)).then(put);
        let done = txn.otherwise(self.client().get(&self.key)).run_idempotent().await?;
        if done.succeeded {
            return Ok(Written::created(done.revision));
        }
        let existing = found_keys(done.responses).pop().ok_or(Error::Corrupt)?;
        Ok(Written::created(existing.create_revision))
    }

    /// Waits until somebody else has deleted the key.
    async fn deleted(&self, created: i64) {
        let mut seen = created;
        while deletion(self.client(), self.key.clone(), seen).await.is_err() {
            sleep(RETRY_BACKOFF).await;
            let read = self.client().txn().when(self.created_at(created));
            let get = self.client().get(&self.key);
            match read.then(get.clone()).otherwise(get).await {
                Ok(read) if read.succeeded => seen = read.revision,
                Ok(read) => return self.end_session_if_renumbered(created, read.responses),
                // The guard knows that it is lost.
                Err(_) if self.session.is_lost() => std::future::pending().await,
                Err(_) => {}
            }
        }
    }

    /// `--force-new-cluster` gives the last writes new revisions. No condition of this task then finds its key, which
    /// would block the queue for as long as the session lives. `written` is a revision of the key, and `found` the
    /// result of a later read.
    fn end_session_if_renumbered(&self, written: i64, found: Vec<OpResponse>) {
        if found_keys(found).iter().any(|key| is_after_missing_jump(key.mod_revision, written)) {
            self.session.end();
        }
    }

    async fn delete_if(&self, condition: Compare, written: i64) -> Result<(), Error> {
        let delete = self.client().txn().when(condition).then(self.client().delete(&self.key));
        let delete = delete.otherwise(self.client().get(&self.key));
        let attempts = async {
            loop {
                match delete.clone().await {
                    Err(error) if error.is_temporary() && !self.session.is_lost() => {
                        sleep(RETRY_BACKOFF).await;
                    }
                    done => return done,
                }
            }
        };
        let done = timeout(self.session.ttl(), attempts).await.unwrap_or(Err(Error::Timeout));
        let done = done.inspect_err(|_| self.session.end())?;
        self.end_session_if_renumbered(written, done.responses);
        Ok(())
    }
}

/// Waits for a deletion of the key after this revision.
async fn deletion(client: &Client, key: Bytes, revision: i64) -> Result<(), Error> {
    client.watch(key).start_revision(revision + 1).no_put().await?.recv().await.map(drop)
}

/// Waits for `work`, and fails if `lost` comes first.
async fn unless<T>(
    lost: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::select! {
        biased;
        () = lost => Err(Error::SessionLost),
        done = work => done,
    }
}
