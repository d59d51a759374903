//! Makes accepted differences equal, or finds requests that would cause one.

use bytes::Bytes;
use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::{RangeRequest, TxnRequest};
use prost::Message;
use serde_json::Value;
use test_common::accepted::{
    DENIED_FIRST, HASH_KV_AFTER_COMPACTION_TO_0, KEYS_ONLY_LEASE, NEGATIVE_REVISION_IN_TXN,
    SORT_WITHOUT_ORDER,
};

use crate::differential::report::from_base64;

/// What a client is told that may not make a request.
const DENIALS: [&str; 4] = [
    "etcdserver: user name is empty",
    "etcdserver: permission denied",
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
];
/// What etcd may find before that.
const BEFORE_DENIALS: [&str; 4] = [
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: corrupt cluster",
    "etcdserver: user name not found",
    "bcrypt: password length exceeds 72 bytes",
];

/// Accepts that the server under test denies what the judge refuses for another reason.
pub(crate) fn accept_denied_first(left: &mut Value, right: &mut Value) {
    let is_one_of = |answer: &Value, messages: &[&str]| {
        let message = answer.pointer("/error/message").and_then(Value::as_str);
        message.is_some_and(|message| messages.contains(&message))
    };
    if DENIED_FIRST.applies(is_one_of(left, &BEFORE_DENIALS) && is_one_of(right, &DENIALS)) {
        *left = DENIED_FIRST.name.into();
        *right = DENIED_FIRST.name.into();
    }
}

/// Accepts that the judge has answered `HashKV` for the current revision with the hash of revision 0.
pub(crate) fn accept_hash_of_revision_0(method: &str, left: &mut Value, right: &mut Value) {
    // A field with the value 0 is left out.
    let is_of_revision_0 = left.get("ok").is_some_and(|hash| hash.get("hash_revision").is_none());
    let is_hash = method == "etcdserverpb.Maintenance/HashKV" && right.get("ok").is_some();
    if HASH_KV_AFTER_COMPACTION_TO_0.applies(is_hash && is_of_revision_0) {
        *left = HASH_KV_AFTER_COMPACTION_TO_0.name.into();
        *right = HASH_KV_AFTER_COMPACTION_TO_0.name.into();
    }
}

/// Returns a request with the same meaning that etcd answers correctly. kvorum must give that answer to the original.
pub(crate) fn equivalent_for_etcd(method: &str, request: &Bytes) -> Bytes {
    match method {
        "etcdserverpb.KV/Range" => rewritten(request, name_the_order),
        "etcdserverpb.KV/Txn" => rewritten(request, rewrite_ranges),
        _ => request.clone(),
    }
}

/// A request that `rewrite` does not change keeps its bytes, because it may be malformed on purpose.
fn rewritten<M: Message + Default + Clone + PartialEq>(
    request: &Bytes,
    rewrite: fn(&mut M),
) -> Bytes {
    let Ok(original) = M::decode(request.clone()) else { return request.clone() };
    let mut message = original.clone();
    rewrite(&mut message);
    if message == original { request.clone() } else { message.encode_to_vec().into() }
}

fn rewrite_ranges(txn: &mut TxnRequest) {
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => {
                name_the_order(range);
                if NEGATIVE_REVISION_IN_TXN.applies(range.revision < 0) {
                    range.revision = 0;
                }
            }
            Some(Request::RequestTxn(nested)) => rewrite_ranges(nested),
            _ => {}
        }
    }
}

fn name_the_order(range: &mut RangeRequest) {
    let lacks_order =
        range.sort_order == SortOrder::None as i32 && range.sort_target != SortTarget::Key as i32;
    if SORT_WITHOUT_ORDER.applies(lacks_order && range.limit > 0) {
        range.sort_order = SortOrder::Ascend as i32;
    }
}

/// Whether a range in the request ends before it starts.
pub(crate) fn has_backward_range(request: &Value) -> bool {
    match request {
        Value::Object(fields) => {
            let bytes = |name: &str| {
                let text = fields.get(name).and_then(Value::as_str);
                text.and_then(from_base64).unwrap_or_default()
            };
            let (key, end) = (bytes("key"), bytes("range_end"));
            let is_backward = !end.is_empty() && end != b"\0" && end <= key;
            is_backward || fields.values().any(has_backward_range)
        }
        Value::Array(values) => values.iter().any(has_backward_range),
        _ => false,
    }
}

/// Forgets the leases of records without a value, if `request` asks for such.
pub(crate) fn accept_keys_only(request: &Value, left: &mut Value, right: &mut Value) {
    if request.to_string().contains("\"keys_only\":true") {
        forget_leases(left);
        forget_leases(right);
    }
}

fn forget_leases(answer: &mut Value) {
    match answer {
        Value::Object(fields) => {
            if fields.contains_key("mod_revision") && !fields.contains_key("value") {
                fields.insert("lease".to_owned(), KEYS_ONLY_LEASE.name.into());
            }
            fields.values_mut().for_each(forget_leases);
        }
        Value::Array(values) => values.iter_mut().for_each(forget_leases),
        _ => {}
    }
}
