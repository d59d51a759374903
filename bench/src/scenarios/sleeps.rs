//! How often the servers' threads sleep for each request of one client.
//!
//! A sleep is a voluntary context switch. Each one is followed by a wake-up, which takes about as long as
//! a whole get. So their number decides the latency of a client that sends one request after the other.

use std::time::Duration;

use crate::error::{Disturbed, Failure};
use crate::load::usage;
use crate::load::workload::{self, Kind, Load};
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::{Cluster, MEMBERS, WAIT_TIMEOUT};

/// The requests that are counted for a row.
const REQUESTS: usize = 4_000;
/// The puts that precede them, so that the gets find their keys.
const KEYS: usize = 100;

/// The servers of a row, and the one that the client uses.
#[derive(Clone, Copy)]
enum Setup {
    Single,
    SingleWithoutFsync,
    LeaderOfThree,
    FollowerOfThree,
}

/// One kind of request.
pub struct Row {
    pub name: &'static str,
    kind: Kind,
    setup: Setup,
    /// The limit for `--assert`. It includes timers, checkpoints, and about two sleeps for each fsync.
    pub sleeps_max: f64,
}

const fn row(name: &'static str, kind: Kind, setup: Setup, sleeps_max: f64) -> Row {
    Row { name, kind, setup, sleeps_max }
}

pub const ROWS: [Row; 7] = [
    row("get, 1 client", Kind::Range, Setup::Single, 1.2),
    row("put, 1 client", Kind::Put, Setup::Single, 7.5),
    row("put, 1 client, no fsync", Kind::Put, Setup::SingleWithoutFsync, 2.4),
    row("get, 1 client, leader of three", Kind::Range, Setup::LeaderOfThree, 7.0),
    row("get, 1 client, follower of three", Kind::Range, Setup::FollowerOfThree, 4.0),
    row("put, 1 client, leader of three", Kind::Put, Setup::LeaderOfThree, 25.5),
    row("put, 1 client, follower of three", Kind::Put, Setup::FollowerOfThree, 28.0),
];

impl Row {
    /// The name of its figure.
    pub fn figure(&self) -> String {
        format!("{}: sleeps", self.name)
    }
}

/// Counts the sleeps for each row of `--only`.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    for row in ROWS.iter().filter(|row| plan.options.selects_row(row.name)) {
        eprintln!("  {}", row.figure());
        figures.amount(&row.figure(), count_row(plan, side, row).await?, "");
    }
    Ok(())
}

/// Returns the sleeps of all members for one request, in a new cluster.
async fn count_row(plan: &Plan, side: usize, row: &Row) -> Result<f64, Failure> {
    let (members, flags): (usize, &[&str]) = match row.setup {
        Setup::Single => (1, &[]),
        Setup::SingleWithoutFsync => (1, &["--unsafe-no-fsync"]),
        Setup::LeaderOfThree | Setup::FollowerOfThree => (MEMBERS, &[]),
    };
    let mut cluster = Cluster::launch(members, plan.program(side), &plan.directory, flags)?;
    let leader = cluster.settled().await?;
    let member = match row.setup {
        Setup::FollowerOfThree => (leader + 1) % MEMBERS,
        _ => leader,
    };
    let endpoint = cluster.members[member].endpoint().to_owned();
    let send = async |kind: Kind, requests: u64| {
        let usual = Load::new(&endpoint, kind, 1, Duration::ZERO);
        let load = Load { keys: KEYS, total: Some(requests), ..usual };
        workload::run_within(WAIT_TIMEOUT, &load, &[]).await?.without_errors().map(drop)
    };
    send(Kind::Load, KEYS as u64).await?;

    let pids = cluster.pids();
    let requests = plan.scaled(REQUESTS) as u64;
    let before = usage::sleeps_of_all(&pids).ok_or("a member has ended")?;
    send(row.kind, requests).await?;
    let after = usage::sleeps_of_all(&pids).ok_or("a member has ended")?;
    if cluster.settled().await? != leader {
        return Err(Disturbed("leadership has moved during the count").into());
    }
    let sleeps =
        after.checked_sub(before).ok_or(Disturbed("a thread has ended during the count"))?;
    // A client sends one more request before those that it measures.
    Ok(sleeps as f64 / (requests + 1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_knows_each_row() {
        assert_eq!(ROWS.map(|row| row.name), kvorum_bench_cli::groups::SLEEP_ROWS);
    }
}
