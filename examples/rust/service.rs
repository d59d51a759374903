//! A service that works on one machine at a time, also when etcd's leader fails, and its test.
//!
//! To use it, copy this file to `tests/`, and add the crates `etcd-client`, `kvorum` and `tokio` (with
//! the features `macros`, `rt-multi-thread` and `time`) to your `[dev-dependencies]`.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, Error, LockOptions, Txn, TxnOp};
use kvorum::client::{Event, Watcher};
use kvorum::testing::Cluster;

/// Waits for the lock, and then works until the lock is lost.
async fn work(mut client: Client) -> Result<(), Error> {
    let lease = client.lease_grant(30, None).await?.id();
    let lock = client.lock("service/lock", Some(LockOptions::new().with_lease(lease))).await?;
    loop {
        let has_lock = Compare::create_revision(lock.key(), CompareOp::Greater, 0);
        let step = Txn::new()
            .when([has_lock]) // stop when the lock is lost
            .and_then([TxnOp::put("service/worker", lock.key(), None)]);
        if client.txn(step).await.is_ok_and(|step| !step.succeeded()) {
            return Ok(());
        }
        // After an error, the next turn tries again.
        let _ = client.lease_keep_alive(lease).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn only_one_works() {
    let cluster = Cluster::start(3).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.client((leader + 1) % 3);
    let mut steps = follower.watch("service/worker").await.unwrap();
    for _ in 0..2 {
        let client = Client::connect(cluster.endpoints(), None).await.unwrap();
        tokio::spawn(async move {
            loop {
                let _ = work(client.clone()).await; // After an error, it waits for the lock again.
            }
        });
    }

    let first = worker(&mut steps).await;
    cluster.kill(leader).await.unwrap();
    for _ in 0..50 {
        assert_eq!(worker(&mut steps).await, first, "the worker lost its lock with the leader");
    }

    cluster.advance_clock(Duration::from_secs(60)).await.unwrap(); // The lease of the lock expires.
    let mut second = worker(&mut steps).await;
    while second == first {
        second = worker(&mut steps).await;
    }
    for _ in 0..50 {
        assert_eq!(worker(&mut steps).await, second, "two workers at the same time");
    }
}

/// The lock of the worker that did the next step.
async fn worker(steps: &mut Watcher) -> Vec<u8> {
    match &steps.recv().await.unwrap().events[..] {
        [Event::Put { kv, .. }] => kv.value.to_vec(),
        other => panic!("{other:?}"),
    }
}
