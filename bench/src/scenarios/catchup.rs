//! A member that lacks the whole state catches up.
//!
//! ```text
//! stop one ─▶ load the state ─▶ start it ─▶ kill it at a quarter ─▶ start it
//!          ─▶ kill it at a half ─▶ start it ─▶ it has caught up
//! ```
//!
//! The log is so short (`--snapshot-count`, `--snapshot-catchup-entries`) that the member needs a
//! snapshot. Meanwhile the leader gets [`WRITE_RATE`] writes per second, and a compaction every
//! second.
//!
//! The results are the time from the last start until the member has caught up, and the largest
//! growth of the leader's memory since the first start, compared with the same load before. At the
//! end, the member must have the leader's hash.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvorum_member::pb::rpc;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use crate::error::{Disturbed, Failure};
use crate::load::client::Connection;
use crate::load::requests::Template;
use crate::load::workload::{self, Load};
use crate::load::{calls, usage};
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::{Cluster, MEMBERS};

pub const EXTRA_MEMORY: &str = "growth of the leader's memory, at most";
/// With a small `--scale`, the member catches up before it can be killed.
pub const KILLS_MISSED: &str = "kills that came after the member had caught up";

/// The size of the state.
const SIZE_MIB: usize = 1_024;
/// Entries of the log between checkpoints, and kept behind them.
const LOG_ENTRIES: &str = "1000";
/// Clients that load the state.
const CLIENTS: usize = 50;
/// Writes per second meanwhile, and the size of their values.
const WRITE_RATE: u32 = 200;
const VALUE_BYTES: usize = 64;
/// The number of keys that are written meanwhile, and the first of them. They are outside the
/// loaded state.
const CHANGING_KEYS: u64 = 100;
const FIRST_CHANGING_KEY: u64 = 1_000_000_000;
/// With fewer values, the log would still have all of them.
const MIN_VALUES: usize = 10_000;
/// The largest value, in bytes.
const MAX_VALUE_BYTES: usize = 16 << 10;
/// How long the state may take to load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Parts of the state that the member has received when it is killed.
const KILLS: [f64; 2] = [0.25, 0.5];
/// The number of compactions to wait for after loading, and the number during which the leader's
/// normal memory is measured. The second period includes checkpoints.
const SETTLING: u64 = 5;
const USUAL: u64 = 10;
/// Time between two compactions, and revisions they keep.
const COMPACTION: Duration = Duration::from_secs(1);
const KEPT_REVISIONS: i64 = 1_000;
/// Time limit for a status. A member that receives a snapshot may accept connections and not
/// respond.
const STATUS_TIMEOUT: Duration = Duration::from_millis(50);
/// A member has caught up if it lacks at most this number of entries. Writes continue meanwhile.
const LAG_ENTRIES: u64 = 100;

/// Measures a new cluster.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let program = plan.program(side);
    let size = plan.scaled(SIZE_MIB) << 20;
    let flags = [
        ["--snapshot-count", LOG_ENTRIES],
        ["--snapshot-catchup-entries", LOG_ENTRIES],
        ["--quota-backend-bytes", "8589934592"],
    ];
    let mut cluster = Cluster::start(program, &plan.directory, &flags.concat()).await?;
    let leader = cluster.leader().await?;
    let receiver = (leader + 1) % MEMBERS;
    cluster.stop(receiver).await?;
    let endpoint = cluster.endpoints()[leader].clone();
    workload::run_within(LOAD_TIMEOUT, &state(&endpoint, size), &[]).await?;
    cluster.settled().await?;

    let pid = cluster.pid(leader).ok_or("the leader does not run")?;
    let background = Background::start(&endpoint);
    // The leader first releases the memory that loading needed.
    cluster.wait("memory is released", async |_| background.compacted(SETTLING)).await?;
    let memory = usage::PeakMemory::start(pid);
    let usual = SETTLING + USUAL;
    cluster.wait("writes and compactions go on", async |_| background.compacted(usual)).await?;
    let usual = memory.most_bytes();
    let (mut kills, mut begun) = (0, Instant::now());
    let mut before = (0, 0);
    for kill in KILLS.map(Some).into_iter().chain([None]) {
        cluster.restart(receiver)?;
        (begun, before) = (Instant::now(), background.done());
        let mut least = u64::MAX;
        let caught_up = cluster
            .wait("the member catches up", async |cluster| {
                // The member removes the files of an earlier attempt when it starts.
                let bytes = cluster.members[receiver].file_bytes();
                least = least.min(bytes);
                if kill.is_some_and(|part| (bytes - least) as f64 >= part * size as f64) {
                    return Ok(false);
                }
                let applied = async {
                    let leader = cluster.status(leader).await?.raft_applied_index;
                    let receiver = cluster.status(receiver).await?.raft_applied_index;
                    Ok::<_, Failure>((leader, receiver))
                };
                let (goal, applied) = tokio::time::timeout(STATUS_TIMEOUT, applied)
                    .await
                    .map_err(|_| "it does not answer yet")??;
                if applied + LAG_ENTRIES < goal {
                    return Err(format!("it has applied {applied} of {goal} entries").into());
                }
                Ok(true)
            })
            .await?;
        if caught_up {
            break;
        }
        cluster.kill(receiver);
        kills += 1;
    }
    let took = begun.elapsed();
    let after = background.done();
    let most = memory.most_bytes();
    drop((background, memory));
    if cluster.settled().await? != leader {
        return Err(Disturbed("leadership moved, so the memory is that of a follower").into());
    }
    same_hash(&cluster, leader, receiver).await?;
    figures.time("from the last start until the member has caught up", took);
    figures.amount("writes meanwhile", (after.0 - before.0) as f64, "");
    figures.amount("compactions meanwhile", (after.1 - before.1) as f64, "");
    figures.amount(KILLS_MISSED, (KILLS.len() - kills) as f64, "");
    figures.size("memory of the leader before", usual);
    figures.size(EXTRA_MEMORY, most.saturating_sub(usual));
    Ok(())
}

/// Puts `size` bytes of values.
fn state(endpoint: &str, size: usize) -> Load {
    let val_size = (size / MIN_VALUES).clamp(1, MAX_VALUE_BYTES);
    Load::state(endpoint, CLIENTS, size / val_size, val_size)
}

async fn same_hash(cluster: &Cluster, a: usize, b: usize) -> Result<(), Failure> {
    let revision = cluster.status(a).await?.header.map_or(0, |header| header.revision);
    let hashes = [cluster.hash(a, revision).await?, cluster.hash(b, revision).await?];
    let [ours, theirs] = hashes.map(|hash| (hash.hash, hash.compact_revision));
    if ours != theirs {
        return Err(format!(
            "the hash at revision {revision} and the compacted revision are {ours:?} on the \
             leader and {theirs:?} on the member that caught up"
        )
        .into());
    }
    Ok(())
}

/// Writes and compactions, until this is dropped.
struct Background {
    shared: Rc<Shared>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    writes: Cell<u64>,
    compactions: Cell<u64>,
    last_error: RefCell<String>,
}

impl std::ops::Deref for Background {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Background {
    fn start(endpoint: &str) -> Background {
        let shared = Rc::new(Shared::default());
        let mut tasks = JoinSet::new();
        tasks.spawn_local(Rc::clone(&shared).write(endpoint.to_owned()));
        tasks.spawn_local(Rc::clone(&shared).compact(endpoint.to_owned()));
        Background { shared, _tasks: tasks }
    }
}

impl Shared {
    fn done(&self) -> (u64, u64) {
        (self.writes.get(), self.compactions.get())
    }

    fn compacted(&self, times: u64) -> Result<(), Failure> {
        if self.compactions.get() < times {
            return Err(format!("the last error is {:?}", self.last_error.borrow()).into());
        }
        Ok(())
    }

    async fn write(self: Rc<Self>, endpoint: String) {
        let mut tick = tokio::time::interval(Duration::from_secs(1) / WRITE_RATE);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let Err(error) = self.write_while_connected(&endpoint, &mut tick).await;
            *self.last_error.borrow_mut() = error.to_string();
            tick.tick().await;
        }
    }

    async fn write_while_connected(
        &self,
        endpoint: &str,
        tick: &mut Interval,
    ) -> Result<Infallible, Failure> {
        let put = Template::put(VALUE_BYTES);
        let mut connection = Connection::open(endpoint).await?;
        let path = connection.path(rpc::PUT.path)?;
        loop {
            tick.tick().await;
            let key = FIRST_CHANGING_KEY + self.writes.get() % CHANGING_KEYS;
            connection.unary(&path, put.with(key)).await?;
            self.writes.set(self.writes.get() + 1);
        }
    }

    async fn compact(self: Rc<Self>, endpoint: String) {
        loop {
            tokio::time::sleep(COMPACTION).await;
            match calls::compact(&endpoint, KEPT_REVISIONS).await {
                Ok(_) => self.compactions.set(self.compactions.get() + 1),
                Err(error) => *self.last_error.borrow_mut() = error.to_string(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_has_its_size_and_more_values_than_the_log_keeps() {
        for size in [1 << 20, 100 << 20, 1 << 30] {
            let load = state("", size);
            assert!(load.keys >= MIN_VALUES && load.val_size <= MAX_VALUE_BYTES);
            assert!(load.keys * load.val_size <= size);
            assert!(load.keys * load.val_size > size - load.val_size);
        }
    }
}
