//! Sends load to a server that is already running, for example under a profiler.

use std::time::Duration;

use crate::args::Args;
use crate::error::Failure;
use crate::load::usage;
use crate::load::waits::Counters;
use crate::load::workload::{self, Kind, Load, USUAL_KEYS, VALUE_BYTES};
use crate::report::outcome;

/// `kvorum-bench put`, `range`, `load` and `keep-alive`.
pub async fn run(kind: Kind, mut args: Args) -> Result<(), Failure> {
    let endpoint = args.text("endpoint", "127.0.0.1:2379");
    let clients = args.count("clients", 100)?;
    let duration = Duration::from_secs_f64(args.real("seconds", 10.0)?);
    let usual = Load::new(&endpoint, kind, clients, duration);
    let load = Load {
        conns: args.number("connections", usual.conns)?.clamp(1, clients),
        total: args.optional("total")?,
        keys: args.count("keys", if kind == Kind::Load { 100_000 } else { USUAL_KEYS })?,
        val_size: args.number("val-size", VALUE_BYTES)?,
        ..usual
    };
    args.finish()?;
    let pid = usage::listening_on(&endpoint);
    // Gets and renewals need no sync, and `load` only prepares a state.
    let before = match kind {
        Kind::Put => Some(Counters::read(&endpoint).await),
        _ => None,
    };
    let outcome = workload::run(&load, pid.as_slice()).await?;
    println!("{}", outcome::render(&load, &outcome));
    if let Some(before) = before {
        let after = Counters::read(&endpoint).await;
        // The counters include the first put of each client, which is not measured.
        print!("{}", after.since(&before, outcome.latencies.count() + clients as u64));
    }
    Ok(())
}
