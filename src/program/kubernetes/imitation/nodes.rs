//! Creates the nodes, and follows their conditions, which only a test changes.

use std::cell::Cell;

use http::Method;
use serde_json::{Value, json};

use super::objects::now;
use super::{addresses, features};
use crate::program::json::{field, items, text};
use crate::program::kubernetes::client::{Client, Error};

/// Nodes are in this many zones, in turn.
const ZONES: usize = 3;

/// The condition `Ready` of a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Readiness {
    Ready,
    /// `False`: its kubelet starts no pod, but looks after the others.
    NotReady,
    /// `Unknown`: its kubelet does nothing.
    Unreachable,
}

/// The readiness of each node, by its index.
pub(super) struct Nodes(Vec<Cell<Readiness>>);

impl Nodes {
    pub(super) fn new(count: usize) -> Nodes {
        Nodes(vec![Cell::new(Readiness::Ready); count])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes the condition of a node, and returns it if the node is imitated.
    pub(super) fn note(&self, node: &Value) -> Option<Readiness> {
        let (_, own) = self.entry(text(node, "/metadata/name"))?;
        own.set(readiness(node));
        Some(own.get())
    }

    /// The index and the condition of the node with this name, if it is imitated.
    pub(super) fn find(&self, node: &str) -> Option<(usize, Readiness)> {
        self.entry(node).map(|(index, readiness)| (index, readiness.get()))
    }

    /// The name of a ready node. The next number gives the next one.
    pub(super) fn ready_one(&self, number: usize) -> Option<String> {
        let all = self.0.iter().enumerate();
        let ready: Vec<_> = all.filter(|(_, own)| own.get() == Readiness::Ready).collect();
        let (index, _) = ready.get(number.checked_rem(ready.len())?)?;
        Some(name(*index))
    }

    fn entry(&self, node: &str) -> Option<(usize, &Cell<Readiness>)> {
        self.0.iter().enumerate().find(|(index, _)| name(*index) == node)
    }
}

fn readiness(node: &Value) -> Readiness {
    let ready = items(node, "/status/conditions").find(|one| text(one, "/type") == "Ready");
    match ready.map(|ready| text(ready, "/status")) {
        Some("True") => Readiness::Ready,
        Some("False") => Readiness::NotReady,
        _ => Readiness::Unreachable,
    }
}

fn name(index: usize) -> String {
    format!("node-{}", index + 1)
}

/// Creates the nodes. They send no heartbeats.
pub(in super::super) async fn create(client: &Client, count: usize) -> Result<(), Error> {
    if count == 0 {
        return Ok(());
    }
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let version = client.get("/version").await?;
    // An older API server ignores the field with this list.
    let features = features::declared(client, &version).await;
    let info = json!({ "kubeletVersion": field(&version, "/gitVersion"), "operatingSystem": "linux", "architecture": architecture });
    for index in 0..count {
        let (name, zone) = (name(index), format!("zone-{}", index % ZONES + 1));
        let resources = json!({ "cpu": "1000", "memory": "8Ti", "ephemeral-storage": "100Ti", "pods": "10000" });
        let labels = json!({
            "kubernetes.io/hostname": name, "node.kubernetes.io/instance-type": "kvorum",
            "kubernetes.io/os": "linux", "kubernetes.io/arch": architecture,
            "beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": architecture,
            "topology.kubernetes.io/region": "region-1", "topology.kubernetes.io/zone": zone,
        });
        let status = json!({
            "capacity": resources, "allocatable": resources, "conditions": healthy_conditions(),
            "declaredFeatures": features,
            "nodeInfo": info, "addresses": [{ "type": "InternalIP", "address": addresses::of_node(index) }],
        });
        let node = json!({ "metadata": { "name": name, "labels": labels }, "status": status });
        match client.send(Method::POST, "/api/v1/nodes", &node).await {
            // Another control plane on the same store has created it.
            Ok(()) | Err(Error::Outdated) => {}
            Err(error) => return Err(error),
        }
        // A new node gets the taint `not-ready`, and the controller that removes it has not started yet.
        let untainted = json!({ "spec": { "taints": null } });
        client.send(Method::PATCH, &format!("/api/v1/nodes/{name}"), &untainted).await?;
    }
    Ok(())
}

fn healthy_conditions() -> Value {
    json!([{ "type": "Ready", "status": "True", "lastHeartbeatTime": now(), "lastTransitionTime": now() }])
}
