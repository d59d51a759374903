//! Distributed tracing: the same calls lead to the same spans as in etcd, and a write has further
//! spans, which show where it waited.
//!
//! A server sends its last spans when it stops, but gives up after two seconds, which a busy machine can take. So a
//! test waits for the spans that it expects before the stop, or pauses the clock.

mod collector;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use kvorum::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum::pb::etcdserverpb::range_request::SortOrder;
use kvorum::pb::etcdserverpb::request_op::Request as Op;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    AuthUserAddRequest, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseRevokeRequest, MemberListRequest, PutRequest, RangeRequest,
    RequestOp, StatusRequest, TxnRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest,
};
use kvorum::{Config, Server};
use prost::Message;
use test_common::cluster::Ask as _;
use test_common::cluster::STEADY;
use test_common::grpc::RawClient;
use test_common::judge;
use test_common::scrape::Scrape;
use test_support::http;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::process::strings;
use test_support::server::kvorum;
use test_support::wait::{soon, until, until_blocking};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::rig::pass;
use collector::{Collector, Span, tree};

/// The span of the caller, in every trace.
const CALLER: &str = "00f067aa0ba902b7";
/// The time for a shutdown when the collector does not answer. Without a limit for the last spans, it
/// takes 10 s.
const PROMPTLY: Duration = Duration::from_secs(7);

/// The time after which a server sends a batch of spans that is not full.
const BATCH_INTERVAL: Duration = Duration::from_secs(5);

/// The ID of the trace with this number.
fn trace_id(number: usize) -> String {
    format!("{:032x}", number + 1)
}

/// The header of a caller that samples the trace, or does not.
fn traceparent(number: usize, is_sampled: bool) -> String {
    format!("00-{}-{CALLER}-{:02x}", trace_id(number), u8::from(is_sampled))
}

fn flags(address: &str, rate: u32) -> Vec<String> {
    vec![
        "--enable-distributed-tracing".to_owned(),
        format!("--distributed-tracing-address={address}"),
        format!("--distributed-tracing-sampling-rate={rate}"),
    ]
}

fn start(program: &Path, flags: &[String]) -> TestServer {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    TestServer::start(program, &flags)
}

/// Starts a server that sends its spans without waiting for a full batch.
fn spawn_without_batches(server: &mut TestServer) {
    let arguments = server.arguments();
    server.run(&arguments, &[("OTEL_BSP_SCHEDULE_DELAY", "10")]);
}

fn put(key: &str, value: &str) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    PutRequest { key, value, ..PutRequest::default() }
}

fn range(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Calls with one request, some of which fail.
fn calls() -> Vec<(&'static str, Vec<u8>)> {
    let compare = |key: &str| Compare {
        key: key.to_owned().into(),
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let delete = DeleteRangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        ..DeleteRangeRequest::default()
    };
    let listing = RangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        revision: 2,
        limit: 3,
        keys_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    let writing = TxnRequest {
        compare: vec![compare("a"), compare("b")],
        success: vec![
            op(Op::RequestRange(range("a"))),
            op(Op::RequestPut(PutRequest { lease: 77, ..put("leased", "1") })),
        ],
        failure: vec![op(Op::RequestDeleteRange(delete.clone()))],
    };
    let reading =
        TxnRequest { failure: vec![op(Op::RequestRange(range("a")))], ..TxnRequest::default() };
    let nested = TxnRequest {
        success: vec![op(Op::RequestTxn(reading.clone())), op(Op::RequestRange(range("a")))],
        ..TxnRequest::default()
    };
    // A stream has no order. This error is the server's, so the span has its text.
    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..range("a") };
    let user = AuthUserAddRequest {
        name: "somebody".to_owned(),
        password: "secret".to_owned(),
        ..AuthUserAddRequest::default()
    };
    vec![
        ("etcdserverpb.KV/Put", put("a", "1").encode_to_vec()),
        ("etcdserverpb.KV/Put", put("", "no key").encode_to_vec()),
        ("etcdserverpb.KV/Put", put("large", &"x".repeat(1_600_000)).encode_to_vec()),
        ("etcdserverpb.KV/Put", PutRequest { lease: 5, ..put("no lease", "") }.encode_to_vec()),
        ("etcdserverpb.KV/Range", listing.encode_to_vec()),
        ("etcdserverpb.KV/Range", RangeRequest { revision: 9, ..range("a") }.encode_to_vec()),
        ("etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl: 60, id: 77 }.encode_to_vec()),
        ("etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl: 1, id: 77 }.encode_to_vec()),
        ("etcdserverpb.KV/Txn", writing.encode_to_vec()),
        ("etcdserverpb.KV/Txn", reading.encode_to_vec()),
        ("etcdserverpb.KV/Txn", nested.encode_to_vec()),
        ("etcdserverpb.KV/RangeStream", sorted.encode_to_vec()),
        ("etcdserverpb.KV/DeleteRange", delete.encode_to_vec()),
        (
            "etcdserverpb.KV/Compact",
            CompactionRequest { revision: 3, physical: true }.encode_to_vec(),
        ),
        ("etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id: 77 }.encode_to_vec()),
        ("etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id: 77 }.encode_to_vec()),
        ("etcdserverpb.Cluster/MemberList", MemberListRequest::default().encode_to_vec()),
        ("etcdserverpb.Maintenance/Status", StatusRequest::default().encode_to_vec()),
        ("etcdserverpb.Auth/UserAdd", user.encode_to_vec()),
        ("etcdserverpb.KV/Nothing", Vec::new()),
        ("nowhere.Nothing/Nothing", Vec::new()),
    ]
}

/// The calls that [`others`] makes, each in the next trace.
const OTHERS: [&str; 4] = [
    "etcdserverpb.KV/Put",
    "etcdserverpb.KV/RangeStream",
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Watch/Watch",
];

/// Makes a call over HTTP and those with streams. The first is in this trace.
async fn others(server: &TestServer, first: usize) {
    let (address, traceparent_of_first) = (server.client_address(), traceparent(first, true));
    let put = move || {
        let headers = [("Grpc-Metadata-Traceparent", traceparent_of_first.as_str())];
        http::request(&address, "POST", "/v3/kv/put", &headers, br#"{"key":"anNvbg=="}"#)
    };
    assert_eq!(tokio::task::spawn_blocking(put).await.unwrap().unwrap().status, 200);

    let traced = |number| {
        let client = RawClient::new(server.channel());
        client.with_metadata("traceparent", &traceparent(first + number, true))
    };
    let listing = RangeRequest { range_end: "\0".into(), ..range("\0") };
    let (messages, ended) = traced(1).collect(OTHERS[1], listing.encode_to_vec().into()).await;
    assert!(!messages.is_empty() && ended.is_ok());

    let mut renewals = traced(2).open(OTHERS[2]);
    for id in [88, 99] {
        let request = LeaseKeepAliveRequest { id }.encode_to_vec();
        renewals.requests.send(request.into()).await.unwrap();
        soon("a renewal", renewals.responses.recv()).await.unwrap().unwrap();
    }
    drop(renewals.requests);
    assert!(soon("the end", renewals.responses.recv()).await.is_none());

    watch(server, first + 3).await;
}

/// Creates two watches, one of which cannot be, and cancels the other.
async fn watch(server: &TestServer, trace: usize) {
    let channel = server.channel();
    let (requests, receiver) = mpsc::channel(3);
    let create = WatchCreateRequest {
        range_end: "\0".into(),
        start_revision: 5,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let unions = [
        RequestUnion::CreateRequest(create.clone()),
        RequestUnion::CreateRequest(WatchCreateRequest {
            key: "b".into(),
            range_end: "a".into(),
            ..create
        }),
        RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }),
    ];
    for union in unions {
        requests.send(WatchRequest { request_union: Some(union) }).await.unwrap();
    }
    let mut request = tonic::Request::new(ReceiverStream::new(receiver));
    request.metadata_mut().insert("traceparent", traceparent(trace, true).parse().unwrap());
    let mut client = WatchClient::new(channel.clone());
    let mut responses = client.watch(request).await.unwrap().into_inner();
    let mut canceled = 0;
    while canceled < 2 {
        let response = soon("a response", responses.message()).await.unwrap().unwrap();
        canceled += u32::from(response.canceled);
    }
    // The call is cancelled when both directions are closed.
    drop((requests, responses));
    let address = server.client_url().replace("http://", "");
    let ended = move || {
        until_blocking("the end of the watch", || {
            let series = Scrape::of(&address).series;
            let is_ended = |(name, count): (&String, &f64)| {
                name.starts_with("grpc_server_handled_total{")
                    && name.contains("grpc_method=\"Watch\"")
                    && *count > 0.0
            };
            series.iter().any(is_ended).then_some(())
        });
    };
    tokio::task::spawn_blocking(ended).await.unwrap();
}

/// Sends all calls to a server, stops it, and returns its spans.
async fn spans_of(program: &Path) -> Vec<Span> {
    let collector = Collector::start().await;
    let mut flags = flags(&collector.address, 0);
    flags.push("--distributed-tracing-service-name=store".to_owned());
    flags.push("--distributed-tracing-instance-id=one".to_owned());
    let mut server = start(program, &flags);
    for (number, (method, message)) in calls().into_iter().enumerate() {
        let client = RawClient::new(server.channel());
        let mut client = client.with_metadata("traceparent", &traceparent(number, true));
        // Whether a call fails is in its span.
        let _ = client.unary(method, message.into()).await;
    }
    let mut untraced = RawClient::new(server.channel());
    let grant = LeaseGrantRequest { ttl: 60, id: 88 }.encode_to_vec();
    untraced.unary("etcdserverpb.Lease/LeaseGrant", grant.into()).await.unwrap();
    others(&server, calls().len()).await;
    tokio::task::spawn_blocking(move || server.terminate()).await.unwrap();
    collector.spans()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn calls_have_etcds_spans() {
    let judges = judge::find();
    let (theirs, all) = (spans_of(&judges.etcd).await, spans_of(&kvorum()).await);
    let (own, ours): (Vec<Span>, Vec<Span>) = all.into_iter().partition(Span::is_own);
    let methods = calls().into_iter().map(|(method, _)| method).chain(OTHERS);
    for (number, method) in methods.enumerate() {
        let of_trace = |spans: &[Span]| -> Vec<Span> {
            spans.iter().filter(|span| span.trace == trace_id(number)).cloned().collect()
        };
        let (theirs, ours) = (of_trace(&theirs), of_trace(&ours));
        // etcd has no span for a method that does not exist.
        assert_eq!(theirs.is_empty(), method.ends_with("/Nothing"), "{method}, call {number}");
        assert_eq!(tree(&ours, CALLER), tree(&theirs, CALLER), "{method}, call {number}");
    }
    assert_eq!(ours.len(), theirs.len(), "calls without a traced caller have no spans");
    assert_eq!(ours[0].resource, theirs[0].resource);

    let put = ours.iter().find(|span| span.name == "put").unwrap();
    let stages: Vec<&Span> = own.iter().filter(|span| span.parent == put.id).collect();
    let names: BTreeSet<&str> = stages.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, BTreeSet::from(["apply", "disk", "queue", "replication"]));
    for stage in stages {
        let is_within = put.began <= stage.began && stage.began <= stage.ended;
        assert!(is_within && stage.ended <= put.ended, "{stage:?} in {put:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sampling_rate_decides_unless_the_caller_does() {
    for (rate, expected) in [(0, vec![2]), (1_000_000, vec![0, 2])] {
        let collector = Collector::start().await;
        let directory = tempfile::tempdir().unwrap();
        let mut server = TestServer::new(&kvorum(), directory.path(), "data", &[]);
        server.flags = flags(&collector.address, rate);
        spawn_without_batches(&mut server);
        server.wait_until_healthy();
        let callers = [None, Some(traceparent(1, false)), Some(traceparent(2, true))];
        for (number, caller) in callers.into_iter().enumerate() {
            let mut client = RawClient::new(server.channel());
            if let Some(caller) = caller {
                client = client.with_metadata("traceparent", &caller);
            }
            let request = put(&number.to_string(), "").encode_to_vec();
            client.unary("etcdserverpb.KV/Put", request.into()).await.unwrap();
        }
        let sampled = |number: &usize| {
            let key = format!("{{\"key\": \"{number}\"}}");
            collector.spans().iter().any(|span| span.name == "put" && span.text.contains(&key))
        };
        until("the span of the last put", async || sampled(&2).then_some(())).await;
        tokio::task::spawn_blocking(move || server.terminate()).await.unwrap();
        assert_eq!((0..3).filter(sampled).collect::<Vec<_>>(), expected, "rate {rate}");
    }
}

async fn assert_delays_nothing(collector_address: String) {
    let config = Config {
        enable_distributed_tracing: true,
        distributed_tracing_address: collector_address,
        distributed_tracing_sampling_rate: 1_000_000,
        ..Config::in_memory()
    };
    let server = soon("the server to start", Server::start(config)).await.unwrap();
    // More spans than the queue holds.
    for _ in 0..1000 {
        server.client().put("key", "value").await.unwrap();
    }
    // The paused clock counts only the time for which the server waits.
    tokio::time::pause();
    let began = Instant::now();
    soon("the server to stop", server.shutdown()).await.unwrap();
    assert!(began.elapsed() < PROMPTLY, "the stop took {:?}", began.elapsed());
}

#[tokio::test]
async fn a_collector_that_does_not_answer_delays_nothing() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_delays_nothing(silent.local_addr().unwrap().to_string()).await;
}

#[tokio::test]
async fn a_collector_that_is_down_delays_nothing() {
    assert_delays_nothing(format!("127.0.0.1:{}", free_port())).await;
}

#[tokio::test]
async fn the_collector_can_be_at_a_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("collector");
    let collector = tokio::net::UnixListener::bind(&path).unwrap();
    let config = Config {
        enable_distributed_tracing: true,
        distributed_tracing_address: format!("unix:{}", path.display()),
        distributed_tracing_sampling_rate: 1_000_000,
        ..Config::in_memory()
    };
    let server = soon("the server to start", Server::start(config)).await.unwrap();
    server.client().put("key", "value").await.unwrap();
    pass(BATCH_INTERVAL).await;
    soon("a connection", collector.accept()).await.unwrap();
    soon("the server to stop", server.shutdown()).await.unwrap();
}

#[tokio::test]
async fn servers_in_one_process_have_their_own_settings() {
    let collectors = [Collector::start().await, Collector::start().await];
    let mut servers = Vec::new();
    for (name, collector) in ["red", "blue"].into_iter().zip(&collectors) {
        let config = Config {
            enable_distributed_tracing: true,
            distributed_tracing_address: collector.address.clone(),
            distributed_tracing_service_name: name.to_owned(),
            distributed_tracing_sampling_rate: 1_000_000,
            ..Config::in_memory()
        };
        servers.push(soon("the server to start", Server::start(config)).await.unwrap());
    }
    let silent = soon("the server to start", Server::start(Config::in_memory())).await.unwrap();
    servers.push(silent);
    for server in &servers {
        server.client().put("key", "value").await.unwrap();
    }
    tokio::time::pause();
    for server in servers {
        soon("the server to stop", server.shutdown()).await.unwrap();
    }
    for (name, collector) in ["red", "blue"].into_iter().zip(&collectors) {
        let spans = collector.spans();
        assert!(spans.iter().all(|span| span.resource["service.name"] == name), "{spans:?}");
        assert_eq!(spans.iter().filter(|span| span.name == "put").count(), 1, "{spans:?}");
    }
}

/// Three members that serve, and their directory.
fn cluster(collector: &Collector) -> (tempfile::TempDir, Vec<TestServer>) {
    let directory = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c"];
    let mut members: Vec<TestServer> = names
        .iter()
        .map(|name| {
            let mut member = TestServer::new(&kvorum(), directory.path(), name, &[]);
            (*name).clone_into(&mut member.name);
            member.peer_port = free_port();
            member
        })
        .collect();
    let peers = members.iter().map(|member| format!("{}={}", member.name, member.peer_url()));
    let peers = peers.collect::<Vec<_>>().join(",");
    for member in &mut members {
        member.flags = flags(&collector.address, 0);
        let id = format!("--distributed-tracing-instance-id={}", member.name);
        member.flags.extend(strings(&[&id, "--initial-cluster", &peers]));
        member.flags.push(STEADY.to_owned());
        spawn_without_batches(member);
    }
    members.iter_mut().for_each(TestServer::wait_until_healthy);
    (directory, members)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_continues_the_trace_of_a_follower() {
    let collector = Collector::start().await;
    let (_directory, mut members) = cluster(&collector);
    let status =
        MaintenanceClient::new(members[0].channel()).status(StatusRequest::default()).await;
    let leader = status.unwrap().into_inner().leader;
    let (mut leading, mut follower) = (None, None);
    for (index, member) in members.iter().enumerate() {
        let status = until("its status", || async {
            let mut client = MaintenanceClient::new(member.channel());
            Some(client.status(StatusRequest::default()).await.ok()?.into_inner())
        });
        if status.await.header.unwrap().member_id == leader {
            leading = Some(index);
        } else {
            follower = Some(index);
        }
    }
    let (leading, follower) = (leading.unwrap(), follower.unwrap());
    let client = RawClient::new(members[follower].channel());
    let mut client = client.with_metadata("traceparent", &traceparent(0, true));
    let request = put("key", "value").encode_to_vec();
    client.unary("etcdserverpb.KV/Put", request.into()).await.unwrap();
    let name = members[follower].name.clone();
    until("the spans of both members", async || {
        let spans = collector.spans();
        let forward = spans.iter().find(|span| span.name == "forward")?;
        (spans.iter().filter(|span| span.parent == forward.id).count() >= 4).then_some(())
    })
    .await;
    // The third member has no spans. As the last leader, it would wait for a successor before it stops.
    let stop = move || {
        for index in [follower, leading] {
            members[index].terminate();
        }
    };
    tokio::task::spawn_blocking(stop).await.unwrap();

    let spans = collector.spans();
    let forward = spans.iter().find(|span| span.name == "forward").expect("it was forwarded");
    assert_eq!(forward.resource["service.instance.id"], name);
    let below = |is_here: bool| {
        let below = spans.iter().filter(|span| span.parent == forward.id);
        let below = below.filter(|span| (span.resource["service.instance.id"] == name) == is_here);
        below.map(|span| span.name.as_str()).collect::<BTreeSet<_>>()
    };
    assert_eq!(below(true), BTreeSet::from(["apply"]));
    assert_eq!(below(false), BTreeSet::from(["disk", "queue", "replication"]));
}
