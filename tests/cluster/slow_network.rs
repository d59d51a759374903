//! Clusters whose members answer each other late, or not at all.

use std::time::Duration;

use kvorum::pb::etcdserverpb::LeaseKeepAliveRequest;
use tokio_stream::StreamExt as _;

use crate::common::cluster::{
    Ask as _, STEADY, STEADY_ELECTION_MS, get_page, steady_three, three_with,
};
use crate::common::wait::{soon, until};
use crate::joining::grown_with;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tuned_member_connects_although_that_takes_longer_than_the_default_limits() {
    let (cluster, members) = three_with(|config| {
        (config.heartbeat_interval, config.election_timeout) = (1000, STEADY_ELECTION_MS)
    })
    .await;
    let far = (cluster.leader().await.unwrap() + 1) % 3;
    cluster.kill(far).await.unwrap();
    cluster.delay_network(far, Duration::from_millis(700)).await.unwrap();
    cluster.restart(far).await.unwrap();
    until("a write at the distant member", || async { members[far].put("k", "v").await.ok() })
        .await;
}

/// With a round trip for each renewal, the answers would take ten minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_of_one_stream_share_a_round_trip_that_is_longer_than_a_confirmation_lasts() {
    const RENEWALS: usize = 1000;
    let (cluster, members) = steady_three().await;
    let leader = cluster.leader().await.unwrap();
    let id = cluster.client(leader).lease_grant(3600).await.unwrap().id();
    cluster.delay_network(leader, Duration::from_millis(600)).await.unwrap();
    // The last confirmation must be too old for the first renewal.
    members[leader].read("k").await.unwrap();

    let requests = tokio_stream::iter(vec![LeaseKeepAliveRequest { id }; RENEWALS]);
    let answers = members[leader].leases().lease_keep_alive(requests).await.unwrap().into_inner();
    let ttls: Vec<i64> =
        soon("the answers", answers.map(|answer| answer.unwrap().ttl).collect()).await;
    assert_eq!(ttls, [3600; RENEWALS]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_whose_client_gives_up_is_a_failed_proposal() {
    // The write must not time out before the test has seen it.
    let mut cluster = grown_with(2, &[STEADY]).await;
    cluster[1].kill();
    let address = cluster[0].client_url().replace("http://", "");
    let is = async |line: &str| {
        let page = get_page(address.clone(), "/metrics").await?.1;
        page.lines().any(|has| has == format!("etcd_server_proposals_{line}")).then_some(())
    };
    assert!(is("failed_total 0").await.is_some());
    tokio::select! {
        answer = cluster[0].put("k", "v") => panic!("{answer:?}"),
        () = until("the proposal", || is("pending 1")) => {}
    }
    until("the failure", || is("failed_total 1")).await;
}
