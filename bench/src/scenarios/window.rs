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
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::args::Args;
use crate::error::Failure;
use crate::load::requests::KEY_BYTES;
use crate::load::workload::{self, Kind, Load, VALUE_BYTES};
use crate::load::{calls, usage};
use crate::report;
use crate::report::numbers::{MIB, number};
use crate::report::tables::Columns;
use crate::scenarios::options::Options;
use crate::servers::server::Server;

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
/// kvorum's disk use must always be below this multiple of the live data.
const TARGET_TIMES_LIVE: f64 = 4.0;
/// How much more memory kvorum may take in the last quarter than in the second, at most.
const TARGET_GROWTH: f64 = 1.15;

/// The disk and memory use of a server at one time.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    disk_bytes: u64,
    memory_bytes: u64,
}

/// What was measured of one server.
struct Measured {
    writes_per_second: f64,
    /// In multiples of the live data.
    disk_most: f64,
    disk_end: f64,
    /// The most of each quarter of the run.
    memory_mib: [f64; QUARTERS],
}

/// `kvorum-bench sliding-window`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let only = args.text("only", "");
    let writes = args.optional("writes")?.unwrap_or(10_000_000);
    args.finish()?;
    let sides = options
        .each(&only, async |program| measure(program, &options.directory, writes).await)
        .await?;
    println!(
        "{} writes, {} live keys of {KEY_BYTES} and values of {VALUE_BYTES} bytes, a compaction \
         every {} writes: {}\n",
        number(writes as f64),
        number(KEYS as f64),
        number(COMPACT_EVERY as f64),
        report::programs_and_machine(&options.programs)
    );
    let table = Columns::head(&sides);
    table.row("writes per second", |side| number(side.writes_per_second));
    table.row("disk without the log at most, times live data", |side| number(side.disk_most));
    table.row("disk without the log at the end, times live data", |side| number(side.disk_end));
    for quarter in 0..QUARTERS {
        let name = format!("memory in quarter {} at most, MiB", quarter + 1);
        table.row(&name, |side| number(side.memory_mib[quarter]));
    }
    report::verdict(options.assert, &table.side("kvorum").map_or(Vec::new(), missed))
}

/// The targets that kvorum missed.
fn missed(kvorum: &Measured) -> Vec<String> {
    let mut missed = Vec::new();
    // NaN also misses the target.
    let small = kvorum.disk_most < TARGET_TIMES_LIVE;
    if !small {
        let times = number(kvorum.disk_most);
        missed.push(format!("{times} times live data on disk, not less than {TARGET_TIMES_LIVE}"));
    }
    let [_, second, .., last] = kvorum.memory_mib;
    let flat = last <= second * TARGET_GROWTH;
    if !flat {
        let [second, last] = [second, last].map(number);
        missed.push(format!("memory grew from {second} MiB to {last} MiB"));
    }
    missed
}

async fn measure(program: &Path, parent: &Path, writes: u64) -> Result<Measured, Failure> {
    let server = Rc::new(Server::start(program, parent).await?);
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
    let memory_mib = std::array::from_fn(|quarter| {
        let end = |quarters: usize| begun + took * quarters as u32 / QUARTERS as u32;
        let (from, to) = (end(quarter), end(quarter + 1));
        let there = samples.iter().filter(|sample| from <= sample.at && sample.at < to);
        let most = there.map(|sample| sample.memory_bytes).max().unwrap_or(0);
        most as f64 / MIB
    });
    Ok(Measured {
        writes_per_second: writes as f64 / took.as_secs_f64(),
        disk_most: disk_most as f64 / LIVE_BYTES,
        disk_end,
        memory_mib,
    })
}

async fn watch(server: Rc<Server>, samples: Rc<RefCell<Vec<Sample>>>) {
    loop {
        let disk_bytes = server.disk_bytes();
        let memory_bytes = usage::resident_bytes(server.pid()).unwrap_or(0);
        samples.borrow_mut().push(Sample { at: Instant::now(), disk_bytes, memory_bytes });
        tokio::time::sleep(SAMPLE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(disk_most: f64, memory_mib: [f64; QUARTERS]) -> Measured {
        Measured { writes_per_second: 1.0, disk_most, disk_end: 1.0, memory_mib }
    }

    #[test]
    fn a_large_disk_or_growing_memory_misses_a_target() {
        assert_eq!(missed(&measured(3.9, [50.0, 100.0, 100.0, 110.0])).len(), 0);
        assert_eq!(missed(&measured(4.0, [50.0, 100.0, 100.0, 130.0])).len(), 2);
        assert_eq!(missed(&measured(f64::NAN, [1.0; QUARTERS])).len(), 1);
    }
}
