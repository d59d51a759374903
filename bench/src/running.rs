//! Sends load to a server that is already running, for example under a profiler.

use std::time::Duration;

use kvorum_bench_cli::args::Args;

use crate::error::Failure;
use crate::load::usage;
use crate::load::waits::Counters;
use crate::load::workload::{self, Kind, Load, PrefixWatch, USUAL_KEYS, VALUE_BYTES};
use crate::report::outcome;

pub const USAGE: &str = "\
kvorum-bench COMMAND [FLAGS]

Sends load to a server that is already running. Each client first sends one request that is not measured.

  put              put random keys
  range            get random keys, which exist only after load or put
  load             put every key once
  update           compare and put random keys, as Kubernetes does
  keep-alive       renew a lease for each client

  --endpoint HOST:PORT (127.0.0.1:2379)
  --clients N      requests in flight (100)
  --connections N  connections that they share, at most one each (one for ten clients)
  --seconds S      how long (10); not for load
  --total N        stop after this number of operations instead; not for load
  --keys N         the number of keys (10000; load: 100000)
  --val-size B     bytes of a value (256)
  --watch WHERE    watch all keys on the first connection (writer), or on another one (separate)";

/// `kvorum-bench put`, `update`, `range`, `load` and `keep-alive`.
pub async fn run(kind: Kind, flags: &[String]) -> Result<(), Failure> {
    let mut args = Args::parse(flags, &["help"])?;
    if args.switch("help") {
        println!("{USAGE}");
        return Ok(());
    }
    let endpoint = args.text("endpoint").unwrap_or_else(|| "127.0.0.1:2379".to_owned());
    let clients = args.count("clients")?.unwrap_or(100);
    if endpoint.contains("://") {
        return Err(format!("--endpoint is {endpoint:?}; give only HOST:PORT").into());
    }
    let duration = args.duration("seconds")?;
    let total = args.number("total")?;
    if kind == Kind::Load && (duration.is_some() || total.is_some()) {
        return Err("load puts every key once; give --keys instead of --seconds or --total".into());
    }
    let duration = duration.unwrap_or(Duration::from_secs(10));
    let usual = Load::new(&endpoint, kind, clients, duration);
    let usual_keys = if kind == Kind::Load { 100_000 } else { USUAL_KEYS };
    let prefix_watch = match args.text("watch").as_deref() {
        None => None,
        Some("writer") => Some(PrefixWatch::OfWriter),
        Some("separate") => Some(PrefixWatch::Separate),
        Some(other) => return Err(format!("--watch is {other:?}; give writer or separate").into()),
    };
    let load = Load {
        prefix_watch,
        conns: args.number("connections")?.unwrap_or(usual.conns).clamp(1, clients),
        total: total.map(|total| total as u64),
        keys: args.count("keys")?.unwrap_or(usual_keys),
        val_size: args.number("val-size")?.unwrap_or(VALUE_BYTES),
        ..usual
    };
    args.finish()?;
    let pid = usage::listening_on(&endpoint);
    // Gets and renewals need no sync, and `load` only prepares a state.
    let before = match kind {
        Kind::Put => Some(Counters::read(&endpoint).await),
        _ => None,
    };
    let outcome = workload::run(&load, pid.as_slice()).await;
    let outcome = outcome
        .map_err(|error| format!("the load for --endpoint {endpoint} has failed: {error}"))?;
    println!("{}", outcome::render(&load, &outcome));
    if let Some(before) = before {
        let after = Counters::read(&endpoint).await;
        // The counters include the first put of each client, which is not measured.
        print!("{}", after.since(&before, outcome.latencies.count() + clients as u64));
    }
    Ok(())
}
