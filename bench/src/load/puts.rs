//! Puts at a steady rate, whose latency shows the effect of other work of the server.
//!
//! Every server gets the same load, however slow it is. Latency counts from the time at which a put
//! was due. Failed puts count too: etcd fails a put after 7 s without progress.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::Connection;
use crate::load::histogram::Histogram;
use crate::load::requests::Template;

/// The usual number of puts per second.
pub const RATE: usize = 500;
const VALUE_BYTES: usize = 256;
/// Where the keys begin that are put, and how many there are.
const FIRST_KEY: u64 = 1_000_000_000;
const CHANGING_KEYS: u64 = 1_000;
/// Connections that share the puts.
const CONNECTIONS: usize = 4;
/// The precision of the timers of this process. This delay does not count as latency.
pub const TIMER: Duration = Duration::from_millis(1);

/// How long calls took, and how many of them failed.
#[derive(Clone, Default)]
pub struct Latencies {
    pub all: Histogram,
    /// The same latencies, in the order in which the calls ended.
    pub in_order: Vec<Duration>,
    pub failed: u64,
    pub first_error: Option<String>,
}

impl Latencies {
    /// Counts a call that began at `since` and has ended.
    pub fn count(&mut self, since: Instant, result: Result<(), Failure>) {
        if let Err(error) = result {
            self.fail(&error);
        }
        self.record(since.elapsed());
    }

    /// Counts a call that took `latency`.
    pub fn record(&mut self, latency: Duration) {
        self.all.record(latency);
        self.in_order.push(latency);
    }

    /// Describes the failures, if there were any.
    pub fn failures(&self) -> Option<String> {
        let error = self.first_error.as_ref()?;
        Some(format!("{} calls failed, the first: {error}", self.failed))
    }

    fn fail(&mut self, error: &Failure) {
        self.failed += 1;
        self.first_error.get_or_insert_with(|| error.to_string());
    }
}

/// Puts, until this is dropped.
pub struct Puts {
    shared: Rc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    stop: Cell<bool>,
    latencies: RefCell<Latencies>,
}

impl Puts {
    /// Begins with `rate` puts per second, of the user that `token` is for.
    pub async fn start(endpoint: &str, rate: usize, token: Option<&str>) -> Result<Puts, Failure> {
        let shared = Rc::new(Shared::default());
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            let connection = Connection::open(endpoint).await?;
            connections.push(match token {
                Some(token) => connection.with_token(token)?,
                None => connection,
            });
        }
        let mut tasks = JoinSet::new();
        let task = Rc::clone(&shared);
        tasks.spawn_local(async move {
            if let Err(error) = task.put_all(&connections, rate).await {
                task.latencies.borrow_mut().fail(&error);
            }
        });
        Ok(Puts { shared, tasks })
    }

    /// Puts for `duration`.
    pub async fn alone(
        endpoint: &str,
        rate: usize,
        token: Option<&str>,
        duration: Duration,
    ) -> Result<Latencies, Failure> {
        let puts = Puts::start(endpoint, rate, token).await?;
        tokio::time::sleep(duration).await;
        Ok(puts.done().await)
    }

    /// Stops, waits for the puts in flight, and returns all latencies.
    pub async fn done(mut self) -> Latencies {
        self.shared.stop.set(true);
        while self.tasks.join_next().await.is_some() {}
        self.shared.latencies.borrow().clone()
    }
}

impl Shared {
    async fn put_all(
        self: &Rc<Self>,
        connections: &[Connection],
        rate: usize,
    ) -> Result<(), Failure> {
        let put = Template::put(VALUE_BYTES);
        let every = Duration::from_secs(1) / rate as u32;
        let mut due = Instant::now();
        let mut under_way = JoinSet::new();
        for (number, connection) in (0..).zip(connections.iter().cycle()) {
            tokio::time::sleep_until(due.into()).await;
            if self.stop.get() {
                break;
            }
            let since = Instant::now().min(due + TIMER);
            let (shared, mut connection) = (Rc::clone(self), connection.clone());
            let path = connection.path("etcdserverpb.KV/Put")?;
            let request = put.with(FIRST_KEY + number % CHANGING_KEYS);
            under_way.spawn_local(async move {
                let result = connection.unary(&path, request).await.map(drop);
                shared.latencies.borrow_mut().count(since, result);
            });
            while under_way.try_join_next().is_some() {}
            due += every;
        }
        while under_way.join_next().await.is_some() {}
        Ok(())
    }
}
