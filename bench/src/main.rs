//! Benchmarks of kvorum and etcd. `kvorum-bench help` lists the commands.
//!
//! | Module | Job |
//! |---|---|
//! | [`scenarios`] | one module for each command that compares the two programs |
//! | [`report`] | collects results, and prints tables |
//! | [`servers`] | starts and stops servers and clusters |
//! | [`load`] | sends requests, and measures latency, processor time and memory |
//!
//! A module uses only modules after it in this order:
//!
//! main → scenarios → report → servers → load → {args, error, output}

// First, because its macros apply only to the modules after it.
#[macro_use]
mod output;

mod args;
mod error;
mod load;
mod report;
mod scenarios;
mod servers;

use std::process::ExitCode;

use tokio::signal::unix::{SignalKind, signal};

use crate::args::Args;
use crate::error::Failure;
use crate::load::workload::Kind;
use crate::scenarios::{
    authenticate, catchup, compare, count, failover, idle, rolling, running, test_clusters,
    throughput, window,
};
use crate::servers::{empty, in_process};

const USAGE: &str = "\
kvorum-bench COMMAND [flags]

commands that run etcd and kvorum in turns
  compare            rates, processor time and memory, and the limits that kvorum must keep
      --only A,B  --skip A,B   the groups to run or to leave out, by names or parts of names
      --rounds N (3)  --seconds S (1.5)
      --scale F (1)            a trial with F times the sizes, such as 0.01; for beyond-memory up to 5
  cluster            throughput of three members
      --rounds N (3)  --seconds S (5)
  failover           time without writes after a kill of the leader
      --kills N (50)  --seed N
  test-clusters      time until test clusters are ready; needs clusters beside etcd
      --rounds N (20)  --seed N  --only TEXT (a part of the name of a harness)
  rolling            failed requests during a rolling restart; needs client beside etcd
      --rounds N (3)
  snapshot-catchup   time and memory for a member that is far behind
      --size-mib MIB (1024)
  sliding-window     disk and memory while keys are put and deleted
      --writes N (10000000)  --only etcd|kvorum
  authenticate       the latency of puts while 1,000 clients authenticate
      --users N (10)  --seconds S (10; 0 for once)  --only etcd|kvorum
  idle               memory and the latency of puts with idle connections and unread watches
      --seconds S (60)  --only etcd|kvorum

a command that compares two builds of kvorum
  count              instructions and system calls for each request; needs perf or valgrind
      --before PATH            the build to compare with
      --only A,B  --skip A,B   the rows, by parts of their names

flags of these commands
  --etcd PATH        (target/judge/etcd)
  --kvorum PATH      (target/release/kvorum)
  --dir DIR          where the data of both goes (target/bench)
  --assert           end with an error if a target is missed or cannot be compared

groups of compare
  physical           an empty tonic server
  one-client         gets, puts and transactions of one client, with and without fsync
  put                puts by 10 to 1,000 clients on 1 to 1,000 connections
  small              gets, transactions, leases and watches with 10,000 keys
  lists              lists and memory with 50,000 and 100,000 keys of 1 KiB
  watch              1,000 watchers at 50,000 events/s, and the watches of an unknown client
  cluster            three members
  million            1,000,000 keys of 1 KiB: memory, starts, and puts during a compaction
  kubernetes         5,000 nodes and 150,000 pods, as synthetic objects
  slow-disk          of the leader and of a follower; the kvorum library in this program, without etcd
  beyond-memory      more values than memory; one round; needs permission to create a cgroup

commands for a running server
  put                put random keys
  range              get random keys
  load               put every key once
  keep-alive         renew a lease for each client

flags of these commands
  --endpoint HOST:PORT (127.0.0.1:2379)
  --clients N        requests in flight (100)
  --connections N    connections that they share, at most one each (one for ten clients)
  --seconds S        how long (10)
  --total N          stop after this number of operations instead
  --keys N           the number of keys (10000; load: 100000)
  --val-size B       bytes of a value (256)";

fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| {
        let tasks = tokio::task::LocalSet::new();
        tasks.block_on(&runtime, async {
            // After a signal, `run` is dropped, which kills the servers that it has started.
            tokio::select! {
                result = run() => result,
                signal = interrupted() => Err(signal),
                () = output::CLOSED.notified() => Err("the output is closed".into()),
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

/// Waits for SIGINT or SIGTERM.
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
    let mut args = Args::parse(std::env::args().skip(1), &["assert", "help"])?;
    let command = args.command().filter(|_| !args.flag("help"));
    match command.as_deref().unwrap_or("help") {
        "compare" => compare::run(args).await,
        "count" => count::run(args).await,
        "cluster" => throughput::run(args).await,
        "failover" => failover::run(args).await,
        "test-clusters" => test_clusters::run(args).await,
        "rolling" => rolling::run(args).await,
        "snapshot-catchup" => catchup::run(args).await,
        "sliding-window" => window::run(args).await,
        "authenticate" => authenticate::run(args).await,
        "idle" => idle::run(args).await,
        "put" => running::run(Kind::Put, args).await,
        "range" => running::run(Kind::Range, args).await,
        "keep-alive" => running::run(Kind::KeepAlive, args).await,
        "load" => running::run(Kind::Load, args).await,
        // `compare` and `test-clusters` start these two as child processes.
        "empty-server" => empty::run(args).await,
        "in-process" => in_process::run(args).await,
        "help" => {
            println!("{USAGE}");
            Ok(())
        }
        command => Err(format!("there is no command {command:?}\n\n{USAGE}").into()),
    }
}
