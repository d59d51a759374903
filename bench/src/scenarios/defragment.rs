//! The time and memory of a defragmentation, and the latency of puts during it.
//!
//! ```text
//! load --size-mib ─▶ put every second key again ─▶ compact ─▶ put for a while: the normal p99
//!                 ─▶ Defragment, while puts go on ─▶ p99 meanwhile, time, most memory
//! ```
//!
//! After the compaction, the old versions of half of the keys are garbage. kvorum frees that space
//! by itself, and may have done so before the call. Puts come at a steady [`RATE`].

use std::path::Path;
use std::time::{Duration, Instant};

use crate::args::Args;
use crate::error::Failure;
use crate::load::puts::{Latencies, Puts, RATE};
use crate::load::workload::{self, Load};
use crate::load::{calls, usage};
use crate::report::numbers::{MIB, number};
use crate::report::tables::Columns;
use crate::report::{self, latencies};
use crate::scenarios::options::Options;
use crate::servers::server::Server;

/// Clients that load the state.
const CLIENTS: usize = 50;
/// Bytes of a value of the state.
const STATE_VALUE_BYTES: usize = 4 << 10;
/// How long the state may take to load.
const TIMEOUT: Duration = Duration::from_secs(1_800);
/// Idle time after loading, for checkpoints and rewrites.
const SETTLING: Duration = Duration::from_secs(15);
/// How long puts are measured before.
const USUAL: Duration = Duration::from_secs(15);

/// What was measured of one server.
struct Measured {
    seconds: f64,
    disk_before_mib: f64,
    disk_after_mib: f64,
    memory_before_mib: f64,
    memory_most_mib: f64,
    usual: Latencies,
    meanwhile: Latencies,
}

/// `kvorum-bench defragment`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let size_mib = args.number("size-mib", 1_024)?.max(1);
    let only = args.text("only", "");
    args.finish()?;
    let sides = options
        .each(&only, async |program| measure(program, &options.directory, size_mib << 20).await)
        .await?;
    println!(
        "Defragment with {size_mib} MiB of data and half as much garbage, {RATE} puts per second \
         meanwhile: {}\n",
        report::programs_and_machine(&options.programs)
    );
    let table = Columns::head(&sides);
    table.row("Defragment, s", |side| number(side.seconds));
    table.row("disk without the log before, MiB", |side| number(side.disk_before_mib));
    table.row("disk without the log after, MiB", |side| number(side.disk_after_mib));
    table.row("memory before, MiB", |side| number(side.memory_before_mib));
    table.row("memory at most meanwhile, MiB", |side| number(side.memory_most_mib));
    table.row("puts normally: p50, p99, max, ms", |side| latencies::render(&side.usual));
    table.row("puts meanwhile: p50, p99, max, ms", |side| latencies::render(&side.meanwhile));
    table.row("of them failed", |side| (side.usual.failed + side.meanwhile.failed).to_string());
    let missed =
        table.side("kvorum").map_or(Vec::new(), |kvorum| missed(table.side("etcd"), kvorum));
    report::verdict(options.assert, &missed)
}

/// The targets that kvorum missed.
fn missed(etcd: Option<&Measured>, kvorum: &Measured) -> Vec<String> {
    let mut missed = Vec::new();
    if let Some(etcd) = etcd {
        if kvorum.seconds > etcd.seconds {
            let [ours, theirs] = [kvorum.seconds, etcd.seconds].map(number);
            missed.push(format!("Defragment took {ours} s, etcd's {theirs} s"));
        }
        if kvorum.memory_most_mib > etcd.memory_most_mib {
            let [ours, theirs] = [kvorum.memory_most_mib, etcd.memory_most_mib].map(number);
            missed.push(format!("{ours} MiB of memory, etcd {theirs} MiB"));
        }
    }
    missed.extend(latencies::missed(&kvorum.usual, &kvorum.meanwhile));
    missed
}

async fn measure(program: &Path, parent: &Path, size: usize) -> Result<Measured, Failure> {
    let server = Server::start(program, parent).await?;
    let endpoint = server.endpoint().to_owned();
    let keys = (size / STATE_VALUE_BYTES).max(2);
    eprintln!("{}: loading {keys} values of {STATE_VALUE_BYTES} bytes", program.display());
    for keys in [keys, keys / 2] {
        let state = Load::state(&endpoint, CLIENTS, keys, STATE_VALUE_BYTES);
        workload::run_within(TIMEOUT, &state, &[]).await?;
    }
    calls::compact(&endpoint, 0).await?;
    tokio::time::sleep(SETTLING).await;
    let usual = Puts::alone(&endpoint, RATE, None, USUAL).await?;
    let disk_before = server.place().disk_bytes();
    let memory_before = usage::resident_bytes(server.pid()).unwrap_or(0);
    let memory = usage::PeakMemory::start(server.pid());
    let puts = Puts::start(&endpoint, RATE, None).await?;
    let begun = Instant::now();
    calls::defragment(&endpoint).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let meanwhile = puts.done().await;
    Ok(Measured {
        seconds,
        disk_before_mib: disk_before as f64 / MIB,
        disk_after_mib: server.place().disk_bytes() as f64 / MIB,
        memory_before_mib: memory_before as f64 / MIB,
        memory_most_mib: memory.most_bytes() as f64 / MIB,
        usual,
        meanwhile,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(seconds: f64, memory_most_mib: f64, p99_ms: u64) -> Measured {
        let of = |milliseconds| {
            let mut latencies = Latencies::default();
            latencies.all.record(Duration::from_millis(milliseconds));
            latencies
        };
        Measured {
            seconds,
            disk_before_mib: 1.0,
            disk_after_mib: 1.0,
            memory_before_mib: 1.0,
            memory_most_mib,
            usual: of(10),
            meanwhile: of(p99_ms),
        }
    }

    #[test]
    fn what_is_slower_or_larger_misses_a_target() {
        let etcd = measured(5.0, 100.0, 5_000);
        assert_eq!(missed(Some(&etcd), &measured(5.0, 100.0, 19)).len(), 0);
        assert_eq!(missed(Some(&etcd), &measured(5.1, 101.0, 21)).len(), 3);
        assert_eq!(missed(None, &measured(5.1, 101.0, 21)).len(), 1);
        let [calm, mut failing] = [19, 19].map(|p99_ms| measured(5.0, 100.0, p99_ms));
        failing.meanwhile.failed = 1;
        failing.meanwhile.first_error = Some("timed out".to_owned());
        assert_eq!(missed(Some(&failing), &calm).len(), 0, "etcd's may fail");
        assert_eq!(missed(Some(&calm), &failing).len(), 1);
    }
}
