//! Nested transactions: how deep they can be, and what a watcher sees of a key that one of them
//! puts and the next one deletes.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::response_op::Response;
use kvorum::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use kvorum::pb::mvccpb::Event;
use prost::Message as _;
use serde_json::{Value, json};
use test_common::judge;
use test_support::server;

use crate::differential::lockstep::{Mismatch, Pair, Side, WAIT_TIMEOUT, same};

const TXN: &str = "etcdserverpb.KV/Txn";
/// etcd's default, which is also how deep they can be.
const MAX_TXN_OPS: &str = "--max-txn-ops=128";

fn txn(success: Vec<Request>) -> TxnRequest {
    let success = success.into_iter().map(|request| RequestOp { request: Some(request) });
    TxnRequest { success: success.collect(), ..TxnRequest::default() }
}

fn put(key: &'static str, value: &'static str) -> Request {
    let (key, value) = (key.into(), value.into());
    Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
}

fn delete(key: &'static str) -> Request {
    let (key, prev_kv) = (key.into(), true);
    Request::RequestDeleteRange(DeleteRangeRequest { key, prev_kv, ..Default::default() })
}

/// A range in so many transactions, the last of which is in no other.
fn nested(depth: usize) -> TxnRequest {
    let range = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    let first = txn(vec![Request::RequestRange(range)]);
    (1..depth).fold(first, |inner, _| txn(vec![Request::RequestTxn(inner)]))
}

/// What comes of a range in so many transactions. The descriptors decode no answer that is as deep.
async fn answered(side: &mut Side, depth: usize) -> Value {
    let answer = side.client.unary(TXN, nested(depth).encode_to_vec().into()).await;
    let mut answer = match answer {
        Ok(answer) => TxnResponse::decode(answer).expect("a TxnResponse"),
        Err(status) => return json!({ "error": status.to_string() }),
    };
    let (mut succeeded, mut revisions, mut ranges) = (0, Vec::new(), 0);
    loop {
        succeeded += usize::from(answer.succeeded);
        revisions.push(answer.header.map(|header| header.revision));
        match answer.responses.pop().and_then(|response| response.response) {
            Some(Response::ResponseTxn(inner)) => answer = inner,
            last => {
                ranges += usize::from(matches!(last, Some(Response::ResponseRange(_))));
                return json!({ "succeeded": succeeded, "revisions": revisions, "ranges": ranges });
            }
        }
    }
}

/// The events from the first revision on, up to the key `end`.
async fn watched(side: &Side) -> Value {
    let create = WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut stream = side.client.open("etcdserverpb.Watch/Watch");
    stream.requests.send(create.encode_to_vec().into()).await.expect("the stream takes requests");
    let mut events = Vec::new();
    loop {
        let answer = tokio::time::timeout(WAIT_TIMEOUT, stream.responses.recv()).await;
        let Ok(Some(Ok(answer))) = answer else { return json!({ "no more": events }) };
        for event in WatchResponse::decode(answer).expect("a WatchResponse").events {
            let event = Event::decode(event).expect("an Event");
            let is_last = event.kv.as_ref().is_some_and(|kv| kv.key == "end");
            events.push(format!("{event:?}"));
            if is_last {
                return events.into();
            }
        }
    }
}

async fn compare(left: &Path, right: &Path) -> Result<(), Mismatch> {
    let more = [MAX_TXN_OPS];
    let mut pair = Pair::start((left, &more), (right, &more)).await?;
    for depth in [1, 2, 40, 41, 49, 50, 51, 100, 127, 128, 129, 150] {
        let (left, right) =
            tokio::join!(answered(&mut pair.left, depth), answered(&mut pair.right, depth));
        assert_eq!(left["ranges"] == 1, depth <= 128, "{left}");
        same(|| format!("{depth} transactions in each other"), left, right)?;
    }
    for request in [
        txn(vec![put("old", "1")]),
        txn(vec![
            Request::RequestTxn(txn(vec![put("old", "2"), put("new", "1")])),
            Request::RequestTxn(txn(vec![delete("old"), delete("new")])),
        ]),
        txn(vec![put("old", "3"), put("end", "")]),
    ] {
        let request = Bytes::from(request.encode_to_vec());
        pair.call(TXN, request.clone(), request).await?;
    }
    let (left, right) = tokio::join!(watched(&pair.left), watched(&pair.right));
    same(|| "a watch of what nested transactions change".to_owned(), left, right).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn nested_transactions_are_etcds() {
    let judges = judge::find();
    let kvorum = server::kvorum();
    let compared = compare(&judges.etcd, &kvorum);
    let compared = tokio::time::timeout(Duration::from_secs(60), compared).await;
    if let Err(mismatch) = compared.expect("both servers answer") {
        let [left, right] = [mismatch.left, mismatch.right]
            .map(|side| side.to_string().chars().take(2_000).collect::<String>());
        let operation: String = mismatch.operation.chars().take(200).collect();
        panic!("{operation}\n  left:  {left}\n  right: {right}");
    }
}
