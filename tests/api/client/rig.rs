//! A server behind the proxy, and clients for both.

use std::thread;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use kvorum::client::Connect;
use kvorum::{Client, Config, Error, Server};
use test_support::wait::soon;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::proxy::Proxy;

/// The timeout of the client. Only a test that advances the clock reaches it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3600);
/// The TTL of a lease that does not expire during a test.
pub(super) const TTL_SECS: i64 = 600;
pub(super) const TTL: Duration = Duration::from_secs(TTL_SECS.unsigned_abs());

/// The timeouts of the server grow with this, so a busy machine does not reach them.
const ELECTION_TIMEOUT_MS: u64 = 50_000;
const BCRYPT_COST_MIN: u64 = 4;

pub(super) struct Rig {
    pub(super) proxy: Proxy,
    /// A client that does not use the proxy.
    pub(super) direct: Client,
    _server: ServerThread,
}

/// The server has a runtime of its own, so that its clock goes on when a test stops that of the client.
struct ServerThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Rig {
    /// Starts a server, and a proxy with so many endpoints.
    pub(super) async fn start(endpoints: usize) -> Rig {
        let config = Config {
            election_timeout: ELECTION_TIMEOUT_MS,
            bcrypt_cost: BCRYPT_COST_MIN,
            ..Config::in_memory()
        };
        Rig::start_with(config, endpoints).await
    }

    pub(super) async fn start_with(config: Config, endpoints: usize) -> Rig {
        let (tell_started, started) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                let server = Server::start(config).await.unwrap();
                let _ = tell_started.send((server.client_urls()[0].to_string(), server.client()));
                let _ = stopped.await;
            });
        });
        let (url, direct) = soon("the server to start", started).await.unwrap();
        let server = ServerThread { stop: Some(stop), thread: Some(thread) };
        let channel = Channel::from_shared(url).unwrap().connect_lazy();
        Rig { proxy: Proxy::start(channel, endpoints).await, direct, _server: server }
    }

    /// The settings of a client with all endpoints of the proxy.
    pub(super) fn connect(&self) -> Connect {
        Client::connect(&self.proxy.urls).timeout(TIMEOUT)
    }

    pub(super) async fn client(&self) -> Client {
        soon("the client to connect", self.connect().into_future()).await.unwrap()
    }

    /// How often a key was written. It is 0 if the key does not exist.
    pub(super) async fn version(&self, key: &str) -> i64 {
        self.direct.get(key.to_owned()).await.unwrap().map_or(0, |kv| kv.version)
    }
}

impl Drop for ServerThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic of the server has been printed, and has failed the calls of the test.
            let _ = thread.join();
        }
    }
}

/// Waits for the result of a request that [`Proxy::hold`] has started.
pub(super) async fn result<T>(request: JoinHandle<T>) -> T {
    soon("the result of the request", request).await.unwrap()
}

/// Gives requests with different responses one type.
pub(super) fn without_response<T: 'static>(
    request: impl IntoFuture<Output = Result<T, Error>, IntoFuture: Send + 'static>,
) -> BoxFuture<'static, Result<(), Error>> {
    request.into_future().map_ok(drop).boxed()
}

/// The status with which a server returns this error.
pub(super) fn status(code: Code, error: Error) -> Status {
    Status::new(code, error.to_string())
}

/// A temporary and ambiguous error for which the client does not send a call again by itself. So a session, a lock
/// or a view gets it.
pub(super) fn deadline_exceeded() -> Status {
    status(Code::DeadlineExceeded, Error::DeadlineExceeded)
}
