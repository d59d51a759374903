//! One run of a scenario on a new cluster of one program.

use std::fmt::Write;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::probe::{Probe, Record};
use super::scenario::Scenario;
use super::verdict::{Phase, Sample};
use crate::breaker::Breaker;
use crate::cluster::{Cluster, Settings};
use crate::faults::Fault;
use crate::membership::CONNECTION_AGE;
use crate::observe::Stop;
use crate::rng::Rng;
use crate::schedule::Role;
use crate::status::{Roles, connect, healthy};

/// How long the clients run before the first fault.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long they run at least after the repair. A member that returns can cause a late election.
const COOL_DOWN: Duration = Duration::from_secs(3);
/// The size of the values of ordinary writes.
const SMALL_BYTES: usize = 100;

/// Leaves only the logs in the directory of the run.
pub(super) async fn run(
    scenario: &Scenario,
    settings: &Settings,
    duration: Duration,
) -> io::Result<Sample> {
    let mut cluster = Cluster::start(settings.clone()).await?;
    let sample = measure(scenario, &mut cluster, duration).await?;
    cluster.stop().await?;
    // This unmounts the disks.
    drop(cluster);
    for entry in fs::read_dir(&settings.dir)? {
        let path = entry?.path();
        if path.is_dir() {
            fs::remove_dir_all(path)?;
        } else if path.extension().is_some_and(|extension| extension == "img") {
            fs::remove_file(path)?;
        }
    }
    Ok(sample)
}

async fn measure(
    scenario: &Scenario,
    cluster: &mut Cluster,
    duration: Duration,
) -> io::Result<Sample> {
    healthy(cluster)
        .await
        .map_err(|why| io::Error::other(format!("the cluster does not start: {why}")))?;
    if scenario.schedule.faults().any(Fault::changes_membership) {
        sleep(CONNECTION_AGE).await;
    }
    let roles = Roles::find(cluster).await.map_err(io::Error::other)?;
    let (stop_probes, stop) = watch::channel(false);
    let probes = start_probes(scenario, cluster, &roles, &stop).await?;
    sleep(WARM_UP).await;

    let began = Instant::now();
    let breaker = Breaker::begin(cluster, &scenario.schedule, &roles).await?;
    sleep(duration.saturating_sub(began.elapsed())).await;
    let repaired = Instant::now();
    let mut complaints = breaker.repair().await?;
    sleep(COOL_DOWN).await;
    complaints.extend(healthy(cluster).await.err());
    stop_probes.send_replace(true);
    let records = probes.join_all().await;
    let ended = Instant::now();

    let mut sample = Sample { complaints, ..Sample::default() };
    let mut events =
        vec![(began, scenario.to_string()), (repaired, "the repair begins".to_owned())];
    for role in (0..scenario.members).map(Role) {
        let name = &cluster.members[roles.member(role)].name;
        events.push((began, format!("{role} is {name}, with ID {:x}", roles.id(role))));
    }
    for record in records {
        sample.waits.insert((record.probe, Phase::During), record.longest_wait(began..repaired));
        sample.waits.insert((record.probe, Phase::After), record.longest_wait(repaired..ended));
        events.extend(record.events);
    }
    fs::write(cluster.settings.dir.join("events.log"), log_of(events))?;
    Ok(sample)
}

async fn start_probes(
    scenario: &Scenario,
    cluster: &Cluster,
    roles: &Roles,
    stop: &Stop,
) -> io::Result<JoinSet<Record>> {
    let mut sizes = vec![(Probe::Write, SMALL_BYTES), (Probe::Read, 0)];
    if let Some(bytes) = scenario.large_bytes {
        sizes.push((Probe::LargeWrite, bytes));
    }
    let mut probes = JoinSet::new();
    for (probe, bytes) in sizes {
        let mut clients = Vec::new();
        for step in 0..scenario.members {
            let member = roles.member(scenario.first_endpoint.next(step, scenario.members));
            let client = connect(&[cluster.endpoint(member)]).await;
            let client = client.ok_or_else(|| io::Error::other("a client cannot be created"))?;
            clients.push((cluster.members[member].name.clone(), client));
        }
        probes.spawn(probe.run(clients, Rng::new(scenario.seed).bytes(bytes), stop.clone()));
    }
    Ok(probes)
}

/// The events with their time of day in UTC, for a comparison with the logs of the members.
fn log_of(mut events: Vec<(Instant, String)>) -> String {
    events.sort_by_key(|(at, _)| *at);
    let mut log = String::new();
    for (at, what) in events {
        let time =
            (SystemTime::now() - at.elapsed()).duration_since(UNIX_EPOCH).unwrap_or_default();
        let secs = time.as_secs();
        let clock = format!("{:02}:{:02}:{:02}", secs / 3_600 % 24, secs / 60 % 60, secs % 60);
        let _ = writeln!(log, "{clock}.{:03} {what}", time.subsec_millis());
    }
    log
}
