//! Starts and stops a complete server: the member, its listeners and its client handles.
//!
//! `src/doc/server.md`, the page of `kvorum::server`, lists the state that is global to the process.
//! `start` has the phases of a start. `running` has those of a shutdown.

mod absent_engine;
mod advertised;
mod blocking;
#[cfg(test)]
mod corruption_tests;
pub mod discovery;
mod events;
mod first_start;
mod hooks;
#[cfg(test)]
mod invariant_tests;
mod join;
mod leave;
mod member;
#[cfg(test)]
mod membership_tests;
mod open_sockets;
mod own_urls;
pub mod peer_port;
mod peer_service;
#[cfg(test)]
mod read_tests;
mod repair;
mod routers;
mod running;
mod runtime_end;
mod sockets;
mod start;
mod status;
mod stop;
#[cfg(test)]
mod version_tests;
#[cfg(test)]
mod wiring_tests;
use std::sync::Arc;

use futures_util::future::{BoxFuture, Shared};
#[doc(inline)]
pub use kvorum_member::auth::tokens::TokenOptionError;
use kvorum_member::engine::{Engine, Inconsistent};
use kvorum_member::error::Error;
use kvorum_member::os::runtime::Runtime;
#[doc(inline)]
pub use kvorum_member::runtime::fatal::Fatal;
use kvorum_member::runtime::fatal::FatalCell;
use kvorum_member::startup::error::OpenError;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

#[doc(inline)]
pub use self::discovery::peers::NobodyAnswered;
pub use self::hooks::Hooks;
use self::leave::Departure;
pub use self::open_sockets::OpenSockets;
#[doc(inline)]
pub use self::own_urls::NotAdvertised;
#[doc(inline)]
pub use self::repair::NotHealed;
use self::running::Running;
pub use self::sockets::tls_settings as client_tls_settings;
pub use self::status::{Status, StatusChanges};
use crate::client::Client;
use crate::config::{Config, ConfigErrors};
#[doc(inline)]
pub use crate::tls::TlsError;
use crate::transport::in_process::in_process_channel;

/// The workers for the traffic between members, in a program that embeds the server.
const PEER_WORKERS_MAX: usize = 2;

/// Why a server does not start. Each text names what to change. `Debug` gives the same text, because
/// a `main` that returns an error prints that.
#[derive(thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid. The error lists every mistake.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// The data cannot be opened. The text says what to do; the variants of the error may change.
    #[error("{0}{advice}", advice = .0.advice())]
    Open(#[from] OpenError),
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A new member advertises other peer URLs than `--initial-cluster` has for it, or DNS or the
    /// discovery service does not name it and the other members.
    #[error(transparent)]
    NotAdvertised(#[from] NotAdvertised),
    /// No peer told a joining member who the cluster's members are.
    #[error(transparent)]
    Discover(#[from] NobodyAnswered),
    /// The checkpoint is damaged, and no peer sent a usable copy of its state.
    #[error("{0}. {advice}", advice = kvorum_member::error::advice::RESCUE)]
    NotHealed(#[from] NotHealed),
    /// The snapshot directory cannot be used.
    #[error("cannot use the snapshot directory member/snap in --data-dir: {0}")]
    Snapshots(std::io::Error),
    /// The initial corruption check found a difference.
    #[error(transparent)]
    Inconsistent(#[from] Inconsistent),
    /// `--auth-token` cannot be used.
    #[error(transparent)]
    Tokens(#[from] TokenOptionError),
    /// The server cannot listen on a URL.
    #[error(transparent)]
    Listen(std::io::Error),
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}; check the limits on processes and memory")]
    Thread(std::io::Error),
    /// The metrics cannot be registered.
    #[error("cannot register the metrics: {0}; please report this bug")]
    Metrics(#[from] prometheus::Error),
    /// The descriptors of the JSON gateway are invalid.
    #[error("cannot read the descriptors of the JSON gateway: {0}; please report this bug")]
    #[cfg(feature = "gateway")]
    Gateway(#[from] prost_reflect::DescriptorError),
    /// The operating system returned no random numbers.
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(#[from] getrandom::Error),
    /// A fatal error occurred while the member started.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The member started but could not publish its name and client URLs to the cluster.
    #[error("cannot publish the member's name and client URLs to the cluster: {0}")]
    Publish(Error),
}

impl std::fmt::Debug for StartError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, formatter)
    }
}

/// When a start returns, and from when the client listeners serve.
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub enum Start {
    /// Both when the member is ready.
    WhenReady,
    /// The same in a process whose runtime and working directory belong to the server.
    InOwnProcess,
    /// It returns at once. The listeners serve when the member is ready: before, its users, roles and alarms
    /// can be out of date.
    Early,
    /// Both at once, and a test cluster can cause faults in the server.
    InTest(Hooks),
}

/// A running server. Dropping it also stops it, but does not wait. [`Server::shutdown`] stops it
/// and waits.
pub struct Server {
    engine: Engine,
    client_urls: Vec<url::Url>,
    metrics_urls: Vec<url::Url>,
    http_urls: Vec<url::Url>,
    peer_urls: Vec<url::Url>,
    router: axum::Router,
    fatal: FatalCell,
    status: StatusChanges,
    /// `shutdown` takes it.
    running: Arc<Mutex<Option<Running>>>,
    /// It runs while any caller polls it.
    shutdown: Shared<BoxFuture<'static, ()>>,
    /// The runtime of the start.
    runtime: Handle,
    departure: watch::Sender<Departure>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let client_urls: Vec<&str> = self.client_urls.iter().map(url::Url::as_str).collect();
        f.debug_struct("Server")
            .field("member_id", &format_args!("{:x}", self.engine.member_id()))
            .field("client_urls", &client_urls)
            .finish_non_exhaustive()
    }
}

impl Server {
    /// Starts a server and waits until it is ready: it has loaded its data, has a leader and
    /// accepts connections.
    ///
    /// Call this within a tokio runtime with I/O and time enabled. The server's tasks run in that
    /// runtime, except for the traffic between members. Dropping the future during startup stops everything that was already started.
    ///
    /// # Errors
    /// Returns a [`StartError`]; nothing is left running. If a first start fails because of the
    /// configuration, a certificate or a listener, it leaves nothing in the data directory.
    pub async fn start(config: Config) -> Result<Server, StartError> {
        Server::start_with(config, OpenSockets::default(), Start::WhenReady).await
    }

    /// Like [`Server::start`], but returns when the data is loaded, even if no majority of the members runs.
    /// [`Server::ready`] waits for the rest. Until then, requests of [`Server::client`] wait for a leader or
    /// time out, serializable reads can be stale, and clients on sockets and on
    /// [`Server::channel`] wait.
    ///
    /// A member that joins a running cluster still needs that cluster for its first start. With
    /// [`ClusterState::Auto`](crate::config::ClusterState::Auto), the first start of a new cluster needs all members.
    ///
    /// # Errors
    /// The same as [`Server::start`].
    pub async fn start_early(config: Config) -> Result<Server, StartError> {
        Server::start_with(config, OpenSockets::default(), Start::Early).await
    }

    /// Like [`Server::start`], on sockets that already listen. Clients that connect before the server
    /// is ready wait instead of being refused.
    ///
    /// # Errors
    /// The same as [`Server::start`].
    pub async fn start_on(sockets: OpenSockets, config: Config) -> Result<Server, StartError> {
        Server::start_with(config, sockets, Start::WhenReady).await
    }

    /// [`Server::start_on`] for the program `kvorum`.
    #[doc(hidden)]
    pub async fn start_in_own_process(
        sockets: OpenSockets,
        config: Config,
    ) -> Result<Server, StartError> {
        Server::start_with(config, sockets, Start::InOwnProcess).await
    }

    /// [Boxed](kvorum_member::os::task).
    #[doc(hidden)]
    pub fn start_with(
        config: Config,
        sockets: OpenSockets,
        start: Start,
    ) -> BoxFuture<'static, Result<Server, StartError>> {
        Box::pin(async move {
            Error::check_runtime().map_err(|error| Fatal::new(error.to_string()))?;
            let is_embedded = matches!(start, Start::WhenReady | Start::Early);
            let has_peer_port = !config.listen_peer_urls.is_empty() || !sockets.peers.is_empty();
            let peer_runtime = (is_embedded && has_peer_port)
                .then(|| Runtime::new("kvorum-peers", PEER_WORKERS_MAX));
            let peer_runtime = peer_runtime.transpose().map_err(StartError::Thread)?;
            match Box::pin(start::server(config, sockets, start, peer_runtime.as_ref())).await {
                Ok(server) => {
                    if let Some(running) = server.running.lock().as_mut() {
                        running.peer_runtime = peer_runtime;
                    }
                    Ok(server)
                }
                Err(error) => {
                    running::end(peer_runtime).await;
                    Err(error)
                }
            }
        })
    }

    /// Waits without a time limit until the member has a leader, has applied what was committed before its
    /// start, and serves clients. After [`Server::start`] it is ready already.
    ///
    /// # Errors
    /// The server has failed or was stopped before it was ready.
    pub fn ready(&self) -> impl Future<Output = Result<(), Fatal>> + Send + use<> {
        self.status.clone().ready(self.fatal.clone())
    }

    /// Whether the member is ready, and who leads the cluster.
    pub fn status(&self) -> Status {
        self.status.current()
    }

    /// Follows [`Server::status`], for example to learn of each new leader.
    pub fn status_changes(&self) -> StatusChanges {
        self.status.clone()
    }

    /// The handle for etcd's request messages. It needs no socket.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// A client for Rust programs, with typed calls and decoded responses. It needs no socket.
    pub fn client(&self) -> Client {
        Client::new(self.engine.clone())
    }

    /// The client URLs that the server listens on. Port 0 is replaced by the actual port.
    pub fn client_urls(&self) -> &[url::Url] {
        &self.client_urls
    }

    /// The URLs of `--listen-metrics-urls` that the server listens on. Port 0 is replaced by the
    /// actual port.
    pub fn metrics_urls(&self) -> &[url::Url] {
        &self.metrics_urls
    }

    /// The URLs of `--listen-client-http-urls` that the server listens on, in the same way.
    pub fn client_http_urls(&self) -> &[url::Url] {
        &self.http_urls
    }

    /// The URLs of `--listen-peer-urls` that the server listens on, in the same way.
    pub fn peer_urls(&self) -> &[url::Url] {
        &self.peer_urls
    }

    /// A gRPC channel to this server that uses no socket, for any etcd client crate built on tonic.
    /// It connects on the first call, which must run in a tokio runtime. After the server has
    /// stopped, streams end and calls return `Unavailable`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use kvorum_member::pb::etcdserverpb::{RangeRequest, kv_client::KvClient};
    ///
    /// # let server = kvorum_server::server::Server::start(kvorum_server::config::Config::in_memory()).await?;
    /// let mut kv = KvClient::new(server.channel());
    /// let range = RangeRequest { key: "k".into(), ..Default::default() };
    /// assert_eq!(kv.range(range).await?.into_inner().count, 0);
    /// # server.shutdown().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn channel(&self) -> tonic::transport::Channel {
        let _entered = Error::check_runtime().is_err().then(|| self.runtime.enter());
        in_process_channel(self.router.clone())
    }

    /// Waits for a fatal error. The server then serves no more requests, but the caller must still
    /// call [`Server::shutdown`]. Dropping the future has no effect.
    ///
    /// A removal by another member counts as a fatal error. The server's own [`leave`](Server::leave) does not.
    pub async fn wait_for_failure(&self) -> Fatal {
        let fatal = self.fatal.wait().await;
        if fatal.is_removal() && self.has_left().await {
            return std::future::pending().await;
        }
        fatal
    }

    /// Stops the server. When the future ends, all acknowledged writes are on disk, all threads have ended, and all
    /// files are closed. If the future is dropped, the next call continues the shutdown.
    ///
    /// # Errors
    /// Returns the fatal error that had stopped the server before, if any.
    pub fn shutdown(&self) -> impl Future<Output = Result<(), Fatal>> + Send + use<> {
        let (shutdown, fatal) = (self.shutdown.clone(), self.fatal.clone());
        let departure = self.departure.subscribe();
        async move {
            shutdown.await;
            match fatal.get() {
                Some(fatal) if fatal.is_removal() && *departure.borrow() != Departure::None => {
                    Ok(())
                }
                Some(fatal) => Err(fatal),
                None => Ok(()),
            }
        }
    }
}
