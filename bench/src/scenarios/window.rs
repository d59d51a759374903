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

use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::calls;
use crate::load::requests::KEY_BYTES;
use crate::load::workload::{self, Kind, Load, VALUE_BYTES};
use crate::report::figures::Figures;
use crate::scenarios::ceiling::Sampler;
use crate::scenarios::plan::Plan;

pub const DISK_MOST: &str = "disk without the log against live data, at most";

/// `--scale` changes this number, and not that of the keys.
const WRITES: usize = 10_000_000;
const KEYS: usize = 100_000;
const LIVE_BYTES: f64 = (KEYS * (KEY_BYTES + VALUE_BYTES)) as f64;
const CLIENTS: usize = 100;
/// Writes between two compactions.
const COMPACT_EVERY: u64 = 100_000;
/// Time after the last write, for a checkpoint and one rewrite.
const SETTLING: Duration = Duration::from_secs(15);
/// How long the writes between two compactions may take.
const SLICE_TIMEOUT: Duration = Duration::from_secs(600);

/// Measures an empty server.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let writes = plan.scaled(WRITES) as u64;
    let server = Rc::new(plan.server(side).await?);
    let endpoint = server.endpoint().to_owned();
    let state = Load::state(&endpoint, CLIENTS, KEYS, VALUE_BYTES);
    workload::run_within(SLICE_TIMEOUT, &state, &[]).await?;
    let sampler = Sampler::start(&server);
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
    figures.amount("writes", writes as f64 / (ended - begun).as_secs_f64(), "/s");
    figures.amount(DISK_MOST, sampler.peak().disk_bytes as f64 / LIVE_BYTES, "");
    let disk_end = server.disk_bytes() as f64 / LIVE_BYTES;
    figures.amount("disk without the log against live data, at the end", disk_end, "");
    sampler.record_quarters(ended, figures);
    Ok(())
}
