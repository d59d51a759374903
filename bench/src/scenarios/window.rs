//! Keys that come and go: what a store takes on its disk when its content changes all
//! the time and hardly grows.
//!
//! ```text
//! load --keys ─▶ ( put the next key, delete the oldest ) … ─▶ settled
//!                 └─ every --compact-every writes: compact to the newest revision
//! ```
//!
//! With `--random` each write puts one of the keys there are. Compactions go on beside the
//! writes. Looked at all the time are the disk, the raft log apart, and the server's
//! memory. Nobody asks for a defragmentation. *Live* is what the clients put and did not
//! delete: keys and values, no overhead.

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
/// How often disk and memory are looked at.
const SAMPLE: Duration = Duration::from_millis(50);
/// How long a server may take for what follows its last write: a checkpoint, and one
/// rewrite.
const SETTLING: Duration = Duration::from_secs(15);
/// How long the writes between two compactions may take.
const SLICE_PATIENCE: Duration = Duration::from_secs(600);
/// Parts of the run for which memory is told.
const QUARTERS: usize = 4;
/// How often live data kvorum may take on its disk, at any time.
const PROMISED_TIMES_LIVE: f64 = 4.0;
/// How much more memory kvorum may take in the last quarter than in the second, at most.
const PROMISED_GROWTH: f64 = 1.15;

/// What was seen of a server at one moment.
#[derive(Clone, Copy)]
struct Sight {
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
        "{} writes, {} live keys of {KEY_BYTES} and values of {VALUE_BYTES} bytes, a compaction every {} writes: {}\n",
        number(writes as f64),
        number(KEYS as f64),
        number(COMPACT_EVERY as f64),
        report::contestants(&options.programs)
    );
    let table = Columns::head(&sides);
    table.row("writes per second", |side| number(side.writes_per_second));
    table.row("disk without the log at most, times live data", |side| number(side.disk_most));
    table.row("disk without the log at the end, times live data", |side| number(side.disk_end));
    for quarter in 0..QUARTERS {
        let name = format!("memory in quarter {} at most, MiB", quarter + 1);
        table.row(&name, |side| number(side.memory_mib[quarter]));
    }
    report::verdict(options.assert, &table.side("kvorum").map_or(Vec::new(), broken))
}

/// What kvorum promised and did not keep.
fn broken(kvorum: &Measured) -> Vec<String> {
    let mut broken = Vec::new();
    // Written so that what is not a number is a broken promise too.
    let small = kvorum.disk_most < PROMISED_TIMES_LIVE;
    if !small {
        let times = number(kvorum.disk_most);
        broken
            .push(format!("{times} times live data on disk, not less than {PROMISED_TIMES_LIVE}"));
    }
    let [_, second, .., last] = kvorum.memory_mib;
    let flat = last <= second * PROMISED_GROWTH;
    if !flat {
        let [second, last] = [second, last].map(number);
        broken.push(format!("memory grew from {second} MiB to {last} MiB"));
    }
    broken
}

async fn measure(program: &Path, parent: &Path, writes: u64) -> Result<Measured, Failure> {
    let server = Rc::new(Server::start(program, parent).await?);
    let endpoint = server.endpoint().to_owned();
    let state = Load::state(&endpoint, CLIENTS, KEYS, VALUE_BYTES);
    workload::run_within(SLICE_PATIENCE, &state, &[]).await?;
    let sights = Rc::new(RefCell::new(Vec::new()));
    let mut watching = JoinSet::new();
    watching.spawn_local(watch(Rc::clone(&server), Rc::clone(&sights)));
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
        workload::run_within(SLICE_PATIENCE, &load, &[]).await?.without_errors()?;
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
    let disk_end = server.place().disk_bytes() as f64 / LIVE_BYTES;
    let sights = sights.borrow();
    let disk_most = sights.iter().map(|sight: &Sight| sight.disk_bytes).max().unwrap_or(0);
    let took = ended - begun;
    let memory_mib = std::array::from_fn(|quarter| {
        let end = |quarters: usize| begun + took * quarters as u32 / QUARTERS as u32;
        let (from, to) = (end(quarter), end(quarter + 1));
        let there = sights.iter().filter(|sight| from <= sight.at && sight.at < to);
        let most = there.map(|sight| sight.memory_bytes).max().unwrap_or(0);
        most as f64 / MIB
    });
    Ok(Measured {
        writes_per_second: writes as f64 / took.as_secs_f64(),
        disk_most: disk_most as f64 / LIVE_BYTES,
        disk_end,
        memory_mib,
    })
}

async fn watch(server: Rc<Server>, sights: Rc<RefCell<Vec<Sight>>>) {
    loop {
        let disk_bytes = server.place().disk_bytes();
        let memory_bytes = usage::resident_bytes(server.pid()).unwrap_or(0);
        sights.borrow_mut().push(Sight { at: Instant::now(), disk_bytes, memory_bytes });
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
    fn a_large_disk_or_growing_memory_is_a_broken_promise() {
        assert_eq!(broken(&measured(3.9, [50.0, 100.0, 100.0, 110.0])).len(), 0);
        assert_eq!(broken(&measured(4.0, [50.0, 100.0, 100.0, 130.0])).len(), 2);
        assert_eq!(broken(&measured(f64::NAN, [1.0; QUARTERS])).len(), 1);
    }
}
