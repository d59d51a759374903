//! Requests at a steady rate, whose latency shows the effect of other work of the server.
//!
//! Every server gets the same load, however slow it is. Latency counts from the time at which a request
//! was due. Failed requests count too: etcd fails a put after 7 s without progress.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvorum_member::pb::rpc;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::Connection;
use crate::load::histogram::Histogram;
use crate::load::requests::Template;

/// The usual number of puts per second.
pub const RATE: usize = 500;
const VALUE_BYTES: usize = 256;
/// The numbers of the keys that the usual puts and gets use. No other load has them.
const USUAL_KEYS: Range<u64> = 1_000_000_000..1_000_001_000;
const PUT: &str = rpc::PUT.path;
const RANGE: &str = rpc::RANGE.path;
/// Connections that share the requests.
const CONNECTIONS: usize = 4;
/// The precision of the timers of this process. This delay does not count as latency.
pub const TIMER: Duration = Duration::from_millis(1);

/// How long calls took, and how many of them failed.
#[derive(Clone, Default)]
pub struct Latencies {
    pub all: Histogram,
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

/// Sends requests until it is dropped.
pub struct Paced {
    shared: Rc<Shared>,
    tasks: JoinSet<()>,
}

/// What a [`Paced`] sends.
struct Requests {
    method: &'static str,
    template: Template,
    /// The numbers of the keys, which are used in turn.
    keys: Range<u64>,
    per_second: usize,
}

#[derive(Default)]
struct Shared {
    stop: Cell<bool>,
    latencies: RefCell<Latencies>,
}

impl Paced {
    /// Begins with `rate` puts per second, of the user that `token` is for.
    pub async fn puts(endpoint: &str, rate: usize, token: Option<&str>) -> Result<Paced, Failure> {
        let template = Template::put(VALUE_BYTES);
        let requests = Requests { method: PUT, template, keys: USUAL_KEYS, per_second: rate };
        Paced::start(endpoint, token, requests).await
    }

    /// Begins with `rate` linearizable gets per second, of the keys that [`Paced::puts`] writes.
    pub async fn gets(endpoint: &str, rate: usize) -> Result<Paced, Failure> {
        let template = Template::get(false);
        let requests = Requests { method: RANGE, template, keys: USUAL_KEYS, per_second: rate };
        Paced::start(endpoint, None, requests).await
    }

    /// Begins with `rate` puts per second, of values with this size to the keys with these numbers.
    pub async fn puts_of(
        endpoint: &str,
        rate: usize,
        keys: Range<u64>,
        value_bytes: usize,
    ) -> Result<Paced, Failure> {
        let template = Template::put(value_bytes);
        let requests = Requests { method: PUT, template, keys, per_second: rate };
        Paced::start(endpoint, None, requests).await
    }

    /// Puts for `duration`.
    pub async fn puts_for(
        endpoint: &str,
        rate: usize,
        token: Option<&str>,
        duration: Duration,
    ) -> Result<Latencies, Failure> {
        let puts = Paced::puts(endpoint, rate, token).await?;
        tokio::time::sleep(duration).await;
        Ok(puts.done().await)
    }

    async fn start(
        endpoint: &str,
        token: Option<&str>,
        requests: Requests,
    ) -> Result<Paced, Failure> {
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
            if let Err(error) = task.send_all(&connections, &requests).await {
                task.latencies.borrow_mut().fail(&error);
            }
        });
        Ok(Paced { shared, tasks })
    }

    /// Stops, waits for the requests in flight, and returns all latencies.
    pub async fn done(mut self) -> Latencies {
        self.shared.stop.set(true);
        while self.tasks.join_next().await.is_some() {}
        self.shared.latencies.borrow().clone()
    }
}

impl Shared {
    async fn send_all(
        self: &Rc<Self>,
        connections: &[Connection],
        requests: &Requests,
    ) -> Result<(), Failure> {
        let every = Duration::from_secs(1) / requests.per_second as u32;
        let mut due = Instant::now();
        let mut under_way = JoinSet::new();
        for (number, connection) in requests.keys.clone().cycle().zip(connections.iter().cycle()) {
            tokio::time::sleep_until(due.into()).await;
            if self.stop.get() {
                break;
            }
            let since = Instant::now().min(due + TIMER);
            let (shared, mut connection) = (Rc::clone(self), connection.clone());
            let path = connection.path(requests.method)?;
            let request = requests.template.with(number);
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
