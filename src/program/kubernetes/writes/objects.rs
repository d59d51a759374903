//! Converts the stored values of built-in objects to JSON.
//!
//! The API server stores them as protobuf, and can list each at any revision that is not compacted. It could store JSON
//! instead, but tests would notice: an empty list would no longer become null, and a large ConfigMap would not fit.

use std::time::{Duration, Instant};

use kvorum::pb::mvccpb::KeyValue;
use kvorum_testing::saved_state::kubernetes::{decode, is_protobuf};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::timeout;

use super::super::client::Client;
use super::super::discovery::Kinds;
use crate::program::json::{field, text};

/// After a request that takes this long, the API server is not asked again.
const ANSWER_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Objects<'a> {
    client: &'a Client,
    kinds: Kinds<'a>,
    /// No request begins after it.
    deadline: Option<Instant>,
}

/// A key as it was at a revision.
pub(crate) type KeyAt<'a> = (&'a mut Option<KeyValue>, i64);

impl Objects<'_> {
    pub(crate) fn new(client: &Client, deadline: Option<Instant>) -> Objects<'_> {
        Objects { client, kinds: Kinds::new(client), deadline }
    }

    /// Replaces the values of both sides of a change with JSON. If one cannot be converted, both stay as they are, so
    /// that they can still be compared.
    pub(crate) async fn convert(&mut self, sides: [KeyAt<'_>; 2]) {
        let mut converted = Vec::new();
        for (kv, revision) in sides {
            let Some(kv) = kv.as_mut().filter(|kv| is_protobuf(&kv.value)) else { continue };
            if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return;
            }
            match timeout(ANSWER_MAX, self.ask(kv, revision)).await {
                Ok(Some(object)) => converted.push((kv, object)),
                Ok(None) => return,
                Err(_) => return self.deadline = Some(Instant::now()),
            }
        }
        for (kv, object) in converted {
            kv.value = object.to_string().into();
        }
    }

    async fn ask(&mut self, kv: &KeyValue, revision: i64) -> Option<Value> {
        let stored = decode(&kv.value)?;
        let path =
            self.kinds.collection_of(&stored).await?.path(text(&stored, "/metadata/namespace"));
        let name = utf8_percent_encode(text(&stored, "/metadata/name"), NON_ALPHANUMERIC);
        let query = format!(
            "fieldSelector=metadata.name%3D{name}&resourceVersion={revision}&resourceVersionMatch=Exact"
        );
        let mut list = self.client.get(&format!("{path}?{query}")).await.ok()?;
        let mut object = list.pointer_mut("/items/0")?.take();
        // The key can be from another store than that of this API server.
        if text(&object, "/metadata/uid") != text(&stored, "/metadata/uid") {
            return None;
        }
        // The store does not have this field, and the items of a list lack the other two.
        object.get_mut("metadata")?.as_object_mut()?.remove("resourceVersion");
        for name in ["apiVersion", "kind"] {
            object
                .as_object_mut()?
                .insert(name.to_owned(), field(&stored, &format!("/{name}")).clone());
        }
        Some(object)
    }
}
