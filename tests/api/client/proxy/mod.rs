//! A gRPC proxy that hands single calls to the test, and passes all others on.
//!
//! It has several endpoints, which all lead to one server. It has no timers, and runs in the runtime of the test.

mod call;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use test_support::wait::soon;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

pub(super) use self::call::{BREAKS, Break, Call, RESET};
use self::call::{Closing, Connection};

pub(super) const AUTHENTICATE: &str = "etcdserverpb.Auth/Authenticate";
pub(super) const COMPACT: &str = "etcdserverpb.KV/Compact";
pub(super) const DELETE: &str = "etcdserverpb.KV/DeleteRange";
pub(super) const GRANT: &str = "etcdserverpb.Lease/LeaseGrant";
pub(super) const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const MEMBER_LIST: &str = "etcdserverpb.Cluster/MemberList";
pub(super) const PUT: &str = "etcdserverpb.KV/Put";
pub(super) const RANGE: &str = "etcdserverpb.KV/Range";
pub(super) const REVOKE: &str = "etcdserverpb.Lease/LeaseRevoke";
pub(super) const SNAPSHOT: &str = "etcdserverpb.Maintenance/Snapshot";
pub(super) const STATUS: &str = "etcdserverpb.Maintenance/Status";
pub(super) const TIME_TO_LIVE: &str = "etcdserverpb.Lease/LeaseTimeToLive";
pub(super) const TXN: &str = "etcdserverpb.KV/Txn";
pub(super) const WATCH: &str = "etcdserverpb.Watch/Watch";

/// The header with which the client marks its health checks. They are neither caught nor counted.
const HEALTH_CHECK_KEY: &str = "kvorum-health-check";

/// See the module documentation.
pub(super) struct Proxy {
    /// The URL of each endpoint.
    pub(super) urls: Vec<String>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    connections: usize,
    /// The number of calls of each method so far.
    counts: HashMap<&'static str, usize>,
    /// Who gets the next calls of each method.
    catchers: HashMap<&'static str, VecDeque<oneshot::Sender<Call>>>,
    /// The silent endpoints, with the calls that have arrived there. Dropping a call would reset it.
    silent: HashMap<usize, Vec<Call>>,
}

impl Proxy {
    pub(super) async fn start(server: Channel, endpoints: usize) -> Proxy {
        let state = Arc::default();
        let mut urls = Vec::new();
        for endpoint in 0..endpoints {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            urls.push(format!("http://{}", listener.local_addr().unwrap()));
            tokio::spawn(listen(listener, endpoint, server.clone(), Arc::clone(&state)));
        }
        Proxy { urls, state }
    }

    /// Catches the next call of a method, also if it arrives before the result is awaited. The server has seen nothing
    /// of that call.
    pub(super) fn catch(&self, method: &'static str) -> impl Future<Output = Call> + use<> {
        let (catcher, caught) = oneshot::channel();
        self.state.lock().catchers.entry(method).or_default().push_back(catcher);
        async move { soon(method, caught).await.unwrap() }
    }

    /// Starts a request of the client in a task, and catches its first call of a method.
    pub(super) async fn hold<T: Send + 'static>(
        &self,
        method: &'static str,
        request: impl IntoFuture<Output = T, IntoFuture: Send + 'static>,
    ) -> (Call, JoinHandle<T>) {
        let caught = self.catch(method);
        let task = tokio::spawn(request.into_future());
        (caught.await, task)
    }

    /// How many calls of a method have arrived.
    pub(super) fn count(&self, method: &str) -> usize {
        self.state.lock().counts.get(method).copied().unwrap_or(0)
    }

    /// From now on, this endpoint answers no new call and no health check. It still accepts connections and
    /// answers pings.
    pub(super) fn silence(&self, endpoint: usize) {
        self.state.lock().silent.entry(endpoint).or_default();
    }
}

impl State {
    fn route(&mut self, call: Call, is_health_check: bool) {
        if !is_health_check {
            *self.counts.entry(call.method).or_default() += 1;
        }
        if let Some(unanswered) = self.silent.get_mut(&call.endpoint()) {
            return unanswered.push(call);
        }
        if is_health_check {
            return call.release();
        }
        let Some(catcher) = self.catchers.get_mut(call.method).and_then(VecDeque::pop_front) else {
            return call.release();
        };
        if let Err(unwanted) = catcher.send(call) {
            unwanted.release();
        }
    }
}

async fn listen(listener: TcpListener, endpoint: usize, server: Channel, state: Arc<Mutex<State>>) {
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(socket, endpoint, server.clone(), Arc::clone(&state)));
    }
}

/// Serves one connection of the client until either side closes it.
async fn serve(socket: TcpStream, endpoint: usize, server: Channel, state: Arc<Mutex<State>>) {
    socket.set_nodelay(true).unwrap();
    let Ok(mut http2) = h2::server::handshake(socket).await else { return };
    let (closer, mut closings) = mpsc::unbounded_channel();
    let number = {
        let mut state = state.lock();
        state.connections += 1;
        state.connections
    };
    let connection = Connection { endpoint, number, closer };
    loop {
        tokio::select! {
            accepted = http2.accept() => {
                let Some(Ok((request, respond))) = accepted else { return };
                let is_health_check = request.headers().contains_key(HEALTH_CHECK_KEY);
                let call = Call::receive(request, respond, connection.clone(), server.clone());
                let state = Arc::clone(&state);
                tokio::spawn(async move {
                    if let Some(call) = call.await {
                        state.lock().route(call, is_health_check);
                    }
                });
            }
            Some(closing) = closings.recv() => match closing {
                Closing::WithoutNotice => return,
                Closing::WithGoAway => http2.abrupt_shutdown(h2::Reason::NO_ERROR),
            },
        }
    }
}
