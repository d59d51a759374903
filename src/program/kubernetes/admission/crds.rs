//! Waits until the API server uses the current CRDs. It needs up to a second to read a large one.
//!
//! Discovery shows that it has seen a deletion. Nothing shows which schema it uses, but it reads the changes of CRDs in
//! their order. So kvorum adds a last CRD, the probe, waits for its status, and deletes it. The probe serves no
//! version, and so never appears in discovery.

use std::collections::BTreeSet;

use http::Method;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::super::client::{Client, Error};
use super::super::discovery::{self, CRDS};
use super::repeat::{remove, repeat};
use crate::program::json::items;

pub(super) async fn wait_until_gone(
    names: &BTreeSet<String>,
    deadline: Instant,
    client: &Client,
) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }
    let are_gone = async || match discovery::resources(client).await?.intersection(names).next() {
        Some(name) => Err(Error::Unavailable(format!("it still offers {name}"))),
        None => Ok(()),
    };
    repeat(deadline, are_gone).await
}

pub(super) async fn wait_for_schemas(deadline: Instant, client: &Client) -> Result<(), String> {
    let id = getrandom::u64().map_err(|error| error.to_string())?;
    let group = format!("kvorum-{id:x}.invalid");
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    let probe = json!({
        "metadata": { "name": format!("probes.{group}") },
        "spec": {
            "group": group, "scope": "Cluster", "names": { "plural": "probes", "kind": "Probe" },
            "versions": [{ "name": "v1", "served": false, "storage": true, "schema": schema }],
        },
    });
    let path = format!("{CRDS}/probes.{group}");
    let has_status = async || match items(&client.get(&path).await?, "/status/conditions").next() {
        Some(_) => Ok(()),
        None => Err(Error::Unavailable("a new CRD gets no status".to_owned())),
    };
    let created = timeout_at(deadline, client.send(Method::POST, CRDS, &probe)).await;
    // A policy or a webhook of the user can refuse the probe. Then there is only the wait for the cache.
    let seen =
        if matches!(created, Ok(Ok(()))) { repeat(deadline, has_status).await } else { Ok(()) };
    remove(&path, client).await.and(seen)
}
