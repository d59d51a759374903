//! The largest cluster that Kubernetes supports, with [synthetic objects](crate::load::objects).
//!
//! ```text
//! load ─▶ restart ─▶ list and watch each resource ─▶ replay ─▶ memory ─▶ restart ─▶ disk
//! ```
//!
//! Requests have the shapes that the API server sends, on one connection for each resource. Their mix
//! ([`Replay::client`]) is an estimate, not a recording. Both servers get the same requests, as fast as
//! they answer, and the time ends when the watchers have all events.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, TxnResponse,
    WatchCreateRequest,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum_member::pb::rpc;
use kvorum_member::random::Rng;
use prost::Message as _;
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::{Connection, Path, Stream, frame};
use crate::load::histogram::Histogram;
use crate::load::meter::Meter;
use crate::load::objects::{self, Resource};
use crate::load::{calls, fill, requests, watch_stream};
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::WAIT_TIMEOUT;

pub const REQUESTS: &str = "synthetic API server requests, 100 clients";
pub const MEMORY: &str = "memory, 5,000 nodes and 150,000 pods";

/// Objects at the start, in the order of [`Resource::ALL`].
const COUNTS: [usize; 4] = [5_000, 5_000, 150_000, 50_000];
const CLIENTS: usize = 100;
/// Operations of each client, for each of `--seconds`.
const OPERATIONS_PER_SECOND: f64 = 100.0;
/// The API server's limits: events with one lease, its time, and pages for users and for its cache.
const EVENTS_PER_LEASE: usize = 1_000;
const EVENT_TTL_SECS: i64 = 3_660;
const PAGE_KEYS: i64 = 500;
const CACHE_PAGE_KEYS: i64 = 10_000;

/// Measures an empty server.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let mut server = plan.server(side).await?;
    let operations = (OPERATIONS_PER_SECOND * plan.duration.as_secs_f64()).ceil() as usize;
    let counts = COUNTS.map(|count| plan.scaled(count).max(CLIENTS));
    let state = State::load(server.endpoint(), counts, operations * CLIENTS).await?;
    // An API server sends no large transactions, so the memory that they took must not count.
    server.restart(Signal::TERM).await?;
    let replay = Rc::new(Replay::connect(server.endpoint(), state).await?);
    let (begun, mut watchers) = (Instant::now(), JoinSet::new());
    for resource in Resource::ALL {
        watchers.spawn_local(Rc::clone(&replay).receive(replay.list_and_watch(resource).await?));
    }
    figures.time("list all objects in pages of 10,000", begun.elapsed());

    let (meter, mut clients) = (Meter::start(&[server.pid()]), JoinSet::new());
    for index in 0..CLIENTS {
        clients.spawn_local(Rc::clone(&replay).client(index, operations));
    }
    while let Some(ended) = clients.join_next().await {
        ended??;
    }
    watch_stream::wait(&mut watchers, replay.writes.get(), || replay.events.get()).await?;
    figures.run(REQUESTS, meter.finish(replay.latencies.take()))?;
    figures.memory(MEMORY, &[server.pid()])?;
    figures.size("of it without pages of files", server.anonymous_bytes()?);

    let logical_bytes = replay.state.logical_bytes.get();
    watchers.shutdown().await;
    drop(replay);
    // After an orderly end, nothing is only in the log.
    server.restart(Signal::TERM).await?;
    let disk_bytes = server.disk_bytes();
    figures.size("logical size: keys and values of all versions", logical_bytes);
    figures.size("disk, without the log", disk_bytes);
    figures.amount("disk against logical size", disk_bytes as f64 / logical_bytes as f64, "");
    Ok(())
}

/// What the server holds.
struct State {
    patterns: [Vec<u8>; 4],
    /// The mod revision of each object that was loaded.
    revisions: [Vec<Cell<i64>>; 4],
    /// The leases of events, also of those to come.
    leases: Vec<i64>,
    logical_bytes: Cell<u64>,
}

impl State {
    async fn load(
        endpoint: &str,
        counts: [usize; 4],
        more_events: usize,
    ) -> Result<State, Failure> {
        let mut leases = Vec::new();
        for _ in 0..(counts[Resource::Event as usize] + more_events).div_ceil(EVENTS_PER_LEASE) {
            let grant = LeaseGrantRequest { ttl: EVENT_TTL_SECS, id: 0 };
            let granted = calls::call(endpoint, rpc::LEASE_GRANT, &grant, WAIT_TIMEOUT).await?;
            leases.push(granted.id);
        }
        let state = State {
            patterns: Resource::ALL.map(Resource::pattern),
            revisions: counts.map(|count| vec![Cell::new(0); count]),
            leases,
            logical_bytes: Cell::new(0),
        };
        for (resource, revisions) in Resource::ALL.into_iter().zip(&state.revisions) {
            let value_bytes = state.patterns[resource as usize].len();
            let put = |number| state.put(resource, number);
            fill::with(endpoint, 0..revisions.len(), value_bytes, put, |numbers, revision| {
                revisions[numbers].iter().for_each(|known| known.set(revision));
            })
            .await?;
        }
        Ok(state)
    }

    /// A new version of an object, which counts towards the logical size.
    fn put(&self, resource: Resource, number: usize) -> PutRequest {
        let key = resource.key(number);
        let value = objects::object(&self.patterns[resource as usize], self.logical_bytes.get());
        self.logical_bytes.update(|bytes| bytes + (key.len() + value.len()) as u64);
        let lease =
            if resource == Resource::Event { self.leases[number / EVENTS_PER_LEASE] } else { 0 };
        PutRequest { key, value, lease, ..Default::default() }
    }
}

/// What the clients and watchers share.
struct Replay {
    state: State,
    connections: Vec<Connection>,
    txn: Path,
    range: Path,
    /// The number of the next [`Resource::Event`].
    next_event: Cell<usize>,
    latencies: RefCell<Histogram>,
    writes: Cell<u64>,
    /// Events that the watchers have got.
    events: Cell<u64>,
}

impl Replay {
    async fn connect(endpoint: &str, state: State) -> Result<Replay, Failure> {
        let mut connections = Vec::new();
        for _ in Resource::ALL {
            connections.push(Connection::open(endpoint).await?);
        }
        Ok(Replay {
            txn: connections[0].path(rpc::TXN.path)?,
            range: connections[0].path(rpc::RANGE.path)?,
            next_event: Cell::new(state.revisions[Resource::Event as usize].len()),
            state,
            connections,
            latencies: RefCell::default(),
            writes: Cell::new(0),
            events: Cell::new(0),
        })
    }

    /// What the API server does to fill its cache.
    async fn list_and_watch(&self, resource: Resource) -> Result<Stream, Failure> {
        let mut connection = self.connections[resource as usize].clone();
        let mut page = list(resource.prefix(), CACHE_PAGE_KEYS);
        loop {
            let mut answer =
                RangeResponse::decode(connection.unary(&self.range, frame(&page)).await?)?;
            page.revision = answer.header.ok_or("an answer without a header")?.revision;
            let Some(last) = answer.kvs.pop().filter(|_| answer.more) else { break };
            page.key = [&KeyValue::decode(last)?.key[..], b"\0"].concat().into();
        }
        let create = WatchCreateRequest {
            key: resource.prefix().into(),
            range_end: page.range_end,
            start_revision: page.revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        watch_stream::open(&connection, &create, 1).await
    }

    async fn receive(self: Rc<Self>, mut stream: Stream) -> Result<(), Failure> {
        loop {
            let scan = requests::scan_watch(&stream.next().await?).ok_or("not a WatchResponse")?;
            if scan.canceled {
                return Err("the server canceled a watch".into());
            }
            self.events.update(|events| events + scan.events);
        }
    }

    /// Each client has its own objects, so no comparison fails.
    async fn client(self: Rc<Self>, index: usize, operations: usize) -> Result<(), Failure> {
        use Resource::{Event, Lease, Node, Pod};
        let mut random = Rng::new(index as u64);
        for _ in 0..operations {
            let any = random.next() as usize;
            let own = |resource: Resource| {
                any % (self.state.revisions[resource as usize].len() / CLIENTS) * CLIENTS + index
            };
            let get = |resource: Resource| RangeRequest {
                key: resource.key(own(resource)),
                limit: 1,
                ..Default::default()
            };
            match random.next() % 100 {
                0..40 => self.put(Lease, own(Lease)).await?,
                40..42 => self.put(Node, own(Node)).await?,
                42..60 => self.put(Pod, own(Pod)).await?,
                60..64 => self.replace(Pod, own(Pod)).await?,
                64..79 => self.create_event().await?,
                79..94 => self.read(Pod, &get(Pod)).await?,
                94..98 => self.read(Node, &get(Node)).await?,
                98 => self.read(Event, &list(&Event.namespace(own(Event)), PAGE_KEYS)).await?,
                _ => self.read(Pod, &list(&Pod.namespace(own(Pod)), PAGE_KEYS)).await?,
            }
        }
        Ok(())
    }

    async fn put(&self, resource: Resource, number: usize) -> Result<(), Failure> {
        let known = &self.state.revisions[resource as usize][number];
        let put = self.state.put(resource, number);
        known.set(
            self.write(resource, put.key.clone(), known.get(), Request::RequestPut(put)).await?,
        );
        Ok(())
    }

    /// Deletes an object and creates it again.
    async fn replace(&self, resource: Resource, number: usize) -> Result<(), Failure> {
        let key = resource.key(number);
        let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let revision = self.state.revisions[resource as usize][number].replace(0);
        self.write(resource, key, revision, Request::RequestDeleteRange(delete)).await?;
        self.put(resource, number).await
    }

    async fn create_event(&self) -> Result<(), Failure> {
        let put = self.state.put(Resource::Event, self.next_event.get());
        self.next_event.update(|number| number + 1);
        self.write(Resource::Event, put.key.clone(), 0, Request::RequestPut(put)).await.map(drop)
    }

    /// Changes a key that has this mod revision. Returns the new one.
    async fn write(
        &self,
        resource: Resource,
        key: Bytes,
        mod_revision: i64,
        change: Request,
    ) -> Result<i64, Failure> {
        let mut txn = requests::if_unchanged(&key, mod_revision, change);
        if mod_revision == 0 {
            // A create does not read the existing object.
            txn.failure.clear();
        }
        let mut connection = self.connections[resource as usize].clone();
        let answer = self.timed(connection.unary(&self.txn, frame(&txn))).await?;
        let answer = TxnResponse::decode(answer)?;
        if !answer.succeeded {
            return Err(format!("{key:?} does not have revision {mod_revision}").into());
        }
        self.writes.update(|writes| writes + 1);
        Ok(answer.header.ok_or("an answer without a header")?.revision)
    }

    async fn read(&self, resource: Resource, range: &RangeRequest) -> Result<(), Failure> {
        let mut connection = self.connections[resource as usize].clone();
        self.timed(connection.discard(&self.range, frame(range))).await
    }

    async fn timed<T>(&self, call: impl Future<Output = T>) -> T {
        let begun = Instant::now();
        let answer = call.await;
        self.latencies.borrow_mut().record(begun.elapsed());
        answer
    }
}

/// The first page of the keys below `prefix`, which ends with a slash.
fn list(prefix: &str, limit: i64) -> RangeRequest {
    let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
    RangeRequest { key: prefix.to_owned().into(), range_end, limit, ..Default::default() }
}
