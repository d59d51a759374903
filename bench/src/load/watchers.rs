//! Measures the time from a put to its events, for watchers of one key at a steady rate of events.
//!
//! A value begins with the time at which its put was due. Puts do not wait for events or for each
//! other, so a slow server gets the same load as a fast one.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::{PutRequest, WatchCreateRequest, WatchResponse};
use kvorum::pb::mvccpb::Event;
use kvorum_member::pb::rpc;
use prost::Message as _;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::{Connection, Stream, frame};
use crate::load::histogram::Histogram;
use crate::load::meter::{Meter, Outcome};
use crate::load::paced::TIMER;
use crate::load::watch_stream::{self, WATCHERS_PER_STREAM};
use crate::load::workload::VALUE_BYTES;
use crate::load::{requests, values};

const EVENTS_PER_SECOND: f64 = 50_000.0;
const CONNECTIONS: usize = 10;
/// Limits for very many and very few watchers.
const PUTS_MIN: u32 = 2;
const PUTS_PER_SECOND_MAX: f64 = 500.0;

/// Watchers, until this is dropped.
pub struct Watchers {
    endpoint: String,
    pid: u32,
    connections: Vec<Connection>,
    count: usize,
    /// What the times in values are counted from.
    epoch: Instant,
    latencies: Rc<RefCell<Histogram>>,
    tasks: JoinSet<Result<(), Failure>>,
}

impl Watchers {
    /// Connects to the server with this endpoint and process ID. It has no watchers yet. For `is_known`
    /// see [`Connection::known`].
    pub async fn connect(endpoint: &str, pid: u32, is_known: bool) -> Result<Watchers, Failure> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(Connection::open(endpoint).await?.known(is_known));
        }
        Ok(Watchers {
            endpoint: endpoint.to_owned(),
            pid,
            connections,
            count: 0,
            epoch: Instant::now(),
            latencies: Rc::default(),
            tasks: JoinSet::new(),
        })
    }

    /// Adds watchers until there are `count`.
    pub async fn grow_to(&mut self, count: usize) -> Result<(), Failure> {
        let create = WatchCreateRequest { key: requests::key(0), ..Default::default() };
        while self.count < count {
            let connection = &self.connections[self.count / WATCHERS_PER_STREAM % CONNECTIONS];
            let here = WATCHERS_PER_STREAM.min(count - self.count);
            let stream = watch_stream::open(connection, &create, here).await?;
            self.tasks.spawn_local(receive(stream, self.epoch, Rc::clone(&self.latencies)));
            self.count += here;
        }
        Ok(())
    }

    /// Puts for `duration`, and waits for all events. Each event is an operation of the outcome.
    pub async fn run(&mut self, duration: Duration) -> Result<Outcome, Failure> {
        let rate = (EVENTS_PER_SECOND / self.count as f64).min(PUTS_PER_SECOND_MAX);
        let puts = ((rate * duration.as_secs_f64()) as u32).max(PUTS_MIN);
        let connection = Connection::open(&self.endpoint).await?;
        let path = connection.path(rpc::PUT.path)?;
        let (meter, begun) = (Meter::start(&[self.pid]), Instant::now());
        for number in 1..=puts {
            let due = begun + Duration::from_secs_f64(f64::from(number) / rate);
            tokio::time::sleep_until(due.into()).await;
            let since = Instant::now().min(due + TIMER) - self.epoch;
            let mut value = (since.as_nanos() as u64).to_le_bytes().to_vec();
            values::append(&mut value, VALUE_BYTES - size_of::<u64>());
            let key = requests::key(0);
            let put = frame(&PutRequest { key, value: value.into(), ..Default::default() });
            let (mut connection, path) = (connection.clone(), path.clone());
            self.tasks.spawn_local(async move { connection.unary(&path, put).await.map(drop) });
        }
        let expected = u64::from(puts) * self.count as u64;
        watch_stream::wait(&mut self.tasks, expected, || self.latencies.borrow().count()).await?;
        Ok(meter.finish(self.latencies.take()))
    }
}

async fn receive(
    mut stream: Stream,
    epoch: Instant,
    latencies: Rc<RefCell<Histogram>>,
) -> Result<(), Failure> {
    loop {
        let response = WatchResponse::decode(stream.next().await?)?;
        let now = epoch.elapsed();
        for event in response.events {
            let kv = Event::decode(event)?.kv.ok_or("an event without a key")?;
            let since =
                u64::from_le_bytes(*kv.value.first_chunk().ok_or("a value without a time")?);
            latencies.borrow_mut().record(now.saturating_sub(Duration::from_nanos(since)));
        }
    }
}
