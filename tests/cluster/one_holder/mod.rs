//! Checks the promises of locks and elections with random clients, and without etcd as the judge:
//!
//! - One lease holds a lock at a time, and keeps the first key of the queue until it releases the lock.
//! - Nobody waits behind a client that has left.
//!
//! Clients lock, campaign, give up, and retry on other members, alone or with several calls for one lease. Members are
//! partitioned meanwhile. `KVORUM_SEEDS=7` repeats the steps of a seed, but not their timing.

mod calls;
mod round;

use std::ops::Range;

use kvorum::testing::Cluster;
use test_common::cluster::steady_three;

use self::round::Round;

fn seeds(usual: Range<u64>) -> Range<u64> {
    test_support::seeds::chosen().unwrap_or(usual)
}

async fn run(cluster: &Cluster, seeds: Range<u64>) {
    let mut holders = 0;
    for seed in seeds.clone() {
        println!("KVORUM_SEEDS={seed}");
        holders += Round::run(cluster, seed).await;
    }
    assert!(holders > seeds.count(), "the locks have hardly changed hands");
}

/// The leader stays, so that no write has an unknown outcome, after which a key may remain.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_holder_and_nobody_waits_behind_a_client_that_has_left() {
    let (cluster, _) = steady_three().await;
    run(&cluster, seeds(0..2)).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long: just test-long"]
async fn more_seeds_keep_the_promises_of_locks() {
    let (cluster, _) = steady_three().await;
    run(&cluster, seeds(2..16)).await;
    cluster.shutdown().await.unwrap();
}
