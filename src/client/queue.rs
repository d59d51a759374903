//! The queue of keys behind locks and elections, as in etcd's `clientv3/concurrency`.
//!
//! Each session puts the key `<name>/<lease in hexadecimal>`. The key with the lowest create revision
//! holds the lock. Each other one waits for the deletion of the key before it.
//!
//! A task puts and deletes the key, so that a caller that is dropped at any point leaves none. A key that
//! nobody uses must not have a lease that is renewed, because it would block the queue for ever. So if
//! the task cannot delete its key, it ends the session. `late_put` handles a put whose outcome is unknown.

use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::data::copy;
use super::kv::{Put, SortOrder, SortTarget};
use super::session::{Session, Use};
use super::txn::{Compare, OpResponse};
use super::{Client, RETRY_PAUSE};
use crate::error::Error;
use crate::os::task;
use crate::pb::mvccpb::KeyValue;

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
                    Err(error) if error.is_temporary() => sleep(RETRY_PAUSE).await,
                    Err(error) => return Err(error),
                }
            }
        })
        .await?;
        if place.is_lost() { Err(Error::SessionLost) } else { Ok(place) }
    }

    /// Like [`Queue::acquire`], but leaves the queue if another key is before the session's.
    pub(super) async fn try_acquire(&self, session: &Session) -> Result<Option<Guard>, Error> {
        let Ok(turn) = session.turn(&self.key(session)).try_lock_owned() else { return Ok(None) };
        let place = unless(session.lost(), self.enter(session, Bytes::new(), turn)).await?;
        match unless(place.lost(), self.previous(&place)).await? {
            Some(_) => place.release().await.map(|()| None),
            None if place.is_lost() => Err(Error::SessionLost),
            None => Ok(Some(place)),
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
        let place =
            Place { client: self.client.clone(), session: session.clone(), key: self.key(session) };
        let (answer, answered) = oneshot::channel();
        let (deleted, is_deleted) = watch::channel(false);
        let task =
            session.runtime.spawn(task::boxed(place.clone().keep(value, answer, deleted, turn)));
        let revision = answered.await.map_err(|_| Error::Stopped)??;
        Ok(Guard { place, revision, is_deleted, task })
    }

    /// Returns `true` if the guard is the first one, or `false` after the one before it has left.
    async fn wait_for_previous(&self, guard: &Guard) -> Result<bool, Error> {
        let Some((previous, revision)) = self.previous(guard).await? else { return Ok(true) };
        deletion(&self.client, previous.key, revision).await.map(|()| false)
    }

    /// The key before that of the guard, and the revision of this read.
    async fn previous(&self, guard: &Guard) -> Result<Option<(KeyValue, i64)>, Error> {
        let earlier = self.client.get_prefix(&self.prefix).max_create_revision(guard.revision - 1);
        let last = earlier.sort(SortTarget::Create, SortOrder::Descend).limit(1).keys_only();
        // The guard's own key may have been deleted during the wait.
        let mut read = self.client.txn().when(guard.is_held()).then(last).await?;
        match read.responses.pop() {
            Some(OpResponse::Get(mut found)) => Ok(found.kvs.pop().map(|kv| (kv, read.revision))),
            _ => Err(Error::SessionLost),
        }
    }
}

/// A lock that is held, or an election that was won. Dropping it releases it in a task.
///
/// It keeps its [`Session`] alive.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    place: Place,
    revision: i64,
    /// Dropping this lets the task delete the key.
    is_deleted: watch::Receiver<bool>,
    task: JoinHandle<Result<(), Error>>,
}

impl Guard {
    /// Its key: the name, a slash, and the lease's ID in hexadecimal.
    pub fn key(&self) -> &Bytes {
        &self.place.key
    }

    /// The fencing token: the create revision of its key. Each later holder has a higher one. Send it with
    /// writes to another system, which must refuse a lower token than the highest that it has seen.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// A condition for [`Txn::when`](super::Txn::when) that is true only while this guard holds the lock.
    /// It also protects a write of a process that was paused. The transaction needs a write or a linearizable
    /// read: as in etcd, one without them uses the member's own state, which can be stale.
    pub fn is_held(&self) -> Compare {
        self.place.created_at(self.revision)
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
        let client = &self.place.client;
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

/// A session's key in a queue.
#[derive(Debug, Clone)]
struct Place {
    client: Client,
    session: Session,
    key: Bytes,
}

impl Place {
    fn created_at(&self, revision: i64) -> Compare {
        Compare::create_revision(&self.key).equal(revision)
    }

    /// Puts the key and answers with its create revision. Deletes it when `deleted` has no receiver.
    async fn keep(
        self,
        value: Bytes,
        answer: oneshot::Sender<Result<i64, Error>>,
        deleted: watch::Sender<bool>,
        _turn: OwnedMutexGuard<()>,
    ) -> Result<(), Error> {
        let put = self.put(value).await;
        // An error means that the caller was dropped.
        let _ = answer.send(put.clone());
        let revision = put?;
        tokio::select! {
            biased;
            () = deleted.closed() => self.delete(revision).await,
            () = self.deleted(revision) => {
                deleted.send_replace(true);
                Ok(())
            }
        }
    }

    /// Returns the create revision of the key.
    async fn put(&self, value: Bytes) -> Result<i64, Error> {
        let put = self.client.put(&self.key, value).lease(self.session.lease_id());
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
            return Err(Error::SessionLost);
        }
        created
    }

    /// Puts the key. If the outcome is unknown, a second attempt finds out whether the key exists.
    async fn put_or_resolve(&self, put: Put) -> Result<i64, Error> {
        match self.create_or_adopt(&put).await {
            Err(error) if error.is_ambiguous() => {
                self.session.expect_late_put(&self.client, &self.key);
                self.create_or_adopt(&put).await
            }
            created => created,
        }
    }

    /// The key can exist already: from an attempt with an unknown outcome, or from the Lock service. Each write has a
    /// condition, so a late one can create the key again, but cannot change the key of a guard.
    async fn create_or_adopt(&self, put: &Put) -> Result<i64, Error> {
        for _ in 0..ADOPTIONS_MAX {
            let create = self.client.txn().when(self.created_at(0)).then(put.clone());
            let mut done = create.otherwise(self.client.get(&self.key)).await?;
            let Some(OpResponse::Get(mut found)) = done.responses.pop() else {
                return Ok(done.revision);
            };
            let existing = found.kvs.pop().ok_or(Error::Corrupt)?;
            // The write also makes a late delete of `late_put` miss the key.
            let is_unchanged = Compare::mod_revision(&self.key).equal(existing.mod_revision);
            if self.client.txn().when(is_unchanged).then(put.clone()).await?.succeeded {
                return Ok(existing.create_revision);
            }
        }
        Err(Error::TooManyConflicts)
    }

    /// This request can be repeated after a failure of its server, because it creates the key only once.
    async fn put_if_missing(&self, put: Put) -> Result<i64, Error> {
        let txn = self.client.txn().when(self.created_at(0)).then(put);
        let mut done = txn.otherwise(self.client.get(&self.key)).run_idempotent().await?;
        match done.responses.pop() {
            Some(OpResponse::Get(mut found)) => {
                found.kvs.pop().map(|kv| kv.create_revision).ok_or(Error::Corrupt)
            }
            _ => Ok(done.revision),
        }
    }

    /// Waits until somebody else has deleted the key.
    async fn deleted(&self, created: i64) {
        let mut seen = created;
        while deletion(&self.client, self.key.clone(), seen).await.is_err() {
            sleep(RETRY_PAUSE).await;
            let read = self.client.txn().when(self.created_at(created));
            match read.then(self.client.get(&self.key)).await {
                Ok(read) if read.succeeded => seen = read.revision,
                Ok(_) => return,
                // The guard knows that it is lost.
                Err(_) if self.session.is_lost() => std::future::pending().await,
                Err(_) => {}
            }
        }
    }

    async fn delete(&self, created: i64) -> Result<(), Error> {
        let delete = self.client.txn().when(self.created_at(created));
        let delete = delete.then(self.client.delete(&self.key));
        let attempts = async {
            loop {
                match delete.clone().await {
                    Err(error) if error.is_temporary() && !self.session.is_lost() => {
                        sleep(RETRY_PAUSE).await;
                    }
                    done => return done.map(drop),
                }
            }
        };
        let done = timeout(self.session.ttl(), attempts).await.unwrap_or(Err(Error::Timeout));
        done.inspect_err(|_| self.session.end())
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
