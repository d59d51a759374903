//! How streamed ranges are split into messages. Clients notice this: kube-apiserver stops reading
//! when it has as many keys as it requested.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeStreamResponse,
};
use prost::Message as _;
use serde_json::{Value, json};
use test_common::judge;
use test_support::server;

use crate::differential::lockstep::{Mismatch, Pair, Side, same};

/// `--max-request-bytes`: messages come close to this, so few large values are enough.
const TARGET_BYTES: usize = 1 << 16;
/// Keys with one byte each.
const SMALL_KEYS: usize = 160;

/// Each message: whether there is a header, with its revision, and the other fields.
async fn messages(side: &mut Side, request: &RangeRequest) -> Value {
    let request = request.encode_to_vec().into();
    let (parts, end) = side.client.collect("etcdserverpb.KV/RangeStream", request).await;
    let parts = parts.into_iter().map(|part| {
        let message = RangeStreamResponse::decode(part).expect("a RangeStreamResponse");
        let range = message.range_response.expect("a RangeResponse");
        json!({
            "revision": range.header.map(|header| header.revision),
            "keys": range.kvs.len(),
            "more": range.more,
            "count": range.count,
        })
    });
    let parts: Vec<Value> = parts.collect();
    let end = end.map_err(|status| format!("{:?}: {}", status.code(), status.message()));
    json!({ "messages": parts, "end": end })
}

async fn compare(pair: &mut Pair, request: &RangeRequest) -> Result<Value, Mismatch> {
    let (left, right) =
        tokio::join!(messages(&mut pair.left, request), messages(&mut pair.right, request));
    same(|| format!("the messages of {request:?}"), left, right)
}

async fn call(pair: &mut Pair, method: &str, request: Vec<u8>) -> Result<(), Mismatch> {
    let request = Bytes::from(request);
    pair.call(&format!("etcdserverpb.KV/{method}"), request.clone(), request).await.map(drop)
}

async fn put(pair: &mut Pair, key: String, value_bytes: usize) -> Result<(), Mismatch> {
    let value = vec![b'v'; value_bytes].into();
    let put = PutRequest { key: key.into(), value, ..Default::default() };
    call(pair, "Put", put.encode_to_vec()).await
}

/// All keys that begin with `prefix`, which does not end with the last letter.
fn list(prefix: char) -> RangeRequest {
    let end = char::from_u32(u32::from(prefix) + 1).expect("a letter");
    RangeRequest {
        key: prefix.to_string().into(),
        range_end: end.to_string().into(),
        ..Default::default()
    }
}

async fn limits(pair: &mut Pair) -> Result<(), Mismatch> {
    for number in 0..SMALL_KEYS {
        put(pair, format!("a{number:04}"), 1).await?;
    }
    let revision = SMALL_KEYS as i64 + 1;
    for limit in -1..=SMALL_KEYS as i64 + 1 {
        let messages = compare(pair, &RangeRequest { limit, ..list('a') }).await?;
        let last = messages["messages"].as_array().and_then(|all| all.last()).expect("a message");
        assert!(last["keys"] != 0 && last["revision"] == revision, "limit {limit}: {messages}");
    }
    for request in [
        list('b'),
        RangeRequest { count_only: true, ..list('a') },
        RangeRequest { count_only: true, limit: 10, ..list('a') },
        RangeRequest { keys_only: true, limit: 30, ..list('a') },
        RangeRequest { range_end: Bytes::new(), ..list('a') },
        RangeRequest { range_end: Bytes::new(), key: "a0001".into(), ..list('a') },
        RangeRequest { range_end: Bytes::from_static(b"\0"), limit: 10, ..list('a') },
        RangeRequest { revision: revision + 1, ..list('a') },
    ] {
        compare(pair, &request).await?;
    }
    Ok(())
}

/// The past is read, and what is compacted is refused.
async fn revisions(pair: &mut Pair) -> Result<(), Mismatch> {
    let delete =
        DeleteRangeRequest { key: "a0005".into(), range_end: "a0015".into(), ..Default::default() };
    call(pair, "DeleteRange", delete.encode_to_vec()).await?;
    put(pair, "a9999".to_owned(), 1).await?;
    for revision in [0, 11, 12, 31, 32, SMALL_KEYS as i64 + 1, SMALL_KEYS as i64 + 2] {
        for limit in [0, 9, 10, 11, 29, 30, 31] {
            compare(pair, &RangeRequest { revision, limit, ..list('a') }).await?;
        }
    }
    let compact = CompactionRequest { revision: 31, physical: false };
    call(pair, "Compact", compact.encode_to_vec()).await?;
    for revision in [30, 31] {
        compare(pair, &RangeRequest { revision, limit: 10, ..list('a') }).await?;
    }
    Ok(())
}

/// Values of many sizes, among them those where one byte decides how many keys the next
/// message has.
async fn sizes(pair: &mut Pair) -> Result<(), Mismatch> {
    // Ten keys of these have about half of the target, or twice as much.
    let [half, twice] = [TARGET_BYTES / 20, TARGET_BYTES / 5];
    let around = |bytes: usize| bytes - 40..bytes;
    let sizes = around(half).chain(around(twice)).chain([5_000, 30_000, 60_000]);
    let mut splits = std::collections::BTreeSet::new();
    for bytes in sizes {
        for number in 0..21 {
            put(pair, format!("c{number:04}"), bytes).await?;
        }
        for limit in [0, 15, 20] {
            let messages = compare(pair, &RangeRequest { limit, ..list('c') }).await?;
            splits.insert(messages["messages"].as_array().map(Vec::len));
        }
    }
    assert!(splits.len() > 3, "sizes make a difference: {splits:?}");
    Ok(())
}

async fn compare_all(left: &Path, right: &Path) -> Result<(), Mismatch> {
    let target = format!("--max-request-bytes={TARGET_BYTES}");
    let flags: &[&str] = &[&target];
    let mut pair = Pair::start((left, flags), (right, flags)).await?;
    limits(&mut pair).await?;
    revisions(&mut pair).await?;
    sizes(&mut pair).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_streamed_range_is_split_as_etcd_splits_it() {
    let judges = judge::find();
    let kvorum = server::kvorum();
    let compared = compare_all(&judges.etcd, &kvorum);
    let compared = tokio::time::timeout(Duration::from_secs(120), compared).await;
    if let Err(mismatch) = compared.expect("both servers answer") {
        panic!("{}\n  left:  {}\n  right: {}", mismatch.operation, mismatch.left, mismatch.right);
    }
}
