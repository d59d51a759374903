//! Benchmarks of kvorum and etcd. `kvorum-bench help` lists the commands.
//!
//! | Module | Job |
//! |---|---|
//! | [`scenarios`] | one module for each command that compares the two programs |
//! | [`report`] | collects results, and prints tables and plots |
//! | [`servers`] | starts and stops servers and clusters |
//! | [`load`] | sends requests, and measures latency, processor time and memory |
//!
//! A module uses only modules after it in this order:
//!
//! main → scenarios → report → servers → load → {args, error}

mod args;
mod error;
mod load;
mod report;
mod scenarios;
mod servers;

use std::process::ExitCode;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::args::Args;
use crate::error::Failure;
use crate::load::workload::{self, Kind, Load};
use crate::load::{usage, waits};
use crate::report::outcome;
use crate::scenarios::compare::{self, million};
use crate::scenarios::{
    authenticate, catchup, defragment, failover, idle, plots, rolling, snapshot, test_clusters,
    throughput, window,
};
use crate::servers::{empty, in_process};

const USAGE: &str = "\
kvorum-bench <workload> [flags]    load one server and print what it did
kvorum-bench compare [flags]       run etcd and kvorum in turns and print the table of targets
kvorum-bench plots [flags]         plot how the cost of both grows
kvorum-bench cluster [flags]       run three members of each in turns
kvorum-bench failover [flags]      kill leaders; how long is nothing written?
kvorum-bench test-clusters [flags] start clusters as tests do; how long until they are ready?
kvorum-bench rolling [flags]       restart members in turns; which requests of etcd's Go client fail?
kvorum-bench snapshot-catchup [flags]
                                   start a member that was left behind; what does that cost the leader?
kvorum-bench sliding-window [flags]
                                   keys come and go; what does that take on the disk and in memory?
kvorum-bench defragment [flags]    defragment under load: time, memory, and what puts notice
kvorum-bench snapshot [flags]      save and restore in turns: time and memory
kvorum-bench authenticate [flags]  many clients authenticate at once: what do puts notice?
kvorum-bench idle [flags]          idle connections, and watches that nobody reads: memory, and puts
kvorum-bench large [flags]         much data: memory, starts, gets, and puts during a compaction

workloads
  put          put random keys of the key space
  range        get random keys of the key space
  list         get pages of 500 keys, beginning anywhere
  list-all     get all keys in one answer
  txn-update   compare the mod revision and put, each client its own keys
  watch        put, and wait until every watcher has the event
  keepalive    keep leases alive
  kubernetes   updates, gets, pages, creates and deletes as an API server mixes them
  load         put every key of the key space once

flags
  --endpoint HOST:PORT      the server (127.0.0.1:2379)
  --clients N               requests in flight (100)
  --conns N                 connections they share (a tenth of the clients)
  --seconds S               how long (10)
  --total N                 stop after so many operations instead
  --keys N                  key space (10000; list and list-all 100000)
  --key-size B              bytes of a key (32)
  --val-size B              bytes of a value (256)
  --limit N                 keys of a page (500)
  --serializable            reads need not be linearizable
  --watchers N              watchers (1000), ten to a stream
  --preload                 put every key first (for range, list, txn-update, kubernetes)
  --pid PID                 the server's process (found by its port if it is local)

flags of compare
  --etcd PATH --kvorum PATH the two programs
  --dir DIR                 where their data goes: one disk for both
  --rounds N                how often each measurement is repeated (3)
  --seconds S               how long each takes (5)
  --only A,B  --skip A,B    the groups to run or to leave out, by names or parts of names
  --assert                  end with an error if a target is missed or cannot be compared
  --scale F                 a trial with this part of the sizes, such as 0.01 (1)
  --size-mib MIB            the values (20480; beyond-memory)
  --limit-mib MIB           the memory limit (2048; beyond-memory)
  --val-size B              bytes of a value (16384; beyond-memory)

groups of compare
  physical       fdatasync and an empty tonic server; also runs with put
  put            puts by 1 to 1,000 clients
  small          gets, transactions, leases and watches with 10,000 keys
  large          memory, lists and gets with 100,000 keys of 1 KiB
  watch          1,000 watchers at 50,000 events/s
  cluster        three members
  million        1,000,000 keys of 1 KiB: memory, starts, and puts during a compaction
  kubernetes     5,000 nodes and 150,000 pods, as synthetic objects
  slow-disk      250 ms on the leader's disk; the kvorum library in this program, without etcd
  beyond-memory  more values than memory; one round; needs permission to create a cgroup

flags of plots
  --etcd, --kvorum, --dir, --scale
  --only A,B  --skip A,B    watchers, connections, values, keys
  --seconds S               how long each run takes (1.5)
  --out DIR                 where the SVG files go (docs/plots)

flags of cluster, failover, rolling and snapshot-catchup
  --etcd, --kvorum, --dir   as for compare
  --assert                  end with an error if kvorum is worse than CONTRIBUTING.md promises
  --rounds N, --seconds S   as for compare (cluster); restarts of every member (3; rolling)
  --kills N                 leaders killed in every cluster (50; failover)
  --timeout-ms MS           how long a writer waits before it tries another member (200; failover)
  --seed N                  when to kill (failover)
  --clients N               goroutines that put and get (20; rolling)
  --pause-ms MS             between two members (2000; rolling)
  --go-client PATH          the program of tests/judge/client (target/judge/client; rolling)
  --size MIB                the state a member must catch up with (1024; snapshot-catchup)
  --write-rate N            writes per second meanwhile (200; snapshot-catchup)
  --send-bytes-per-sec N    how fast kvorum's leader sends it (unlimited; snapshot-catchup)

flags of test-clusters
  --etcd, --kvorum, --dir, --assert
  --rounds N                clusters of each size that everything starts (20)
  --only TEXT               only what has this in its name, such as kvorum
  --go-clusters PATH        the program of tests/judge/clusters (target/judge/clusters)
  --seed N                  when to kill

flags of sliding-window, defragment, snapshot and large
  --etcd, --kvorum, --dir, --assert, --only NAME (etcd or kvorum)
  --writes N                in all (10000000; sliding-window)
  --compact-every N         writes between two compactions (100000; sliding-window)
  --random                  put any of the keys, instead of a new one and delete the oldest
  --size-mib MIB            the state (1024; defragment, snapshot, large)
  --val-size B              bytes of a value (1024; large)
  --rate N                  puts per second meanwhile (500; defragment, large)
  --rounds N                how often each is saved and restored (3; snapshot)

flags of authenticate and idle
  --etcd, --kvorum, --dir, --assert, --only NAME (etcd or kvorum)
  --rate N                  puts per second of others (500)
  --clients N               clients that authenticate (1000; authenticate)
  --users N                 users that they share (10; authenticate)
  --seconds S               how long they do, 0 for once (10; authenticate), and how long events
                            pile up (60; idle)
  --pause-ms MS             until a client authenticates again, on average (1000; authenticate)
  --connections N           connections that do nothing (10000; idle)
  --watchers N              watches that nobody reads, each with a connection (1000; idle)

snapshot runs etcdctl and etcdutl, which must be beside --etcd.";

fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| {
        let tasks = tokio::task::LocalSet::new();
        tasks.block_on(&runtime, async {
            // Servers that were started are killed by their owners' drop: so `run` is dropped.
            tokio::select! {
                result = run() => result,
                signal = interrupted() => Err(signal),
            }
        })
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvorum-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Why to stop, when somebody asks for it.
async fn interrupted() -> Failure {
    let signals = [SignalKind::interrupt(), SignalKind::terminate()].map(signal);
    match signals {
        [Ok(mut interrupt), Ok(mut terminate)] => {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            "interrupted".into()
        }
        [Err(error), _] | [_, Err(error)] => error.into(),
    }
}

async fn run() -> Result<(), Failure> {
    let mut args = Args::parse(
        std::env::args().skip(1),
        &["serializable", "preload", "assert", "random", "help"],
    )?;
    let Some(command) = args.command() else {
        println!("{USAGE}");
        return Ok(());
    };
    if args.flag("help") || command == "help" {
        println!("{USAGE}");
        return Ok(());
    }
    match command.as_str() {
        "compare" => return compare::run(args).await,
        "plots" => return plots::run(args).await,
        // What compare starts.
        "empty-server" => return empty::run(args).await,
        "cluster" => return throughput::run(args).await,
        "failover" => return failover::run(args).await,
        "test-clusters" => return test_clusters::run(args).await,
        // What test-clusters starts.
        "in-process" => return in_process::run(args).await,
        "rolling" => return rolling::run(args).await,
        "snapshot-catchup" => return catchup::run(args).await,
        "defragment" => return defragment::run(args).await,
        "sliding-window" => return window::run(args).await,
        "snapshot" => return snapshot::run(args).await,
        "authenticate" => return authenticate::run(args).await,
        "idle" => return idle::run(args).await,
        "large" => return million::run(args).await,
        _ => {}
    }
    let kind =
        Kind::parse(&command).ok_or_else(|| format!("no workload {command:?}\n\n{USAGE}"))?;
    let clients = args.number("clients", 100)?.max(1);
    let load = Load {
        kind,
        endpoints: vec![args.text("endpoint", "127.0.0.1:2379")],
        clients,
        conns: args.number("conns", clients.div_ceil(10))?.max(1),
        duration: Duration::from_secs_f64(args.real("seconds", 10.0)?),
        total: args.optional("total")?,
        first: 0,
        keys: args.number("keys", kind.usual_keys())?.max(1),
        key_size: args.number("key-size", 32)?,
        val_size: args.number("val-size", 256)?,
        limit: args.number("limit", 500)?,
        serializable: args.flag("serializable"),
        watchers: args.number("watchers", 1_000)?.max(1),
    };
    let preload = args.flag("preload");
    let pid = match args.optional("pid")? {
        Some(pid) => u32::try_from(pid).ok(),
        None => usage::listening_on(&load.endpoints[0]),
    };
    let pids = pid.as_slice();
    args.finish()?;
    if preload {
        workload::run(&Load { kind: Kind::Load, total: None, ..load.clone() }, pids).await?;
    }
    // Other loads have no sync for most operations, or take long to prepare.
    let before = match kind {
        Kind::Put => Some(waits::Counters::read(&load.endpoints[0]).await),
        _ => None,
    };
    let outcome = workload::run(&load, pids).await?;
    println!("{}", outcome::render(&load, &outcome));
    if let Some(before) = before {
        let after = waits::Counters::read(&load.endpoints[0]).await;
        // The counters include the first put of each client, which is not measured.
        print!("{}", after.since(&before, outcome.latencies.count() + clients as u64));
    }
    Ok(())
}
