//! Listens on a URL, accepts connections and serves HTTP on them.
//!
//! ```text
//!             slot free?          first bytes                ┌ HTTP/1.1 ┐
//! accept ──▶ (Semaphore) ──▶ TLS or not, h1 or h2 ──▶ hyper ─┤          ├──▶ axum::Router
//!                                                            └ HTTP/2   ┘
//! ```
//!
//! One port serves everything: gRPC over HTTP/2 (without TLS, with prior knowledge), and health
//! probes, metrics and the JSON gateway over HTTP/1.1 or HTTP/2.
//!
//! - Only a shutdown ends the accept loop. If `accept` fails, the error is logged. If there are no
//!   free file descriptors, the loop waits.
//! - The number of connections is limited ([`ServeOptions::max_connections`]), and so is the time
//!   until a client has shown which protocol it uses.
//! - A shutdown stops accepting immediately and sends GOAWAY or `Connection: close`. It waits up to
//!   [`ServeOptions::drain_timeout`] for active requests and then drops them.
//! - Every request has an `Arc<`[`Connection`]`>` in its extensions.
//!
//! This module does not depend on the services. They are in the router.

mod calls;
mod connection;
mod drain;
mod grpc_headers;
mod next_protocol;
mod rejections;
mod routes;
mod sniffed;
mod socket;
#[cfg(test)]
mod tests;
mod unread;

use std::borrow::Borrow;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_member::os::faults::{Gate, Gated};
use kvorum_member::os::task;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use self::connection::ListenerState;
use self::socket::Addresses;
use super::http2::windows::CLIENT_STREAM_WINDOW_BYTES;
pub(crate) use super::http2::windows::MEMBER_STREAM_WINDOW_BYTES;
pub(super) use connection::{HEADER_LIST_BYTES_MAX, MAX_ERROR_RESETS};
pub(crate) use drain::Redirect;
pub(crate) use next_protocol::NextProtocol;
pub use routes::{Grpc, Routes};
pub(crate) use routes::{LaterRoutes, is_grpc, replaced};
pub(crate) use socket::Spare;
pub(super) use socket::unix_path;
pub use socket::{Io, Listener, SocketOptions, is_listening};

/// File descriptors that client connections cannot use. They are reserved for the raft log, the
/// checkpoint and peers.
/// Same value as etcd's `reservedInternalFDNum`. The program raises the soft limit of open files to
/// the hard one, as Go does.
pub(crate) const RESERVED_DESCRIPTORS: u64 = 150;
/// The default of [`ServeOptions::drain_timeout`].
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Connection limit if the system does not report a limit of file descriptors.
const DEFAULT_MAX_CONNECTIONS: usize = 10_000;
/// Pause after `accept` failed, for example because there are no free file descriptors or no
/// memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum time between two warnings that share a [`Warnings`].
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Limits for the connections of a listener.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// Limit of concurrent connections. Further ones wait in the kernel's queue. The default is the
    /// limit of file descriptors minus [`RESERVED_DESCRIPTORS`].
    pub max_connections: usize,
    /// `--max-concurrent-streams`: limit of concurrent calls per HTTP/2 connection.
    pub max_concurrent_streams: u32,
    /// The largest HTTP/2 frame that a client may send, in bytes. The default is that of grpc-go; etcd with
    /// TLS has 1 MiB.
    pub frame_bytes_max: u32,
    /// The flow control window of an HTTP/2 stream, in bytes.
    pub stream_window_bytes: u32,
    /// Whether any progress of an HTTP/2 connection counts like the response to a ping, and handlers find the number of
    /// its received bytes in the request's extensions. It needs a `keepalive_interval`.
    pub watches_progress: bool,
    /// `--grpc-keepalive-interval`: time between two pings that the server sends on an HTTP/2
    /// connection. Zero disables them.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: time to wait for the response to a ping.
    pub keepalive_timeout: Duration,
    /// `--grpc-keepalive-min-time`: minimum time between two pings of an HTTP/2 client without TLS.
    /// If a client pings more often, its connection is closed, with the rules of grpc-go. `None`
    /// means no limit.
    pub min_ping_interval: Option<Duration>,
    /// The same limit for clients with TLS.
    pub min_ping_interval_tls: Option<Duration>,
    /// Time limit for a client to show which protocol it uses, and for receiving the headers of a
    /// request.
    pub header_read_timeout: Duration,
    /// Time limit for a TLS handshake.
    pub handshake_timeout: Duration,
    /// Time limit for active requests during a shutdown.
    pub drain_timeout: Duration,
    /// What connections pass, for members with faults.
    pub gate: Option<Gate>,
}

impl Default for ServeOptions {
    fn default() -> ServeOptions {
        let descriptors = getrlimit(Resource::Nofile).current;
        let max_connections = descriptors
            .and_then(|limit| usize::try_from(limit.saturating_sub(RESERVED_DESCRIPTORS)).ok())
            .map_or(DEFAULT_MAX_CONNECTIONS, |limit| limit.clamp(1, Semaphore::MAX_PERMITS));
        ServeOptions {
            max_connections,
            max_concurrent_streams: u32::MAX,
            frame_bytes_max: 16 << 10,
            stream_window_bytes: CLIENT_STREAM_WINDOW_BYTES,
            watches_progress: false,
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            min_ping_interval: None,
            min_ping_interval_tls: None,
            header_read_timeout: Duration::from_secs(5 * 60),
            handshake_timeout: Duration::from_secs(10),
            drain_timeout: DRAIN_TIMEOUT,
            gate: None,
        }
    }
}

/// The connection of a request. Handlers find it in the request's extensions as `Arc<Connection>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connection {
    /// The client's address; `None` for a Unix socket.
    pub remote: Option<SocketAddr>,
    /// The address to which the client connected; `None` for a Unix socket.
    pub local: Option<SocketAddr>,
    /// Whether the connection uses TLS.
    pub(crate) tls: bool,
    /// The common name in the client's verified certificate. It is etcd's user name if clients
    /// authenticate with certificates.
    pub(crate) peer_common_name: Option<String>,
    /// Whether that certificate is from a CA that the peers do not share with the clients.
    pub(crate) is_member: bool,
}

/// Serves `routes` on `listener`. When `shutdown` completes, the task stops accepting, waits for
/// active requests, closes the socket and ends.
///
/// Call this function within a tokio runtime. Aborting the task drops all connections.
pub fn serve(
    listener: Listener,
    routes: impl Into<Routes>,
    options: ServeOptions,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    task::spawn(run(listener, routes.into(), options, shutdown))
}

/// [`serve`] in the task of the caller. Dropping the future drops all connections.
pub async fn run(
    listener: impl Borrow<Listener> + Send,
    routes: Routes,
    options: ServeOptions,
    shutdown: impl Future<Output = ()> + Send,
) {
    run_until_replaced(listener, routes, None, options, shutdown).await;
}

/// Like [`run`]. If there are `later` routes, `routes` serve only HTTP/1 connections that arrive before those are
/// known. HTTP/2 connections get no answer until then.
pub(crate) async fn run_until_replaced(
    listener: impl Borrow<Listener> + Send,
    routes: Routes,
    later: Option<LaterRoutes>,
    options: ServeOptions,
    shutdown: impl Future<Output = ()> + Send,
) {
    let url = listener.borrow().local_url().clone();
    let (stop, stopped) = watch::channel(false);
    let shared = Arc::new(ListenerState::new(routes, later, options, stopped));
    let slots = Arc::new(Semaphore::new(shared.options.max_connections));
    let mut connections = JoinSet::new();
    let (mut limit_warnings, mut accept_warnings) = (Warnings::default(), Warnings::default());
    let mut shutdown = pin!(shutdown);

    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(ended) = connections.join_next() => {
                report(ended);
                continue;
            }
            accepted = accept(listener.borrow(), &slots) => accepted,
        };
        match accepted {
            Ok((stream, addresses, slot)) => {
                if slots.available_permits() == 0 && limit_warnings.due() {
                    tracing::warn!(
                        %url,
                        max_connections = shared.options.max_connections,
                        "connection limit reached: new clients must wait; raise the limit of \
                         open files (ulimit -n)"
                    );
                }
                let stream: Box<dyn Io> = match &shared.options.gate {
                    None => stream,
                    Some(gate) => Box::new(Gated::new(stream, gate).reading()),
                };
                let (shared, security) = (Arc::clone(&shared), listener.borrow().security.clone());
                connections.spawn(task::boxed(async move {
                    shared.connection(stream, addresses, security).await;
                    drop(slot);
                }));
            }
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                if accept_warnings.due() {
                    tracing::warn!(
                        %url,
                        %error,
                        "cannot accept connections, retrying: if too many files are open, raise \
                         the limit (ulimit -n)"
                    );
                }
                // Connections that end during the pause free their file descriptors.
                tokio::select! {
                    () = &mut shutdown => break,
                    () = tokio::time::sleep(ACCEPT_BACKOFF) => {}
                }
            }
        }
    }

    drop(listener);
    // This fails only if there are no connections left.
    let _ = stop.send(true);
    let drained = timeout(shared.options.drain_timeout, async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
    });
    if drained.await.is_err() {
        tracing::info!(
            %url,
            connections = connections.len(),
            "closing connections that did not finish before the shutdown timeout"
        );
        connections.shutdown().await;
    }
}

/// Closes each connection at once, as if nobody listened. Never returns.
pub(crate) async fn refuse(listener: &Listener) -> Infallible {
    loop {
        if listener.accept().await.is_err() {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
        }
    }
}

/// Waits for a free slot and accepts a connection. Cancel-safe.
async fn accept(
    listener: &Listener,
    slots: &Arc<Semaphore>,
) -> io::Result<(Box<dyn Io>, Addresses, OwnedSemaphorePermit)> {
    let slot = Arc::clone(slots).acquire_owned().await.map_err(io::Error::other)?;
    let (stream, addresses) = listener.accept().await?;
    Ok((stream, addresses, slot))
}

/// Whether `accept` failed because of the connection that it would have returned.
fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(
            %error,
            "closed a connection because its handler panicked: report this as a bug"
        );
    }
}

/// Limits the rate of a warning.
#[derive(Default)]
struct Warnings(Option<Instant>);

impl Warnings {
    fn due(&mut self) -> bool {
        let due = self.0.is_none_or(|last| last.elapsed() >= WARN_INTERVAL);
        if due {
            self.0 = Some(Instant::now());
        }
        due
    }
}
