//! Many clients that do not read their responses. Together these would exceed the memory of the server.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::mvccpb::Event;
use kvorum::pb::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message;
use serde_json::{Value, json};
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::wait::{soon, until};
use tonic::Code;

use crate::limits::{limit_memory, server_with};

/// What a server may allocate further.
const FREE_BYTES: u64 = 64 << 20;
/// What a client accepts of a response before it reads. It is enough for the confirmation of a watch.
const WINDOW_BYTES: u32 = 1024;
/// With these flags, values are read from disk.
const NO_CACHE: &[&str] = &["--unsafe-no-fsync", "--value-cache-bytes=1"];
const IN_MEMORY: &[&str] = &["--unsafe-no-fsync"];

#[derive(Clone)]
struct Call {
    path: String,
    content_type: &'static str,
    body: Bytes,
}

fn grpc(method: &str, message: impl Message) -> Call {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    let body = [&[0][..], &length, &message.encode_to_vec()].concat().into();
    let package = if method.starts_with("Election") { "v3electionpb" } else { "etcdserverpb" };
    Call { path: format!("/{package}.{method}"), content_type: "application/grpc", body }
}

fn http(path: &str, body: &Value) -> Call {
    Call { path: path.to_owned(), content_type: "application/json", body: body.to_string().into() }
}

/// Calls whose responses are not read. Dropping this cancels them.
struct Unread {
    admitted: Vec<RecvStream>,
    _client: SendRequest<Bytes>,
}

impl Unread {
    /// The number of calls whose next message begins. A streamed list is refused only after its headers.
    async fn answered(&mut self) -> usize {
        let mut count = 0;
        for stream in &mut self.admitted {
            match soon("a message", stream.data()).await {
                Some(data) => count += usize::from(!data.expect("the server runs").is_empty()),
                None => assert_eq!(stream.trailers().await.unwrap().unwrap()["grpc-status"], "8"),
            }
        }
        count
    }
}

async fn send(client: &mut SendRequest<Bytes>, call: Call) -> ResponseFuture {
    let request = http::Request::post(format!("http://store{}", call.path));
    let request = request.header("content-type", call.content_type).body(()).unwrap();
    std::future::poll_fn(|cx| client.poll_ready(cx)).await.unwrap();
    let (response, mut stream) = client.send_request(request, false).unwrap();
    stream.send_data(call.body, true).unwrap();
    response
}

/// Sends all calls at once, and waits for the headers of their responses.
async fn unread(server: &TestServer, calls: impl IntoIterator<Item = Call>) -> Unread {
    let socket = tokio::net::TcpStream::connect(server.client_address()).await.unwrap();
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(1 << 30);
    let (mut client, connection) = builder.handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let mut responses = Vec::new();
    for call in calls {
        responses.push(send(&mut client, call).await);
    }
    let mut unread = Unread { admitted: Vec::new(), _client: client };
    for response in responses {
        let response = soon("a response", response).await.expect("the server runs");
        let status = response.headers().get("grpc-status");
        if response.status() != 429 && status.is_none_or(|status| status != "8") {
            assert!(response.status() == 200 && status.is_none(), "{response:?}");
            unread.admitted.push(response.into_body());
        }
    }
    unread
}

async fn assert_small_calls_pass(server: &TestServer) {
    let mut watch = watch(server, create("small", 0)).await;
    server.put("small", "v").await.unwrap();
    assert_eq!(server.read("small").await.unwrap().unwrap().value, "v");
    assert_eq!(soon("an event", watch.message()).await.unwrap().unwrap().events.len(), 1);
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let id = server.leases().lease_grant(grant).await.unwrap().into_inner().id;
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut renewals = server.leases().lease_keep_alive(renewal).await.unwrap().into_inner();
    assert_eq!(renewals.message().await.unwrap().unwrap().ttl, 600);
    assert_eq!(test_support::http::get(&server.client_address(), "/health").unwrap().status, 200);
}

fn all() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Starts a server with so many keys in [`all`], and limits its memory.
async fn limited(flags: &[&str], keys: usize, value_bytes: usize) -> TestServer {
    let server = server_with(flags);
    for number in 0..keys {
        server.put(&format!("k{number}"), &"v".repeat(value_bytes)).await.unwrap();
    }
    limit_memory(&server, FREE_BYTES);
    server
}

/// Some of these calls are refused, others are not affected, and the server recovers when the client leaves.
async fn assert_survives(server: &TestServer, call: Call, count: usize) {
    let mut held = unread(server, vec![call.clone(); count]).await;
    let admitted = held.answered().await;
    assert!((4..count).contains(&admitted), "{}: {admitted} admitted", call.path);
    server.put("small", "v").await.unwrap();
    assert!(server.read("small").await.unwrap().is_some());
    drop(held);
    until("the memory of the responses", || async {
        (unread(server, vec![call.clone(); 4]).await.answered().await == 4).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_below_a_megabyte_are_refused() {
    let read = || op(Request::RequestRange(all()));
    let write = op(Request::RequestPut(test_common::cluster::put("other", "v")));
    let txn = |success| pb::TxnRequest { success, ..Default::default() };
    let calls = [
        grpc("KV/Range", all()),
        grpc("KV/RangeStream", all()),
        grpc("KV/Txn", txn(vec![read()])),
        grpc("KV/Txn", txn(vec![write, read()])),
        http("/v3/kv/range", &json!({ "key": "aw==", "range_end": "bA==" })),
    ];
    for flags in [IN_MEMORY, NO_CACHE] {
        let server = limited(flags, 30, 30_000).await;
        for call in calls.clone() {
            assert_survives(&server, call, 400).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_of_some_kilobytes_are_refused() {
    let server = limited(IN_MEMORY, 1, 20_000).await;
    assert_survives(&server, grpc("KV/Range", test_common::cluster::get("k0")), 4000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_lists_of_many_keys_and_of_the_keys_of_a_lease_are_refused() {
    let server = server_with(IN_MEMORY);
    server.leases().lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    for first in 0..80 {
        let put = |number| {
            let key = format!("k{first}/{number:0100}").into();
            op(Request::RequestPut(pb::PutRequest { key, lease: 7, ..Default::default() }))
        };
        let txn = pb::TxnRequest { success: (0..100).map(put).collect(), ..Default::default() };
        server.kv().txn(txn).await.unwrap();
    }
    limit_memory(&server, FREE_BYTES);
    let keys = pb::RangeRequest { keys_only: true, ..all() };
    assert_survives(&server, grpc("KV/Range", keys), 120).await;
    let lease = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    assert_survives(&server, grpc("Lease/LeaseTimeToLive", lease), 120).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn while_lists_are_refused_small_calls_pass_and_refused_writes_change_nothing() {
    let server = limited(IN_MEMORY, 1, 900_000).await;
    let _held = unread(&server, vec![grpc("KV/Range", all()); 400]).await;
    assert_small_calls_pass(&server).await;
    // The first calls were refused while others still needed memory.
    let mut more = Vec::new();
    for _ in 0..2 {
        more.push(unread(&server, vec![grpc("KV/Range", all()); 100]).await);
    }
    let value = "w".repeat(900_000);
    let put = pb::PutRequest { prev_kv: true, ..test_common::cluster::put("k0", &value) };
    let delete = pb::DeleteRangeRequest { key: "k0".into(), prev_kv: true, ..Default::default() };
    // Smaller responses take the memory that a large one could still get.
    server.put("medium", &"v".repeat(50_000)).await.unwrap();
    let medium = grpc("KV/Range", test_common::cluster::get("medium"));
    let medium = unread(&server, vec![medium; 100]).await;
    assert!(medium.admitted.len() >= 50, "{} admitted", medium.admitted.len());
    let revision = server.put("small", "v").await.unwrap();
    let refusals = [
        server.kv().put(put).await.unwrap_err(),
        server.kv().delete_range(delete).await.unwrap_err(),
    ];
    for refusal in refusals {
        assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
        assert!(!refusal.message().contains("was applied"), "{refusal}");
    }
    // An update of Kubernetes returns the value only if its comparison fails.
    let update = pb::TxnRequest {
        compare: Vec::new(),
        success: vec![op(Request::RequestPut(test_common::cluster::put("k0", "v")))],
        failure: vec![op(Request::RequestRange(test_common::cluster::get("k0")))],
    };
    let updated = server.kv().txn(update).await.unwrap().into_inner();
    assert_eq!(updated.header.unwrap().revision, revision + 1);
}

fn create(key: &str, start_revision: i64) -> pb::WatchRequest {
    let key = key.to_owned().into();
    let create =
        pb::WatchCreateRequest { key, start_revision, prev_kv: true, ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

async fn watch(
    server: &TestServer,
    create: pb::WatchRequest,
) -> tonic::Streaming<pb::WatchResponse> {
    let mut client = WatchClient::new(server.channel());
    let mut responses = client.watch(tokio_stream::once(create)).await.unwrap().into_inner();
    let created = soon("the confirmation", responses.message()).await.unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    responses
}

async fn assert_events(watch: &mut tonic::Streaming<pb::WatchResponse>, expected: &[i64]) {
    let mut revisions = Vec::new();
    while revisions.len() < expected.len() {
        let response = soon("events", watch.message()).await.unwrap().unwrap();
        assert!(!response.canceled, "{response:?}");
        let events = response.events.into_iter().map(|event| Event::decode(event).unwrap());
        revisions.extend(events.map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(revisions, expected);
}

/// Writes a key several times, and returns the revisions.
async fn write(server: &TestServer, key: &str, times: usize, value_bytes: usize) -> Vec<i64> {
    let mut revisions = Vec::new();
    for _ in 0..times {
        revisions.push(server.put(key, &"v".repeat(value_bytes)).await.unwrap());
    }
    revisions
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_do_not_read_have_no_copy_each_of_an_event() {
    let server = limited(IN_MEMORY, 0, 0).await;
    // With the previous value, each event is a little smaller than a frame.
    write(&server, "k", 1, 31_000).await;
    let mut reader = watch(&server, create("k", 0)).await;
    let mut held = unread(&server, vec![grpc("Watch/Watch", create("k", 0)); 1000]).await;
    assert!(held.admitted.len() > 700, "{} streams", held.admitted.len());
    let confirmed = held.answered().await;
    let mut revisions = write(&server, "k", 1, 31_000).await;
    assert_eq!(held.answered().await, confirmed);
    revisions.extend(write(&server, "k", 4, 31_000).await);
    server.put("small", "v").await.unwrap();
    drop(held);
    assert_events(&mut reader, &revisions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_large_windows_that_stops_reading_its_socket_gets_no_more_events() {
    const WATCHES: usize = 300;
    let server = limited(IN_MEMORY, 0, 0).await;
    let socket = tokio::net::TcpStream::connect(server.client_address()).await.unwrap();
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(2 << 20).initial_connection_window_size(1 << 30);
    let (mut client, mut connection) = builder.handshake::<_, Bytes>(socket).await.unwrap();
    let open = async {
        let mut streams = Vec::new();
        for _ in 0..WATCHES {
            let response = send(&mut client, grpc("Watch/Watch", create("k", 0))).await;
            let mut stream = response.await.unwrap().into_body();
            stream.data().await.unwrap().unwrap();
            streams.push(stream);
        }
        streams
    };
    // Afterwards, nothing drives the connection.
    let _streams = tokio::select! {
        streams = soon("the watches", open) => streams,
        ended = &mut connection => panic!("{ended:?}"),
    };
    let mut reader = watch(&server, create("k", 0)).await;
    for _ in 0..150 {
        assert_events(&mut reader, &write(&server, "k", 1, 1500).await).await;
    }
}

/// Reads a stream until it has sent so many bytes.
async fn read_bytes(stream: &mut RecvStream, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < count {
        let data = soon("data", stream.data()).await.unwrap().unwrap();
        stream.flow_control().release_capacity(data.len()).unwrap();
        bytes.extend_from_slice(&data);
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_fall_behind_while_the_memory_is_low_and_lose_no_event() {
    let as_grpc: fn(i64) -> Call = |start| grpc("Watch/Watch", create("k", start));
    let as_json: fn(i64) -> Call = |start| {
        let create =
            json!({ "key": STANDARD.encode("k"), "start_revision": start, "prev_kv": true });
        http("/v3/watch", &json!({ "create_request": create }))
    };
    for call in [as_grpc, as_json] {
        let server = limited(IN_MEMORY, 0, 0).await;
        let mut revisions = write(&server, "k", 20, 50_000).await;
        let mut reader = watch(&server, create("k", 0)).await;
        // One after the other, so that they do not share their reads of the history.
        let mut held = Vec::new();
        for _ in 0..100 {
            let mut one = unread(&server, [call(revisions[0])]).await;
            for stream in &mut one.admitted {
                soon("the confirmation", stream.data()).await.unwrap().unwrap();
            }
            held.push(one);
        }
        let later = write(&server, "k", 5, 50_000).await;
        revisions.extend(&later);
        assert!(server.read("small").await.unwrap().is_none());
        drop(held);
        assert_events(&mut reader, &later).await;
        assert_events(&mut watch(&server, create("k", revisions[0])).await, &revisions).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_waits_for_memory_continues_without_another_write() {
    let server = limited(IN_MEMORY, 1, 50_000).await;
    let mut reader = watch(&server, create("large", 0)).await;
    let held = unread(&server, vec![grpc("KV/Range", all()); 2000]).await;
    let revisions = write(&server, "large", 3, 100_000).await;
    let early = tokio::time::timeout(Duration::from_millis(200), reader.message()).await;
    assert!(early.is_err(), "the watcher got an event although the memory is low");
    drop(held);
    assert_events(&mut reader, &revisions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn observers_that_do_not_read_have_no_copy_each_of_a_value() {
    let server = limited(IN_MEMORY, 0, 0).await;
    server.put("e/1", "first").await.unwrap();
    let observe = grpc("Election/Observe", LeaderRequest { name: "e".into() });
    let mut held = unread(&server, vec![observe; 200]).await;
    for stream in &mut held.admitted {
        read_bytes(stream, 1).await;
    }
    let value = "v".repeat(500_000);
    server.leases().lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let put = pb::PutRequest { lease: 7, ..test_common::cluster::put("e/1", &value) };
    server.kv().put(put).await.unwrap();
    for stream in &mut held.admitted[1..] {
        read_bytes(stream, 1).await;
    }
    let kv = server.read("e/1").await.unwrap();
    let mut message = read_bytes(&mut held.admitted[0], 5).await;
    let len = u32::from_be_bytes(message[1..5].try_into().unwrap()) as usize;
    message.extend(read_bytes(&mut held.admitted[0], 5 + len - message.len()).await);
    assert!(LeaderResponse::decode(&message[5..]).unwrap().kv == kv);
}
