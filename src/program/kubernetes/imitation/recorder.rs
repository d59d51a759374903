//! Writes the [events](super::events) of pods. As in a kubelet, an event that is repeated only gets a higher count, and
//! one that cannot be written is lost.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::events::{Description, Event};
use super::objects::now;
use crate::program::json::{field, text};
use crate::program::kubernetes::client::{Client, Error};

/// After this many events, the repetition of an earlier one is a new object.
const REMEMBERED_MAX: usize = 20_000;
/// The name of an event is that of its pod, cut to this length, and a time.
const POD_NAME_BYTES_MAX: usize = 236;

pub(super) struct Recorder<'a> {
    client: &'a Client,
    /// The minor version of Kubernetes, once it is known.
    minor: Cell<Option<u32>>,
    /// By the UID of the pod.
    written: RefCell<BTreeMap<(String, Description), Written>>,
}

#[derive(Clone)]
struct Written {
    name: String,
    count: u64,
    attempt: u64,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(client: &'a Client) -> Recorder<'a> {
        Recorder { client, minor: Cell::new(None), written: RefCell::default() }
    }

    /// A second call with the same events counts none of them again.
    pub(super) async fn record(&self, pod: &Value, events: &[&Event<'_>]) {
        for event in events {
            // For example, a namespace that is being deleted accepts none.
            if self.write(pod, event).await.is_err() {
                return;
            }
        }
    }

    async fn write(&self, pod: &Value, event: &Event<'_>) -> Result<(), Error> {
        let path = format!("/api/v1/namespaces/{}/events", text(pod, "/metadata/namespace"));
        let key = (text(pod, "/metadata/uid").to_owned(), event.describe(pod, self.minor().await?));
        let earlier = self.written.borrow().get(&key).cloned();
        if let Some(Written { name, count, attempt }) = earlier {
            let count = count + u64::from(attempt != event.attempt);
            let patch = json!({ "count": count, "lastTimestamp": now() });
            let path = format!("{path}/{name}");
            match self.client.send(Method::PATCH, &path, &patch).await {
                // A reset has removed it.
                Err(Error::Outdated) => {}
                patched => {
                    self.remember(key, Written { name, count, attempt: event.attempt });
                    return patched;
                }
            }
        }
        let name = new_name(pod);
        let object = object(pod, &name, &key.1);
        // This future can be dropped while the API server writes the object.
        self.remember(key, Written { name, count: 1, attempt: event.attempt });
        self.client.send(Method::POST, &path, &object).await
    }

    fn remember(&self, key: (String, Description), event: Written) {
        let mut written = self.written.borrow_mut();
        if written.len() == REMEMBERED_MAX {
            written.clear();
        }
        written.insert(key, event);
    }

    async fn minor(&self) -> Result<u32, Error> {
        if let Some(minor) = self.minor.get() {
            return Ok(minor);
        }
        let minor = super::features::minor(&self.client.get("/version").await?);
        self.minor.set(Some(minor));
        Ok(minor)
    }
}

/// Lists are sorted by names, and so show the events of a pod in their order.
fn new_name(pod: &Value) -> String {
    let name = text(pod, "/metadata/name");
    let name = name.get(..POD_NAME_BYTES_MAX).unwrap_or(name).trim_end_matches(['.', '-']);
    format!("{name}.{:x}", OffsetDateTime::now_utc().unix_timestamp_nanos())
}

fn object(pod: &Value, name: &str, description: &Description) -> Value {
    let of = |pointer| field(pod, pointer);
    let (node, now) = (of("/spec/nodeName"), now());
    json!({
        "metadata": { "name": name, "annotations": { "kvorum/simulated": "no container has run" } },
        "involvedObject": {
            "apiVersion": "v1", "kind": "Pod", "fieldPath": description.field_path,
            "namespace": of("/metadata/namespace"), "name": of("/metadata/name"),
            "uid": of("/metadata/uid"), "resourceVersion": of("/metadata/resourceVersion"),
        },
        "type": description.kind, "reason": description.reason, "message": description.message,
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        "source": { "component": "kubelet", "host": node },
        "reportingComponent": "kubelet", "reportingInstance": node,
    })
}
