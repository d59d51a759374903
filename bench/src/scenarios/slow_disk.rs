//! The latency of puts when the disk of the leader becomes slow, when leadership moves, and when the disk
//! of a follower is slow.
//!
//! The three members are those of [`in_process`], with real syncs. So this measures
//! the library that the benchmark was built with, and not the program of `--kvorum`.

use std::time::{Duration, Instant};

use crate::error::{Disturbed, Failure};
use crate::load::paced::Paced;
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::in_process;
use crate::servers::lines::Lines;

/// Of a client of the first leader, and of a client of another member.
const USUAL: [&str; 2] = ["puts to the leader normally", "puts to a follower normally"];
pub const DELAYED: [&str; 2] = [
    "puts to the leader with 250 ms on its disk",
    "puts to a follower with 250 ms on the leader's disk",
];
pub const FOLLOWER: &str = "puts to a follower with 2 s on its disk";
pub const MOVED: &str = "time until leadership moves";

const DELAY_MS: u64 = 250;
/// More puts arrive during one such sync than raft sends without an acknowledgement.
const FOLLOWER_DELAY_MS: u64 = 2_000;
/// Puts per second of each of the two clients.
const RATE: usize = 250;
/// How long leadership may take to move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(20);

/// The delayed puts are measured from the start of the delay until one run's duration after
/// leadership has moved.
pub async fn measure(plan: &Plan, figures: &mut Figures) -> Result<(), Failure> {
    let data = tempfile::tempdir_in(&plan.directory)?;
    let mut cluster = Lines::start(&std::env::current_exe()?, &[in_process::COMMAND])?;
    let ready =
        cluster.ask(&format!("start-in {}", data.path().join("data").display()), "ready").await?;
    let endpoints: Vec<&str> =
        ready.split(' ').map(|url| url.trim_start_matches("http://")).collect();
    let first = leader(&mut cluster).await?;
    let start = async |offset: usize| {
        Paced::puts(endpoints[(first + offset) % endpoints.len()], RATE, None).await
    };
    let mut finish = async |names: [&'static str; 2], [one, other]: [Paced; 2]| {
        tokio::time::sleep(plan.duration).await;
        let (one, other) = tokio::join!(one.done(), other.done());
        figures.paced(names[0], one);
        figures.paced(names[1], other);
    };
    finish(USUAL, [start(0).await?, start(1).await?]).await;
    if leader(&mut cluster).await? != first {
        return Err(Disturbed("leadership moved before the disk was slow").into());
    }

    cluster.ask(&format!("delay-disk {first} {DELAY_MS}"), "delayed").await?;
    let (begun, mut moved) = (Instant::now(), None);
    let puts = [start(0).await?, start(1).await?];
    while moved.is_none() && begun.elapsed() < MOVE_TIMEOUT {
        tokio::time::sleep(POLL).await;
        moved = (leader(&mut cluster).await? != first).then(|| begun.elapsed());
    }
    finish(DELAYED, puts).await;

    cluster.ask(&format!("delay-disk {first} {FOLLOWER_DELAY_MS}"), "delayed").await?;
    figures.paced(
        FOLLOWER,
        Paced::puts_for(endpoints[first], 2 * RATE, None, 2 * plan.duration).await?,
    );
    cluster.ask(&format!("delay-disk {first} 0"), "delayed").await?;
    cluster.ask("end", "ended").await?;
    figures.time(MOVED, moved.ok_or_else(|| format!("the same leader after {MOVE_TIMEOUT:?}"))?);
    Ok(())
}

async fn leader(cluster: &mut Lines) -> Result<usize, Failure> {
    Ok(cluster.ask("leader", "leader").await?.parse()?)
}
