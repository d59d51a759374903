//! Compares two builds of kvorum by the instructions and system calls of each request. Unlike times, these hardly
//! depend on what else the machine does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::args::Args;
use crate::error::Failure;
use crate::load::fill;
use crate::load::workload::{self, Kind, Load, USUAL_KEYS, VALUE_BYTES};
use crate::report::numbers::precise;
use crate::report::{self, KVORUM};
use crate::scenarios::options::Options;
use crate::scenarios::plan;
use crate::servers::counter::{Counter, EVENTS};
use crate::servers::server::Server;

/// `--assert` fails if the instructions of a row grow by more than this factor.
const GROWTH_MAX: f64 = 1.05;
/// Time for one run, also under valgrind.
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    kind: Kind,
    clients: usize,
    operations: u64,
    is_known: bool,
}

const fn row(name: &'static str, kind: Kind, clients: usize, operations: u64) -> Row {
    Row { name, kind, clients, operations, is_known: true }
}

const ROWS: [Row; 9] = [
    row("put, 1 client", Kind::Put, 1, 2_000),
    row("put, 100 clients", Kind::Put, 100, 5_000),
    row("transaction, 100 clients", Kind::TxnUpdate, 100, 4_000),
    row("get, 100 clients", Kind::Range, 100, 5_000),
    row("list 500 keys, 8 clients", Kind::List, 8, 500),
    row("first page of 10,000 keys, 8 clients", Kind::FirstPage, 8, 500),
    row("lease keepalive, 100 clients", Kind::KeepAlive, 100, 20_000),
    row("event for 1,000 watchers", Kind::Watch, 1, 100),
    Row { is_known: false, ..row("event for 1,000 watchers, unknown client", Kind::Watch, 1, 50) },
];

/// `kvorum-bench count`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let (before, now) = (PathBuf::from(args.text("before", "")), &options.programs[KVORUM]);
    let rows = plan::select(&mut args, &ROWS, |row| row.name)?;
    args.finish()?;
    if !before.is_file() {
        return Err("give --before the path of the kvorum to compare with".into());
    }
    let mut missed = Vec::new();
    // The system calls depend on the sizes of batches, so they have no limit.
    for (event, limit) in EVENTS.into_iter().zip([GROWTH_MAX, f64::INFINITY]) {
        let counter = Counter::of(event).await?;
        println!(
            "\n| {} for each, counted by {} | before | now | ratio |\n|---|---|---|---|",
            event.name,
            counter.tool()
        );
        for row in &rows {
            let count = async |program: &Path| {
                let count = measure(row, counter, program, &options.directory).await;
                count.map_err(|error| format!("{}, {}: {error}", row.name, program.display()))
            };
            let (before, now) = (count(&before).await?, count(now).await?);
            println!(
                "| {} | {} | {} | {:.2} |",
                row.name,
                precise(before),
                precise(now),
                now / before
            );
            if now / before > limit {
                missed.push(format!("{}: at most {limit} times the {}", row.name, event.name));
            }
        }
    }
    report::verdict(options.assert, &missed)
}

/// Returns the events of one operation, on a new server.
async fn measure(
    row: &Row,
    counter: Counter,
    program: &Path,
    parent: &Path,
) -> Result<f64, Failure> {
    let directory = tempfile::tempdir_in(parent)?;
    let server =
        Server::start_wrapped(program, parent, &[], counter.wrapper(directory.path())).await?;
    fill::keys(server.endpoint(), 0..USUAL_KEYS, VALUE_BYTES).await?;
    let count = async |operations: u64| {
        let usual = Load::new(server.endpoint(), row.kind, row.clients, Duration::ZERO);
        let conns = if row.kind == Kind::Watch { 10 } else { usual.conns };
        let load = Load { total: Some(operations), is_known: row.is_known, conns, ..usual };
        let work =
            async { workload::run_within(TIMEOUT, &load, &[]).await?.without_errors().map(drop) };
        counter.count(server.pid(), directory.path(), work).await
    };
    // The first run fills caches. The second has the cost of connections, leases and watchers, which is subtracted.
    count(row.operations / 10).await?;
    let (fixed, all) = (count(1).await?, count(1 + row.operations).await?);
    let events =
        all.checked_sub(fixed).ok_or("background work has disturbed the count; run it again")?;
    Ok(events as f64 / row.operations as f64)
}
