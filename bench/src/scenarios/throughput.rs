//! The throughput of clusters with three members.
//!
//! The members have default flags. Connections are spread over all members, as etcd's benchmark tool does. The
//! leader is the last, so a single client writes through a follower. Processor time and memory are sums over
//! the three members.
//!
//! A run during which leadership moved is repeated, because it would measure an election.

use std::time::Duration;

use crate::error::Failure;
use crate::load::meter::Outcome;
use crate::load::workload::{self, Kind, Load};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, SETTLING};
use crate::servers::cluster::{Cluster, WAIT_TIMEOUT};
use crate::servers::disk::wait_for_idle_disk;

pub const PUT_1: &str = "put, 1 client, of a follower";
pub const PUT_1_LEADER: &str = "put, 1 client, of the leader";
pub const PUT_100: &str = "put, 100 clients";
pub const OTHER_PUTS: [&str; 4] = [
    "put, 10 clients",
    "put, 1,000 clients",
    "put, 100 clients, of the leader",
    "put, 1,000 clients, of the leader",
];
pub const GET_100: &str = "get, linearizable, 100 clients";
pub const PUT_FIXED: &str = "50,000 puts, 100 clients, three members";
const MEMORY: &str = "memory of three, after all runs";
pub const MEMORY_FIXED: &str = "memory of three, after 50,000 puts";

const FIXED_PUTS: usize = 50_000;
/// How often a run is repeated because leadership moved, before that is an error.
const ATTEMPTS: usize = 3;

/// The members that clients connect to.
#[derive(Clone, Copy, PartialEq)]
enum To {
    All,
    Leader,
}

const RUNS: [(&str, Kind, usize, To); 8] = [
    (PUT_1, Kind::Put, 1, To::All),
    (OTHER_PUTS[0], Kind::Put, 10, To::All),
    (PUT_100, Kind::Put, 100, To::All),
    (OTHER_PUTS[1], Kind::Put, 1_000, To::All),
    (PUT_1_LEADER, Kind::Put, 1, To::Leader),
    (OTHER_PUTS[2], Kind::Put, 100, To::Leader),
    (OTHER_PUTS[3], Kind::Put, 1_000, To::Leader),
    (GET_100, Kind::Range, 100, To::All),
];

/// Measures the runs in one cluster, and a fixed number of puts in another.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    timed_runs(plan, side, figures).await?;
    wait_for_idle_disk().await;
    fixed_puts(plan, side, figures).await
}

/// The faster cluster holds more versions after runs of the same time. So memory is compared in a new
/// cluster, after the same number of puts.
pub async fn fixed_puts(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let cluster = Cluster::start(plan.program(side), &plan.directory, &[]).await?;
    let total = Some(plan.scaled(FIXED_PUTS) as u64);
    let puts = Load { total, ..load(&cluster, Kind::Put, 100, To::All, 0, Duration::ZERO) };
    let pids = cluster.pids();
    figures.run(PUT_FIXED, workload::run_within(WAIT_TIMEOUT, &puts, &pids).await?)?;
    figures.memory(MEMORY_FIXED, &pids)
}

async fn timed_runs(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let mut cluster = Cluster::start(plan.program(side), &plan.directory, &[]).await?;
    let pids = cluster.pids();
    tokio::time::sleep(SETTLING).await;
    figures.memory("memory of three, idle", &pids)?;
    let preload = load(&cluster, Kind::Load, 100, To::All, 0, Duration::ZERO);
    workload::run_within(WAIT_TIMEOUT, &preload, &[]).await?;
    for (name, kind, clients, to) in RUNS {
        let outcome = settled_run(&mut cluster, kind, clients, to, plan.duration).await;
        figures.run(name, outcome.map_err(|error| format!("{name}: {error}"))?)?;
    }
    figures.memory(MEMORY, &pids)
}

/// A run with the same leader from beginning to end.
async fn settled_run(
    cluster: &mut Cluster,
    kind: Kind,
    clients: usize,
    to: To,
    duration: Duration,
) -> Result<Outcome, Failure> {
    let pids = cluster.pids();
    let mut why = String::new();
    for _ in 0..ATTEMPTS {
        let leader = cluster.settled().await?;
        let term = cluster.status(leader).await?.raft_term;
        let load = load(cluster, kind, clients, to, leader, duration);
        let outcome = workload::run_within(WAIT_TIMEOUT + load.duration, &load, &pids).await?;
        let after = cluster.settled().await?;
        let term_after = cluster.status(after).await?.raft_term;
        if (leader, term) == (after, term_after) {
            return Ok(outcome);
        }
        why = format!(
            "leadership moved from member {leader} in term {term} to {after} in {term_after}; {} errors",
            outcome.errors
        );
        eprintln!("{why}; once more");
    }
    Err(format!("{ATTEMPTS} times {why}").into())
}

fn load(
    cluster: &Cluster,
    kind: Kind,
    clients: usize,
    to: To,
    leader: usize,
    duration: Duration,
) -> Load {
    let endpoints = endpoints(cluster.endpoints(), to, leader);
    let usual = Load::new(&endpoints[0], kind, clients, duration);
    Load { conns: usual.conns.max(endpoints.len()).min(clients), endpoints, ..usual }
}

/// The members to connect to, the leader last.
fn endpoints(mut all: Vec<String>, to: To, leader: usize) -> Vec<String> {
    let of_leader = all.remove(leader);
    if to == To::Leader {
        all.clear();
    }
    all.push(of_leader);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_comes_last() {
        let all = || ["a", "b", "c"].map(str::to_owned).to_vec();
        assert_eq!(endpoints(all(), To::All, 0), ["b", "c", "a"]);
        assert_eq!(endpoints(all(), To::Leader, 1), ["b"]);
    }
}
