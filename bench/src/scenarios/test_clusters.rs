//! The time that tests wait for a cluster, for each way to start one.
//!
//! ```text
//! start … a put succeeds through every member | kill the leader … a put succeeds in a new term
//! |<---------------- ready ----------------->| |<------------- new leader ------------------>|
//! ```
//!
//! The harnesses start their clusters in turns, so that other load on the machine affects all of
//! them. Each uses its own defaults: this includes the election timeout, where the data is, and
//! whether writes are synced. A harness that replaces etcd in tests is compared with all ways to
//! start etcd. The program `kvorum` with its default settings is compared with the program `etcd`.

use std::time::{Duration, Instant};

use kvorum::random::Rng;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::args::Args;
use crate::error::Failure;
use crate::load::probe::Probe;
use crate::report;
use crate::report::numbers::{MIB, median, number, percentile};
use crate::scenarios::options::{self, Options};
use crate::servers::cluster::WAIT_TIMEOUT;
use crate::servers::disk::wait_for_idle_disk;
use crate::servers::harness::Harness;

/// The sizes of the clusters.
const SIZES: [usize; 2] = [3, 1];
/// The leader is killed at a random time of this length after the start, two heartbeats of etcd.
const PHASE_MS: u64 = 200;

/// The kind of a harness, which decides what it is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    /// etcd, and its program with default settings.
    Etcd,
    EtcdProgram,
    /// kvorum for tests, and its program with default settings.
    Kvorum,
    KvorumProgram,
}

/// A harness, its name in the table, and its results.
struct Candidate {
    name: &'static str,
    side: Side,
    harness: Harness,
    /// By index of [`SIZES`].
    rounds: [Vec<Round>; SIZES.len()],
}

/// One cluster.
#[derive(Debug, Clone, Copy)]
struct Round {
    ready: Duration,
    cpu: Duration,
    resident_bytes: u64,
    /// `None` for a single member.
    new_leader: Option<Duration>,
}

/// `kvorum-bench test-clusters`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let count = args.count("rounds", 20)?;
    let only = args.text("only", "");
    let mut random = Rng::new(options::seed(&mut args)?);
    args.finish()?;
    let mut candidates = candidates(&options)?;
    candidates.retain(|candidate| candidate.name.contains(&only));
    for round in 0..count {
        for (size, members) in SIZES.into_iter().enumerate() {
            for turn in 0..candidates.len() {
                let index = (round + turn) % candidates.len();
                let Candidate { name, side, harness, rounds } = &mut candidates[index];
                // kvorum's test clusters do not sync.
                if *side != Side::Kvorum {
                    wait_for_idle_disk().await;
                }
                let phase = Duration::from_millis(random.next() % PHASE_MS);
                let measured = measure(harness, members, phase).await;
                let measured = measured.map_err(|error| format!("{name}: {error}"))?;
                let new_leader = measured.new_leader.map(|took| took.as_millis());
                eprintln!(
                    "round {} of {count}, {members} by {name}: ready after {} ms, new leader \
                     {new_leader:?}",
                    round + 1,
                    measured.ready.as_millis()
                );
                rounds[size].push(measured);
            }
        }
    }
    println!(
        "Test clusters: {}; {count} rounds. In ms: from the start until a put succeeds through every \
         member, and from the kill of the leader until a put succeeds.\n",
        report::programs_and_machine(&options.programs)
    );
    println!(
        "| members | started by | ready: median | p90 | new leader: median | p90 | CPU ms | \
         memory MiB |\n|---|---|---|---|---|---|---|---|"
    );
    for (size, members) in SIZES.into_iter().enumerate() {
        for candidate in &candidates {
            println!("{}", row(members, candidate.name, &candidate.rounds[size]));
        }
    }
    let missed: Vec<String> =
        SIZES.iter().enumerate().flat_map(|(size, _)| missed(size, &candidates)).collect();
    report::verdict(options.assert, &missed)
}

fn candidates(options: &Options) -> Result<Vec<Candidate>, Failure> {
    let [etcd, kvorum] = &options.programs;
    let directory = &options.directory;
    let go = |name: &str| Harness::program(&options.tool("clusters"), &["-harness", name]);
    let this = std::env::current_exe()?;
    let all = [
        ("`kvorum::testing::Cluster`", Side::Kvorum, Harness::program(&this, &["in-process"])?),
        ("`kvorum test-cluster`", Side::Kvorum, Harness::command(kvorum)),
        ("a script with `kvorum`", Side::KvorumProgram, Harness::script(kvorum, directory)),
        ("a script with `etcd`", Side::EtcdProgram, Harness::script(etcd, directory)),
        ("Go: `embed.StartEtcd`", Side::Etcd, go("embed")?),
        ("Go: etcd's `integration.NewCluster`", Side::Etcd, go("integration")?),
    ];
    let all = all.into_iter().map(|(name, side, harness)| {
        let rounds = [const { Vec::new() }; SIZES.len()];
        Candidate { name, side, harness, rounds }
    });
    Ok(all.collect())
}

/// Starts a cluster, kills its leader if it has others, and ends it.
async fn measure(harness: &mut Harness, members: usize, phase: Duration) -> Result<Round, Failure> {
    let cpu_before = harness.cpu();
    let began = Instant::now();
    let endpoints = harness.start(members).await?;
    if endpoints.len() != members {
        return Err(format!("{} members instead of {members}", endpoints.len()).into());
    }
    let probes = endpoints.iter().map(|endpoint| Probe::new(endpoint)).collect();
    let (probes, term) =
        timeout(WAIT_TIMEOUT, all(probes)).await.map_err(|_| "it is never ready")??;
    let ready = began.elapsed();
    let cpu = harness.cpu().saturating_sub(cpu_before);
    let resident_bytes = harness.resident_bytes();
    let mut new_leader = None;
    if members > 1 {
        tokio::time::sleep(phase).await;
        let killed = harness.kill_leader().await?;
        timeout(WAIT_TIMEOUT, first(probes, term))
            .await
            .map_err(|_| "there is no new leader")??;
        new_leader = Some(killed.elapsed());
        harness.killed().await?;
    }
    harness.end().await?;
    Ok(Round { ready, cpu, resident_bytes, new_leader })
}

/// Waits until puts have succeeded through all members. Returns the probes, which are connected, and the
/// latest term.
async fn all(probes: Vec<Probe>) -> Result<(Vec<Probe>, u64), Failure> {
    let mut waiting = start(probes, 0);
    let (mut probes, mut latest) = (Vec::new(), 0);
    while let Some(acknowledged) = waiting.join_next().await {
        let (probe, term) = acknowledged?;
        probes.push(probe);
        latest = latest.max(term);
    }
    Ok((probes, latest))
}

/// Waits until a put has succeeded through any member in a later term than `term`.
async fn first(probes: Vec<Probe>, term: u64) -> Result<(), Failure> {
    let mut waiting = start(probes, term);
    waiting.join_next().await.ok_or("there are no members")??;
    Ok(())
}

fn start(probes: Vec<Probe>, term: u64) -> JoinSet<(Probe, u64)> {
    let mut waiting = JoinSet::new();
    for mut probe in probes {
        waiting.spawn_local(async move {
            let term = probe.acknowledged_after(term).await;
            (probe, term)
        });
    }
    waiting
}

fn milliseconds(durations: impl Iterator<Item = Duration>) -> Vec<f64> {
    durations.map(|duration| duration.as_secs_f64() * 1e3).collect()
}

fn ready(rounds: &[Round]) -> Vec<f64> {
    milliseconds(rounds.iter().map(|round| round.ready))
}

fn new_leader(rounds: &[Round]) -> Vec<f64> {
    milliseconds(rounds.iter().filter_map(|round| round.new_leader))
}

fn row(members: usize, name: &str, rounds: &[Round]) -> String {
    let both = |values: &[f64]| match values {
        [] => "– | –".to_owned(),
        _ => format!("{} | {}", number(median(values)), number(percentile(values, 90.0))),
    };
    // The kernel counts hundredths of a second, so the mean is more precise than the median.
    let cpu = milliseconds(rounds.iter().map(|round| round.cpu));
    let cpu = cpu.iter().sum::<f64>() / cpu.len() as f64;
    let memory: Vec<f64> = rounds.iter().map(|round| round.resident_bytes as f64 / MIB).collect();
    format!(
        "| {members} | {name} | {} | {} | {} | {} |",
        both(&ready(rounds)),
        both(&new_leader(rounds)),
        number(cpu),
        number(median(&memory))
    )
}

/// Where kvorum is not faster than etcd.
fn missed(size: usize, candidates: &[Candidate]) -> Vec<String> {
    let mut missed = Vec::new();
    let members = SIZES[size];
    for kvorum in candidates {
        let is_baseline = |etcd: &&Candidate| match kvorum.side {
            Side::Kvorum => matches!(etcd.side, Side::Etcd | Side::EtcdProgram),
            Side::KvorumProgram => etcd.side == Side::EtcdProgram,
            Side::Etcd | Side::EtcdProgram => false,
        };
        for etcd in candidates.iter().filter(is_baseline) {
            let mut compare = |what: &str, measured: fn(&[Round]) -> Vec<f64>| {
                let [ours, theirs] =
                    [kvorum, etcd].map(|side| median(&measured(&side.rounds[size])));
                // NaN also misses the target.
                let is_faster = ours < theirs;
                if !is_faster {
                    missed.push(format!(
                        "{what}, {members} members: {} takes {} ms, and {} {} ms",
                        kvorum.name,
                        number(ours),
                        etcd.name,
                        number(theirs)
                    ));
                }
            };
            compare("ready", ready);
            if members > 1 {
                compare("new leader", new_leader);
            }
        }
    }
    missed
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn candidate(side: Side, ready_ms: u64, new_leader_ms: u64) -> Candidate {
        let round = |new_leader| Round {
            ready: Duration::from_millis(ready_ms),
            cpu: Duration::from_millis(10),
            resident_bytes: 3 << 20,
            new_leader,
        };
        let leader = Some(Duration::from_millis(new_leader_ms));
        let harness = Harness::script(Path::new("none"), Path::new("none"));
        let rounds = [vec![round(leader)], vec![round(None)]];
        Candidate { name: "a", side, harness, rounds }
    }

    #[test]
    fn each_way_is_compared_with_those_that_it_replaces() {
        let slow = candidate(Side::EtcdProgram, 900, 1_500);
        let quick = candidate(Side::Etcd, 300, 150);
        let count = |side, ready, new_leader| {
            let all = [candidate(side, ready, new_leader)];
            let baselines = [candidate(slow.side, 900, 1_500), candidate(quick.side, 300, 150)];
            let all: Vec<Candidate> = all.into_iter().chain(baselines).collect();
            [0, 1].map(|size| missed(size, &all).len())
        };
        assert_eq!(count(Side::Kvorum, 30, 60), [0, 0]);
        assert_eq!(count(Side::Kvorum, 30, 160), [1, 0]);
        assert_eq!(count(Side::Kvorum, 950, 60), [2, 2]);
        assert_eq!(count(Side::KvorumProgram, 400, 200), [0, 0], "it has etcd's timeouts");
        assert_eq!(count(Side::KvorumProgram, 900, 1_500), [2, 1]);
    }

    #[test]
    fn a_single_member_has_no_new_leader() {
        let candidate = candidate(Side::Kvorum, 30, 60);
        let row = |size: usize| row(SIZES[size], "a", &candidate.rounds[size]);
        assert_eq!(row(0), "| 3 | a | 30.0 | 30.0 | 60.0 | 60.0 | 10.0 | 3.0 |");
        assert_eq!(row(1), "| 1 | a | 30.0 | 30.0 | – | – | 10.0 | 3.0 |");
    }
}
