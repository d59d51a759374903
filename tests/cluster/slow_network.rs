//! Clusters whose members answer each other late, or not at all.

use std::time::Duration;

use kvorum::pb::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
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

/// With a round trip for each renewal, the answers would take ten minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_forwards_the_renewals_of_a_stream_together_and_answers_them_in_order() {
    // More than a follower forwards at once. The lease with the last ID does not exist.
    const LEASES: i64 = 300;
    let (cluster, members) = steady_three().await;
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let grants = (1..LEASES).map(|id| {
        let mut leases = members[leader].leases();
        async move { leases.lease_grant(LeaseGrantRequest { id, ttl: 3600 + id }).await }
    });
    futures_util::future::try_join_all(grants).await.unwrap();
    cluster.delay_network(follower, Duration::from_millis(300)).await.unwrap();

    let ids: Vec<i64> = (0..1000).map(|number| number * 7 % LEASES + 1).collect();
    let requests = tokio_stream::iter(ids.clone()).map(|id| LeaseKeepAliveRequest { id });
    let answers = members[follower].leases().lease_keep_alive(requests).await.unwrap().into_inner();
    let answers = answers.map(Result::unwrap).map(|answer| (answer.id, answer.ttl));
    let answers: Vec<(i64, i64)> = soon("the answers", answers.collect()).await;
    let expected = ids.iter().map(|&id| (id, if id == LEASES { 0 } else { 3600 + id }));
    assert_eq!(answers, Vec::from_iter(expected));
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
