//! Values that are not in memory. A server that keeps none in memory gives the same answers as one that
//! keeps all.

mod large_responses;

use std::fmt::Debug;
use std::path::Path;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use kvorum::{Config, Server};
use test_common::namespaces;
use test_common::scrape::Scrape;
use test_support::wait::{soon, until_blocking};
use tokio_stream::StreamExt as _;

const KEYS: usize = 40;

fn key(number: usize) -> Bytes {
    format!("key {number:02}").into()
}

fn put(number: usize, len: usize) -> PutRequest {
    let value = vec![b'a' + (len % 26) as u8; len];
    PutRequest { key: key(number % KEYS), value: value.into(), ..PutRequest::default() }
}

fn all() -> RangeRequest {
    let end = Bytes::from_static(b"\0");
    RangeRequest { key: end.clone(), range_end: end, ..RangeRequest::default() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// The response as text, without the header, which names the member.
fn text<T: Debug, E: Debug>(response: Result<T, E>) -> String {
    let text = format!("{response:?}");
    match (text.find("header: Some("), text.find("), ")) {
        (Some(from), Some(to)) if from < to => text[..from].to_owned() + &text[to..],
        _ => text,
    }
}

async fn cold(directory: &Path) -> Server {
    let config = Config { value_cache_bytes: 1, ..Config::for_test(directory) };
    Server::start(config).await.unwrap()
}

/// Restarts a [`cold`] member with a cache. Its values are not moved to sled, because deleted ones count too.
async fn with_cache(server: Server, directory: &Path) -> Server {
    for _ in 0..3 {
        server.client().put("deleted", vec![0; 1 << 20]).await.unwrap();
    }
    server.client().delete("deleted").await.unwrap();
    forget(&server).await;
    server.shutdown().await.unwrap();
    Server::start(Config { value_cache_bytes: 8 << 20, ..Config::for_test(directory) })
        .await
        .unwrap()
}

/// Waits until no value is in memory.
async fn forget(server: &Server) {
    let address = server.client_urls()[0].authority().to_owned();
    let read = |metric| Scrape::of(&address).value(metric);
    // The first delta after a write may have begun before it. A lease makes a delta necessary.
    for _ in 0..2 {
        let written = || read("etcd_disk_backend_commit_duration_seconds_count");
        let before = written();
        let grant = LeaseGrantRequest { ttl: 9000, id: 0 };
        server.engine().lease_grant(grant).await.unwrap();
        tokio::task::block_in_place(|| {
            until_blocking("a delta", || (written() > before).then_some(()));
        });
    }
    tokio::task::block_in_place(|| {
        until_blocking("the values to leave the memory", || {
            (read("kvorum_value_cache_bytes") == 0.0).then_some(())
        });
    });
}

/// Reads in every way that needs values.
async fn read(server: &Server, from: i64) -> Vec<String> {
    // gRPC reads lists straight into their encoding.
    let (engine, mut kv) = (server.engine(), KvClient::new(server.channel()));
    let mut answers = Vec::new();
    let revision = engine.range(all()).await.unwrap().header.unwrap().revision;
    for at in (from..=revision).step_by(37) {
        let list = RangeRequest { revision: at, ..all() };
        answers.push(text(engine.range(list.clone()).await));
        answers.push(text(kv.range(list).await.map(tonic::Response::into_inner)));
        answers.push(text(engine.hash_kv(HashKvRequest { revision: at }).await));
    }
    for sort_target in [SortTarget::Value, SortTarget::Version, SortTarget::Mod] {
        let (sort_target, sort_order) = (sort_target as i32, SortOrder::Descend as i32);
        let sorted = RangeRequest { sort_target, sort_order, limit: 7, ..all() };
        answers.push(text(engine.range(sorted.clone()).await));
        answers.push(text(kv.range(sorted).await.map(tonic::Response::into_inner)));
    }
    answers.push(text(engine.range(RangeRequest { keys_only: true, ..all() }).await));
    let mut messages = engine.range_stream(all()).await.unwrap();
    while let Some(message) = messages.recv().await {
        answers.push(text(message.map(|message| message.range_response.unwrap().kvs)));
    }
    let mut messages = kv.range_stream(all()).await.unwrap().into_inner();
    while let Some(message) = messages.message().await.unwrap() {
        answers.push(format!("{:?}", message.range_response.unwrap().kvs));
    }
    let watching = server.client().watch_prefix("key ").prev_kv().start_revision(from).await;
    let mut watcher = watching.unwrap();
    let mut seen = from - 1;
    while seen < revision {
        let changes = soon("an event", watcher.next()).await.unwrap().unwrap();
        seen = changes.revision;
        answers.extend(changes.events.iter().map(|event| format!("{event:?}")));
    }
    answers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_stays_in_memory_from_its_second_time_on() {
    const VALUE_BYTES: usize = 10_000;
    let directory = tempfile::tempdir().unwrap();
    let server = cold(directory.path()).await;
    for number in 0..KEYS {
        server.engine().put(put(number, VALUE_BYTES)).await.unwrap();
    }
    let written = server.engine().range(all()).await.unwrap().kvs;
    let server = with_cache(server, directory.path()).await;
    let address = server.client_urls()[0].authority().to_owned();
    let mut cached = Vec::new();
    for _ in 0..3 {
        assert!(server.engine().range(all()).await.unwrap().kvs == written);
        cached.push(Scrape::of(&address).value("kvorum_read_cache_bytes") as usize / VALUE_BYTES);
    }
    assert_eq!(cached, [0, KEYS, KEYS]);
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_different_keys_share_their_compressed_blocks() {
    const VALUE_BYTES: usize = 200;
    const LISTS: usize = 6;
    let directory = tempfile::tempdir().unwrap();
    let server = cold(directory.path()).await;
    // The lists get their keys in turns, and in transactions, so that each block has values of all lists.
    let puts: Vec<_> = (0..LISTS * KEYS)
        .map(|number| {
            let key = format!("{}/{:02}", number % LISTS, number / LISTS).into();
            op(Request::RequestPut(PutRequest { key, ..put(0, VALUE_BYTES) }))
        })
        .collect();
    for puts in puts.chunks(puts.len() / 2) {
        let txn = TxnRequest { success: puts.to_vec(), ..TxnRequest::default() };
        server.engine().txn(txn).await.unwrap();
    }
    let written = server.engine().range(all()).await.unwrap().kvs;
    let server = with_cache(server, directory.path()).await;
    let address = server.client_urls()[0].authority().to_owned();
    let mut client = KvClient::new(server.channel());
    let mut cached = Vec::new();
    for number in [0, 0, 1, 2] {
        let (key, range_end) = (format!("{number}/").into(), format!("{number}0").into());
        let listed = client.range(RangeRequest { key, range_end, ..all() }).await.unwrap();
        assert!(listed.into_inner().kvs == written[number * KEYS..][..KEYS]);
        let bytes = Scrape::of(&address).value("kvorum_read_cache_bytes") as usize;
        cached.push(bytes / (LISTS * KEYS * VALUE_BYTES));
    }
    assert_eq!(cached, [0, 0, 1, 1], "a repeated list keeps only its values");
    server.shutdown().await.unwrap();
}

/// Writes in every way that needs earlier values.
async fn write(server: &Server) -> Vec<String> {
    let engine = server.engine();
    let mut answers = Vec::new();
    let value = engine.range(RangeRequest { key: key(3), ..RangeRequest::default() }).await;
    let value =
        <kvorum::pb::mvccpb::KeyValue as prost::Message>::decode(value.unwrap().kvs[0].clone());
    let value = value.unwrap().value;
    for (compared, result) in
        [(value.clone(), CompareResult::Equal), (value, CompareResult::NotEqual)]
    {
        let compare = Compare {
            result: result as i32,
            target: CompareTarget::Value as i32,
            key: key(3),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::Value(compared)),
        };
        let delete = DeleteRangeRequest { key: key(5), range_end: key(7), prev_kv: true };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![
                op(Request::RequestRange(all())),
                op(Request::RequestDeleteRange(delete)),
            ],
            failure: vec![op(Request::RequestRange(RangeRequest { limit: 3, ..all() }))],
        };
        answers.push(text(engine.txn(txn).await));
    }
    let kept = PutRequest { value: Bytes::new(), ignore_value: true, prev_kv: true, ..put(8, 0) };
    answers.push(text(engine.put(kept).await));
    answers.push(text(engine.put(PutRequest { prev_kv: true, ..put(9, 5) }).await));
    let delete = DeleteRangeRequest { key: key(20), range_end: key(25), prev_kv: true };
    answers.push(text(engine.delete_range(delete).await));
    answers
}

/// Panics at the first difference, and shows only that.
fn assert_same(found: &[String], expected: &[String]) {
    assert_eq!(found.len(), expected.len());
    for (number, (found, expected)) in found.iter().zip(expected).enumerate() {
        let same = found.bytes().zip(expected.bytes()).take_while(|(a, b)| a == b).count();
        let end = |text: &str| text.chars().skip(same.saturating_sub(100)).take(200).collect();
        let (found, expected): (String, String) = (end(found), end(expected));
        assert_eq!(found, expected, "answer {number}, byte {same}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_do_not_depend_on_what_is_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let warm = Server::start(Config::in_memory()).await.unwrap();
    let mut server = cold(directory.path()).await;
    for engine in [warm.engine(), server.engine()] {
        engine.lease_grant(LeaseGrantRequest { ttl: 9000, id: 7 }).await.unwrap();
        for number in 0..300 {
            let lease = if number % 11 == 0 { 7 } else { 0 };
            engine.put(PutRequest { lease, ..put(number, number * 9) }).await.unwrap();
        }
    }
    forget(&server).await;
    assert_same(&read(&server, 2).await, &read(&warm, 2).await);
    assert_same(&write(&server).await, &write(&warm).await);

    // A compaction, and a rewritten checkpoint.
    for engine in [warm.engine(), server.engine()] {
        let compaction = CompactionRequest { revision: 200, physical: true };
        engine.compact(compaction).await.unwrap();
        engine.put(put(1, 50)).await.unwrap();
    }
    server.engine().defragment().await.unwrap();
    forget(&server).await;
    assert_same(&read(&server, 201).await, &read(&warm, 201).await);
    assert_same(&write(&server).await, &write(&warm).await);

    // A restart. (It forgets the hash of the compaction.)
    server.shutdown().await.unwrap();
    server = cold(directory.path()).await;
    assert_same(&read(&server, 201).await, &read(&warm, 201).await);
    assert_same(&write(&server).await, &write(&warm).await);
    server.shutdown().await.unwrap();
    warm.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reader_outlasts_the_first_rewrite_after_a_restart() {
    const VALUE_BYTES: usize = 1 << 20;
    let directory = tempfile::tempdir().unwrap();
    let server = cold(directory.path()).await;
    for number in 0..KEYS {
        server.engine().put(put(number, VALUE_BYTES)).await.unwrap();
    }
    forget(&server).await;
    server.shutdown().await.unwrap();

    let server = cold(directory.path()).await;
    let engine = server.engine();
    let mut messages = engine.range_stream(all()).await.unwrap();
    // The stream needs versions that the new checkpoint lacks.
    let delete = DeleteRangeRequest { key: key(0), range_end: key(KEYS), prev_kv: false };
    engine.delete_range(delete).await.unwrap();
    let revision = engine.put(put(0, 1)).await.unwrap().header.unwrap().revision;
    engine.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    engine.defragment().await.unwrap();
    // The checkpoint thread frees unused files before it writes a delta.
    forget(&server).await;
    let mut read = 0;
    while let Some(message) = messages.recv().await {
        read += message.unwrap().range_response.unwrap().kvs.len();
    }
    assert_eq!(read, KEYS);
    server.shutdown().await.unwrap();
}

/// A server that was restarted, and whose key `k` was damaged on disk afterwards.
async fn damaged(directory: &Path) -> Server {
    let server = cold(directory).await;
    let secret = "a value that is easy to find";
    server.client().put("k", secret).await.unwrap();
    forget(&server).await;
    server.shutdown().await.unwrap();
    let server = cold(directory).await;
    let member = directory.join("member");
    let damaged = std::fs::read_dir(member).unwrap().any(|entry| {
        let file = entry.unwrap().path().join("frozen");
        let Ok(content) = std::fs::read(&file) else { return false };
        let at = content.windows(secret.len()).position(|bytes| bytes == secret.as_bytes());
        let file = std::fs::File::options().write(true).open(file).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[0], at.unwrap() as u64).unwrap();
        true
    });
    assert!(damaged, "there is a version file");
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_value_stops_the_member() {
    let directory = tempfile::tempdir().unwrap();
    let server = damaged(directory.path()).await;
    let error = server.client().get("k").await.unwrap_err().to_string();
    assert!(error.contains("wrong checksum"), "{error}");
    let fatal = soon("the member to stop", server.wait_for_failure()).await.to_string();
    assert!(fatal.contains("wrong checksum"), "{fatal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_the_hash_of_a_compaction_finds_stops_the_member() {
    let directory = tempfile::tempdir().unwrap();
    let server = damaged(directory.path()).await;
    server.engine().compact(CompactionRequest { revision: 2, physical: false }).await.unwrap();
    let fatal = soon("the member to stop", server.wait_for_failure()).await.to_string();
    assert!(fatal.contains("wrong checksum"), "{fatal}");
}

/// Reading the value of `k` would stop the member.
#[tokio::test(flavor = "multi_thread")]
async fn watches_read_only_the_values_that_they_send() {
    let directory = tempfile::tempdir().unwrap();
    let server = damaged(directory.path()).await;
    let client = server.client();
    let live = client.watch_prefix("other").prev_kv().await.unwrap();
    client.delete("k").await.unwrap();
    client.put("other", "1").await.unwrap();
    let behind = client.watch_prefix("other").prev_kv().start_revision(2).await.unwrap();
    let without_prev = client.watch_prefix("k").start_revision(3).await.unwrap();
    for mut watcher in [live, behind, without_prev] {
        assert_eq!(soon("an event", watcher.next()).await.unwrap().unwrap().events.len(), 1);
    }
    server.shutdown().await.unwrap();
}

/// Otherwise the watch would wait for its event forever.
#[tokio::test(flavor = "multi_thread")]
async fn damage_that_a_watch_finds_stops_the_member() {
    let directory = tempfile::tempdir().unwrap();
    let server = damaged(directory.path()).await;
    // The member can stop before the watch is confirmed, so both results are right.
    let _watcher = server.client().watch("k").start_revision(2).await;
    let fatal = soon("the member to stop", server.wait_for_failure()).await.to_string();
    assert!(fatal.starts_with("watch: ") && fatal.contains("wrong checksum"), "{fatal}");
}
