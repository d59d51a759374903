//! A member that cannot serve, with `--drain-after-leader-loss`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{DeleteRangeRequest, WatchCreateRequest, WatchRequest};
use kvorum::testing::Cluster;
use prost::Message;
use test_common::cluster::address;
use test_support::server::get_page;
use test_support::wait::{soon, until};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::answer;
use super::table::{LEASE, Outcome, campaign, cases};
use crate::auth::rig::{Call, Caller, put, range};

const WATCH: &str = "etcdserverpb.Watch/Watch";

/// Three members, the index of the leader, and that of a follower.
async fn three() -> (Cluster, usize, usize) {
    three_with(Duration::from_millis(300)).await
}

async fn three_with(drain_after: Duration) -> (Cluster, usize, usize) {
    let builder = Cluster::builder().members(3).kvorum_errors().config(move |config| {
        config.drain_after_leader_loss = drain_after;
        config.heartbeat_interval = 100;
        config.election_timeout = 1000;
        // The check would refuse membership changes before they are proposed.
        config.strict_reconfig_check = false;
    });
    let cluster = builder.start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    (cluster, leader, (leader + 1) % 3)
}

/// A caller with a connection of its own.
fn connect(cluster: &Cluster, member: usize) -> Caller {
    Caller::new(Channel::from_shared(cluster.endpoints()[member].clone()).unwrap().connect_lazy())
}

fn is_refused(status: &Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    let mut reasons = causes.filter_map(|cause| cause.downcast_ref::<h2::Error>()?.reason());
    reasons.any(|reason| reason == h2::Reason::REFUSED_STREAM)
}

fn watch_request() -> Vec<Bytes> {
    let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    vec![request.encode_to_vec().into()]
}

async fn open_watch(cluster: &Cluster, member: usize) -> Call {
    let mut watch = connect(cluster, member).open(WATCH, watch_request()).await.unwrap();
    watch.next().await.unwrap().expect("the watch is created");
    watch
}

/// Isolates a member, and waits until it drains. Returns how it has ended a watch.
async fn drain(cluster: &Cluster, member: usize) -> Status {
    let mut watch = open_watch(cluster, member).await;
    cluster.isolate(member).await.unwrap();
    watch.next().await.unwrap_err()
}

async fn until_metric(cluster: &Cluster, member: usize, line: &str) {
    until(line, async || {
        let (_, metrics) = get_page(address(cluster, member), "/metrics").await?;
        metrics.lines().any(|one| one == line).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_peers_refuse_connections_keeps_its_clients() {
    let drain_after = Duration::from_secs(2);
    let (cluster, leader, survivor) = three_with(drain_after).await;
    let mut watch = open_watch(&cluster, survivor).await;
    let others = [(survivor + 1) % 3, leader];
    for member in others {
        cluster.kill(member).await.unwrap();
    }
    until_metric(&cluster, survivor, "etcd_server_has_leader 0").await;
    tokio::time::sleep(2 * drain_after).await;
    for member in others {
        cluster.restart(member).await.unwrap();
    }
    cluster.client(survivor).put("key", "").await.unwrap();
    watch.next().await.expect("a drain has ended the watch").expect("the event");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_disks_and_restarts_of_the_others_cause_no_drain() {
    let (cluster, leader, follower) = three_with(Duration::from_secs(2)).await;
    let mut watch = open_watch(&cluster, follower).await;
    let write = || until("a write", async || cluster.client(follower).put("other", "").await.ok());
    for member in 0..3 {
        cluster.delay_disk(member, Duration::from_millis(800)).await.unwrap();
    }
    // This is longer than a test and the flag's time together.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(8) {
        write().await;
    }
    cluster.heal().await.unwrap();
    for member in [leader, (follower + 1) % 3] {
        cluster.stop(member).await.unwrap();
        cluster.restart(member).await.unwrap();
        write().await;
    }
    cluster.client(follower).put("key", "").await.unwrap();
    watch.next().await.expect("a drain has ended the watch").expect("the event");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_full_disk_drains_while_another_one_has_space() {
    let (cluster, leader, follower) = three().await;
    let mut watch = open_watch(&cluster, follower).await;
    cluster.fill_disk(follower).await.unwrap();
    until_metric(&cluster, follower, "kvorum_server_draining 1").await;
    let refused = connect(&cluster, follower).call::<()>("KV/Put", put("key")).await;
    assert!(refused.as_ref().is_err_and(is_refused), "{refused:?}");
    let (_, ready) = get_page(address(&cluster, follower), "/readyz").await.unwrap();
    assert!(
        ready.contains("[-]linearizable_read failed: this member sends its clients"),
        "{ready}"
    );
    assert_eq!(get_page(address(&cluster, follower), "/livez").await.unwrap().1, "ok\n");

    // A full disk prevents no other call.
    let delete = DeleteRangeRequest { key: "other".into(), ..Default::default() };
    connect(&cluster, follower).done("KV/DeleteRange", delete).await;
    cluster.client(leader).put("key", "").await.unwrap();
    watch.next().await.expect("the watch goes on").expect("the event");

    for member in [leader, (follower + 1) % 3] {
        cluster.fill_disk(member).await.unwrap();
    }
    until_metric(&cluster, follower, "kvorum_server_draining 0").await;
    let full = connect(&cluster, follower).call::<()>("KV/Put", put("key")).await.unwrap_err();
    assert_eq!(full.code(), Code::ResourceExhausted, "{full:?}");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_is_not_refused_before_its_first_message() {
    let (cluster, _, follower) = three().await;
    drain(&cluster, follower).await;
    let socket = TcpStream::connect(address(&cluster, follower)).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://kvorum/{WATCH}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let (mut response, mut body) = client.send_request(request, false).unwrap();
    // This is longer than the delay of a new connection.
    let early = tokio::time::timeout(Duration::from_millis(1500), &mut response).await;
    assert!(early.is_err(), "{early:?}");
    body.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
    let refusal = soon("the refusal", response).await.unwrap_err();
    assert_eq!(refusal.reason(), Some(h2::Reason::REFUSED_STREAM));
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_needs_a_leader_is_refused_and_has_no_effect() {
    let (cluster, leader, follower) = three().await;
    let on_follower = connect(&cluster, follower);
    on_follower.put_leased(LEASE, "key").await;
    let campaign = vec![campaign().encode_to_vec().into()];
    let elected = on_follower.open("v3electionpb.Election/Campaign", campaign).await;
    elected.unwrap().next().await.unwrap().expect("the client is elected");
    let before = cluster.client(leader).put("before", "").await.unwrap().revision;

    let ended = drain(&cluster, follower).await;
    assert_eq!(ended.code(), Code::Unavailable);
    assert_ne!(ended.message(), "etcdserver: no leader", "Go's client would end the watch");
    let cases = cases(cluster.members()[leader].id);
    let callers: Vec<Caller> = cases.iter().map(|_| connect(&cluster, follower)).collect();
    let answers = join_all(callers.iter().zip(&cases).map(|(caller, case)| answer(caller, case)));
    let mut differences = Vec::new();
    for (case, answer) in cases.iter().zip(answers.await) {
        let is_expected = match case.outcome {
            _ if case.method == WATCH => answer.as_ref().is_err_and(is_refused),
            Outcome::TimesOut | Outcome::FindsNoLeader => answer.as_ref().is_err_and(is_refused),
            Outcome::Answers => answer.is_ok(),
            Outcome::Fails | Outcome::NotServed => answer.is_err(),
        };
        if !is_expected {
            differences.push(format!("{answer:?} for {}", case.shown));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));

    cluster.heal().await.unwrap();
    until("the member to serve again", || async {
        on_follower.call::<()>("KV/Range", range("key", "")).await.ok()
    })
    .await;
    on_follower.done("KV/Put", put("key")).await;
    let written = cluster.client(leader).get("key").await.unwrap().unwrap();
    assert_eq!(written.mod_revision, before + 1);
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_read_is_refused_and_a_proposed_write_is_not() {
    let (cluster, leader, _) = three().await;
    let caller = connect(&cluster, leader);
    caller.done("KV/Put", put("key")).await;
    // The write must be proposed before the leader steps down. So it comes before the partition, and the followers'
    // disks keep it from being committed.
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.delay_disk(follower, Duration::from_secs(3600)).await.unwrap();
    }
    let read = async {
        until_metric(&cluster, leader, "etcd_server_proposals_pending 1").await;
        cluster.isolate(leader).await.unwrap();
        caller.call::<()>("KV/Range", range("key", "")).await
    };
    let (read, write) = tokio::join!(read, caller.call::<()>("KV/Put", put("key")));
    assert!(read.as_ref().is_err_and(is_refused), "{read:?}");
    let timeout = write.unwrap_err();
    assert!(timeout.message().starts_with("etcdserver: request timed out"), "{timeout:?}");
    cluster.kill_all().await;
}

/// The retry of a refused call must meet neither that connection nor, at once, a new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_delayed_and_gets_a_goaway_with_its_first_redirect() {
    let (cluster, _, follower) = three().await;
    drain(&cluster, follower).await;
    for method in ["etcdserverpb.KV/Put", WATCH] {
        let began = Instant::now();
        let socket = TcpStream::connect(address(&cluster, follower)).await.unwrap();
        let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let request = || {
            let request = http::Request::post(format!("http://kvorum/{method}"));
            request.header("content-type", "application/grpc").header("hasleader", "true").body(())
        };
        let (response, _body) = client.send_request(request().unwrap(), true).unwrap();
        let response = soon("a response", response).await;
        assert!(began.elapsed() >= Duration::from_millis(500), "{:?}", began.elapsed());
        if method == WATCH {
            // A client that has only this endpoint must learn that its watch is stale.
            assert_eq!(response.unwrap().headers()["grpc-message"], "etcdserver: no leader");
        } else {
            assert_eq!(response.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
        }
        assert!(client.send_request(request().unwrap(), true).unwrap_err().is_go_away());
    }
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_of_the_library_retries_a_refused_write_and_it_is_applied_once() {
    const WRITERS: i64 = 20;
    let (cluster, _, follower) = three().await;
    let client = kvorum::Client::connect([cluster.endpoints()[follower].clone()]).await.unwrap();
    let before = client.put("key", "before").await.unwrap().revision;
    drain(&cluster, follower).await;
    let writes = join_all((0..WRITERS).map(|_| async { client.put("key", "value").await }));
    let heal = async {
        // This call is delayed like the writes, so they have been refused when it returns.
        let refused = connect(&cluster, follower).call::<()>("KV/Put", put("other")).await;
        assert!(refused.as_ref().is_err_and(is_refused), "{refused:?}");
        cluster.heal().await.unwrap();
    };
    let (written, ()) = tokio::join!(writes, heal);
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    assert_eq!(client.get("key").await.unwrap().unwrap().mod_revision, before + WRITERS);
    cluster.kill_all().await;
}
