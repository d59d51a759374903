//! The requests that read and change a queue, and the parts of their responses.

use bytes::Bytes;
use kvorum_member::invariant::Must as _;
use kvorum_member::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_member::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_member::pb::etcdserverpb::request_op::Request as OpRequest;
use kvorum_member::pb::etcdserverpb::response_op::Response as OpResponse;
use kvorum_member::pb::etcdserverpb::watch_create_request::FilterType;
use kvorum_member::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse, WatchCreateRequest,
};
use kvorum_member::pb::mvccpb::KeyValue;
use prost::Message as _;

use super::failure::Failure;

/// The queue of keys under a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Queue {
    /// `<name>/`
    prefix: Bytes,
    /// The end of the range of keys with this prefix.
    end: Bytes,
}

impl Queue {
    pub(crate) fn new(name: &[u8]) -> Queue {
        Queue { prefix: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
    }

    /// Returns the key of a lease: the prefix and the lease ID in hexadecimal.
    pub(crate) fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        [&self.prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
    }

    /// A request for the oldest key, which holds the lock or is the leader.
    pub(crate) fn oldest(&self) -> RangeRequest {
        self.first(SortOrder::Ascend)
    }

    /// A request for the newest key that was created at or before `max_create_revision`.
    pub(super) fn youngest(&self, max_create_revision: i64) -> RangeRequest {
        RangeRequest { max_create_revision, ..self.first(SortOrder::Descend) }
    }

    fn first(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        }
    }

    /// A watch for puts (not deletes) under the prefix, starting at `start_revision`.
    pub(crate) fn puts(&self, start_revision: i64) -> WatchCreateRequest {
        WatchCreateRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            start_revision,
            filters: vec![FilterType::Nodelete.into()],
            ..WatchCreateRequest::default()
        }
    }
}

/// A watch for the deletes of one key.
pub(super) fn deletes(key: Bytes, start_revision: i64) -> WatchCreateRequest {
    let filters = vec![FilterType::Noput.into()];
    WatchCreateRequest { key, start_revision, filters, ..WatchCreateRequest::default() }
}

/// A condition: `key` was created at `revision`. 0 means that the key does not exist.
pub(super) fn created_at(key: &Bytes, revision: i64) -> Compare {
    equal(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
}

/// A condition: `key` was last written at `revision`. 0 means that the key does not exist.
pub(super) fn modified_at(key: &Bytes, revision: i64) -> Compare {
    equal(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
}

fn equal(key: &Bytes, target: CompareTarget, expected: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(expected),
        ..Compare::default()
    }
}

fn op(request: OpRequest) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub(super) fn put(key: &Bytes, value: Bytes, lease: i64) -> RequestOp {
    let key = key.clone();
    op(OpRequest::RequestPut(PutRequest {
        key,
        value,
        lease,
        prev_kv: true,
        ..PutRequest::default()
    }))
}

/// Gives an existing key a new `mod_revision`, and keeps its value and its lease.
pub(super) fn touch(key: &Bytes) -> RequestOp {
    op(OpRequest::RequestPut(PutRequest {
        key: key.clone(),
        ignore_value: true,
        ignore_lease: true,
        prev_kv: true,
        ..PutRequest::default()
    }))
}

pub(super) fn without_value(request: RangeRequest) -> RequestOp {
    op(OpRequest::RequestRange(RangeRequest { keys_only: true, ..request }))
}

pub(super) fn get(key: &Bytes) -> RequestOp {
    op(OpRequest::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() }))
}

/// Puts a new value if the key still has this create revision.
pub(crate) fn put_if(key: &Bytes, create_revision: i64, value: Bytes, lease: i64) -> TxnRequest {
    TxnRequest {
        compare: vec![created_at(key, create_revision)],
        success: vec![put(key, value, lease)],
        failure: Vec::new(),
    }
}

pub(super) fn delete_when(condition: Compare, key: Bytes) -> TxnRequest {
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    TxnRequest {
        compare: vec![condition],
        success: vec![op(OpRequest::RequestDeleteRange(delete))],
        failure: Vec::new(),
    }
}

/// Returns for each operation of a transaction the first key that it has read or overwritten.
pub(super) fn results(response: &TxnResponse) -> Result<Vec<Option<KeyValue>>, Failure> {
    let mut results = Vec::new();
    for operation in &response.responses {
        results.push(match &operation.response {
            Some(OpResponse::ResponseRange(range)) => first_kv(range)?,
            Some(OpResponse::ResponsePut(put)) if !put.prev_kv.is_empty() => {
                Some(KeyValue::decode(put.prev_kv.clone())?)
            }
            _ => None,
        });
    }
    Ok(results)
}

pub(super) fn two_results(response: &TxnResponse) -> Result<[Option<KeyValue>; 2], Failure> {
    Ok(results(response)?.try_into().ok().must("the transaction has two operations"))
}

/// Returns the first key-value pair of a read.
pub(crate) fn first_kv(response: &RangeResponse) -> Result<Option<KeyValue>, Failure> {
    let first = response.kvs.first().cloned();
    Ok(first.map(KeyValue::decode).transpose()?)
}

/// Returns the store's revision at the time of the read.
pub(crate) fn revision(response: &RangeResponse) -> i64 {
    response.header.as_ref().must("a response has a header").revision
}

/// Returns the store's revision after the transaction.
pub(super) fn txn_revision(response: &TxnResponse) -> i64 {
    response.header.as_ref().must("a response has a header").revision
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_named_after_the_lease_in_hexadecimal() {
        let queue = Queue::new(b"jobs");
        assert_eq!(queue.key(0x694d_8c01), "jobs/694d8c01");
        assert_eq!(queue.key(-31), "jobs/-1f");
        assert_eq!(queue.key(i64::MIN), "jobs/-8000000000000000");
        assert_eq!(Queue::new(b"").key(1), "/1");
    }

    #[test]
    fn a_queue_spans_its_name_and_the_slash_only() {
        let RangeRequest { key, range_end, .. } = Queue::new(b"a/b").oldest();
        let inside = |candidate: &[u8]| *key <= *candidate && *candidate < *range_end;
        assert!(inside(b"a/b/1") && inside(b"a/b/ffff"));
        assert!(!inside(b"a/b") && !inside(b"a/c/1") && !inside(b"a/b0"));
    }

    #[test]
    fn the_holder_is_the_oldest_and_a_waiter_waits_for_the_one_before() {
        let queue = Queue::new(b"q");
        let oldest = queue.oldest();
        assert_eq!(
            (oldest.sort_target(), oldest.sort_order()),
            (SortTarget::Create, SortOrder::Ascend)
        );
        assert_eq!((oldest.limit, oldest.max_create_revision), (1, 0));
        let before = queue.youngest(41);
        assert_eq!(
            (before.sort_target(), before.sort_order()),
            (SortTarget::Create, SortOrder::Descend)
        );
        assert_eq!((before.limit, before.max_create_revision), (1, 41));
        assert!(!before.serializable && !oldest.serializable, "a queue is read linearizably");
    }
}
