//! Locks and elections. Both are a [`Queue`].

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::mvccpb::KeyValue;

use super::data::copy;
use super::queue::{Guard, Queue};
use super::session::Session;
use super::view::View;

/// A lock of the whole cluster. [`Client::mutex`](super::Client::mutex) creates it.
///
/// It excludes `etcdctl lock` and the `Mutex` of etcd's Go client with the same name. Waiters get it in the
/// order of their arrival. Unlike in Go, tasks that share a session exclude each other too.
#[derive(Debug, Clone)]
pub struct Mutex(pub(super) Queue);

impl Mutex {
    /// Waits for the lock. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`Error::SessionLost`], and those of a put. After a timeout, the session lasts, and deletes the key if
    /// that appears later.
    pub async fn lock(&self, session: &Session) -> Result<Guard, Error> {
        self.0.acquire(session, Bytes::new()).await
    }

    /// Takes the lock if nobody holds it or waits for it.
    ///
    /// # Errors
    /// [`Error::SessionLost`], and those of a put and a read.
    pub async fn try_lock(&self, session: &Session) -> Result<Option<Guard>, Error> {
        self.0.try_acquire(session).await
    }
}

/// An election among programs. [`Client::election`](super::Client::election) creates it.
///
/// `etcdctl elect` and the `Election` of etcd's Go client with the same name take part in it.
#[derive(Debug, Clone)]
pub struct Election(pub(super) Queue);

impl Election {
    /// Waits until this session is elected. `value` is for observers, for example an address. Dropping the
    /// future or the guard resigns.
    ///
    /// # Errors
    /// [`Error::SessionLost`], also if the lease ends during the wait; those of a put.
    pub async fn campaign(
        &self,
        session: &Session,
        value: impl AsRef<[u8]>,
    ) -> Result<Guard, Error> {
        self.0.acquire(session, copy(value)).await
    }

    /// The key and the value of the elected candidate, if there is one.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        Ok(self.0.first().await?.kvs.pop())
    }

    /// Follows the elected candidates and their values.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn observe(&self) -> Result<Observer, Error> {
        Ok(Observer { candidates: self.0.client.view(&self.0.prefix).await?, reported: None })
    }
}

/// The result of [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    candidates: View,
    /// The `mod_revision` of the last result, or 0 for nobody. `None` before the first one.
    reported: Option<i64>,
}

impl Observer {
    /// Returns the elected candidate: first the current one, then after each change. `None` means that there
    /// is no candidate. Cancel-safe.
    ///
    /// # Errors
    /// Those of [`View::recv`].
    pub async fn recv(&mut self) -> Result<Option<KeyValue>, Error> {
        loop {
            let leader = self.candidates.iter().min_by_key(|kv| kv.create_revision);
            let revision = leader.map_or(0, |leader| leader.mod_revision);
            if self.reported.replace(revision) != Some(revision) {
                return Ok(leader.cloned());
            }
            self.candidates.recv().await?;
        }
    }
}
