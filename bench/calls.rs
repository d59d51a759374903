//! `just calls`: the cost of one get and one put for a Rust program. It is built with `tests/third-party`, because
//! the crate etcd-client needs protoc.
//!
//! The clients share one thread, and the server has others. So the processor time of that thread is the client's.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

use kvorum::{Client, Config, Server};
use tokio::runtime::{Builder, Runtime};

/// The clients take turns, and the median counts.
const ROUNDS: usize = 15;
const TURN: Duration = Duration::from_millis(250);
const VALUE: &[u8] = &[b'v'; 256];

/// The processor time and the real time of one call in each round, in microseconds.
#[derive(Default)]
struct Rows(BTreeMap<&'static str, [Vec<f64>; 2]>);

fn thread_micros() -> Result<f64, Box<dyn Error>> {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    Ok(times.split(' ').next().ok_or("schedstat is empty")?.parse::<f64>()? / 1e3)
}

impl Rows {
    async fn measure<T, E: Error + 'static>(
        &mut self,
        name: &'static str,
        mut call: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<(), Box<dyn Error>> {
        let (before, began, mut calls) = (thread_micros()?, Instant::now(), 0.0);
        while began.elapsed() < TURN {
            call().await?;
            calls += 1.0;
        }
        let [processor, real] = self.0.entry(name).or_default();
        real.push(began.elapsed().as_secs_f64() * 1e6 / calls);
        processor.push((thread_micros()? - before) / calls);
        Ok(())
    }
}

async fn compare(server: &Server) -> Result<Rows, Box<dyn Error>> {
    let (mut rows, embedded) = (Rows::default(), server.client());
    // With several endpoints, both clients do the work that a cluster needs.
    let urls = [server.client_urls().first().ok_or("no URL")?.as_str(); 3];
    let remote = Client::connect(urls).await?;
    let mut other = etcd_client::Client::connect(urls, None).await?;
    for _ in 0..ROUNDS {
        rows.measure("put, in process", async || embedded.put("key", VALUE).await).await?;
        rows.measure("get, in process", async || embedded.get("key").await).await?;
        rows.measure("put, Client::connect", async || remote.put("key", VALUE).await).await?;
        rows.measure("put, etcd-client", async || other.put("key", VALUE, None).await).await?;
        rows.measure("get, Client::connect", async || remote.get("key").await).await?;
        rows.measure("get, etcd-client", async || other.get("key", None).await).await?;
    }
    Ok(rows)
}

fn main() -> Result<(), Box<dyn Error>> {
    let of_server = Runtime::new()?;
    let server = of_server.block_on(Server::start(Config::in_memory()))?;
    let rows = Builder::new_current_thread().enable_all().build()?.block_on(compare(&server))?;
    println!("| Call | Processor time of the caller | Time |\n|---|---|---|");
    for (name, times) in rows.0 {
        let [processor, real] =
            times.map(|mut all| *all.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
        println!("| {name} | {processor:.2} µs | {real:.2} µs |");
    }
    Ok(of_server.block_on(server.shutdown())?)
}
