//! One member with stores below and above the limit for sled.
//!
//! ```text
//! 100 clients put each key once ─▶ memory ─▶ SIGTERM ─▶ disk ─▶ start ─▶ memory ─▶ one client puts
//! ```

use std::time::Duration;

use rustix::process::Signal;

use crate::error::Failure;
use crate::load::usage::{self, PeakMemory};
use crate::load::workload::{self, Kind, Load};
use crate::report::figures::Figures;
use crate::report::numbers::micros;
use crate::scenarios::plan::Plan;

pub const LOAD_RATE: &str = "puts of the load";
pub const LOAD_CPU: &str = "CPU per put";
pub const PEAK_MEMORY: &str = "peak memory";
pub const MEMORY: &str = "memory after the load";
pub const MEMORY_STARTED: &str = "memory after the start";
pub const ONE_CLIENT: &str = "puts of 1 client";

/// The data that is loaded into an empty member.
pub struct Store {
    name: &'static str,
    keys: usize,
    value_bytes: usize,
}

/// These stay in sled.
pub const IN_SLED: [Store; 3] = [
    Store { name: "5,000 keys of 1 KiB", keys: 5_000, value_bytes: 1_024 },
    Store { name: "25,000 keys of 1 KiB", keys: 25_000, value_bytes: 1_024 },
    Store { name: "150,000 keys of 16 B", keys: 150_000, value_bytes: 16 },
];
/// These move to the version file during their load. The last one is loaded about as fast as a disk writes.
pub const MOVED: [Store; 3] = [
    Store { name: "100,000 keys of 1 KiB", keys: 100_000, value_bytes: 1_024 },
    Store { name: "500,000 keys of 1 KiB", keys: 500_000, value_bytes: 1_024 },
    Store { name: "25,000 keys of 16 KiB", keys: 25_000, value_bytes: 16_384 },
];

const CLIENTS: usize = 100;
/// Idle time before memory is measured. kvorum returns freed memory every 5 s.
const SETTLING: Duration = Duration::from_secs(6);

impl Store {
    /// The name of one of its figures.
    pub fn figure(&self, what: &str) -> String {
        format!("{}: {what}", self.name)
    }
}

/// Measures an empty server for each store.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    for store in IN_SLED.iter().chain(&MOVED) {
        measure_store(plan, side, store, figures).await?;
    }
    Ok(())
}

async fn measure_store(
    plan: &Plan,
    side: usize,
    store: &Store,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let keys = plan.scaled(store.keys);
    let mut server = plan.server(side).await?;
    let peak = PeakMemory::start(server.pid());
    let load = Load::state(server.endpoint(), CLIENTS, keys, store.value_bytes);
    let outcome = workload::run(&load, &[]).await?.without_errors()?;
    figures.amount(&store.figure(LOAD_RATE), outcome.rate(), "/s");

    // The processor time includes the work that follows in the background.
    tokio::time::sleep(SETTLING).await;
    let cpu = usage::cpu(server.pid()).ok_or("the server has ended")?;
    figures.amount(&store.figure(LOAD_CPU), micros(cpu, keys as u64), "µs");
    figures.size(&store.figure(PEAK_MEMORY), peak.most_bytes());
    figures.memory(&store.figure(MEMORY), &[server.pid()])?;

    server.end(Signal::TERM).await?;
    figures.size(&store.figure("disk, without the log"), server.disk_bytes());
    server.serve().await?;
    figures.time(&store.figure("start"), server.startup());
    tokio::time::sleep(SETTLING).await;
    figures.memory(&store.figure(MEMORY_STARTED), &[server.pid()])?;

    let puts = plan.load(server.endpoint(), Kind::Put, 1);
    let outcome = workload::run(&puts, &[]).await?.without_errors()?;
    figures.amount(&store.figure(ONE_CLIENT), outcome.rate(), "/s");
    Ok(())
}
