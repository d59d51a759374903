//! Results that etcd's API documentation promises, and that etcd 3.7 does not return.

use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::request_op::Request as Op;
use kvorum::pb::etcdserverpb::{
    DeleteRangeRequest, HashKvRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest,
};
use prost::Message as _;
use tonic::Code;

use crate::rig::{
    Rig, get_request, keys, kvs, list_request, op, put_op, put_request, range_of, refused, start,
};

/// More keys than the first message of a streamed range has.
const KEYS: usize = 25;
const OTHER_TARGETS: [SortTarget; 4] =
    [SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

/// Starts a server whose last key, `k24`, is the first one by every other sort target.
async fn start_with_reversed_keys() -> Rig {
    let rig = start().await;
    rig.put("k24", "00").await;
    for _ in 0..2 {
        for number in (0..KEYS - 1).rev() {
            rig.put(&format!("k{number:02}"), &format!("{:02}", KEYS - number)).await;
        }
    }
    rig
}

/// etcd #22612.
#[tokio::test]
async fn a_sort_target_without_an_order_sorts_all_keys_before_the_limit() {
    let rig = start_with_reversed_keys().await;
    for target in OTHER_TARGETS {
        let request = RangeRequest { sort_target: target.into(), limit: 1, ..list_request("k") };
        let response = rig.range(request.clone()).await;
        assert_eq!(keys(&response), ["k24"], "{target:?}");
        assert!(response.more);

        let writing = txn(vec![op(Op::RequestRange(request)), put_op("other", "v")]);
        let response = rig.kv().txn(writing).await.unwrap().into_inner();
        assert_eq!(keys(range_of(&response, 0)), ["k24"], "{target:?}");
    }
    assert_eq!(keys(&rig.range(RangeRequest { limit: 1, ..list_request("k") }).await), ["k00"]);
}

#[tokio::test]
async fn the_merged_messages_of_a_sorted_stream_equal_the_range() {
    let rig = start_with_reversed_keys().await;
    for target in OTHER_TARGETS {
        for limit in [0, 1, 15] {
            let request = RangeRequest { sort_target: target.into(), limit, ..list_request("k") };
            let mut stream = rig.kv().range_stream(request.clone()).await.unwrap().into_inner();
            let mut merged = RangeResponse::default();
            while let Some(message) = stream.message().await.unwrap() {
                merged.merge(&*message.range_response.unwrap().encode_to_vec()).unwrap();
            }
            let ascending = RangeRequest { sort_order: SortOrder::Ascend.into(), ..request };
            assert_eq!(merged, rig.range(ascending).await, "{target:?}, limit {limit}");
        }
    }
}

#[tokio::test]
async fn a_negative_revision_in_a_transaction_reads_the_newest_keys() {
    let rig = start().await;
    let old = rig.put("k", "old").await;
    rig.compact(rig.put("k", "new").await).await.unwrap();
    let read = |revision| op(Op::RequestRange(RangeRequest { revision, ..get_request("k") }));
    for revision in [-1, -2, i64::MIN] {
        let nested = TxnRequest { failure: vec![read(revision)], ..txn(vec![read(revision)]) };
        for operations in [
            vec![read(revision)],
            vec![read(revision), put_op("other", "v")],
            vec![read(revision), op(Op::RequestTxn(nested))],
        ] {
            let response = rig.kv().txn(txn(operations)).await.unwrap().into_inner();
            assert_eq!(kvs(range_of(&response, 0))[0].value, "new");
        }
    }
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    refused(rig.kv().txn(txn(vec![read(old)])).await, Code::OutOfRange, compacted);
}

/// etcd #22395. Such a transaction crashes all members of etcd.
#[tokio::test]
async fn a_put_cannot_keep_the_value_or_lease_of_a_key_that_its_transaction_deletes() {
    let rig = start().await;
    let revision = rig.put("k", "old").await;
    let from_a =
        DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), ..Default::default() };
    let delete = op(Op::RequestDeleteRange(from_a));
    for put in [
        PutRequest { ignore_value: true, ..put_request("k", "", 0) },
        PutRequest { ignore_lease: true, ..put_request("k", "new", 0) },
    ] {
        let answer = rig.kv().txn(txn(vec![delete.clone(), op(Op::RequestPut(put))])).await;
        refused(answer, Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
    }
    assert_eq!(rig.revision().await, revision);

    // etcd executes this one, but loses the key in the compaction (etcd #22376).
    rig.kv().txn(txn(vec![delete, put_op("k", "new")])).await.unwrap();
    rig.compact(revision + 1).await.unwrap();
    assert_eq!(rig.get("k").await.unwrap().value, "new");
}

#[tokio::test]
async fn hash_kv_without_a_revision_hashes_the_newest_keys_after_a_compaction_to_revision_0() {
    let rig = start().await;
    rig.compact(0).await.unwrap();
    let revision = rig.put("k", "v").await;
    let newest = rig.maintenance().hash_kv(HashKvRequest { revision: 0 }).await.unwrap();
    let named = rig.maintenance().hash_kv(HashKvRequest { revision }).await.unwrap();
    assert_eq!(newest.into_inner(), named.into_inner());
}
