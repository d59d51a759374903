//! The cost of one get and one put for a Rust program, with a server in memory inside this process.
//!
//! The caller has one thread, and the server has others. So the processor time of that thread is the caller's.
//! This measures the library that the benchmark was built with, and not the program of `--kvorum`.

use std::error::Error;
use std::time::{Duration, Instant};

use kvorum::{Client, Config, Server};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Runtime};

use crate::error::Failure;
use crate::load::workload::VALUE_BYTES;
use crate::report::figures::Figures;
use crate::report::numbers::micros;
use crate::scenarios::plan::Plan;

const KEY: &str = "key";
const VALUE: &[u8] = &[b'v'; VALUE_BYTES];
/// Calls between two readings of the clock, which would otherwise be a noticeable part of a get.
const BATCH: u64 = 16;

/// The times of one call, in microseconds.
struct Cost {
    name: String,
    real_us: f64,
    cpu_us: f64,
}

/// Measures a new server.
pub async fn measure(plan: &Plan, figures: &mut Figures) -> Result<(), Failure> {
    let duration = plan.duration;
    // A runtime cannot be started or dropped inside another.
    let calling = move || with_server(duration).map_err(|error| error.to_string());
    for Cost { name, real_us, cpu_us } in tokio::task::spawn_blocking(calling).await?? {
        figures.amount(&format!("{name}: time"), real_us, "µs");
        figures.amount(&format!("{name}: CPU of the caller"), cpu_us, "µs");
    }
    Ok(())
}

fn with_server(duration: Duration) -> Result<Vec<Cost>, Failure> {
    let of_server = Runtime::new()?;
    let of_caller = Builder::new_current_thread().enable_all().build()?;
    let server = of_server.block_on(Server::start(Config::in_memory()))?;
    let costs = of_caller.block_on(call_all(&server, duration));
    // This closes the caller's connections, for which the shutdown would wait.
    drop(of_caller);
    of_server.block_on(server.shutdown())?;
    costs
}

async fn call_all(server: &Server, duration: Duration) -> Result<Vec<Cost>, Failure> {
    // With several endpoints, the client does the work that a cluster needs.
    let urls = [server.client_urls().first().ok_or("the server has no URL")?.as_str(); 3];
    let clients =
        [("in process", server.client()), ("`Client::connect`", Client::connect(urls).await?)];
    let mut costs = Vec::new();
    for (way, client) in clients {
        let put = async || client.put(KEY, VALUE).await;
        costs.push(repeat(format!("put, {way}"), duration, put).await?);
        costs.push(repeat(format!("get, {way}"), duration, async || client.get(KEY).await).await?);
    }
    Ok(costs)
}

async fn repeat<T, E: Error + 'static>(
    name: String,
    duration: Duration,
    call: impl AsyncFn() -> Result<T, E>,
) -> Result<Cost, Failure> {
    // The first call can open a connection.
    call().await?;
    let cpu_before = thread_cpu()?;
    let begun = Instant::now();
    let mut calls = 0;
    while calls == 0 || begun.elapsed() < duration {
        for _ in 0..BATCH {
            call().await?;
        }
        calls += BATCH;
    }
    let real_us = micros(begun.elapsed(), calls);
    Ok(Cost { name, real_us, cpu_us: micros(thread_cpu()? - cpu_before, calls) })
}

fn thread_cpu() -> Result<Duration, Failure> {
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}
