//! Clusters whose members answer each other late, or not at all.

use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use test_common::cluster::{
    Ask as _, STEADY, STEADY_ELECTION_MS, address, steady_three, three_with,
};
use test_common::scrape::Scrape;
use test_support::server::get_page;
use test_support::wait::{soon, until};
use tokio_stream::StreamExt as _;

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

/// An answer has the TTL that is left, after it has waited behind others for at most the time since `began`.
#[track_caller]
fn assert_renewed(ttl: i64, granted_ttl: i64, began: Instant) {
    let waited = began.elapsed().as_secs_f64().round() as i64;
    assert!((granted_ttl - waited..=granted_ttl).contains(&ttl), "{ttl} of {granted_ttl} s");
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

    let began = Instant::now();
    let requests = tokio_stream::iter(vec![LeaseKeepAliveRequest { id }; RENEWALS]);
    let answers = members[leader].leases().lease_keep_alive(requests).await.unwrap().into_inner();
    let ttls: Vec<i64> =
        soon("the answers", answers.map(|answer| answer.unwrap().ttl).collect()).await;
    assert_eq!((ttls.len(), ttls[0]), (RENEWALS, 3600));
    ttls.into_iter().for_each(|ttl| assert_renewed(ttl, 3600, began));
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

    let began = Instant::now();
    let ids: Vec<i64> = (0..1000).map(|number| number * 7 % LEASES + 1).collect();
    let requests = tokio_stream::iter(ids.clone()).map(|id| LeaseKeepAliveRequest { id });
    let answers = members[follower].leases().lease_keep_alive(requests).await.unwrap().into_inner();
    let answers = answers.map(Result::unwrap).map(|answer| (answer.id, answer.ttl));
    let answers: Vec<(i64, i64)> = soon("the answers", answers.collect()).await;
    assert!(answers.iter().map(|(id, _)| id).eq(&ids), "{answers:?}");
    for (id, ttl) in answers {
        if id == LEASES {
            assert_eq!(ttl, 0);
        } else {
            assert_renewed(ttl, 3600 + id, began);
        }
    }
}

/// Twice a second, Go's client repeats each renewal that has no answer yet. If a member renewed a lease again for a
/// request that an earlier renewal covers, its queue would only grow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_follower_answers_repeated_renewals_without_asking_the_leader_for_each() {
    // More than a follower forwards at once, so the repeated requests of the first wait for a round trip.
    const LEASES: i64 = 300;
    const REPEATS: usize = 12;
    let (cluster, members) = steady_three().await;
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let grants = (1..=LEASES).map(|id| {
        let mut leases = members[leader].leases();
        async move { leases.lease_grant(LeaseGrantRequest { id, ttl: 3600 }).await }
    });
    futures_util::future::try_join_all(grants).await.unwrap();
    cluster.delay_network(follower, Duration::from_millis(600)).await.unwrap();

    let requests = (0..REPEATS).flat_map(|_| 1..=LEASES).map(|id| LeaseKeepAliveRequest { id });
    let answers =
        members[follower].leases().lease_keep_alive(tokio_stream::iter(requests)).await.unwrap();
    let answers: Vec<_> = soon("the answers", answers.into_inner().collect()).await;
    let ttls: Vec<i64> = answers.into_iter().map(|answer| answer.unwrap().ttl).collect();
    assert_eq!(ttls.len(), REPEATS * LEASES as usize);
    assert!(ttls.iter().any(|ttl| *ttl < 3600), "answers that have waited promise the whole TTL");
    let scrape = Scrape::of(&address(&cluster, leader));
    let renewed = scrape.sum("etcd_debugging_lease_renewed_total");
    // Each read of the stream needs renewals of its own, and the requests do not all arrive before the first.
    assert!(renewed < ttls.len() as f64 / 2.0, "{renewed} renewals");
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
