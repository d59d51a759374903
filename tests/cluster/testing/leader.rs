//! Who the leader of a test cluster is, and what happens if there can be none.

use std::sync::Arc;
use std::time::Duration;

use kvorum::testing::{Action, Cluster, Error};
use tokio::time::timeout;

use super::wait::soon;
use super::{SILENCE, followers, steady};

async fn apply(cluster: &Cluster, action: &str) -> Result<(), Error> {
    cluster.apply(&action.parse::<Action>().unwrap()).await
}

/// The others still name it for a moment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_from_a_majority_is_no_leader() {
    let cluster = Cluster::start(3).await.unwrap();
    for fault in ["isolate", "partition", "hears nobody", "nobody hears it", "delay"] {
        let old = cluster.leader().await.unwrap();
        let [one, other] = followers(&cluster, old);
        match fault {
            "isolate" => cluster.isolate(old).await.unwrap(),
            "partition" => cluster.partition(&[&[old], &[one, other]]).await.unwrap(),
            "hears nobody" => {
                cluster.cut(one, old).await.unwrap();
                cluster.cut(other, old).await.unwrap();
            }
            "nobody hears it" => {
                cluster.cut(old, one).await.unwrap();
                cluster.cut(old, other).await.unwrap();
            }
            _ => cluster.delay_network(old, Duration::from_secs(3600)).await.unwrap(),
        }
        assert_ne!(cluster.leader().await.unwrap(), old, "{fault}");
        cluster.heal().await.unwrap();
    }
    // One lost follower is no majority.
    let cluster = steady(3).await;
    let leader = cluster.leader().await.unwrap();
    cluster.isolate(followers(&cluster, leader)[0]).await.unwrap();
    assert_eq!(cluster.leader().await.unwrap(), leader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_action_on_a_leader_fails_at_once_if_there_can_be_none() {
    let cluster = Cluster::start(3).await.unwrap();
    for (faults, parts) in [
        (&["kill all"][..], &["m1 is down, m2 is down, m3 is down", "use `restart all`"][..]),
        (&["isolate leader", "isolate leader"], &["is running (isolated)", "use `heal`"]),
        (
            &["fill-disk m2", "pause all"],
            &["m1 is paused,", "m2 is paused (disk full)", "use `heal`"],
        ),
        (&["pause m1", "kill m2", "kill m3"], &["m1 is paused, m2 is down", "use `restart all`"]),
        (
            &["partition m1 m2 m3", "kill m2", "kill m3"],
            &["m1 is running (isolated)", "use `heal`, then `restart all`"],
        ),
        (&["delay-network all 1h"], &["m3 is running (network delayed by 3600s)", "use `heal`"]),
    ] {
        for fault in faults {
            apply(&cluster, fault).await.unwrap();
        }
        for action in ["kill leader", "stop follower"] {
            let error = apply(&cluster, action).await.unwrap_err();
            // A wait for an election would end with `NoLeader`.
            assert!(matches!(error, Error::NoMajority { .. }), "{faults:?}, {action}: {error}");
            let error = error.to_string();
            for part in parts {
                assert!(error.contains(part), "{faults:?}, {action}: {error}");
            }
        }
        apply(&cluster, "heal").await.unwrap();
        apply(&cluster, "restart all").await.unwrap();
        cluster.leader().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_a_leader_lasts_until_another_task_restarts_members() {
    let cluster = Arc::new(Cluster::start(3).await.unwrap());
    apply(&cluster, "kill all").await.unwrap();
    let mut waiting = tokio::spawn({
        let cluster = Arc::clone(&cluster);
        async move { cluster.leader().await }
    });
    assert!(timeout(SILENCE, &mut waiting).await.is_err(), "it waits");
    apply(&cluster, "restart all").await.unwrap();
    soon("the leader", waiting).await.unwrap().unwrap();
}

/// The leader stays and the member never hears it, so a restart that waited for the leader would fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_wait_for_a_leader_that_is_out_of_reach() {
    let cluster = steady(3).await;
    let leader = cluster.leader().await.unwrap();
    let [member, _] = followers(&cluster, leader);
    cluster.cut(leader, member).await.unwrap();
    cluster.restart(member).await.unwrap();
    assert_eq!(cluster.client(member).status().await.unwrap().leader, None);
}
