//! The time that tests wait for a cluster, for each way to start one.
//!
//! ```text
//! start … a put succeeds through every member | kill the leader … a put succeeds in a new term
//! |<---------------- ready ----------------->| |<------------- new leader ------------------>|
//! ```
//!
//! A *test with a lost leader* is the sum of these two times and that for the end of the cluster.
//!
//! Each harness uses its own defaults: this includes the election timeout, where the data is, and whether writes
//! are synced.

use std::time::{Duration, Instant};

use kvorum::{Config, Server};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::error::Failure;
use crate::load::probe::Probe;
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::WAIT_TIMEOUT;
use crate::servers::disk::wait_for_idle_disk;
use crate::servers::harness::Harness;
use crate::servers::in_process;

/// The times that tests wait for: the number of members, and the event.
pub const WAITS: [(usize, &str); 3] = [(3, READY), (3, NEW_LEADER), (1, READY)];
const READY: &str = "ready";
const NEW_LEADER: &str = "new leader";
/// The figure of a cluster of three members from its start to its end, without the random time before the kill.
pub const LOST_LEADER_TEST: &str = "test with a lost leader";
/// The figure of a single server that a test starts without a harness.
pub const IN_MEMORY_READY: &str = "`Server::start` with `Config::in_memory`: ready";

/// The sizes of the clusters.
const SIZES: [usize; 2] = [3, 1];
/// The leader is killed at a random time of this length after the start, two heartbeats of etcd.
const PHASE_MS: u64 = 200;

/// A way to start a cluster.
#[derive(Clone, Copy, PartialEq)]
pub enum Way {
    /// The program of the server, with its default settings.
    Script,
    KvorumLibrary,
    KvorumCommand,
    EtcdEmbed,
    EtcdIntegration,
}

impl Way {
    /// The name of one of its figures.
    pub fn figure(self, members: usize, what: &str) -> String {
        let way = match self {
            Way::Script => "a script",
            Way::KvorumLibrary => "`kvorum::testing::Cluster`",
            Way::KvorumCommand => "`kvorum test-cluster`",
            Way::EtcdEmbed => "Go's `embed.StartEtcd`",
            Way::EtcdIntegration => "Go's `integration.NewCluster`",
        };
        format!("cluster of {members} by {way}: {what}")
    }

    async fn harness(self, plan: &Plan, side: usize) -> Result<Harness, Failure> {
        let mut program = match self {
            Way::Script => return Ok(Harness::script(plan.program(side), &plan.directory)),
            Way::KvorumCommand => return Ok(Harness::command(plan.program(side))),
            Way::KvorumLibrary => {
                Harness::program(&std::env::current_exe()?, &[in_process::COMMAND])?
            }
            Way::EtcdEmbed => Harness::program(&plan.tool()?, &["-harness", "embed"])?,
            Way::EtcdIntegration => Harness::program(&plan.tool()?, &["-harness", "integration"])?,
        };
        // A test program is already running when it starts a cluster, so its own start must not count.
        program.start(1).await?;
        program.end().await?;
        Ok(program)
    }
}

/// One cluster.
struct Times {
    ready: Duration,
    cpu: Duration,
    resident_bytes: u64,
    /// `None` for a single member.
    new_leader: Option<Duration>,
    end: Duration,
}

/// Measures a cluster of each size for each way of this side.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let ways: &[Way] = if side == KVORUM {
        &[Way::KvorumLibrary, Way::KvorumCommand, Way::Script]
    } else if plan.tool().is_ok() {
        &[Way::EtcdEmbed, Way::EtcdIntegration, Way::Script]
    } else {
        &[Way::Script]
    };
    for &way in ways {
        let mut harness = way.harness(plan, side).await?;
        for members in SIZES {
            // kvorum's test clusters do not sync.
            if !matches!(way, Way::KvorumLibrary | Way::KvorumCommand) {
                wait_for_idle_disk().await;
            }
            let times = one_cluster(&mut harness, members, plan.random_time(PHASE_MS)).await;
            let times = times.map_err(|error| way.figure(members, &error.to_string()))?;
            figures.time(&way.figure(members, READY), times.ready);
            if let Some(new_leader) = times.new_leader {
                figures.time(&way.figure(members, NEW_LEADER), new_leader);
                let test = times.ready + new_leader + times.end;
                figures.time(&way.figure(members, LOST_LEADER_TEST), test);
            }
            figures.time(&way.figure(members, "CPU"), times.cpu);
            figures.size(&way.figure(members, "memory"), times.resident_bytes);
        }
    }
    if side == KVORUM {
        figures.time(IN_MEMORY_READY, start_in_memory().await?);
    }
    Ok(())
}

/// Returns the time until a server in this process is ready.
async fn start_in_memory() -> Result<Duration, Failure> {
    let began = Instant::now();
    let server = Server::start(Config::in_memory()).await?;
    let ready = began.elapsed();
    server.shutdown().await?;
    Ok(ready)
}

/// Starts a cluster, kills its leader if it has others, and ends it.
async fn one_cluster(
    harness: &mut Harness,
    members: usize,
    phase: Duration,
) -> Result<Times, Failure> {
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
    let ending = Instant::now();
    harness.end().await?;
    Ok(Times { ready, cpu, resident_bytes, new_leader, end: ending.elapsed() })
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
