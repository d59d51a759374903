//! What the writes to all kinds of objects have in common.

use http::Method;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::program::json::{field, text};
use crate::program::kubernetes::client::{Client, Error, timestamp};

/// The path of an object of the core API that has a namespace.
pub(super) fn path(object: &Value, resource: &str) -> String {
    let [namespace, name] = ["/metadata/namespace", "/metadata/name"].map(|at| text(object, at));
    format!("/api/v1/namespaces/{namespace}/{resource}/{name}")
}

/// With it, a write fails if the object has changed since.
pub(super) fn version(object: &Value) -> Value {
    json!({ "resourceVersion": field(object, "/metadata/resourceVersion") })
}

pub(super) fn is_deleted(object: &Value) -> bool {
    !field(object, "/metadata/deletionTimestamp").is_null()
}

/// Replaces the fields that `status` has.
pub(super) async fn set_status(
    client: &Client,
    object: &Value,
    resource: &str,
    status: Value,
) -> Result<(), Error> {
    let patch = json!({ "metadata": version(object), "status": status });
    client.send(Method::PATCH, &format!("{}/status", path(object, resource)), &patch).await
}

pub(super) fn now() -> String {
    timestamp(OffsetDateTime::now_utc())
}
