//! The connections to one server.
//!
//! Calls, watches and renewals have a connection each, which is made when it is first needed. On a shared
//! one, a renewal would wait behind megabytes of watch data, and two streams would count against the
//! server's limit for the calls.
//!
//! Behind a load balancer, each connection can reach another member. So one whose member cannot do its work is
//! [dialed again](Link::redial).

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_member::invariant::Must as _;
use kvorum_member::pb::rpc;
use kvorum_member::peer::{BadUrl, Connector};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::transport::Channel;

use crate::tls::client::ClientTls;
use crate::transport::connector::{Dial, lazy_connector};
use crate::transport::counted::ReceivedBytes;

/// Minimum time between two redials of a connection. During an election, each request fails.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// All methods other than the following.
    Calls,
    /// The stream of watches.
    Watches,
    /// The stream of lease renewals.
    Renewals,
}

/// See the module documentation. Clones share the connections.
#[derive(Debug, Clone)]
pub struct Link {
    calls: Arc<Connection>,
    watches: Arc<Connection>,
    renewals: Arc<Connection>,
}

struct Connection {
    current: Mutex<Dialed>,
    /// `None` if the channel was given.
    dialer: Option<Dialer>,
    received: ReceivedBytes,
}

/// What makes another channel to the same URL.
struct Dialer {
    url: String,
    connector: Connector,
    /// Runs the tasks of the channels. The runtime of a caller may end earlier.
    runtime: Handle,
}

struct Dialed {
    channel: Channel,
    /// `None` for the first channel.
    redialed_at: Option<Instant>,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("received", &self.received).finish_non_exhaustive()
    }
}

impl Connection {
    fn new(url: &str, dial: Dial, tls: Option<ClientTls>) -> Result<Arc<Connection>, BadUrl> {
        let received = ReceivedBytes::default();
        let connector = lazy_connector(dial, Some(received.wire()), move || tls.clone());
        let current = Mutex::new(Dialed { channel: connector(url)?, redialed_at: None });
        let dialer = Dialer { url: url.to_owned(), connector, runtime: Handle::current() };
        Ok(Arc::new(Connection { current, dialer: Some(dialer), received }))
    }
}

impl Link {
    /// Does not connect yet. Call it within a tokio runtime.
    ///
    /// # Errors
    /// The URL is invalid, or it needs `tls`.
    pub fn new(url: &str, dial: Dial, tls: Option<ClientTls>) -> Result<Link, BadUrl> {
        // etcd closes a connection that is pinged while it has no stream.
        let dial = Dial { pings_while_idle: false, ..dial };
        Ok(Link {
            calls: Connection::new(url, dial, tls.clone())?,
            watches: Connection::new(url, dial, tls.clone())?,
            renewals: Connection::new(url, dial, tls)?,
        })
    }

    /// Sends everything over one channel, and counts no bytes.
    pub(super) fn over(channel: Channel) -> Link {
        let current = Mutex::new(Dialed { channel, redialed_at: None });
        let received = ReceivedBytes::default();
        Link::of_one(&Arc::new(Connection { current, dialer: None, received }))
    }

    /// A link that sends everything over one connection of this link.
    pub(super) fn only(&self, purpose: Purpose) -> Link {
        Link::of_one(self.connection(purpose))
    }

    fn of_one(connection: &Arc<Connection>) -> Link {
        Link {
            calls: Arc::clone(connection),
            watches: Arc::clone(connection),
            renewals: Arc::clone(connection),
        }
    }

    fn connection(&self, purpose: Purpose) -> &Arc<Connection> {
        match purpose {
            Purpose::Calls => &self.calls,
            Purpose::Watches => &self.watches,
            Purpose::Renewals => &self.renewals,
        }
    }

    pub(super) fn channel_for(&self, method: &str) -> Channel {
        let purpose = if method == rpc::WATCH.path {
            Purpose::Watches
        } else if method == rpc::LEASE_KEEP_ALIVE.path {
            Purpose::Renewals
        } else {
            Purpose::Calls
        };
        self.connection(purpose).current.lock().channel.clone()
    }

    /// Lets the next request use a new connection. The old one is closed after its last call or stream.
    pub(super) fn redial(&self, purpose: Purpose) {
        let connection = self.connection(purpose);
        let Some(Dialer { url, connector, runtime }) = &connection.dialer else { return };
        let mut current = connection.current.lock();
        if current.redialed_at.is_some_and(|at| at.elapsed() < REDIAL_INTERVAL) {
            return;
        }
        let _within = runtime.enter();
        let channel = connector(url).must("the URL was valid for the first channel");
        *current = Dialed { channel, redialed_at: Some(Instant::now()) };
    }

    /// A number that grows while bytes arrive on any of its connections.
    pub(super) fn received_bytes(&self) -> u64 {
        self.calls.received.get() + self.watches.received.get() + self.renewals.received.get()
    }

    /// The bytes that have arrived for watches.
    pub(super) fn received_watch_bytes(&self) -> u64 {
        self.watches.received.get()
    }
}
