//! kvorum-bench, which `cargo bench` builds and runs. bench/README.md describes its use, and bench/cli reads its
//! arguments.
//!
//! | Module | Job |
//! |---|---|
//! | [`runner`] | runs groups in rounds, and checks their limits |
//! | [`running`] | the commands for a server that is already running |
//! | [`scenarios`] | one round of a group on one program |
//! | [`report`] | collects results, and prints tables |
//! | [`servers`] | starts and stops servers and clusters |
//! | [`load`] | sends requests, and measures latency, processor time and memory |
//!
//! A module uses only modules after it in this order:
//!
//! main → {runner, running} → scenarios → report → servers → load → {error, output}

// First, because its macros apply only to the modules after it.
#[macro_use]
mod output;

mod error;
mod load;
mod report;
mod runner;
mod running;
mod scenarios;
mod servers;

use std::process::ExitCode;

use kvorum_bench_cli::help;
use kvorum_bench_cli::options::Request;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Failure;
use crate::load::workload::Kind;
use crate::servers::empty;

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
            eprintln!("error: {error}");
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
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some((command, flags)) = arguments.split_first() {
        match command.as_str() {
            "put" => return running::run(Kind::Put, flags).await,
            "range" => return running::run(Kind::Range, flags).await,
            "update" => return running::run(Kind::TxnUpdate, flags).await,
            "keep-alive" => return running::run(Kind::KeepAlive, flags).await,
            "load" => return running::run(Kind::Load, flags).await,
            // A scenario starts this as a child process.
            empty::COMMAND => return empty::run().await,
            _ => {}
        }
    }
    match Request::parse(&arguments)? {
        Request::Help => println!("{}\n\n{}", help::USAGE, running::USAGE),
        Request::List => println!("{}", help::groups()),
        Request::Run(options) => runner::run(*options).await?,
    }
    Ok(())
}
