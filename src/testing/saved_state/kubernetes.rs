//! What a reset and a diff know about Kubernetes: the names of some keys, and the metadata of objects.
//!
//! The API server stores built-in objects as protobuf in an envelope, and custom resources as JSON. Only
//! the envelope and the metadata are decoded, which all kinds have in common.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_member::pb::mvccpb::KeyValue;
use prost::Message;
use serde_json::{Value, json};

/// The default of the API server's `--etcd-prefix`.
const REGISTRY: &[u8] = b"/registry/";
/// A value in protobuf begins with this.
const ENVELOPE: &[u8] = b"k8s\0";

/// Lease objects are heartbeats and elections. A reset would give one back to a holder that has ended, or let a healthy
/// node look silent.
pub(super) const LEASES: &[u8] = b"/registry/leases/";

/// Keys below [`REGISTRY`] with which running API servers announce themselves.
const OF_API_SERVERS: [&[u8]; 3] =
    [b"masterleases/", b"peerserverleases/", b"leases/kube-system/apiserver-"];

/// Keys below [`REGISTRY`] that are not written with the ordinary objects, whose rank is 3.
const RANKS: [(&[u8], i8); 6] = [
    (b"namespaces/", 1),
    (b"ranges/", 1),
    (b"ipaddresses/", 1),
    (b"apiregistration.k8s.io/apiservices/", 1),
    (b"apiextensions.k8s.io/customresourcedefinitions/", 2),
    (b"services/specs/", 4),
];

/// Whether a key belongs to the running API server, and not to the state of its cluster. The API server
/// panics if `compact_rev_key` disappears after a compaction.
pub(super) fn is_left_alone(key: &[u8]) -> bool {
    let is_own = |name: &[u8]| OF_API_SERVERS.iter().any(|prefix| name.starts_with(prefix));
    key == b"compact_rev_key" || key.strip_prefix(REGISTRY).is_some_and(is_own)
}

/// An object depends on those of lower ranks. So it is restored after them, and deleted before them.
pub(super) fn rank(key: &[u8]) -> i8 {
    let name = key.strip_prefix(REGISTRY).unwrap_or_default();
    RANKS.iter().find(|(prefix, _)| name.starts_with(prefix)).map_or(3, |(_, rank)| *rank)
}

/// Whether an object was deleted and created again. It needs a delete and a put then, because informers
/// do not expect that an update changes the UID.
pub(super) fn is_other_object(saved: &KeyValue, current: &KeyValue) -> bool {
    let uid = |kv: &KeyValue| Some(decode(&kv.value)?.pointer("/metadata/uid")?.clone());
    match uid(saved).zip(uid(current)) {
        Some((saved, current)) => saved != current,
        // The values may be encrypted.
        None => saved.key.starts_with(REGISTRY) && saved.create_revision != current.create_revision,
    }
}

/// The identity of a Kubernetes object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// Such as `ConfigMap`.
    pub kind: String,
    /// Empty if the kind has no namespaces.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The field managers with the newest time in `managedFields`. None of them need be the last writer, because
    /// Kubernetes records whole seconds, and does not record who has removed a field or deleted an object.
    pub managers: Vec<String>,
}

impl Object {
    /// Describes the object of two decoded values, if it is one.
    pub(super) fn of(saved: Option<&Value>, current: Option<&Value>) -> Option<Object> {
        let object = current.or(saved).filter(|object| object.get("apiVersion").is_some())?;
        let text = |path| Some(object.pointer(path)?.as_str()?.to_owned());
        let (old, new) = (managed_fields(saved), managed_fields(current));
        // Within a second, an entry that has changed is the later one.
        let order = |entry: &Value| (entry.get("time").map(Value::to_string), !old.contains(entry));
        let last = new.iter().map(order).max();
        let last = new.iter().filter(|entry| Some(order(entry)) == last);
        let mut managers: Vec<String> =
            last.filter_map(|entry| Some(entry.get("manager")?.as_str()?.to_owned())).collect();
        managers.sort_unstable();
        managers.dedup();
        Some(Object {
            kind: text("/kind")?,
            namespace: text("/metadata/namespace").unwrap_or_default(),
            name: text("/metadata/name").unwrap_or_default(),
            managers,
        })
    }
}

fn managed_fields(object: Option<&Value>) -> &[Value] {
    let entries = object.and_then(|object| object.pointer("/metadata/managedFields")?.as_array());
    entries.map_or(&[], Vec::as_slice)
}

/// Returns a JSON value, or the kind and metadata of a protobuf object in the same form.
pub fn decode(value: &Bytes) -> Option<Value> {
    let Some((kind, metadata, _)) = open(value) else {
        return serde_json::from_slice(value).ok();
    };
    let metadata = ObjectMeta::decode(metadata).ok()?;
    let entry = |entry: ManagedFields| {
        // As text of one length, times have the same order as those in JSON.
        let time = entry.time.map(|time| format!("{:020}", time.seconds));
        json!({"manager": entry.manager, "time": time, "fields": entry.fields.to_vec()})
    };
    let mut decoded = json!({
        "name": metadata.name,
        "namespace": metadata.namespace,
        "uid": metadata.uid,
        "generation": metadata.generation,
        "deletionTimestamp": metadata.deletion.map(|_| "(set)"),
        "labels": metadata.labels.into_iter().collect::<Value>(),
        "annotations": metadata.annotations.into_iter().collect::<Value>(),
        "finalizers": metadata.finalizers,
        "managedFields": metadata.managed_fields.into_iter().map(entry).collect::<Value>(),
    });
    decoded.as_object_mut()?.retain(|_, value| !value.is_null());
    Some(json!({"apiVersion": kind.api_version, "kind": kind.kind, "metadata": decoded}))
}

/// Whether the API server has encrypted this value.
pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(b"k8s:enc:")
}

/// Whether this is an object in protobuf, of which [`decode`] returns only a part.
pub fn is_protobuf(value: &[u8]) -> bool {
    value.starts_with(ENVELOPE)
}

/// Returns the part of a protobuf object that [`decode`] leaves out, such as its spec and status.
pub(super) fn body(value: &Bytes) -> Option<Bytes> {
    Some(open(value)?.2)
}

/// Splits a protobuf object into its kind, its metadata, and the fields that follow.
fn open(value: &Bytes) -> Option<(TypeMeta, Bytes, Bytes)> {
    let envelope = value.slice_ref(value.strip_prefix(ENVELOPE)?);
    let Envelope { kind, object } = Envelope::decode(envelope).ok()?;
    let first = AnyObject::decode(object.clone()).ok()?;
    let body = object.slice_ref(object.get(first.encoded_len()..)?);
    Some((kind?, first.metadata, body))
}

/// `runtime.Unknown`.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    kind: Option<TypeMeta>,
    #[prost(bytes = "bytes", tag = "2")]
    object: Bytes,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

#[derive(Message)]
struct AnyObject {
    #[prost(bytes = "bytes", tag = "1")]
    metadata: Bytes,
}

#[derive(Message)]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(int64, tag = "7")]
    generation: i64,
    #[prost(message, optional, tag = "9")]
    deletion: Option<Time>,
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
    #[prost(string, repeated, tag = "14")]
    finalizers: Vec<String>,
    #[prost(message, repeated, tag = "17")]
    managed_fields: Vec<ManagedFields>,
}

#[derive(Message)]
struct ManagedFields {
    #[prost(string, tag = "1")]
    manager: String,
    #[prost(message, optional, tag = "4")]
    time: Option<Time>,
    #[prost(bytes = "bytes", tag = "7")]
    fields: Bytes,
}

#[derive(Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}
