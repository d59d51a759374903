//! Counts the requests that fail while the members of a cluster are restarted in turns.
//!
//! The load is etcd's official Go client with its defaults, all three endpoints, and a timeout of
//! five seconds for every request (`tests/judge/client`). Each member gets SIGTERM, and is started
//! again when it has ended. Each round begins with another member.
//!
//! The next restart begins [`PAUSE`] after all three members serve. A gRPC client needs a second to
//! reconnect. Without the pause, clients of the program that restarts fastest would have one
//! connection or none.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::args::Args;
use crate::error::Failure;
use crate::report;
use crate::report::numbers::number;
use crate::report::tables::Columns;
use crate::scenarios::options::Options;
use crate::servers::cluster::{Cluster, MEMBERS};
use crate::servers::lines::Lines;

/// Goroutines of the client that put and get.
const GOROUTINES: usize = 20;
/// Time between the restarts of two members.
const PAUSE: Duration = Duration::from_secs(2);

/// The number of the client's requests, and of those that failed.
#[derive(Debug, Default, PartialEq)]
struct Tally {
    requests: u64,
    /// By operation and error.
    failed: BTreeMap<String, u64>,
}

impl Tally {
    fn failures(&self) -> u64 {
        self.failed.values().sum()
    }
}

/// `kvorum-bench rolling`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let rounds = args.count("rounds", 3)?;
    args.finish()?;
    let sides = options.each("", async |program| measure(program, &options, rounds).await).await?;
    let [(_, etcd), (_, kvorum)] = &sides[..] else { return Err("nothing was measured".into()) };
    println!(
        "Requests of etcd's Go client that failed while three members were restarted in turns, \
         {rounds} times each: {}; {GOROUTINES} goroutines.\n",
        report::programs_and_machine(&options.programs)
    );
    let table = Columns::head(&sides);
    table.row("requests", |side| number(side.requests as f64));
    table.row("failed", |side| side.failures().to_string());
    for kind in etcd.failed.keys().chain(kvorum.failed.keys()).collect::<BTreeSet<_>>() {
        table
            .row(&kind.replace('|', "\\|"), |side| side.failed.get(kind).unwrap_or(&0).to_string());
    }
    let mut missed = Vec::new();
    if kvorum.failures() > etcd.failures() {
        missed.push(format!("{} failures, etcd {}", kvorum.failures(), etcd.failures()));
    }
    report::verdict(options.assert, &missed)
}

async fn measure(program: &Path, options: &Options, rounds: usize) -> Result<Tally, Failure> {
    eprintln!("{rounds} rounds of {}", program.display());
    let mut cluster = Cluster::start(program, &options.directory, &[]).await?;
    let (endpoints, goroutines) = (cluster.endpoints().join(","), GOROUTINES.to_string());
    let arguments = ["-endpoints", &endpoints, "-goroutines", &goroutines];
    let mut client = Lines::start(&options.tool("client"), &arguments)?;
    client.expect("ready").await?;
    for round in 0..rounds {
        for turn in 0..MEMBERS {
            let member = (round + turn) % MEMBERS;
            cluster.stop(member).await?;
            cluster.restart(member)?;
            cluster.settled().await?;
            tokio::time::sleep(PAUSE).await;
        }
    }
    parse(&client.finish().await?)
}

/// Parses the report that the Go client prints at its end.
fn parse(text: &str) -> Result<Tally, Failure> {
    let mut tally = Tally::default();
    for line in text.lines() {
        match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["requests", count] => tally.requests = count.parse()?,
            ["failed", count, kind] => {
                tally.failed.insert(kind.to_owned(), count.parse()?);
            }
            _ => return Err(format!("the Go client printed {line:?}").into()),
        }
    }
    if tally.requests == 0 { Err("the Go client did nothing".into()) } else { Ok(tally) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_the_go_client_is_parsed() {
        let tally = parse("requests 90\nfailed 2 put: a b\nfailed 1 get: c\n").expect("a tally");
        assert_eq!((tally.requests, tally.failures()), (90, 3));
        assert_eq!(tally.failed["put: a b"], 2);
        assert!(parse("").is_err(), "it ended before its report");
        assert!(parse("panic: x").is_err());
    }
}
