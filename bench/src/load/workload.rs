//! Clients that repeat one operation, each with one request in flight.
//!
//! The clients are tasks on one thread, and share their counters without locks. Each does its
//! operation once before the measurement, which prepares connections, keys and caches.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, TxnResponse, WatchCreateRequest,
    response_op::Response,
};
use kvorum::pb::health::HealthCheckRequest;
use kvorum::pb::mvccpb::KeyValue;
use kvorum_member::pb::rpc;
use kvorum_member::random::Rng;
use prost::Message as _;
use tokio::sync::{Barrier, Notify};
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::{Connection, Path, Stream, frame};
use crate::load::histogram::Histogram;
use crate::load::meter::{Meter, Outcome};
use crate::load::requests::{self, NAMESPACE_KEYS, Template, scan_watch};
use crate::load::values;
use crate::load::watch_stream::{self, EVENT_TIMEOUT, WATCHERS_PER_STREAM};

/// The usual size of a value.
pub const VALUE_BYTES: usize = 256;
/// The usual key space, for runs that are not about the size of the state.
pub const USUAL_KEYS: usize = 10_000;
/// Watchers of [`Kind::Watch`].
const WATCHERS: usize = 1_000;
/// Longer than any run, so that no lease expires.
const LEASE_TTL_SECONDS: i64 = 3_600;

/// The operation that the clients repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Put,
    Range,
    /// Lists any namespace.
    List,
    /// Lists each namespace once.
    FirstList,
    ListAll,
    /// Reads the first page of all keys, which also counts them.
    FirstPage,
    TxnUpdate,
    /// Like [`Kind::TxnUpdate`], and also waits for the event of [`Load::prefix_watch`]. For one client only.
    TxnToEvent,
    /// Puts, and waits until all watchers have the event. For one client only.
    Watch,
    KeepAlive,
    Kubernetes,
    Load,
    Window,
    /// A health check, which has no content.
    Empty,
}

/// The connection of a watch of all keys with `prev_kv`, as a Kubernetes API server has one for each resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrefixWatch {
    /// That of the first client.
    OfWriter,
    Separate,
}

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Load {
    pub kind: Kind,
    /// `host:port` of every server; connections go to them in turns.
    pub endpoints: Vec<String>,
    /// Requests in flight.
    pub clients: usize,
    pub conns: usize,
    pub duration: Duration,
    /// Operations after which to stop, instead of by time.
    pub total: Option<u64>,
    /// The number of the first operation, which counts towards `total`.
    pub first: u64,
    /// Key space.
    pub keys: usize,
    pub val_size: usize,
    pub serializable: bool,
    /// See [`Connection::known`].
    pub is_known: bool,
    pub prefix_watch: Option<PrefixWatch>,
}

impl Load {
    /// The usual run, with ten clients on each connection.
    pub fn new(endpoint: &str, kind: Kind, clients: usize, duration: Duration) -> Load {
        Load {
            kind,
            endpoints: vec![endpoint.to_owned()],
            clients,
            conns: clients.div_ceil(10),
            duration,
            total: None,
            first: 0,
            keys: USUAL_KEYS,
            val_size: VALUE_BYTES,
            serializable: false,
            is_known: true,
            prefix_watch: None,
        }
    }

    /// Puts each of `keys` keys once, to prepare a measurement.
    pub fn state(endpoint: &str, clients: usize, keys: usize, val_size: usize) -> Load {
        Load { keys, val_size, ..Load::new(endpoint, Kind::Load, clients, Duration::ZERO) }
    }
}

/// What the clients share.
struct Shared {
    load: Load,
    latencies: RefCell<Histogram>,
    errors: Cell<u64>,
    first_error: RefCell<Option<String>>,
    /// Operations begun.
    begun: Cell<u64>,
    start: Cell<Option<Instant>>,
    ready: Barrier,
}

impl Shared {
    /// The number of the next operation, or `None` at the end of the run.
    fn next(&self) -> Option<u64> {
        let number = self.begun.get();
        match (self.load.total, self.start.get()) {
            (Some(total), _) if number >= total => return None,
            (None, Some(start)) if start.elapsed() >= self.load.duration => return None,
            _ => {}
        }
        self.begun.set(number + 1);
        Some(number)
    }

    fn fail(&self, error: &Failure) {
        self.errors.set(self.errors.get() + 1);
        self.first_error.borrow_mut().get_or_insert_with(|| error.to_string());
    }
}

/// Runs `load`. `pids` are the server processes whose processor time and memory are measured.
pub async fn run(load: &Load, pids: &[u32]) -> Result<Outcome, Failure> {
    let mut load = load.clone();
    match load.kind {
        Kind::Load => load.total = Some(load.keys as u64),
        Kind::FirstList => load.total = Some(load.keys.div_ceil(NAMESPACE_KEYS) as u64),
        _ => {}
    }
    let mut connections = Vec::new();
    for endpoint in load.endpoints.iter().cycle().take(load.conns) {
        connections.push(Connection::open(endpoint).await?.known(load.is_known));
    }
    let (clients, first) = (load.clients, load.first);
    let shared = Rc::new(Shared {
        load,
        latencies: RefCell::default(),
        errors: Cell::new(0),
        first_error: RefCell::new(None),
        begun: Cell::new(first),
        start: Cell::new(None),
        ready: Barrier::new(clients + 1),
    });
    // The watchers and the clients end if this future is dropped.
    let mut receivers = JoinSet::new();
    let watchers = Watchers::start(&connections, &shared, &mut receivers).await?;
    let mut tasks = JoinSet::new();
    for index in 0..clients {
        let connection = connections[index % connections.len()].clone();
        tasks.spawn_local(Client::new(index, connection, &shared, &watchers)?.run());
    }
    // The measurement starts when each client has done one operation.
    shared.ready.wait().await;
    let meter = Meter::start(pids);
    shared.start.set(Some(meter.start));
    shared.ready.wait().await;
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }
    let outcome = meter.finish(shared.latencies.take());
    let first_error = shared.first_error.borrow().clone();
    if outcome.latencies.count() == 0 {
        return Err(first_error.unwrap_or_else(|| "nothing was done".to_owned()).into());
    }
    Ok(Outcome { errors: shared.errors.get(), first_error, ..outcome })
}

/// As [`run`], with a time limit.
pub async fn run_within(timeout: Duration, load: &Load, pids: &[u32]) -> Result<Outcome, Failure> {
    tokio::time::timeout(timeout, run(load, pids))
        .await
        .map_err(|_| format!("{:?} has not ended after {timeout:?}", load.kind))?
}

/// A client with one request in flight.
struct Client {
    index: usize,
    connection: Connection,
    shared: Rc<Shared>,
    random: Rng,
    put: Template,
    get: Template,
    delete: Template,
    /// Mod revisions of the keys that are this client's own; 0 if not known.
    own: Vec<i64>,
    lease: Option<(i64, Stream)>,
    watchers: Rc<Watchers>,
    paths: Paths,
}

struct Paths {
    put: Path,
    range: Path,
    delete: Path,
    txn: Path,
    grant: Path,
    keep_alive: Path,
    health: Path,
}

impl Client {
    fn new(
        index: usize,
        connection: Connection,
        shared: &Rc<Shared>,
        watchers: &Rc<Watchers>,
    ) -> Result<Client, Failure> {
        let load = &shared.load;
        let random = Rng::new(0x9e37_79b9_7f4a_7c15 ^ index as u64);
        // Key i belongs to client i modulo the number of clients.
        let own = (load.keys + load.clients - 1 - index.min(load.keys - 1)) / load.clients;
        Ok(Client {
            index,
            shared: Rc::clone(shared),
            random,
            put: Template::put(load.val_size),
            get: Template::get(load.serializable),
            delete: Template::delete(),
            own: vec![0; own.max(1)],
            lease: None,
            watchers: Rc::clone(watchers),
            paths: Paths {
                put: connection.path(rpc::PUT.path)?,
                range: connection.path(rpc::RANGE.path)?,
                delete: connection.path(rpc::DELETE_RANGE.path)?,
                txn: connection.path(rpc::TXN.path)?,
                grant: connection.path(rpc::LEASE_GRANT.path)?,
                keep_alive: connection.path(rpc::LEASE_KEEP_ALIVE.path)?,
                health: connection.path(rpc::HEALTH_CHECK.path)?,
            },
            connection,
        })
    }

    async fn run(mut self) {
        let shared = Rc::clone(&self.shared);
        if !matches!(shared.load.kind, Kind::Load | Kind::Window | Kind::FirstList)
            && let Err(error) = self.operation(self.index as u64).await
        {
            shared.fail(&error);
        }
        shared.ready.wait().await;
        shared.ready.wait().await;
        while let Some(number) = shared.next() {
            let begun = Instant::now();
            match self.operation(number).await {
                Ok(()) => shared.latencies.borrow_mut().record(begun.elapsed()),
                Err(error) => {
                    shared.fail(&error);
                    // Calls to a stopped server fail at once. The pause avoids a busy loop.
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
    }

    async fn operation(&mut self, number: u64) -> Result<(), Failure> {
        match self.shared.load.kind {
            Kind::Put => self.put_any().await,
            Kind::Load => self.put(number).await,
            Kind::Window => {
                // Operations alternate: put a new key, delete the oldest.
                let oldest = number / 2;
                if number.is_multiple_of(2) {
                    return self.put(oldest + self.shared.load.keys as u64).await;
                }
                self.delete(oldest).await
            }
            Kind::Empty => {
                let request = frame(&HealthCheckRequest::default());
                self.connection.unary(&self.paths.health, request).await.map(drop)
            }
            Kind::Range => self.get().await,
            Kind::List => self.list().await,
            Kind::FirstList => {
                self.read(requests::list(number, self.shared.load.serializable)).await
            }
            Kind::ListAll => {
                let request = requests::everything(0, self.shared.load.serializable);
                self.read(request).await
            }
            Kind::FirstPage => {
                self.read(requests::everything(
                    NAMESPACE_KEYS as i64,
                    self.shared.load.serializable,
                ))
                .await
            }
            Kind::TxnUpdate => self.update().await,
            Kind::TxnToEvent => self.update_and_wait().await,
            Kind::KeepAlive => self.keep_alive().await,
            Kind::Watch => self.put_and_wait().await,
            Kind::Kubernetes => match self.random.next() % 100 {
                // Most requests are status updates and renewals of leases.
                0..55 => self.update().await,
                55..90 => self.get().await,
                90..95 => self.list().await,
                95..98 => self.put_any().await,
                _ => {
                    let key = self.any_key();
                    self.delete(key).await
                }
            },
        }
    }

    fn any_key(&mut self) -> u64 {
        self.random.next() % self.shared.load.keys as u64
    }

    async fn put(&mut self, key: u64) -> Result<(), Failure> {
        let request = self.put.with(key);
        self.connection.unary(&self.paths.put, request).await.map(drop)
    }

    async fn put_any(&mut self) -> Result<(), Failure> {
        let key = self.any_key();
        self.put(key).await
    }

    async fn delete(&mut self, key: u64) -> Result<(), Failure> {
        let request = self.delete.with(key);
        self.connection.unary(&self.paths.delete, request).await.map(drop)
    }

    async fn get(&mut self) -> Result<(), Failure> {
        let key = self.any_key();
        let request = self.get.with(key);
        self.connection.unary(&self.paths.range, request).await.map(drop)
    }

    async fn list(&mut self) -> Result<(), Failure> {
        let namespace = self.any_key() / NAMESPACE_KEYS as u64;
        self.read(requests::list(namespace, self.shared.load.serializable)).await
    }

    async fn read(&mut self, request: Bytes) -> Result<(), Failure> {
        self.connection.discard(&self.paths.range, request).await
    }

    async fn update(&mut self) -> Result<(), Failure> {
        let load = &self.shared.load;
        let slot = (self.random.next() % self.own.len() as u64) as usize;
        let number = (slot * load.clients + self.index) as u64;
        let key = requests::key(number);
        // If the revision is unknown or outdated, the response has the current one.
        loop {
            let request = requests::update(&key, &values::next(load.val_size), self.own[slot]);
            let answer = self.connection.unary(&self.paths.txn, request).await?;
            let answer = TxnResponse::decode(answer)?;
            if answer.succeeded {
                let header = answer.header.ok_or("a TxnResponse without header")?;
                self.own[slot] = header.revision;
                return Ok(());
            }
            let Some(Response::ResponseRange(range)) =
                answer.responses.into_iter().next().and_then(|response| response.response)
            else {
                return Err("a TxnResponse without the range asked for".into());
            };
            self.own[slot] = match range.kvs.into_iter().next() {
                Some(kv) => KeyValue::decode(kv)?.mod_revision,
                None => 0,
            };
        }
    }

    async fn keep_alive(&mut self) -> Result<(), Failure> {
        let (id, stream) = match &mut self.lease {
            Some(lease) => lease,
            None => {
                let grant = frame(&LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 });
                let granted = self.connection.unary(&self.paths.grant, grant).await?;
                let id = LeaseGrantResponse::decode(granted)?.id;
                let first = frame(&LeaseKeepAliveRequest { id });
                let mut stream = self.connection.open_stream(&self.paths.keep_alive, first).await?;
                stream.next().await?;
                self.lease.insert((id, stream))
            }
        };
        stream.send(frame(&LeaseKeepAliveRequest { id: *id }))?;
        stream.next().await.map(drop)
    }

    async fn put_and_wait(&mut self) -> Result<(), Failure> {
        self.watchers.expect(WATCHERS as u64);
        self.put(0).await?;
        self.watchers.delivered().await
    }

    async fn update_and_wait(&mut self) -> Result<(), Failure> {
        self.watchers.expect(1);
        self.update().await?;
        self.watchers.delivered().await
    }
}

/// The watchers of a run, if it has any.
struct Watchers {
    shared: Rc<Shared>,
    /// Events still to come.
    missing: Cell<u64>,
    all: Notify,
}

impl Watchers {
    /// Creates the watchers, and adds a task for each of their streams to `receivers`.
    async fn start(
        connections: &[Connection],
        shared: &Rc<Shared>,
        receivers: &mut JoinSet<()>,
    ) -> Result<Rc<Watchers>, Failure> {
        let watchers = Rc::new(Watchers {
            shared: Rc::clone(shared),
            missing: Cell::new(0),
            all: Notify::new(),
        });
        if shared.load.kind == Kind::Watch {
            let create = WatchCreateRequest { key: requests::key(0), ..Default::default() };
            for index in 0..WATCHERS / WATCHERS_PER_STREAM {
                let connection = &connections[index % connections.len()];
                let stream = watch_stream::open(connection, &create, WATCHERS_PER_STREAM).await?;
                receivers.spawn_local(Rc::clone(&watchers).receive(stream));
            }
        }
        if let Some(watch) = shared.load.prefix_watch {
            let connection = match watch {
                PrefixWatch::OfWriter => connections[0].clone(),
                PrefixWatch::Separate => Connection::open(&shared.load.endpoints[0]).await?,
            };
            let create = WatchCreateRequest {
                key: Bytes::from_static(requests::PREFIX),
                range_end: Bytes::from_static(requests::PREFIX_END),
                prev_kv: true,
                ..Default::default()
            };
            let stream = watch_stream::open(&connection, &create, 1).await?;
            receivers.spawn_local(Rc::clone(&watchers).receive(stream));
        }
        Ok(watchers)
    }

    async fn receive(self: Rc<Self>, mut stream: Stream) {
        loop {
            let scan = match stream.next().await {
                Ok(message) => scan_watch(&message).ok_or_else(|| "not a WatchResponse".into()),
                Err(error) => Err(error),
            };
            match scan {
                Ok(scan) => {
                    self.missing.set(self.missing.get().saturating_sub(scan.events));
                    if self.missing.get() == 0 {
                        self.all.notify_one();
                    }
                }
                Err(error) => return self.shared.fail(&error),
            }
        }
    }

    fn expect(&self, events: u64) {
        self.missing.set(events);
    }

    async fn delivered(&self) -> Result<(), Failure> {
        let all = async {
            while self.missing.get() > 0 {
                self.all.notified().await;
            }
        };
        let all = tokio::time::timeout(EVENT_TIMEOUT, all).await;
        all.map_err(|_| "an event did not reach all watchers".into())
    }
}
