//! The latency of a steady load while the store grows and is maintained, as an operator sees it.
//!
//! ```text
//! no other work ─▶ growth to 200 MiB ─▶ compaction ─▶ snapshot ─▶ defragmentation
//! ```
//!
//! The growth puts each of its keys twice, so the compaction removes half of the data. Each phase lasts at least
//! for the time of a run, so it includes what a server does in the background after its response.

use std::time::{Duration, Instant};

use crate::error::Failure;
use crate::load::calls;
use crate::load::paced::Paced;
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;

/// Puts per second, and also gets per second.
const RATE: usize = 300;
/// The growth puts this many values of [`GROWTH_VALUE_BYTES`]: 200 MiB.
const GROWTH_PUTS: usize = 12_800;
const GROWTH_VALUE_BYTES: usize = 16 << 10;
/// The puts per second of the growth. They add 10 MiB in that time.
const GROWTH_RATE: usize = 640;

/// What the server does beside the steady load.
#[derive(Clone, Copy)]
pub enum Phase {
    Quiet,
    Growth,
    Compaction,
    Snapshot,
    Defragmentation,
}

/// The phases, in their order.
pub const PHASES: [Phase; 5] =
    [Phase::Quiet, Phase::Growth, Phase::Compaction, Phase::Snapshot, Phase::Defragmentation];

impl Phase {
    /// The names of its figures for the puts and for the gets.
    pub fn figures(self) -> [String; 2] {
        let during = match self {
            Phase::Quiet => "without other work",
            Phase::Growth => "while the store grows to 200 MiB",
            Phase::Compaction => "during a compaction",
            Phase::Snapshot => "while a snapshot is saved",
            Phase::Defragmentation => "during a defragmentation",
        };
        [format!("puts {during}"), format!("gets {during}")]
    }

    async fn run(self, plan: &Plan, endpoint: &str) -> Result<(), Failure> {
        match self {
            Phase::Quiet => Ok(()),
            Phase::Growth => grow(endpoint, plan.scaled(GROWTH_PUTS)).await,
            Phase::Compaction => calls::compact(endpoint, 0).await,
            Phase::Snapshot => calls::snapshot(endpoint).await,
            Phase::Defragmentation => calls::defragment(endpoint).await,
        }
    }
}

/// Measures an empty server in each phase.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server(side).await?;
    let endpoint = server.endpoint();
    for phase in PHASES {
        let puts = Paced::puts(endpoint, RATE, None).await?;
        let gets = Paced::gets(endpoint, RATE).await?;
        let earliest_end = Instant::now() + plan.duration;
        phase.run(plan, endpoint).await?;
        tokio::time::sleep_until(earliest_end.into()).await;
        let [of_puts, of_gets] = phase.figures();
        figures.paced(&of_puts, puts.done().await);
        figures.paced(&of_gets, gets.done().await);
    }
    Ok(())
}

/// Puts this many large values at a steady rate, so that both programs have the same work.
async fn grow(endpoint: &str, puts: usize) -> Result<(), Failure> {
    let keys = 0..puts.div_ceil(2) as u64;
    let growth = Paced::puts_of(endpoint, GROWTH_RATE, keys, GROWTH_VALUE_BYTES).await?;
    tokio::time::sleep(Duration::from_secs_f64(puts as f64 / GROWTH_RATE as f64)).await;
    match growth.done().await.failures() {
        Some(failures) => Err(format!("the growth of the store: {failures}").into()),
        None => Ok(()),
    }
}
