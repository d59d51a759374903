//! Faults of clients, requests and watchers, and what the report says about them.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use kvorum::pb::etcdserverpb::cluster_client::ClusterClient;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    DeleteRangeRequest, LeaseKeepAliveRequest, MemberListRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use kvorum::pb::v3lockpb::LockRequest;
use kvorum::pb::v3lockpb::lock_client::LockClient;
use kvorum::testing::{Builder, Cluster, Error, Selector};
use kvorum_member::pb::rpc;
use kvorum_server::client::remote::{Credentials, Remote};
use test_common::cluster::address;
use test_common::judge;
use test_support::http;
use test_support::wait::{soon, until};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::steady;

const SILENCE: Duration = Duration::from_millis(200);

fn channel(endpoint: &str) -> Channel {
    Channel::from_shared(endpoint.to_owned()).unwrap().connect_lazy()
}

async fn put(channel: &Channel, key: &'static str) -> Result<(), Status> {
    let request = PutRequest { key: key.into(), ..PutRequest::default() };
    KvClient::new(channel.clone()).put(request).await.map(drop)
}

async fn has(channel: &Channel, key: &'static str) -> Result<bool, Status> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    Ok(KvClient::new(channel.clone()).range(request).await?.into_inner().count == 1)
}

async fn apply(cluster: &Cluster, action: &str) {
    cluster.apply(&action.parse().unwrap()).await.unwrap();
}

/// A stream with a watcher for each key. Their IDs count from 0.
async fn watch(
    channel: &Channel,
    keys: &[&'static str],
) -> (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>) {
    let (sender, mut responses) = ask_for_watchers(channel, keys).await;
    for _ in keys {
        assert!(next(&mut responses).await.created);
    }
    (sender, responses)
}

/// Like [`watch`], but does not wait for the confirmations.
async fn ask_for_watchers(
    channel: &Channel,
    keys: &[&'static str],
) -> (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>) {
    let (sender, requests) = mpsc::channel(8 + keys.len());
    for key in keys {
        let create = WatchCreateRequest { key: (*key).into(), ..Default::default() };
        sender
            .send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
            .await
            .unwrap();
    }
    let call = WatchClient::new(channel.clone()).watch(ReceiverStream::new(requests)).await;
    (sender, call.unwrap().into_inner())
}

async fn next(responses: &mut Streaming<WatchResponse>) -> WatchResponse {
    loop {
        let response = soon("a response", responses.message()).await.unwrap().unwrap();
        // A slow server can answer a request for progress after the hold.
        if response.watch_id != -1 {
            return response;
        }
    }
}

#[tokio::test]
async fn an_occupied_port_of_a_client_names_the_flag() {
    let cluster = Cluster::builder().members(1).start().await.unwrap();
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = occupied.local_addr().unwrap().port();
    let text = cluster.add_client_on("one", &[port]).await.unwrap_err().to_string();
    assert!(
        text.contains(&format!("port {port}")) && text.contains("another one with --client-ports"),
        "{text}"
    );
}

async fn faults_meet_only_their_client(builder: Builder) {
    let cluster = builder.members(1).start().await.unwrap();
    let endpoints = cluster.add_client("One").await.unwrap();
    assert_eq!(cluster.add_client("one").await.unwrap(), endpoints);
    let (one, two) =
        (channel(&endpoints[0]), channel(&cluster.add_client("two").await.unwrap()[0]));
    let list = ClusterClient::new(one.clone()).member_list(MemberListRequest::default()).await;
    assert_eq!(list.unwrap().into_inner().members[0].client_ur_ls, endpoints);

    apply(&cluster, "lose-response client=one prefix=A/").await;
    put(&two, "A/other client").await.unwrap();
    put(&one, "other key").await.unwrap();
    let lost = put(&one, "A/lost").await.unwrap_err();
    assert_eq!((lost.code(), lost.message()), (Code::Unavailable, "etcdserver: request timed out"));
    assert!(has(&one, "A/lost").await.unwrap());
    put(&one, "A/lost").await.unwrap();

    apply(&cluster, "fail-request leader-changed count=2").await;
    apply(&cluster, "fail-request space-exceeded").await;
    // etcd never refuses a delete for lack of space.
    let delete = DeleteRangeRequest { key: "missing".into(), ..DeleteRangeRequest::default() };
    KvClient::new(two.clone()).delete_range(delete).await.unwrap();
    assert_eq!(put(&one, "refused").await.unwrap_err().code(), Code::ResourceExhausted);
    assert_eq!(has(&two, "refused").await.unwrap_err().message(), "etcdserver: leader changed");
    // The same layer serves JSON.
    let address = endpoints[0].trim_start_matches("http://");
    let json = http::request(address, "POST", "/v3/kv/range", &[], br#"{"key":"YQ=="}"#).unwrap();
    assert!(json.status == 503 && json.text().contains("leader changed"), "{}", json.text());
    assert!(http::get(address, "/version").unwrap().text().contains("etcdserver"));
    assert!(!has(&one, "refused").await.unwrap());

    apply(&cluster, "delay-request 200ms").await;
    let began = Instant::now();
    put(&one, "delayed").await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(200));

    // A delayed write has its effect although its deadline has passed.
    apply(&cluster, "delay-request 1h").await;
    let mut request =
        tonic::Request::new(PutRequest { key: "late".into(), ..PutRequest::default() });
    request.set_timeout(SILENCE);
    let mut kv = KvClient::new(one.clone());
    let mut late = Box::pin(kv.put(request));
    // The first poll sends the request. Its timeout cannot cancel it before the next poll.
    assert!((&mut late).now_or_never().is_none());
    until("the delayed request", async || {
        cluster.report().actions().last().unwrap().met.as_ref().map(drop)
    })
    .await;
    late.await.unwrap_err();
    assert!(!has(&one, "late").await.unwrap());
    cluster.quiet().await.unwrap();
    assert!(has(&one, "late").await.unwrap());

    cluster.isolate_client("one").await.unwrap();
    let mut silent = Box::pin(put(&one, "isolated"));
    timeout(SILENCE, &mut silent).await.unwrap_err();
    assert!(!has(&two, "isolated").await.unwrap());
    cluster.heal().await.unwrap();
    soon("the write", silent).await.unwrap();
    cluster.delay_client("one", SILENCE).await.unwrap();
    let began = Instant::now();
    has(&one, "a").await.unwrap();
    assert!(began.elapsed() >= 2 * SILENCE);
    cluster.heal().await.unwrap();

    let (mut broken, mut intact) = (watch(&one, &["a"]).await, watch(&two, &["a"]).await);
    cluster.drop_connections("one").await.unwrap();
    soon("the end", broken.1.message()).await.unwrap_err();
    put(&two, "a").await.unwrap();
    assert_eq!(next(&mut intact.1).await.events.len(), 1);

    let report = cluster.report();
    let one = report.clients().iter().find(|client| client.name == "one").unwrap();
    assert!(one.ambiguous == 2 && one.failed == 2, "{one:?}");
    assert!(report.findings().is_empty(), "a put can be repeated: {report}");
    assert_eq!(report.actions()[0].met.as_ref().unwrap().to_string(), "put \"A/lost\"");
    let error = cluster.isolate_client("three").await.unwrap_err();
    assert!(error.to_string().contains("named clients: one, two"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faults_meet_only_their_client_in_one_process() {
    faults_meet_only_their_client(Cluster::builder()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn faults_meet_only_their_client_with_etcd() {
    let judges = judge::find();
    faults_meet_only_their_client(Cluster::builder().program(&judges.etcd)).await;
}

#[tokio::test]
async fn a_held_watcher_is_behind_as_in_etcd() {
    let cluster = Cluster::start(1).await.unwrap();
    let channel = cluster.channel(0);
    let (requests, mut responses) = watch(&channel, &["held", "free"]).await;
    let revision = |response: WatchResponse| (response.watch_id, response.header.unwrap().revision);
    apply(&cluster, "hold-watch prefix=held").await;
    for key in ["held", "held", "free"] {
        put(&channel, key).await.unwrap();
    }
    assert_eq!(revision(next(&mut responses).await), (1, 4));
    // A notification would say that the held watcher has all events.
    let progress = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    requests.send(WatchRequest { request_union: progress }).await.unwrap();
    timeout(SILENCE, responses.message()).await.unwrap_err();
    cluster.heal().await.unwrap();
    let mut events = 0;
    while events < 2 {
        let response = next(&mut responses).await;
        assert_eq!(response.watch_id, 0);
        events += response.events.len();
    }

    apply(&cluster, "hold-watch prefix=held").await;
    for key in ["held", "free"] {
        put(&channel, key).await.unwrap();
    }
    while revision(next(&mut responses).await) != (1, 6) {}
    cluster.compact().await.unwrap();
    cluster.heal().await.unwrap();
    let lost = next(&mut responses).await;
    assert!(lost.canceled && lost.events.is_empty() && lost.compact_revision == 6, "{lost:?}");

    cluster.delay_watch(SILENCE, Selector::default()).await.unwrap();
    let began = Instant::now();
    for key in ["held", "free"] {
        put(&channel, key).await.unwrap();
    }
    assert_eq!(revision(next(&mut responses).await), (1, 8));
    assert!(began.elapsed() >= SILENCE);
    apply(&cluster, "cancel-watch").await;
    assert_eq!(soon("the end", responses.message()).await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn one_lease_expires_and_its_holder_is_noticed() {
    let cluster = Cluster::start(1).await.unwrap();
    let (client, channel) = (cluster.client(0), cluster.channel(0));
    let (mine, other) =
        (client.lease_grant(600).await.unwrap(), client.lease_grant(600).await.unwrap());
    client.put("other", "").lease(other.id()).await.unwrap();
    let lock = LockClient::new(channel.clone())
        .lock(LockRequest { name: "lock".into(), lease: mine.id() })
        .await;
    let key = lock.unwrap().into_inner().key;
    cluster.expire_lease(key.clone()).await.unwrap();
    assert!(
        client.get(key.clone()).await.unwrap().is_none() && has(&channel, "other").await.unwrap()
    );
    put(&channel, "work").await.unwrap();
    assert!(cluster.report().summary().contains("\"work\" without a comparison after its lock"));
    assert!(matches!(cluster.expire_lease(key).await, Err(Error::NoLease(_))));
    apply(&cluster, &format!("expire-lease {:x}", other.id())).await;
    assert!(!has(&channel, "other").await.unwrap());
}

#[tokio::test]
async fn held_renewals_let_one_lease_expire_after_its_time() {
    /// Long enough for a busy machine to renew the lease in time.
    const TTL_SECS: i64 = 6;
    let cluster = Cluster::start(1).await.unwrap();
    let (client, channel) = (cluster.client(0), cluster.channel(0));
    let renew = async |id| {
        let call = LeaseClient::new(channel.clone())
            .lease_keep_alive(tokio_stream::once(LeaseKeepAliveRequest { id }))
            .await;
        call.unwrap().into_inner().message().await.unwrap().unwrap().ttl
    };
    let (long, short) = (
        client.lease_grant(600).await.unwrap().id(),
        client.lease_grant(TTL_SECS).await.unwrap().id(),
    );
    let began = Instant::now();
    assert_eq!((renew(short).await, renew(long).await), (TTL_SECS, 600));
    apply(&cluster, "hold-renewals one").await;
    assert_eq!(
        soon("the renewals", async { tokio::join!(renew(short), renew(long)) }).await,
        (0, 600)
    );
    // The client has time to notice that its TTL is over.
    let noticed = Duration::from_secs(TTL_SECS.unsigned_abs() + 1);
    assert!(began.elapsed() > noticed, "{:?}", began.elapsed());
    assert!(cluster.report().has_met_clients());
}

#[tokio::test]
async fn a_compaction_passes_held_watchers() {
    compact_held_watchers(100).await;
}

/// With a cost for each pair of watchers, this would take minutes.
#[tokio::test]
#[ignore = "takes long: just test-long"]
async fn a_compaction_passes_many_held_watchers() {
    compact_held_watchers(10_000).await;
}

async fn compact_held_watchers(count: usize) {
    let cluster = Cluster::start(1).await.unwrap();
    let channel = cluster.channel(0);
    let (_requests, mut responses) = watch(&channel, &vec!["held"; count]).await;
    apply(&cluster, "hold-watch").await;
    put(&channel, "held").await.unwrap();
    put(&channel, "other").await.unwrap();
    soon("the held events", async {
        while cluster.report().actions()[0].met.as_ref().unwrap().count < count as u64 {
            sleep(SILENCE).await;
        }
    })
    .await;
    apply(&cluster, "compact-watch").await;
    for _ in 0..count {
        assert_eq!(next(&mut responses).await.compact_revision, 3);
    }
}

#[tokio::test]
async fn a_watch_is_cancelled_again_when_it_is_back() {
    let cluster = Cluster::start(1).await.unwrap();
    let channel = cluster.channel(0);
    let (_requests, mut first) = watch(&channel, &["a"]).await;
    let client = async {
        first.message().await.unwrap_err();
        let (_requests, mut second) = ask_for_watchers(&channel, &["a"]).await;
        // On a busy machine, the stream can end before the confirmation.
        while let Ok(response) = second.message().await {
            assert!(response.unwrap().created);
        }
    };
    soon("both ends", async { tokio::join!(client, apply(&cluster, "cancel-watch count=2")) })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_snapshot_lets_the_revision_go_back() {
    let cluster = steady(3).await;
    assert!(cluster.restore_snapshot().await.unwrap_err().to_string().contains("save-snapshot"));
    let channel = cluster.channel(1);
    for _ in 0..2 {
        put(&channel, "saved").await.unwrap();
        // The snapshot is that of the leader, which can apply the write later than a follower.
        assert!(has(&cluster.channel(cluster.leader().await.unwrap()), "saved").await.unwrap());
        cluster.save_snapshot().await.unwrap();
        put(&channel, "lost").await.unwrap();
        cluster.restore_snapshot().await.unwrap();
        assert!(has(&channel, "saved").await.unwrap() && !has(&channel, "lost").await.unwrap());
    }
    cluster.kill(1).await.unwrap();
    cluster.quiet().await.unwrap();
    assert_eq!(cluster.client(1).get("saved").await.unwrap().unwrap().mod_revision, 3);
}

/// The errors of a read and a write that a follower has sent to a leader that is gone.
async fn errors_when_the_leader_is_lost(builder: Builder) -> [Option<String>; 2] {
    // Time for both requests before the follower notices the loss, also on a busy machine.
    let cluster = builder.flags(["--election-timeout=1000"]).start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let follower = cluster.channel((leader + 1) % 3);
    put(&follower, "before").await.unwrap();
    cluster.isolate(leader).await.unwrap();
    let (read, write) = tokio::join!(has(&follower, "before"), put(&follower, "lost"));
    assert_eq!(has(&follower, "lost").await.unwrap(), write.is_ok());
    // Whether the text goes on with "possibly due to …" depends on the time of the election.
    let text = |error: Status| {
        format!("{:?} {}", error.code(), error.message().split(',').next().unwrap())
    };
    [read.err().map(text), write.err().map(text)]
}

#[tokio::test]
#[ignore = "needs etcd: just test-etcd"]
async fn a_lost_leader_causes_etcds_errors_only_on_request() {
    let judges = judge::find();
    let (etcd, same, own) = tokio::join!(
        errors_when_the_leader_is_lost(Cluster::builder().program(&judges.etcd)),
        errors_when_the_leader_is_lost(Cluster::builder()),
        errors_when_the_leader_is_lost(Cluster::builder().kvorum_errors()),
    );
    assert!(etcd.iter().all(Option::is_some), "{etcd:?}");
    assert_eq!((same, own), (etcd, [None, None]));
}

#[tokio::test]
async fn a_cluster_stays_without_a_leader_for_the_time() {
    let cluster = Cluster::start(3).await.unwrap();
    let began = Instant::now();
    cluster.no_leader(Duration::from_secs(1)).await.unwrap();
    cluster.leader().await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
    assert!(cluster.report().faults().iter().any(|fault| fault.text == "kept without a leader"));
}

#[tokio::test]
async fn the_members_work_while_the_test_blocks_its_only_thread() {
    let cluster = Cluster::start(3).await.unwrap();
    let address = address(&cluster, 0);
    let answer = http::request(&address, "POST", "/v3/kv/put", &[], br#"{"key":"YQ=="}"#).unwrap();
    assert_eq!(answer.status, 200);
}

#[tokio::test]
async fn the_history_of_a_long_run_is_limited() {
    let cluster = Cluster::start(1).await.unwrap();
    let (client, value) = (cluster.client(0), vec![0; 1 << 20]);
    client.put("a", "first").await.unwrap();
    let writes = async {
        let mut count = 0;
        while client.get("a").revision(2).await.is_ok() {
            client.put("a", value.clone()).await.unwrap();
            sleep(SILENCE / 20).await;
            count += 1;
        }
        count
    };
    tokio::select! {
        count = soon("a compaction", writes) => assert!((64..500).contains(&count), "{count}"),
        never = cluster.limit_history() => match never {},
    }
}

#[tokio::test]
async fn a_leader_drops_writes_during_a_transfer_as_in_etcd_and_a_failed_transfer_is_repeated() {
    // The transfer lasts for an election timeout, in which a write must arrive.
    let cluster =
        Cluster::builder().etcd_errors().flags(["--election-timeout=3000"]).start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (next, channel) = ((leader + 1) % 3, cluster.channel(leader));
    // It cannot take over, so the transfer lasts.
    cluster.cut(leader, next).await.unwrap();
    let refused = async {
        loop {
            if let Err(status) = put(&channel, "a").await {
                return status;
            }
        }
    };
    let mut moving = Box::pin(cluster.move_leader(next));
    tokio::select! {
        status = refused => assert_eq!((status.code(), status.message()), (Code::Unknown, "raft proposal dropped")),
        moved = &mut moving => panic!("{moved:?}"),
    }
    soon("the end of the transfer", async {
        while put(&channel, "a").await.is_err() {
            sleep(SILENCE / 20).await;
        }
    })
    .await;
    cluster.heal().await.unwrap();
    moving.await.unwrap();
    assert_eq!(cluster.leader().await.unwrap(), next);
}

#[tokio::test]
async fn an_expired_token_is_refused_and_a_streamed_read_meets_faults() {
    let cluster = Cluster::builder().members(1).root_password("secret").start().await.unwrap();
    let remote =
        Remote::new(cluster.channel(0), Credentials::Password("root".into(), "secret".into()));
    let read = async || {
        let request = RangeRequest { key: "a".into(), ..Default::default() };
        remote.log_in().await?.download(rpc::RANGE_STREAM, request).await?.message().await
    };
    read().await.unwrap();
    apply(&cluster, "expire-tokens").await;
    assert_eq!(read().await.unwrap_err().message(), "etcdserver: invalid auth token");
    remote.log_out();
    apply(&cluster, "fail-request leader-changed").await;
    assert_eq!(read().await.unwrap_err().message(), "etcdserver: leader changed");
    read().await.unwrap();
}
