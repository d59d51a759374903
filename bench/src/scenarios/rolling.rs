//! Counts the requests that fail while the members of a cluster are restarted in turns.
//!
//! The load is etcd's official Go client with its defaults, all three endpoints, and a timeout of
//! five seconds for every request (`tests/judge/client`). Each member gets SIGTERM, and is started
//! again when it has ended. Each pass begins with another member.
//!
//! The next restart begins [`RESTART_INTERVAL`] after all three members serve. A gRPC client needs a second to
//! reconnect. Without the pause, clients of the program that restarts fastest would have one
//! connection or none.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::error::Failure;
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::{Cluster, MEMBERS};
use crate::servers::lines::Lines;

pub const FAILED: &str = "failed requests";

/// How often each member is restarted.
const PASSES: usize = 3;
/// Goroutines of the client that put and get.
const GOROUTINES: usize = 20;
/// Time between the restarts of two members.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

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

/// Measures a new cluster.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let mut cluster = Cluster::start(plan.program(side), &plan.directory, &[]).await?;
    let (endpoints, goroutines) = (cluster.endpoints().join(","), GOROUTINES.to_string());
    let arguments = ["-endpoints", &endpoints, "-goroutines", &goroutines];
    let mut client = Lines::start(&plan.tool()?, &arguments)?;
    client.expect("ready").await?;
    for pass in 0..plan.scaled(PASSES) {
        for turn in 0..MEMBERS {
            let member = (pass + turn) % MEMBERS;
            cluster.stop(member).await?;
            cluster.restart(member)?;
            cluster.settled().await?;
            tokio::time::sleep(RESTART_INTERVAL).await;
        }
    }
    let tally = parse(&client.finish().await?)?;
    figures.amount("requests", tally.requests as f64, "");
    figures.amount(FAILED, tally.failures() as f64, "");
    for (kind, count) in &tally.failed {
        figures.amount(&kind.replace('|', "\\|"), *count as f64, "");
    }
    Ok(())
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
