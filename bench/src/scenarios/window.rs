//! Disk and memory use of a store whose content changes constantly and does not grow.
//!
//! ```text
//! load keys ─▶ ( put the next key, delete the oldest ) … ─▶ settled
//!               └─ every 100,000 writes: compact to the newest revision
//! ```
//!
//! Compactions run beside the writes, and there is no defragmentation. Disk use without the raft
//! log, and memory, are sampled all the time. *Live* data is the keys and values that were put and
//! not deleted, without overhead.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::requests::KEY_BYTES;
use crate::load::workload::{self, Kind, Load, VALUE_BYTES};
use crate::load::{calls, usage};
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::server::Server;

pub const DISK_MOST: &str = "disk without the log against live data, at most";
pub const GROWTH: &str = "memory in the last quarter against the second";

/// `--scale` changes this number, and not that of the keys.
const WRITES: usize = 10_000_000;
const KEYS: usize = 100_000;
const LIVE_BYTES: f64 = (KEYS * (KEY_BYTES + VALUE_BYTES)) as f64;
const CLIENTS: usize = 100;
/// Writes between two compactions.
const COMPACT_EVERY: u64 = 100_000;
/// Time between two samples of disk and memory.
const SAMPLE: Duration = Duration::from_millis(50);
/// Time after the last write, for a checkpoint and one rewrite.
const SETTLING: Duration = Duration::from_secs(15);
/// How long the writes between two compactions may take.
const SLICE_TIMEOUT: Duration = Duration::from_secs(600);
/// Parts of the run for which memory is reported.
const QUARTERS: usize = 4;

/// The disk and memory use of a server at one time.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    disk_bytes: u64,
    memory_bytes: u64,
}

/// Measures an empty server.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let writes = plan.scaled(WRITES) as u64;
    let server = Rc::new(plan.server(side).await?);
    let endpoint = server.endpoint().to_owned();
    let state = Load::state(&endpoint, CLIENTS, KEYS, VALUE_BYTES);
    workload::run_within(SLICE_TIMEOUT, &state, &[]).await?;
    let samples = Rc::new(RefCell::new(Vec::new()));
    let mut watching = JoinSet::new();
    watching.spawn_local(watch(Rc::clone(&server), Rc::clone(&samples)));
    let mut compactions: JoinSet<Result<(), String>> = JoinSet::new();
    let begun = Instant::now();
    let mut written = 0;
    while written < writes {
        let slice = COMPACT_EVERY.min(writes - written);
        let load = Load {
            kind: Kind::Window,
            total: Some(written + slice),
            first: written,
            ..state.clone()
        };
        workload::run_within(SLICE_TIMEOUT, &load, &[]).await?.without_errors()?;
        written += slice;
        let endpoint = endpoint.clone();
        compactions.spawn_local(async move {
            calls::compact(&endpoint, 0).await.map_err(|error| error.to_string())
        });
        while let Some(done) = compactions.try_join_next() {
            done??;
        }
    }
    let ended = Instant::now();
    while let Some(done) = compactions.join_next().await {
        done??;
    }
    tokio::time::sleep(SETTLING).await;
    drop(watching);
    let disk_end = server.disk_bytes() as f64 / LIVE_BYTES;
    let samples = samples.borrow();
    let disk_most = samples.iter().map(|sample: &Sample| sample.disk_bytes).max().unwrap_or(0);
    let took = ended - begun;
    let memory: [u64; QUARTERS] = std::array::from_fn(|quarter| {
        let end = |quarters: usize| begun + took * quarters as u32 / QUARTERS as u32;
        let (from, to) = (end(quarter), end(quarter + 1));
        let there = samples.iter().filter(|sample| from <= sample.at && sample.at < to);
        there.map(|sample| sample.memory_bytes).max().unwrap_or(0)
    });
    figures.amount("writes", writes as f64 / took.as_secs_f64(), "/s");
    figures.amount(DISK_MOST, disk_most as f64 / LIVE_BYTES, "");
    figures.amount("disk without the log against live data, at the end", disk_end, "");
    for (quarter, bytes) in (1..).zip(memory) {
        figures.size(&format!("memory in quarter {quarter}, at most"), bytes);
    }
    let [_, second, .., last] = memory;
    figures.amount(GROWTH, last as f64 / second as f64, "");
    Ok(())
}

async fn watch(server: Rc<Server>, samples: Rc<RefCell<Vec<Sample>>>) {
    loop {
        let disk_bytes = server.disk_bytes();
        let memory_bytes = usage::resident_bytes(server.pid()).unwrap_or(0);
        samples.borrow_mut().push(Sample { at: Instant::now(), disk_bytes, memory_bytes });
        tokio::time::sleep(SAMPLE).await;
    }
}
