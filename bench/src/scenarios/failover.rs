//! The time without acknowledged writes after the leader is killed.
//!
//! ```text
//! write … write … kill -9 leader ······ gap ······ write … start it again … all serve
//!                 |<------------- measured until all serve ----------------------->|
//! ```
//!
//! The gap is the longest time without an acknowledged write, from the kill until all three members
//! serve again. So it includes any effect of the killed member's return. [`WRITERS`] clients are
//! spread over the members. Each has one request in flight, a short timeout, and changes to another
//! member after every failure.
//!
//! The programs have their default timeouts. For kvorum, a second cluster with half the election timeout shows
//! the effect of a shorter one. Each leader is killed at a random time.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::pb::rpc;
use kvorum_member::random::Rng;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::calls;
use crate::load::client::{Connection, Path};
use crate::load::requests::Template;
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::report::numbers::{median, percentile};
use crate::scenarios::plan::Plan;
use crate::servers::cluster::Cluster;

pub const MEDIAN: &str = "time without writes: median";
pub const P90: &str = "time without writes: p90";
pub const HALVED: &str = "median with `--election-timeout 500` against the default";

/// Kills of the leader in each cluster.
const KILLS: usize = 50;
/// Clients that write.
const WRITERS: usize = 8;
/// How long a writer waits before it tries another member.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);
/// Writes that must be acknowledged before a leader is killed.
const WARM_WRITES: u64 = 100;
/// The kill comes at a random time of this length after that, ten heartbeats.
const PHASE_MS: u64 = 1_000;
/// Pause after a failed write. A stopped member refuses connections at once.
const RETRY: Duration = Duration::from_millis(5);
/// The number of keys that are written, and the size of their values.
const KEYS: u64 = 1_000;
const VALUE_BYTES: usize = 64;

/// Measures a new cluster, and for kvorum a second one.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let gaps = gaps_ms(plan, side, &[]).await?;
    figures.amount(MEDIAN, median(&gaps), "ms");
    figures.amount(P90, percentile(&gaps, 90.0), "ms");
    figures.amount("time without writes: max", percentile(&gaps, 100.0), "ms");
    if side == KVORUM {
        let halved = median(&gaps_ms(plan, side, &["--election-timeout", "500"]).await?);
        figures.amount("median with `--election-timeout 500`", halved, "ms");
        figures.amount(HALVED, halved / median(&gaps), "");
    }
    Ok(())
}

/// The gap after each kill in a new cluster with these flags.
async fn gaps_ms(plan: &Plan, side: usize, flags: &[&str]) -> Result<Vec<f64>, Failure> {
    let mut cluster = Cluster::start(plan.program(side), &plan.directory, flags).await?;
    let mut gaps = Vec::new();
    for _ in 0..plan.scaled(KILLS) {
        let gap = kill_leader(&mut cluster, plan.random_time(PHASE_MS)).await?;
        gaps.push(gap.as_secs_f64() * 1e3);
    }
    Ok(gaps)
}

/// Kills the leader `phase` after the first writes, and starts it again. Returns the gap.
async fn kill_leader(cluster: &mut Cluster, phase: Duration) -> Result<Duration, Failure> {
    let leader = cluster.settled().await?;
    // The history of earlier kills would only make the members larger.
    calls::compact(&cluster.endpoints()[leader], 0).await?;
    let writers = Writers::start(cluster.endpoints());
    writers.acknowledge_more(cluster, WARM_WRITES).await?;
    tokio::time::sleep(phase).await;
    let leader = cluster.wait("there is a leader", Cluster::leader).await?;
    writers.gap.set(Some(Gap::since(Instant::now())));
    cluster.kill(leader);
    cluster.wait("the others have a leader", Cluster::leader).await?;
    // Earlier writes may have been acknowledged by the old leader.
    writers.acknowledge_more(cluster, 1).await?;
    cluster.restart(leader)?;
    cluster.settled().await?;
    let gap = writers.gap.get().ok_or("the gap was not measured")?;
    Ok(gap.until(Instant::now()))
}

/// The longest time without an acknowledged write.
#[derive(Debug, Clone, Copy)]
struct Gap {
    last: Instant,
    longest: Duration,
}

impl Gap {
    fn since(begin: Instant) -> Gap {
        Gap { last: begin, longest: Duration::ZERO }
    }

    fn acknowledged(self, at: Instant) -> Gap {
        Gap { last: at, longest: self.until(at) }
    }

    fn until(self, end: Instant) -> Duration {
        self.longest.max(end.saturating_duration_since(self.last))
    }
}

/// Clients that write until this is dropped.
struct Writers {
    shared: Rc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    endpoints: Vec<String>,
    put: Template,
    acknowledged: Cell<u64>,
    last_error: RefCell<String>,
    gap: Cell<Option<Gap>>,
}

impl std::ops::Deref for Writers {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Writers {
    fn start(endpoints: Vec<String>) -> Writers {
        let shared = Rc::new(Shared {
            endpoints,
            put: Template::put(VALUE_BYTES),
            acknowledged: Cell::new(0),
            last_error: RefCell::default(),
            gap: Cell::new(None),
        });
        let mut tasks = JoinSet::new();
        for index in 0..WRITERS {
            tasks.spawn_local(Rc::clone(&shared).write(index));
        }
        Writers { shared, _tasks: tasks }
    }

    /// Waits until `more` further writes are acknowledged.
    async fn acknowledge_more(&self, cluster: &mut Cluster, more: u64) -> Result<(), Failure> {
        let goal = self.acknowledged.get() + more;
        cluster
            .wait("writes are acknowledged", async |_| {
                if self.acknowledged.get() >= goal {
                    Ok(())
                } else {
                    Err(format!("the last error is {:?}", self.last_error.borrow()).into())
                }
            })
            .await
    }
}

impl Shared {
    async fn write(self: Rc<Self>, index: usize) {
        let mut random = Rng::new(index as u64);
        let mut at = index;
        let mut connection = None;
        loop {
            let endpoint = &self.endpoints[at % self.endpoints.len()];
            let put = self.put.with(random.next() % KEYS);
            let attempt = attempt(&mut connection, endpoint, put);
            let error = match tokio::time::timeout(WRITE_TIMEOUT, attempt).await {
                Ok(Ok(())) => {
                    self.acknowledged.set(self.acknowledged.get() + 1);
                    self.gap.set(self.gap.get().map(|gap| gap.acknowledged(Instant::now())));
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer in time".to_owned(),
            };
            *self.last_error.borrow_mut() = error;
            connection = None;
            at += 1;
            tokio::time::sleep(RETRY).await;
        }
    }
}

async fn attempt(
    connection: &mut Option<(Connection, Path)>,
    endpoint: &str,
    put: Bytes,
) -> Result<(), Failure> {
    let (connection, path) = match connection {
        Some(open) => open,
        None => {
            let open = Connection::open(endpoint).await?;
            let path = open.path(rpc::PUT.path)?;
            connection.insert((open, path))
        }
    };
    connection.unary(path, put).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_is_the_longest_time_without_writes_between_kill_and_end() {
        let at = |ms| Duration::from_millis(ms);
        let kill = Instant::now();
        let gap = Gap::since(kill);
        assert_eq!(gap.until(kill + at(70)), at(70), "no write at all");
        let gap = gap.acknowledged(kill + at(2));
        assert_eq!(gap.until(kill + at(40)), at(38), "what was in flight ends no gap");
        let gap = gap.acknowledged(kill + at(30)).acknowledged(kill + at(31));
        assert_eq!(gap.until(kill + at(40)), at(28), "between two writes");
        assert_eq!(gap.until(kill + at(80)), at(49), "a later one that is longer counts");
    }
}
