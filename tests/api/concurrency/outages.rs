//! Calls that are abandoned while their member cannot commit.

use std::time::Duration;

use kvorum::client::KeyValue;
use kvorum::pb::etcdserverpb::LeaseGrantRequest;
use kvorum::pb::v3electionpb::election_client::ElectionClient;
use kvorum::pb::v3electionpb::{LeaderKey, ResignRequest};
use kvorum::pb::v3lockpb::lock_client::LockClient;
use kvorum::pb::v3lockpb::{LockRequest, UnlockRequest};
use kvorum::testing::Cluster;
use serde_json::json;
use test_common::cluster::{Ask as _, address};
use test_common::json_call::JsonCall;
use test_support::server::get_page;
use tokio::task::JoinHandle;
use tonic::Code;

use super::{Locking, done};
use crate::rig::{LONG_ELECTION_TIMEOUT_MS, soon, until};

const NAME: &str = "jobs";
const TTL_SECS: i64 = 600;

fn lock(cluster: &Cluster, member: usize, lease: i64) -> Locking {
    let mut locks = LockClient::new(cluster.channel(member));
    tokio::spawn(async move {
        let request = LockRequest { name: NAME.into(), lease };
        locks.lock(request).await.map(tonic::Response::into_inner)
    })
}

async fn queue(cluster: &Cluster, member: usize, length: usize) -> Vec<KeyValue> {
    until("the queue's length", || async {
        let keys = cluster.client(member).get_prefix(NAME).await.ok()?.kvs;
        (keys.len() == length).then_some(keys)
    })
    .await
}

async fn metric(cluster: &Cluster, member: usize, name: &str) -> u64 {
    let (_, page) = get_page(address(cluster, member), "/metrics").await.unwrap();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no metric {name}"))
}

async fn until_pending(cluster: &Cluster, member: usize, proposals: u64) {
    until("the pending proposals", || async {
        let pending = metric(cluster, member, "etcd_server_proposals_pending").await;
        (pending == proposals).then_some(())
    })
    .await;
}

/// Waits until the member has ended each call of Unlock and Resign that it has begun.
async fn until_no_call_is_active(cluster: &Cluster, member: usize) {
    until("the end of the abandoned call", || async {
        let (_, page) = get_page(address(cluster, member), "/metrics").await.unwrap();
        let count = |name: &str| -> u64 {
            let lines = page.lines().filter(|line| line.starts_with(name));
            let releases = lines.filter(|line| line.contains("Unlock") || line.contains("Resign"));
            releases.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        let started = count("grpc_server_started_total");
        (started > 0 && started == count("grpc_server_handled_total")).then_some(())
    })
    .await;
}

/// Three members, with the leader and a follower.
async fn steady_cluster() -> (Cluster, usize, usize) {
    let builder = Cluster::builder().members(3).kvorum_errors();
    let builder = builder.config(|config| config.election_timeout = LONG_ELECTION_TIMEOUT_MS);
    let cluster = builder.start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    (cluster, leader, (leader + 1) % 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_late_delete_of_an_abandoned_call_spares_the_lock_of_its_retry() {
    let (cluster, leader, follower) = steady_cluster().await;
    let client = cluster.client(leader);
    let holder = done(lock(&cluster, leader, 0)).await.unwrap();
    let lease = client.lease_grant(TTL_SECS).await.unwrap().id();
    let first = lock(&cluster, follower, lease);
    queue(&cluster, follower, 2).await;

    cluster.isolate(follower).await.unwrap();
    first.abort();
    until_pending(&cluster, follower, 1).await;
    client.delete(&holder.key).await.unwrap();
    let held = done(lock(&cluster, leader, lease)).await.unwrap();
    cluster.heal().await.unwrap();
    until_pending(&cluster, follower, 0).await;
    assert!(client.get(&held.key).await.unwrap().is_some(), "the holder has lost its key");
    cluster.shutdown().await.unwrap();
}

#[derive(Debug, Clone, Copy)]
enum Release {
    Unlock,
    Resign,
    UnlockByJson,
}

/// Releases the lock of the lease 10, and returns the code of the call. Aborting the task abandons the call.
fn release(cluster: &Cluster, member: usize, how: Release, rev: i64) -> JoinHandle<Code> {
    let (channel, address) = (cluster.channel(member), address(cluster, member));
    tokio::spawn(async move {
        let key = "jobs/a".into();
        let error = match how {
            Release::Unlock => LockClient::new(channel).unlock(UnlockRequest { key }).await.err(),
            Release::Resign => {
                let leader = Some(LeaderKey { key, rev, ..LeaderKey::default() });
                ElectionClient::new(channel).resign(ResignRequest { leader }).await.err()
            }
            Release::UnlockByJson => {
                let call =
                    JsonCall::send(&address, "lock/unlock", &json!({ "key": "am9icy9h" })).await;
                let response = call.response().await;
                let (_, body) = response.split_once("\r\n\r\n").unwrap();
                let body: serde_json::Value = serde_json::from_str(body).unwrap();
                return Code::from(body["code"].as_i64().unwrap_or(0) as i32);
            }
        };
        error.map_or(Code::Ok, |status| status.code())
    })
}

const RELEASES: [Release; 3] = [Release::Unlock, Release::Resign, Release::UnlockByJson];

async fn grant_lease_10(cluster: &Cluster, member: usize) {
    let grant = LeaseGrantRequest { id: 10, ttl: TTL_SECS };
    cluster.channel(member).leases().lease_grant(grant).await.unwrap();
}

/// A member does not notice that a client has given up if it is partitioned from that client too.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_release_spares_the_next_lock_whether_or_not_its_client_seems_to_wait() {
    /// A member retries a delete only within this time.
    const RETRY_WINDOW: Duration = Duration::from_millis(500);
    let (cluster, leader, follower) = steady_cluster().await;
    let client = cluster.client(leader);
    grant_lease_10(&cluster, leader).await;
    for how in RELEASES {
        for is_abandoned in [true, false] {
            done(lock(&cluster, leader, 10)).await.unwrap();
            let rev = queue(&cluster, follower, 1).await[0].create_revision;
            cluster.isolate(follower).await.unwrap();
            let call = release(&cluster, follower, how, rev);
            until_pending(&cluster, follower, 1).await;
            if is_abandoned {
                call.abort();
                until_no_call_is_active(&cluster, follower).await;
            } else {
                tokio::time::sleep(RETRY_WINDOW).await;
            }
            let held = done(lock(&cluster, leader, 10)).await.unwrap();
            cluster.heal().await.unwrap();
            if !is_abandoned {
                assert_eq!(soon("the release", call).await.unwrap(), Code::Unavailable, "{how:?}");
            }
            until_pending(&cluster, follower, 0).await;
            assert!(cluster.client(follower).get(&held.key).await.unwrap().is_some(), "{how:?}");
            // A client that does wait repeats its call.
            assert_eq!(release(&cluster, follower, how, rev).await.unwrap(), Code::Ok, "{how:?}");
            assert_eq!(client.get(&held.key).await.unwrap(), None, "{how:?}");
        }
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_at_a_member_that_has_not_seen_the_lock_yet_deletes_its_key() {
    // The retry window is five heartbeat intervals, and must outlast the stalls of a busy machine.
    let builder = Cluster::builder().members(3).kvorum_errors().config(|config| {
        (config.heartbeat_interval, config.election_timeout) = (2000, LONG_ELECTION_TIMEOUT_MS);
    });
    let cluster = builder.start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    grant_lease_10(&cluster, leader).await;
    for how in RELEASES {
        cluster.isolate(follower).await.unwrap();
        let held = done(lock(&cluster, leader, 10)).await.unwrap();
        let rev = queue(&cluster, leader, 1).await[0].create_revision;
        let call = release(&cluster, follower, how, rev);
        until_pending(&cluster, follower, 1).await;
        cluster.heal().await.unwrap();
        assert_eq!(soon("the release", call).await.unwrap(), Code::Ok, "{how:?}");
        assert_eq!(cluster.client(leader).get(&held.key).await.unwrap(), None, "{how:?}");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_abandoned_before_its_key_is_committed_leaves_no_key() {
    let (cluster, leader, follower) = steady_cluster().await;
    let client = cluster.client(leader);
    done(lock(&cluster, leader, 0)).await.unwrap();
    let lease = client.lease_grant(TTL_SECS).await.unwrap().id();

    // The proposal reaches the leader, but the follower does not learn of its commit.
    cluster.cut(leader, follower).await.unwrap();
    let call = lock(&cluster, follower, lease);
    queue(&cluster, leader, 2).await;
    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    cluster.heal().await.unwrap();
    queue(&cluster, leader, 1).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_has_left_is_removed_after_a_partition_that_outlasts_the_request_timeout() {
    const FAILED: &str = "etcd_server_proposals_failed_total";
    let cluster = Cluster::builder().members(3).kvorum_errors().start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let client = cluster.client(leader);
    let holder = client.lease_grant(TTL_SECS).await.unwrap().id();
    let lease = client.lease_grant(TTL_SECS).await.unwrap().id();
    done(lock(&cluster, leader, holder)).await.unwrap();
    let call = lock(&cluster, follower, lease);
    queue(&cluster, follower, 2).await;

    cluster.isolate(follower).await.unwrap();
    // Without a leader, the delete is not even sent.
    until("the loss of the leader", || async {
        (metric(&cluster, follower, "etcd_server_has_leader").await == 0).then_some(())
    })
    .await;
    let failed = metric(&cluster, follower, FAILED).await;
    call.abort();
    until("the timeout of the delete", || async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        (metric(&cluster, follower, FAILED).await > failed).then_some(())
    })
    .await;
    cluster.heal().await.unwrap();
    queue(&cluster, leader, 1).await;
    cluster.shutdown().await.unwrap();
}
