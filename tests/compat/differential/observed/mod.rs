//! Compares all that a client can observe of a stream while others write: which revisions share a response, each
//! header, and how messages are divided into chunks and frames. etcd documents none of that, but clients rely on it.
//!
//! Each scenario runs on both servers and over each transport, and returns what it has seen. The order of concurrent
//! writes differs between runs, so all writes of a scenario have the same form.

mod stream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use prost::Message as _;
use prost_reflect::DynamicMessage;
use serde_json::{Value, json};
use test_common::grpc::Wire;
use test_common::judge;
use test_support::server;
use test_support::wait::until;

use self::stream::{Framing, Method, Stream, Transport};
use crate::differential::lockstep::Side;

const WATCH: Method = Method("etcdserverpb.Watch/Watch", "/v3/watch");
const KEEP_ALIVE: Method = Method("etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive");
const OBSERVE: Method = Method("v3electionpb.Election/Observe", "/v3/election/observe");
const SNAPSHOT: Method = Method("etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot");
/// The gateway does not have it.
const RANGE_STREAM: Method = Method("etcdserverpb.KV/RangeStream", "");

/// Writes that are sent at once. From 128 unread responses on, etcd may merge revisions.
const CONCURRENT_WRITES: usize = 96;
const KEYS_PER_TXN: usize = 100;

/// Each transport of kvorum, with that of etcd which it must equal.
type Transports = &'static [(Transport, Transport)];
const GRPC: Transports = &[(Transport::Grpc, Transport::Grpc)];
const ALL: Transports = &[
    (Transport::Grpc, Transport::Grpc),
    (Transport::Json, Transport::Json),
    (Transport::WebSocket, Transport::WebSocket),
];
/// Over a WebSocket, etcd never answers a call that has a single request.
const FOR_ONE_REQUEST: Transports = &[
    (Transport::Grpc, Transport::Grpc),
    (Transport::Json, Transport::Json),
    (Transport::WebSocket, Transport::Json),
];

/// A scenario's description of the messages, and their framing.
type Observed = (Vec<Value>, Framing);

async fn compare(transports: Transports, scenario: impl AsyncFn(&Store, Transport) -> Observed) {
    for &(of_kvorum, of_etcd) in transports {
        let expected = scenario(&Store::start(&judge::find().etcd).await, of_etcd).await;
        let found = scenario(&Store::start(&server::kvorum()).await, of_kvorum).await;
        assert!(!expected.0.is_empty());
        assert_eq!(expected.1, Framing::default(), "etcd's framing over {of_etcd:?}");
        assert_eq!(found.1, expected.1, "the framing over {of_kvorum:?}");
        for (number, (found, expected)) in found.0.iter().zip(&expected.0).enumerate() {
            assert_eq!(found, expected, "message {number} over {of_kvorum:?}; right: etcd");
        }
        assert_eq!(found.0.len(), expected.0.len(), "the number of messages over {of_kvorum:?}");
    }
}

/// An empty server.
struct Store {
    side: Side,
    wire: Wire,
}

impl Store {
    async fn start(program: &std::path::Path) -> Store {
        let wire = Wire::new();
        // Writes that wait for the same sync are applied together.
        let flags = ["--unsafe-no-fsync=false", "--max-txn-ops=128"];
        Store { side: Side::start(&wire, program, &flags).await, wire }
    }

    async fn call(&self, method: &str, request: Value) -> Value {
        let input = self.wire.method(method).unwrap().input();
        let request = DynamicMessage::deserialize(input, request).unwrap().encode_to_vec();
        let response = self.side.client.clone().unary(method, request.into()).await.unwrap();
        self.wire.response(method, &response)
    }

    /// Puts the keys in one revision, and returns that.
    async fn put(&self, keys: impl IntoIterator<Item = String>, value_bytes: usize) -> i64 {
        let value = STANDARD.encode(vec![b'v'; value_bytes]);
        let put = |key| json!({ "request_put": { "key": STANDARD.encode(key), "value": value } });
        let puts: Vec<Value> = keys.into_iter().map(put).collect();
        revision(&self.call("etcdserverpb.KV/Txn", json!({ "success": puts })).await)
    }

    async fn fill(&self, prefix: &str, count: usize, value_bytes: usize) {
        for first in (0..count).step_by(KEYS_PER_TXN) {
            let numbers = first..first + KEYS_PER_TXN;
            self.put(numbers.map(|number| format!("{prefix}/{number:036}")), value_bytes).await;
        }
    }

    /// Makes [`CONCURRENT_WRITES`] revisions with two keys each.
    async fn write_concurrently(&self, prefix: &str) {
        let keys = |number| ["a", "b"].map(|name| format!("{prefix}/{number}/{name}"));
        join_all((0..CONCURRENT_WRITES).map(|number| self.put(keys(number), 10))).await;
    }

    async fn open(&self, transport: Transport, method: Method, requests: &[Value]) -> Stream {
        Stream::open(&self.side, transport, method, requests).await
    }

    /// Returns the stream with its `created` response.
    async fn watch(&self, transport: Transport, prefix: &str, start: i64) -> (Stream, Value) {
        let mut create = range(prefix);
        create["start_revision"] = start.into();
        let mut stream = self.open(transport, WATCH, &[json!({ "create_request": create })]).await;
        let created = stream.next().await.unwrap();
        (stream, created)
    }
}

fn range(prefix: &str) -> Value {
    let [key, end] = ["/", "0"].map(|last| STANDARD.encode(format!("{prefix}{last}")));
    json!({ "key": key, "range_end": end })
}

fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

fn revision(message: &Value) -> i64 {
    number(&message["header"]["revision"])
}

fn event_revisions(response: &Value) -> Vec<i64> {
    let events = response["events"].as_array().into_iter().flatten();
    events.map(|event| number(&event["kv"]["mod_revision"])).collect()
}

/// Reads responses until they have had this many events. Each event is replaced by its revision.
async fn read_events(stream: &mut Stream, count: usize) -> Vec<Value> {
    let (mut responses, mut received) = (Vec::new(), 0);
    while received < count {
        let mut response = stream.next().await.unwrap();
        let revisions = event_revisions(&response);
        received += revisions.len();
        response["events"] = revisions.into();
        responses.push(response);
    }
    responses
}

/// Reads at most `count` messages.
async fn read(stream: &mut Stream, count: usize) -> Vec<Value> {
    let mut messages = Vec::new();
    while messages.len() < count
        && let Some(message) = stream.next().await
    {
        messages.push(message);
    }
    messages
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_watcher_that_keeps_up_gets_the_same_responses() {
    compare(ALL, async |store, transport| {
        let (mut stream, created) = store.watch(transport, "services", 0).await;
        let mut responses = vec![created];
        for _ in 0..3 {
            let events = read_events(&mut stream, 2 * CONCURRENT_WRITES);
            responses.extend(tokio::join!(store.write_concurrently("services"), events).1);
        }
        (responses, stream.framing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_large_revision_is_one_message_in_the_same_framing() {
    const KEYS: usize = 6000;
    compare(ALL, async |store, transport| {
        store.fill("ports", KEYS, 2).await;
        let (mut stream, _) = store.watch(transport, "ports", 0).await;
        store.call("etcdserverpb.KV/DeleteRange", range("ports")).await;
        store.put(["ports/large".to_owned()], 1_200_000).await;
        let events = read_events(&mut stream, KEYS + 1);
        let (responses, ()) = tokio::join!(events, store.write_concurrently("other"));
        (responses, stream.framing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_short_history_arrives_in_the_same_response() {
    compare(ALL, async |store, transport| {
        store.write_concurrently("feeds").await;
        store.write_concurrently("other").await;
        let (mut stream, created) = store.watch(transport, "feeds", 2).await;
        let mut responses = vec![created];
        responses.extend(read_events(&mut stream, 2 * CONCURRENT_WRITES).await);
        (responses, stream.framing)
    })
    .await;
}

/// The servers divide a long history differently. This client drops the events up to the last header, like one that
/// resumes there after each response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_client_that_trusts_the_headers_of_a_long_history_sees_the_same_events() {
    const FEEDS: usize = 3;
    compare(ALL, async |store, transport| {
        for feed in 0..FEEDS {
            store.put([format!("feeds/{feed}")], 2).await;
            store.fill("other", 2000, 2).await;
        }
        let watch = async {
            let (mut stream, _) = store.watch(transport, "feeds", 2).await;
            (read_events(&mut stream, FEEDS).await, stream.framing)
        };
        let ((responses, framing), ()) = tokio::join!(watch, store.write_concurrently("other"));
        let (mut seen, mut resumed_after) = (Vec::new(), 0);
        for response in responses {
            let revisions = response["events"].as_array().unwrap().iter();
            seen.extend(revisions.filter(|one| one.as_i64().unwrap() > resumed_after).cloned());
            resumed_after = revision(&response);
        }
        (seen, framing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn renewals_get_the_same_answers() {
    compare(ALL, async |store, transport| {
        for id in 1..=3 {
            store.call("etcdserverpb.Lease/LeaseGrant", json!({ "ID": id, "TTL": 600 + id })).await;
        }
        let first = store.put(["other/first".to_owned()], 2).await;
        // The lease 4 does not exist. etcd's gateway drops the rest of a long request body when it begins to respond.
        let requests: Vec<Value> = (0..40).map(|number| json!({ "ID": number % 4 + 1 })).collect();
        let renew = async {
            let mut stream = store.open(transport, KEEP_ALIVE, &requests).await;
            (read(&mut stream, requests.len()).await, stream.framing)
        };
        let ((mut answers, framing), ()) = tokio::join!(renew, store.write_concurrently("other"));
        let mut previous = first;
        for answer in &mut answers {
            let current = revision(answer);
            let is_in_order = (previous..=first + CONCURRENT_WRITES as i64).contains(&current);
            answer["header"]["revision"] = json!({ "is in order": is_in_order });
            previous = current;
        }
        (answers, framing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn an_observer_gets_the_same_values() {
    compare(FOR_ONE_REQUEST, async |store, transport| {
        let name = STANDARD.encode("jobs");
        store.call("etcdserverpb.Lease/LeaseGrant", json!({ "ID": 1, "TTL": 600 })).await;
        let campaign = json!({ "name": name, "lease": 1, "value": name });
        let leader = store.call("v3electionpb.Election/Campaign", campaign).await["leader"].take();
        let mut stream = store.open(transport, OBSERVE, &[json!({ "name": name })]).await;
        let mut values = read(&mut stream, 1).await;
        let proclaim = json!({ "leader": leader, "value": name });
        let proclaim = |_| store.call("v3electionpb.Election/Proclaim", proclaim.clone());
        let proclaimed = join_all((0..CONCURRENT_WRITES).map(proclaim));
        values.extend(tokio::join!(proclaimed, read(&mut stream, CONCURRENT_WRITES)).1);
        (values, stream.framing)
    })
    .await;
}

/// The files differ, so messages are described by their place and size, and equal descriptions count once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_snapshot_arrives_in_the_same_kinds_of_messages() {
    compare(FOR_ONE_REQUEST, async |store, transport| {
        store.fill("keys", 300, 1000).await;
        // etcd's snapshots have a version only some seconds after its start.
        until("a snapshot with a version", || async {
            let mut stream = store.open(Transport::Grpc, SNAPSHOT, &[json!({})]).await;
            read(&mut stream, usize::MAX).await[0].get("version").cloned()
        })
        .await;
        let save = async {
            let mut stream = store.open(transport, SNAPSHOT, &[json!({})]).await;
            (read(&mut stream, usize::MAX).await, stream.framing)
        };
        let ((mut messages, framing), ()) = tokio::join!(save, store.write_concurrently("other"));
        let size =
            |message: &Value| STANDARD.decode(message["blob"].as_str().unwrap()).unwrap().len();
        let mut checksum = messages.pop().unwrap();
        checksum["blob"] = size(&checksum).into();
        let mut left: usize = messages.iter().map(size).sum();
        let full_size = size(&messages[0]);
        for message in &mut messages {
            left -= size(message);
            let is_right = number(&message["remaining_bytes"]) == left as i64;
            message["remaining_bytes"] = json!({ "is right": is_right });
            let is_full = size(message) == full_size || left == 0;
            message["blob"] = json!({ "full size": full_size, "is full or last": is_full });
        }
        messages.dedup();
        messages.push(checksum);
        (messages, framing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_streamed_range_has_the_same_messages_and_one_revision() {
    compare(GRPC, async |store, transport| {
        store.fill("keys", 3000, 1000).await;
        let mut stream = store.open(transport, RANGE_STREAM, &[range("keys")]).await;
        let mut messages = read(&mut stream, 1).await;
        // These keys are in the range, after the first message and before its end.
        let rest = tokio::join!(store.write_concurrently("keys"), read(&mut stream, usize::MAX));
        messages.extend(rest.1);
        messages.iter_mut().for_each(|message| store.side.identity.mask(message));
        (messages, stream.framing)
    })
    .await;
}
