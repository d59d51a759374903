//! The instructions and system calls of each request, to compare two builds of kvorum. Unlike times, these hardly
//! depend on what else the machine does.

use std::path::Path;
use std::time::Duration;

use crate::error::{Disturbed, Failure};
use crate::load::fill;
use crate::load::workload::{self, Kind, Load, USUAL_KEYS, VALUE_BYTES};
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::counter::{Counter, EVENTS, Event};
use crate::servers::server::Server;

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

/// Says which tool counts each event. Fails if there is none.
pub async fn tools() -> Result<String, Failure> {
    let mut sentences = Vec::new();
    for event in EVENTS {
        let tool = Counter::of(event).await?.tool();
        sentences.push(format!("The {} of each operation are counted by {tool}.", event.name));
    }
    Ok(sentences.join(" "))
}

/// The name of the figure for an event of a row.
pub fn figure(row: &str, event: Event) -> String {
    format!("{row}: {}", event.name)
}

/// Counts each event for each row of `--only`.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    for event in EVENTS {
        let counter = Counter::of(event).await?;
        for row in ROWS.iter().filter(|row| plan.options.selects_row(row.name)) {
            let name = figure(row.name, event);
            eprintln!("  {name}");
            let row = Row { operations: plan.scaled(row.operations as usize) as u64, ..*row };
            let events = count_row(&row, counter, plan.program(side), &plan.directory).await?;
            figures.amount(&name, events, "");
        }
    }
    Ok(())
}

/// Returns the events of one operation, on a new server.
async fn count_row(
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
    count(row.operations.div_ceil(10)).await?;
    let (fixed, all) = (count(1).await?, count(1 + row.operations).await?);
    let events =
        all.checked_sub(fixed).ok_or(Disturbed("background work has disturbed the count"))?;
    Ok(events as f64 / row.operations as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_knows_each_row() {
        assert_eq!(ROWS.map(|row| row.name), kvorum_bench_cli::groups::COUNT_ROWS);
    }
}
