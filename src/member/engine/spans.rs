//! The spans of requests, with etcd's names and attributes.
//!
//! As in etcd, a request gets its span after its fields are checked, and calls without a span here
//! have only that of the gRPC call.

use super::Engine;
use crate::pb::etcdserverpb::request_op::Request as Op;
use crate::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::state::check;
use crate::trace::{KeyValue, Span, Trace, Tracer, text};

impl Engine {
    /// The tracer of this server, if distributed tracing is enabled.
    #[doc(hidden)]
    pub fn tracer(&self) -> Option<&Tracer> {
        self.parts.tracer.as_ref()
    }

    /// The span of the call that this engine acts for, if it is sampled.
    #[doc(hidden)]
    pub fn trace(&self) -> Option<&Trace> {
        self.trace.as_ref()
    }

    /// Begins the span of a request, if it is sampled. A request of the embedding program has no parent gRPC span,
    /// so the sampling rate decides.
    pub(super) fn span(
        &self,
        name: &'static str,
        attributes: impl FnOnce() -> Vec<KeyValue>,
    ) -> Option<Span> {
        match &self.trace {
            Some(call) => Some(call.child(name, attributes())),
            None if self.client.is_none() => self.tracer()?.root(name, attributes),
            // The client's gRPC call was not sampled, so its request is not either.
            None => None,
        }
    }
}

pub(super) fn range(request: &RangeRequest) -> Vec<KeyValue> {
    let mut attributes = range_stream(request);
    attributes.push(KeyValue::new("keys_only", request.keys_only));
    attributes
}

pub(super) fn range_stream(request: &RangeRequest) -> Vec<KeyValue> {
    vec![
        text("range_begin", &request.key),
        text("range_end", &request.range_end),
        KeyValue::new("rev", request.revision),
        KeyValue::new("limit", request.limit),
        KeyValue::new("count_only", request.count_only),
    ]
}

pub(super) fn put(request: &PutRequest) -> Vec<KeyValue> {
    vec![text("key", &request.key)]
}

pub(super) fn delete_range(request: &DeleteRangeRequest) -> Vec<KeyValue> {
    vec![text("range_begin", &request.key), text("range_end", &request.range_end)]
}

/// The span attributes of a transaction.
pub(super) fn txn(request: &TxnRequest) -> Vec<KeyValue> {
    let count = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
    vec![
        text("compare_first_key", first_compared(&request.compare)),
        text("success_first_key", first_key(&request.success)),
        KeyValue::new("success_first_type", first_type(&request.success)),
        KeyValue::new("success_first_lease", first_lease(&request.success)),
        KeyValue::new("compare_len", count(request.compare.len())),
        KeyValue::new("success_len", count(request.success.len())),
        KeyValue::new("failure_len", count(request.failure.len())),
        KeyValue::new("read_only", check::is_txn_read_only(request)),
    ]
}

pub(super) fn compact(request: &CompactionRequest) -> Vec<KeyValue> {
    vec![KeyValue::new("is_physical", request.physical), KeyValue::new("rev", request.revision)]
}

pub(super) fn lease_grant(id: i64, ttl: i64) -> Vec<KeyValue> {
    vec![KeyValue::new("id", id), KeyValue::new("ttl", ttl)]
}

/// For `lease_revoke` and `lease_renew`.
pub(super) fn lease(id: i64) -> Vec<KeyValue> {
    vec![KeyValue::new("id", id)]
}

fn first_compared(compares: &[Compare]) -> &[u8] {
    compares.iter().map(|compare| &compare.key[..]).find(|key| !key.is_empty()).unwrap_or_default()
}

/// The first non-empty key of the operations, ignoring nested transactions; empty if there is none.
fn first_key(operations: &[RequestOp]) -> &[u8] {
    let keys = operations.iter().map(|operation| match &operation.request {
        Some(Op::RequestPut(put)) => &put.key[..],
        Some(Op::RequestRange(range)) => &range.key[..],
        Some(Op::RequestDeleteRange(delete)) => &delete.key[..],
        Some(Op::RequestTxn(_)) | None => &[],
    });
    keys.into_iter().find(|key| !key.is_empty()).unwrap_or_default()
}

/// The name of the first operation's type; empty if there is no operation.
fn first_type(operations: &[RequestOp]) -> &'static str {
    match operations.iter().find_map(|operation| operation.request.as_ref()) {
        Some(Op::RequestPut(_)) => "put",
        Some(Op::RequestRange(_)) => "range",
        Some(Op::RequestDeleteRange(_)) => "delete_range",
        Some(Op::RequestTxn(_)) => "txn",
        None => "",
    }
}

/// The lease of the first put; -1 if there is no put.
fn first_lease(operations: &[RequestOp]) -> i64 {
    let leases = operations.iter().filter_map(|operation| match &operation.request {
        Some(Op::RequestPut(put)) => Some(put.lease),
        _ => None,
    });
    leases.into_iter().next().unwrap_or(-1)
}
