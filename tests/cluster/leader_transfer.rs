//! A leader that is shut down transfers leadership first.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::common::cluster::{Ask as _, Cluster};
use crate::common::wait::until;

/// Long enough to tell a hand-over from an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_hands_over_to_a_member_that_lives() {
    let flag = format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis());
    let mut cluster = Cluster::start(&[&flag]).await;
    let ids = [cluster[0].id().await, cluster[1].id().await, cluster[2].id().await];
    for round in 0..4 {
        let leader = cluster.leader().await;
        cluster[leader].put("key", "value").await.unwrap();
        // Once the one with the larger id dies, and once the other.
        let mut others = [(leader + 1) % 3, (leader + 2) % 3];
        others.sort_by_key(|at| ids[*at]);
        others.rotate_left(round % 2);
        let [survives, dies] = others;
        cluster[dies].kill();
        let (began, logged) = (Instant::now(), cluster[leader].log().len());
        cluster[leader].signal(Signal::TERM);
        until("the other member to lead", || async {
            let status = cluster[survives].status().await?;
            (status.leader == ids[survives]).then_some(())
        })
        .await;
        let gap = began.elapsed();
        eprintln!("round {round}: led by another member after {gap:?}");
        assert!(gap < ELECTION_TIMEOUT / 2, "{gap:?}");
        cluster[leader].ended();
        let log = cluster[leader].log().split_off(logged);
        assert!(!log.contains("lost leader"), "{log}");
        cluster.start_all().await;
    }
}
