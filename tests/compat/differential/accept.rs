//! Makes accepted differences equal, or finds requests that would cause one.

use serde_json::Value;

use crate::common::accepted::{DENIED_FIRST, KEYS_ONLY_LEASE};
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
