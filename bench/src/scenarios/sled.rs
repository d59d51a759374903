//! One member with stores below and above the limit for sled.
//!
//! ```text
//! 100 clients put each key once ─▶ memory ─▶ SIGTERM ─▶ disk ─▶ start ─▶ memory
//! ```

use std::time::Duration;

use rustix::process::Signal;

use crate::error::Failure;
use crate::load::usage::{self, PeakMemory};
use crate::load::workload::{self, Load};
use crate::report::figures::Figures;
use crate::report::numbers::micros;
use crate::scenarios::plan::Plan;

/// The number of keys, and the bytes of a value. Only the last store is above the limit.
const STORES: [(usize, usize); 4] =
    [(5_000, 1_024), (25_000, 1_024), (150_000, 16), (500_000, 1_024)];
const CLIENTS: usize = 100;
/// Idle time before memory is measured. kvorum returns freed memory every 5 s.
const SETTLING: Duration = Duration::from_secs(6);

/// Measures an empty server for each store.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    for (keys, value_bytes) in STORES {
        let keys = plan.scaled(keys);
        let store = format!("{keys} keys of {value_bytes} B");
        let mut server = plan.server(side).await?;
        let peak = PeakMemory::start(server.pid());
        let load = Load::state(server.endpoint(), CLIENTS, keys, value_bytes);
        let outcome = workload::run(&load, &[]).await?.without_errors()?;
        figures.amount(&format!("{store}: puts"), outcome.rate(), "/s");

        // The processor time includes the work that follows in the background.
        tokio::time::sleep(SETTLING).await;
        let cpu = usage::cpu(server.pid()).ok_or("the server has ended")?;
        figures.amount(&format!("{store}: CPU per put"), micros(cpu, keys as u64), "µs");
        figures.size(&format!("{store}: peak memory"), peak.most_bytes());
        figures.memory(&format!("{store}: memory"), &[server.pid()])?;

        server.end(Signal::TERM).await?;
        figures.size(&format!("{store}: disk, without the log"), server.disk_bytes());
        server.serve().await?;
        figures.time(&format!("{store}: start"), server.startup());
        tokio::time::sleep(SETTLING).await;
        figures.memory(&format!("{store}: memory after the start"), &[server.pid()])?;
    }
    Ok(())
}
