//! Large responses need little more memory than their size, and are refused if they do not fit.

use std::time::Duration;

use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum::pb::mvccpb::{Event, KeyValue};
use prost::Message as _;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::server::kvorum;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::*;

const VALUE_BYTES: usize = 1 << 20;
/// All values together do not fit into the limit. Those below `FITTING` fit once, and not twice.
const VALUES: usize = 90;
const FITTING: usize = 48;
const FREE_BYTES: usize = 80 << 20;

fn first(count: usize) -> RangeRequest {
    RangeRequest { key: key(0), range_end: key(count), ..RangeRequest::default() }
}

fn delete(count: usize, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key(0), range_end: key(count), prev_kv }
}

fn status_bytes(server: &TestServer, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim_matches([':', ' ', '\t', 'k', 'B']).parse::<usize>().unwrap() << 10
}

#[track_caller]
fn assert_values(records: impl IntoIterator<Item = KeyValue>, count: usize) {
    let found: Vec<(Bytes, Bytes)> = records.into_iter().map(|kv| (kv.key, kv.value)).collect();
    let expected = (0..count).map(|number| (key(number), vec![number as u8; VALUE_BYTES].into()));
    assert!(found == expected.collect::<Vec<_>>(), "{} records", found.len());
}

fn decoded(records: Vec<Bytes>) -> impl Iterator<Item = KeyValue> {
    records.into_iter().map(|kv| KeyValue::decode(kv).unwrap())
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Status>) {
    let status = result.map(drop).unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert!(
        ["limit", "RangeStream"].iter().all(|word| status.message().contains(word)),
        "{status}"
    );
}

async fn watch(channel: Channel, count: usize, start_revision: i64) -> Streaming<WatchResponse> {
    let RangeRequest { key, range_end, .. } = first(count);
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(tokio_stream::once(request)).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
}

async fn assert_deletes(watch: &mut Streaming<WatchResponse>, count: usize) {
    let response = soon("the events", watch.message()).await.unwrap().unwrap();
    assert_eq!(response.cancel_reason, "");
    let events = response.events.into_iter().map(|event| Event::decode(event).unwrap());
    assert_values(events.map(|event| event.prev_kv.unwrap()), count);
}

/// Requests a range, and does not read the response. Waits for the memory of the previous response,
/// which the server may free only after its client has read it.
async fn unread(server: &TestServer, range: RangeRequest) -> impl Sized + use<> {
    let mut grpc = tonic::client::Grpc::new(server.channel());
    let admitted = soon("the memory of the previous response", async {
        loop {
            grpc.ready().await.unwrap();
            let path = "/etcdserverpb.KV/Range".parse().unwrap();
            let codec = tonic_prost::ProstCodec::<RangeRequest, RangeRequest>::default();
            match grpc.server_streaming(tonic::Request::new(range.clone()), path, codec).await {
                Ok(response) => break response,
                refused => assert_refused(refused),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    admitted.await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn a_response_needs_its_size_and_is_refused_if_that_is_not_free() {
    let Some(directory) = namespaces::enter(&[]) else { return };
    let mut server = TestServer::start(&kvorum(), &["--value-cache-bytes=1"]);
    let client =
        |server: &TestServer| KvClient::new(server.channel()).max_decoding_message_size(usize::MAX);
    let mut kv = client(&server);
    for number in 0..VALUES {
        let value = vec![number as u8; VALUE_BYTES].into();
        kv.put(PutRequest { key: key(number), value, ..PutRequest::default() }).await.unwrap();
    }
    // A restored member has all values on disk, and none in its raft log.
    server.terminate();
    let (old, new) = (server.data_dir(), directory.join("restored"));
    let restore = [
        "snapshot",
        "restore",
        old.to_str().unwrap(),
        "--data-dir",
        new.to_str().unwrap(),
        "--bump-revision=0",
    ];
    namespaces::run(kvorum().to_str().unwrap(), &restore);
    server.move_to(&new);
    server.serve();
    let mut kv = client(&server);
    let limit_kib = (status_bytes(&server, "RssAnon") + FREE_BYTES) >> 10;
    let meminfo = directory.join("meminfo");
    std::fs::write(&meminfo, format!("MemTotal: {limit_kib} kB\n")).unwrap();
    namespaces::run("mount", &["--bind", meminfo.to_str().unwrap(), "/proc/meminfo"]);
    std::fs::write(format!("/proc/{}/clear_refs", server.pid()), "5").unwrap();
    let before = status_bytes(&server, "VmHWM");

    assert_refused(kv.range(first(VALUES)).await);
    assert_refused(kv.delete_range(delete(VALUES, true)).await);
    let put = op(Request::RequestPut(put(0, 1)));
    let success = vec![put, op(Request::RequestRange(first(VALUES)))];
    assert_refused(kv.txn(TxnRequest { success, ..TxnRequest::default() }).await);
    let sort_target = SortTarget::Value as i32;
    assert_refused(kv.range(RangeRequest { sort_target, ..first(VALUES) }).await);
    // JSON needs no more than gRPC.
    let json = |limit: usize| {
        let body = format!(r#"{{"key":"AA==","range_end":"AA==","limit":{limit}}}"#);
        let address = server.client_address();
        test_support::http::request(&address, "POST", "/v3/kv/range", &[], body.as_bytes()).unwrap()
    };
    assert_eq!(json(VALUES).status, 429);
    let answer: serde_json::Value = serde_json::from_slice(&json(FITTING).body).unwrap();
    let values = answer["kvs"].as_array().unwrap().iter().map(|kv| kv["value"].as_str().unwrap());
    assert!(values.map(str::len).eq([VALUE_BYTES.div_ceil(3) * 4; FITTING]));

    let range = kv.range(first(FITTING)).await.unwrap().into_inner();
    assert_eq!(range.header.unwrap().revision, 1 + VALUES as i64, "a refused request has written");
    assert_values(decoded(range.kvs), FITTING);

    // A response that its client does not read keeps its memory.
    let held = unread(&server, first(FITTING)).await;
    assert_refused(kv.range(first(FITTING)).await);
    drop(held);
    let deleted = soon("the memory of the unread response", async {
        loop {
            match kv.delete_range(delete(FITTING, true)).await {
                Ok(deleted) => break deleted.into_inner(),
                refused => assert_refused(refused),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let deleted = deleted.await;
    assert_values(decoded(deleted.prev_kvs), FITTING);
    let revision = deleted.header.unwrap().revision;
    assert_deletes(&mut watch(server.channel(), VALUES, revision).await, FITTING).await;
    let grown = status_bytes(&server, "VmHWM") - before;
    // The allocator keeps 10 to 20 MiB of freed buffers, depending on which threads ran. A second copy
    // of the response would exceed the limit.
    assert!(grown < FREE_BYTES, "the server has grown by {grown} bytes");

    // A message of a JSON stream is in memory as a whole, so it needs more than with gRPC.
    let create = serde_json::json!({ "create_request": {
        "key": "AA==", "range_end": "AA==", "start_revision": revision, "prev_kv": true,
    }});
    let (address, body) = (server.client_address(), create.to_string());
    let lines =
        test_support::http::request(&address, "POST", "/v3/watch", &[], body.as_bytes()).unwrap();
    let end: serde_json::Value =
        serde_json::from_str(lines.text().lines().nth(1).unwrap()).unwrap();
    assert_eq!(end["error"]["code"], Code::ResourceExhausted as i32, "{end}");

    // Only the watcher whose events do not fit is cancelled.
    let _unread = unread(&server, RangeRequest { revision: revision - 1, ..first(FITTING) }).await;
    let mut wide = watch(server.channel(), VALUES, revision).await;
    let mut narrow = watch(server.channel(), 9, revision).await;
    let cancelled = soon("the cancellation", wide.message()).await.unwrap().unwrap();
    assert!(cancelled.canceled && cancelled.events.is_empty());
    assert!(cancelled.cancel_reason.contains("ResourceExhausted"), "{}", cancelled.cancel_reason);
    assert_deletes(&mut narrow, 9).await;
}
