//! The time and the processor time of one long operation, with what the servers do for it afterwards.

use std::time::{Duration, Instant};

use crate::error::Failure;
use crate::load::calls::WORK_TIMEOUT;
use crate::load::usage;

/// Servers are quiet if they use at most [`QUIET_CPU`] in this time. It is longer than the interval at which they
/// write their databases.
const QUIET_TIME: Duration = Duration::from_millis(1_200);
const QUIET_CPU: Duration = Duration::from_millis(50);

pub struct Cost {
    pub time: Duration,
    /// Of the servers, and of the programs that the operation has run.
    pub cpu: Duration,
}

/// Runs `operation` when the servers with these `pids` are quiet, and waits until they are quiet again.
pub async fn of<T>(
    pids: &[u32],
    operation: impl Future<Output = Result<T, Failure>>,
) -> Result<Cost, Failure> {
    let idle = wait_until_quiet(pids).await?;
    let before = cpu(pids)?;
    let begun = Instant::now();
    operation.await?;
    let time = begun.elapsed();
    wait_until_quiet(pids).await?;
    // The last period can have a little of the work, so only the time of an idle server is subtracted.
    Ok(Cost { time, cpu: (cpu(pids)? - before).saturating_sub(idle) })
}

/// Returns the processor time in the first quiet period.
async fn wait_until_quiet(pids: &[u32]) -> Result<Duration, Failure> {
    if pids.is_empty() {
        return Ok(Duration::ZERO);
    }
    let deadline = Instant::now() + WORK_TIMEOUT;
    while Instant::now() < deadline {
        let before = cpu(pids)?;
        tokio::time::sleep(QUIET_TIME).await;
        let used = cpu(pids)? - before;
        if used <= QUIET_CPU {
            return Ok(used);
        }
    }
    Err(format!("the server is still busy after {WORK_TIMEOUT:?}").into())
}

fn cpu(pids: &[u32]) -> Result<Duration, Failure> {
    let of_servers: Option<Duration> = pids.iter().map(|pid| usage::cpu(*pid)).sum();
    let of_tools = usage::cpu_of_ended_children().ok_or("cannot read /proc/self/stat")?;
    Ok(of_servers.ok_or("a server has ended")? + of_tools)
}
