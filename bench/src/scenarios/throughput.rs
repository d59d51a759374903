//! The throughput of clusters with three members.
//!
//! Every round starts a new cluster of each program with default flags. The order changes with each
//! round, and the table has medians. Connections are spread over all members, as etcd's benchmark
//! tool does. The leader is the last, so a single client writes through a follower. Processor time
//! and memory are sums over the three members.
//!
//! A run during which leadership moved is repeated, because it would measure an election. The
//! targets ([`missed`]) are the rate of writes and the processor time.

use std::path::Path;
use std::time::Duration;

use crate::args::Args;
use crate::error::Failure;
use crate::load::meter::Outcome;
use crate::load::workload::{self, Kind, Load};
use crate::report::figures::{self, Figures};
use crate::report::numbers::number;
use crate::report::tables::{self, Summary};
use crate::report::{self, ETCD, KVORUM, SIDES};
use crate::scenarios::options::Options;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::{Cluster, WAIT_TIMEOUT};
use crate::servers::disk::wait_for_idle_disk;

pub const PUT_1: &str = "put, 1 client, of a follower";
pub const PUT_1_LEADER: &str = "put, 1 client, of the leader";
pub const PUT_100: &str = "put, 100 clients";
const MEMORY: &str = "memory of three, after all runs";
pub const MEMORY_FIXED: &str = "memory of three, after 50,000 puts";

const FIXED_PUTS: usize = 50_000;
/// How often a run is repeated because leadership moved, before that is an error.
const ATTEMPTS: usize = 3;
/// Idle time before the memory of an idle cluster is measured.
const IDLE: Duration = Duration::from_secs(1);

/// The members that clients connect to.
#[derive(Clone, Copy, PartialEq)]
enum To {
    All,
    Leader,
}

const RUNS: [(&str, Kind, usize, To); 8] = [
    (PUT_1, Kind::Put, 1, To::All),
    ("put, 10 clients", Kind::Put, 10, To::All),
    (PUT_100, Kind::Put, 100, To::All),
    ("put, 1,000 clients", Kind::Put, 1_000, To::All),
    (PUT_1_LEADER, Kind::Put, 1, To::Leader),
    ("put, 100 clients, of the leader", Kind::Put, 100, To::Leader),
    ("put, 1,000 clients, of the leader", Kind::Put, 1_000, To::Leader),
    ("get, linearizable, 100 clients", Kind::Range, 100, To::All),
];

/// `kvorum-bench cluster`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let rounds = args.count("rounds", 3)?;
    let seconds = args.real("seconds", 5.0)?;
    args.finish()?;
    let mut sides = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        let order = if round.is_multiple_of(2) { [ETCD, KVORUM] } else { [KVORUM, ETCD] };
        for side in order {
            let program = &options.programs[side];
            eprintln!("round {} of {rounds}, {}", round + 1, SIDES[side]);
            wait_for_idle_disk().await;
            let mut figures = Figures::default();
            let measured = measure(program, &options.directory, seconds, &mut figures).await;
            measured.map_err(|error| format!("{}: {error}", program.display()))?;
            sides[side].push(figures);
        }
    }
    println!("Clusters of three: {}", report::header(&options.programs, (rounds, seconds)));
    let mut all_missed = Vec::new();
    print!("{}", tables::render(&sides));
    for (name, kind, ..) in RUNS {
        let [etcd, kvorum] =
            sides.each_ref().map(|rounds| Summary::of(figures::runs(rounds, name)));
        all_missed.extend(missed(name, kind, &etcd, &kvorum));
    }
    report::verdict(options.assert, &all_missed)
}

/// A round as a group of `compare`. The faster cluster holds more versions after runs of the same
/// time. So memory is also measured in a new cluster, after the same number of puts.
pub async fn with_fixed_puts(
    plan: &Plan,
    side: usize,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let (program, parent) = (plan.program(side), &plan.options.directory);
    measure(program, parent, plan.duration.as_secs_f64(), figures).await?;
    wait_for_idle_disk().await;
    let cluster = Cluster::start(program, parent, &[]).await?;
    let total = Some(plan.scaled(FIXED_PUTS) as u64);
    let puts = Load { total, ..load(&cluster, Kind::Put, 100, To::All, 0, 0.0) };
    let pids = cluster.pids();
    figures
        .run("50,000 puts, 100 clients", workload::run_within(WAIT_TIMEOUT, &puts, &pids).await?)?;
    figures.memory(MEMORY_FIXED, &pids)
}

/// The targets that kvorum missed.
fn missed(name: &str, kind: Kind, etcd: &Summary, kvorum: &Summary) -> Vec<String> {
    let mut missed = Vec::new();
    // NaN also misses the target.
    let as_fast = kvorum.rate >= etcd.rate;
    if kind == Kind::Put && !as_fast {
        let ratio = kvorum.rate / etcd.rate;
        missed.push(format!("{name}: {ratio:.2} of etcd's throughput, not 1.00 or more"));
    }
    let as_cheap = kvorum.cpu_us <= etcd.cpu_us;
    if !as_cheap {
        let costs = [kvorum, etcd].map(|summary| number(summary.cpu_us));
        missed
            .push(format!("{name}: {} us of processor per operation, etcd {}", costs[0], costs[1]));
    }
    missed
}

async fn measure(
    program: &Path,
    parent: &Path,
    seconds: f64,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let mut cluster = Cluster::start(program, parent, &[]).await?;
    let pids = cluster.pids();
    tokio::time::sleep(IDLE).await;
    figures.memory("memory of three, idle", &pids)?;
    let preload = Load { kind: Kind::Load, ..load(&cluster, Kind::Put, 100, To::All, 0, seconds) };
    workload::run_within(WAIT_TIMEOUT, &preload, &[]).await?;
    for (name, kind, clients, to) in RUNS {
        let outcome = settled_run(&mut cluster, kind, clients, to, seconds).await;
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
    seconds: f64,
) -> Result<Outcome, Failure> {
    let pids = cluster.pids();
    let mut why = String::new();
    for _ in 0..ATTEMPTS {
        let leader = cluster.settled().await?;
        let term = cluster.status(leader).await?.raft_term;
        let load = load(cluster, kind, clients, to, leader, seconds);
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
    seconds: f64,
) -> Load {
    let endpoints = endpoints(cluster.endpoints(), to, leader);
    let usual = Load::new(&endpoints[0], kind, clients, Duration::from_secs_f64(seconds));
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

    fn summary(rate: f64, cpu_us: f64) -> Summary {
        Summary { rate, rates: String::new(), latencies: String::new(), cpu_us }
    }

    #[test]
    fn the_leader_comes_last() {
        let all = || ["a", "b", "c"].map(str::to_owned).to_vec();
        assert_eq!(endpoints(all(), To::All, 0), ["b", "c", "a"]);
        assert_eq!(endpoints(all(), To::Leader, 1), ["b"]);
    }

    #[test]
    fn a_lower_rate_or_more_cpu_misses_a_target() {
        let etcd = summary(100.0, 10.0);
        let count = |kind, rate, cpu_us| missed("x", kind, &etcd, &summary(rate, cpu_us)).len();
        assert_eq!(count(Kind::Put, 100.0, 10.0), 0);
        assert_eq!(count(Kind::Put, 99.0, 11.0), 2);
        assert_eq!(count(Kind::Put, f64::NAN, f64::NAN), 2);
        assert_eq!(count(Kind::Range, 99.0, 10.0), 0);
        assert_eq!(count(Kind::Range, 99.0, 10.1), 1);
    }
}
