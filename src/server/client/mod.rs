//! etcd's calls as Rust methods with decoded responses, for a server in the same process or in other processes.
//!
//! `src/doc/client.md` has the guarantees, which users read as the page of `kvorum::client`.

/// Defines a request of [`Client`]: its options are in `request`, and `.await` calls its method
/// `run`.
macro_rules! request {
    ($(#[$doc:meta])* $name:ident($message:ty) -> $response:ty) => {
        $(#[$doc])*
        #[derive(Debug, Clone)]
        #[must_use = "a request does nothing until it is awaited"]
        pub struct $name {
            pub(super) connection: $crate::client::connection::Connection,
            pub(super) request: $message,
        }

        impl IntoFuture for $name {
            type Output = Result<$response, kvorum_member::error::Error>;
            type IntoFuture = ::std::pin::Pin<Box<dyn Future<Output = Self::Output> + Send>>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.run())
            }
        }
    };
}

mod cluster;
mod concurrency;
mod connect;
mod connection;
mod data;
mod kv;
mod late_put;
mod lease;
mod queue;
pub mod remote;
pub mod servers;
mod session;
mod shared_view;
pub mod snapshot_file;
#[cfg(test)]
mod tests;
mod txn;
mod update;
mod view;
mod watch;

use std::sync::Arc;

use bytes::Bytes;
use kvorum_member::engine::{Engine, Snapshot};
use kvorum_member::error::Error;
use kvorum_member::error::advice::ONLY_IN_PROCESS;
use kvorum_member::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    ResponseHeader, TxnRequest,
};
pub use kvorum_member::pb::mvccpb::KeyValue;
use tonic::transport::Channel;

pub use self::cluster::{Member, Status};
pub use self::concurrency::{Election, Mutex, Observer};
pub use self::connect::{Connect, UrlList};
use self::connection::Connection;
use self::data::copy;
pub use self::data::{Copied, Data, Moved};
pub use self::kv::{
    Delete, DeleteResponse, Get, GetPrefix, GetResponse, Pages, Put, PutResponse, SortOrder,
    SortTarget,
};
pub use self::lease::{Lease, LeaseTimeToLive};
pub use self::queue::Guard;
use self::queue::Queue;
use self::remote::{Credentials, RETRY_BACKOFF, Remote};
use self::servers::Servers;
pub use self::session::Session;
pub use self::shared_view::SharedView;
pub use self::txn::{Compare, Comparison, Op, OpResponse, Txn, TxnResponse};
pub use self::view::View;
pub use self::watch::{Changes, Event, Watch, Watcher};

/// In the protocol, this is the first key, and as the end of a range it means no upper limit.
const ZERO: Bytes = Bytes::from_static(b"\0");

/// A handle to a store. See the [module](self). Clones use the same server. A
/// client can outlive the server; its calls then fail with [`Error::Stopped`].
#[derive(Debug, Clone)]
pub struct Client {
    #[doc(hidden)]
    pub connection: Connection,
}

impl Client {
    /// Creates a client of the server behind `engine`.
    pub fn new(engine: Engine) -> Client {
        Client { connection: Connection::Engine(engine) }
    }

    /// Creates a client of a server in another process.
    #[doc(hidden)]
    pub fn remote(channel: Channel) -> Client {
        Client { connection: Connection::Remote(Arc::new(Remote::new(channel, Credentials::None))) }
    }

    /// Creates a client that shares the connections of a command.
    #[doc(hidden)]
    pub fn of_servers(servers: Servers) -> Client {
        Client { connection: Connection::Servers(servers) }
    }

    /// Connects to kvorum or etcd in other processes. Give the client URLs of all members.
    ///
    /// ```no_run
    /// # use kvorum_server::client::Client;
    /// # async fn example() -> Result<(), kvorum_member::error::Error> {
    /// let client = Client::connect("10.0.0.1:2379,10.0.0.2:2379").user("app", "secret").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// When a member fails, hangs or is cut off, reads, watches and sessions continue on another one. A write is never
    /// repeated if a server may have got it: its error is then [ambiguous](Error::is_ambiguous).
    pub fn connect<const IS_LIST: bool>(endpoints: impl UrlList<IS_LIST>) -> Connect {
        Connect::new(endpoints.joined())
    }

    /// The engine, which takes and returns etcd's messages.
    ///
    /// # Errors
    /// [`Error::Unimplemented`] if the server is in another process.
    pub fn try_engine(&self) -> Result<&Engine, Error> {
        match &self.connection {
            Connection::Engine(engine) => Ok(engine),
            Connection::Servers(_) | Connection::Remote(_) => {
                Err(Error::Unimplemented(ONLY_IN_PROCESS))
            }
        }
    }

    /// The server's metrics in the text format of Prometheus, for an endpoint of your program.
    ///
    /// # Errors
    /// [`Error::Unimplemented`] if the server is in another process.
    pub fn metrics(&self) -> Result<String, Error> {
        let engine = self.try_engine()?;
        engine.refresh_metrics();
        engine.metrics().render().map_err(|error| Error::Other(error.to_string()))
    }

    /// Reads a key. Returns `None` if the key does not exist.
    pub fn get<K>(&self, key: impl Data<K>) -> Get {
        let request = RangeRequest { key: key.into_data(), ..RangeRequest::default() };
        Get { connection: self.connection.clone(), request }
    }

    /// Reads all keys that begin with `prefix`, in order and at one revision. An empty prefix reads
    /// all keys.
    pub fn get_prefix<K>(&self, prefix: impl Data<K>) -> GetPrefix {
        GetPrefix::new(&self.connection, prefix_range(prefix.into_data()))
    }

    /// Reads the keys from `from` up to, but not including, `to`. As in etcd, a `to` of `"\0"` means no
    /// upper limit.
    pub fn get_range(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> GetPrefix {
        GetPrefix::new(&self.connection, range(copy(from), copy(to)))
    }

    /// Writes a key.
    pub fn put<K, V>(&self, key: impl Data<K>, value: impl Data<V>) -> Put {
        let (key, value) = (key.into_data(), value.into_data());
        let request = PutRequest { key, value, ..PutRequest::default() };
        Put { connection: self.connection.clone(), request }
    }

    /// Deletes a key if it exists.
    pub fn delete<K>(&self, key: impl Data<K>) -> Delete {
        self.delete_keys((key.into_data(), Bytes::new()))
    }

    /// Deletes all keys that begin with `prefix`, in one revision. An empty prefix deletes all
    /// keys.
    pub fn delete_prefix<K>(&self, prefix: impl Data<K>) -> Delete {
        self.delete_keys(prefix_range(prefix.into_data()))
    }

    /// Deletes the keys that [`Client::get_range`] reads, in one revision.
    pub fn delete_range(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Delete {
        self.delete_keys(range(copy(from), copy(to)))
    }

    fn delete_keys(&self, (key, range_end): (Bytes, Bytes)) -> Delete {
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        Delete { connection: self.connection.clone(), request }
    }

    /// Checks conditions and executes one of two lists of requests, all in one revision.
    pub fn txn(&self) -> Txn {
        Txn { connection: self.connection.clone(), request: TxnRequest::default() }
    }

    /// Watches a key.
    pub fn watch<K>(&self, key: impl Data<K>) -> Watch {
        Watch::new(&self.connection, (key.into_data(), Bytes::new()))
    }

    /// Watches all keys that begin with `prefix`. An empty prefix watches all keys.
    pub fn watch_prefix<K>(&self, prefix: impl Data<K>) -> Watch {
        Watch::new(&self.connection, prefix_range(prefix.into_data()))
    }

    /// Watches the keys that [`Client::get_range`] reads.
    pub fn watch_range(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Watch {
        Watch::new(&self.connection, range(copy(from), copy(to)))
    }

    /// Reads all keys that begin with `prefix` into a view, which follows their changes. [`Watch::view`]
    /// has options.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn view(&self, prefix: impl AsRef<[u8]>) -> Result<View, Error> {
        self.watch_prefix(copy(prefix)).view().await
    }

    /// Starts a session whose lease has a TTL of `ttl_secs` seconds. Others wait that long for the locks of
    /// a program that has crashed. With less than about five election timeouts, the loss of a leader can
    /// end the session.
    ///
    /// # Errors
    /// Those of [`Client::lease_grant`]; [`Error::SessionLost`] if the grant took as long as the TTL.
    pub async fn session(&self, ttl_secs: i64) -> Result<Session, Error> {
        Session::open(self, ttl_secs).await
    }

    /// The lock with this name. Its keys begin with the name and a slash.
    pub fn mutex(&self, name: impl AsRef<[u8]>) -> Mutex {
        Mutex(Queue::new(self, name.as_ref()))
    }

    /// The election with this name. Its keys begin with the name and a slash.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(Queue::new(self, name.as_ref()))
    }

    /// Compacts the history before `revision`: it can no longer be read or watched. Keys keep their
    /// newest values.
    ///
    /// # Errors
    /// [`Error::Compacted`] if this revision is already compacted, [`Error::FutureRevision`].
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        let request = CompactionRequest { revision, physical: false };
        self.connection.compact(request).await.map(drop)
    }

    /// Grants a lease of `ttl_secs` seconds. The server raises a TTL that is shorter than one and a
    /// half election timeouts: see [`Lease::ttl_secs`].
    ///
    /// # Errors
    /// [`Error::LeaseTtlTooLarge`], [`Error::NoSpace`].
    pub async fn lease_grant(&self, ttl_secs: i64) -> Result<Lease, Error> {
        let request = LeaseGrantRequest { ttl: ttl_secs, id: 0 };
        let granted = self.connection.lease_grant(request).await?;
        Ok(Lease { connection: self.connection.clone(), id: granted.id, ttl_secs: granted.ttl })
    }

    /// Creates a snapshot file, from which etcd and kvorum can be restored. It is a consistent view
    /// of the server's state at this moment and is returned in pieces. Drop the returned value to
    /// stop early.
    ///
    /// Blocks while a large write is applied. [`Client::save_snapshot`] and [`Engine::begin_snapshot`] do not.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if several other snapshots are in progress.
    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        self.try_engine()?.snapshot()
    }

    /// A handle to a lease that was granted before. This does not check whether the lease still
    /// exists.
    pub fn lease(&self, id: i64) -> Lease {
        Lease { connection: self.connection.clone(), id, ttl_secs: 0 }
    }
}

/// Returns the key and the range end that select all keys that begin with `prefix`, as in etcd.
pub fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return (prefix, end.into());
        }
    }
    (if prefix.is_empty() { ZERO } else { prefix }, ZERO)
}

/// Returns the key and the range end for `from..to`. In the protocol, an empty key is an error, and an empty
/// range end means only the key.
fn range(from: Bytes, to: Bytes) -> (Bytes, Bytes) {
    if to.is_empty() {
        // No key is in this range.
        return (Bytes::from_static(b"\x01"), Bytes::from_static(b"\x01"));
    }
    (from.max(ZERO), to)
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
