//! `Client::connect` behind a load balancer, where its three connections reach different members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum::testing::Cluster;
use kvorum::{Client, Config};
use test_common::balancer::Balancer;
use test_common::cluster::address;
use test_common::frozen_clock::with_frozen_clock;
use test_support::wait::{WAIT_TIMEOUT, soon, until};

/// A client whose first connections go to these members, and whose later ones go to the leader.
async fn connect(cluster: &Cluster, first: &[usize], timeout: Duration) -> (Client, Balancer) {
    let leader = cluster.leader().await.unwrap();
    let first = first.iter().map(|member| address(cluster, *member)).collect();
    let balancer = Balancer::start(first, vec![address(cluster, leader)]).await;
    let connect = Client::connect(&balancer.address).timeout(timeout);
    (with_frozen_clock("the connection", connect.into_future()).await.unwrap(), balancer)
}

async fn three() -> (Cluster, usize, usize) {
    let cluster = Cluster::builder().members(3).kvorum_errors().start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    (cluster, leader, (leader + 1) % 3)
}

#[tokio::test]
async fn a_watch_and_renewals_leave_a_partitioned_member_while_calls_work() {
    let (cluster, leader, follower) = three().await;
    let (client, _balancer) = connect(&cluster, &[leader, follower, follower], WAIT_TIMEOUT).await;
    let lease = client.lease_grant(600).await.unwrap();
    let mut watcher = client.watch("key").await.unwrap();
    lease.keep_alive().await.unwrap();
    cluster.isolate(follower).await.unwrap();
    let put = client.put("key", "").await.unwrap();
    assert_eq!(soon("the event", watcher.recv()).await.unwrap().revision, put.revision);
    until("a renewal", || async { lease.keep_alive().await.ok() }).await;
}

#[tokio::test]
async fn calls_leave_a_partitioned_member() {
    let (cluster, _, follower) = three().await;
    // The client leaves the member when a call has timed out there.
    let (client, _balancer) = connect(&cluster, &[follower], Duration::from_secs(3)).await;
    cluster.isolate(follower).await.unwrap();
    until("a write", || async { client.put("key", "").await.ok() }).await;
}

/// The member keeps the stream open, so only a health check on the same connection can notice its state.
#[tokio::test]
async fn a_watch_leaves_a_member_that_has_a_leader_but_applies_nothing() {
    // With a long election timeout, the member that is added still reports its leader when it is cut off.
    let is_started = Arc::new(AtomicBool::new(false));
    let is_added = Arc::clone(&is_started);
    let patient = move |config: &mut Config| {
        if is_added.load(Ordering::Relaxed) {
            config.election_timeout = 50_000;
        }
    };
    let cluster =
        Cluster::builder().kvorum_errors().members(2).config(patient).start().await.unwrap();
    is_started.store(true, Ordering::Relaxed);
    let behind = cluster.add_member().await.unwrap();
    let (client, _balancer) =
        connect(&cluster, &[cluster.leader().await.unwrap(), behind], WAIT_TIMEOUT).await;
    let mut watcher = client.watch("key").await.unwrap();
    cluster.isolate(behind).await.unwrap();
    let put = client.put("key", "").await.unwrap();
    assert_eq!(soon("the event", watcher.recv()).await.unwrap().revision, put.revision);
    assert!(cluster.client(behind).status().await.unwrap().leader.is_some());
}
