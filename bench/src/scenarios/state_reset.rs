//! The time of `kvorum state reset` as a whole process, after 50 keys of 1 KiB were added, changed or deleted.
//!
//! The command is always kvorum's, and the server is that of the side. It syncs its writes.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use kvorum::pb::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};

use crate::error::Failure;
use crate::load::{calls, fill, requests, usage};
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::report::numbers::{median, percentile};
use crate::scenarios::plan::Plan;
use crate::servers::command;

pub const SMALL: &str = "reset with 200 keys";
pub const LARGE: &str = "reset with 20,000 keys";

const RESETS: u32 = 21;
const VALUE_BYTES: usize = 1_024;
/// The numbers of keys that differ from the saved state at each reset.
const CHANGED: usize = 20;
const DELETED: usize = 10;
const ADDED: usize = 20;

/// Measures an empty server for each size.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let expected = format!("Reset: {ADDED} deleted, {} restored", CHANGED + DELETED);
    for (name, keys) in [(SMALL, 200), (LARGE, 20_000)] {
        let keys = plan.scaled(keys).max(CHANGED + DELETED);
        let server = plan.server(side).await?;
        let endpoint = server.endpoint();
        let file = server.member.directory().join("saved.state");
        fill::keys(endpoint, 0..keys, VALUE_BYTES).await?;
        state(plan, "save", &file, endpoint).await?;

        let cpu_before = usage::cpu(server.pid()).ok_or("the server has ended")?;
        let mut times_ms = Vec::new();
        for _ in 0..RESETS {
            change(endpoint, keys).await?;
            let begun = Instant::now();
            let output = state(plan, "reset", &file, endpoint).await?;
            times_ms.push(begun.elapsed().as_secs_f64() * 1e3);
            if !output.lines().any(|line| line == expected) {
                return Err(format!("the reset did not print {expected:?}, but {output:?}").into());
            }
        }
        let cpu = usage::cpu(server.pid()).ok_or("the server has ended")? - cpu_before;
        figures.amount(name, median(&times_ms), "ms");
        figures.amount(&format!("{name}: slowest"), percentile(&times_ms, 100.0), "ms");
        figures.time(&format!("{name}: the server's CPU, with the changes"), cpu / RESETS);
        figures.memory(&format!("{name}: the server's memory"), &[server.pid()])?;
    }
    Ok(())
}

/// Changes and deletes the first of the saved `keys`, and adds others after them.
async fn change(endpoint: &str, keys: usize) -> Result<(), Failure> {
    fill::keys(endpoint, 0..CHANGED, VALUE_BYTES).await?;
    let delete = DeleteRangeRequest {
        key: requests::key(CHANGED as u64),
        range_end: requests::key((CHANGED + DELETED) as u64),
        ..Default::default()
    };
    let method = "etcdserverpb.KV/DeleteRange";
    let _: DeleteRangeResponse =
        calls::call(endpoint, method, &delete, calls::WORK_TIMEOUT).await?;
    fill::keys(endpoint, keys..keys + ADDED, VALUE_BYTES).await.map(drop)
}

/// Runs `kvorum state`, and returns its output.
async fn state(plan: &Plan, action: &str, file: &Path, endpoint: &str) -> Result<String, Failure> {
    let mut kvorum = Command::new(plan.program(KVORUM));
    // The user's `ETCDCTL_*` variables are meant for another server, which a reset must not reach.
    kvorum.env_clear().args(["state", action]).arg(file).args(["--endpoints", endpoint]);
    command::output(kvorum).await
}
