//! A leader that is shut down transfers leadership first.

use rustix::process::Signal;
use test_common::cluster::{Ask as _, Cluster, STEADY};
use test_support::wait::until;

/// The leader only asks a member that has answered one of the last three heartbeats. With these timeouts, a busy
/// machine neither prevents that nor causes an election.
const FLAGS: [&str; 2] = ["--heartbeat-interval=1000", STEADY];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_hands_over_to_a_member_that_lives_and_has_the_smaller_id() {
    check_hand_over(Survivor::SmallerId).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_hands_over_to_a_member_that_lives_and_has_the_larger_id() {
    check_hand_over(Survivor::LargerId).await;
}

/// Which of the two followers is not killed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Survivor {
    SmallerId,
    LargerId,
}

/// Only a hand-over lets the survivor lead: the old leader ends within an election timeout, and then no majority is
/// left.
async fn check_hand_over(survivor: Survivor) {
    let mut cluster = Cluster::start(&FLAGS).await;
    let ids = [cluster[0].id().await, cluster[1].id().await, cluster[2].id().await];
    // The second round has members that have restarted.
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster[leader].put("key", "value").await.unwrap();
        let mut others = [(leader + 1) % 3, (leader + 2) % 3];
        others.sort_by_key(|at| ids[*at]);
        if survivor == Survivor::LargerId {
            others.reverse();
        }
        let [survives, dies] = others;
        cluster[dies].kill();
        let logged = cluster[leader].log().len();
        cluster[leader].signal(Signal::TERM);
        until("the other member to lead", || async {
            let status = cluster[survives].status().await?;
            (status.leader == ids[survives]).then_some(())
        })
        .await;
        cluster[leader].ended();
        let log = cluster[leader].log().split_off(logged);
        assert!(log.contains(r#""moved":true"#), "{log}");
        assert!(!log.contains("lost leader"), "{log}");
        cluster.start_all().await;
    }
}
