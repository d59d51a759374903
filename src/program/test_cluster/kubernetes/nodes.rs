//! `--nodes`: writes what kubelets and a load balancer would. No container runs.
//!
//! Only objects that still wait are changed, so a test can set any other status itself.

use std::convert::Infallible;
use std::net::Ipv4Addr;

use http::Method;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::super::json::{field, items, text};
use super::client::{Client, Error};
use super::warnings::{GRACE, Warnings};

pub(crate) const NODES_MAX: usize = 100;

/// Nodes, pods and load balancers get addresses of 198.18.0.0/15, which is reserved for tests. Nodes have the first ones.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const ADDRESSES: usize = (1 << 17) - 2;

/// Nodes are in so many zones, in turn.
const ZONES: usize = 3;

pub(super) fn is_imitated(address: Ipv4Addr) -> bool {
    (address.to_bits().wrapping_sub(FIRST_ADDRESS.to_bits()) as usize) < ADDRESSES
}

fn address(number: usize) -> String {
    Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number as u32).to_string()
}

fn name(index: usize) -> String {
    format!("node-{}", index + 1)
}

/// Creates the nodes. They send no heartbeats, so the controller that expects those must not run.
pub(super) async fn create(client: &Client, count: usize) -> Result<(), Error> {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let version = if count > 0 { client.get("/version").await? } else { Value::Null };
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
            "capacity": resources, "allocatable": resources, "conditions": conditions(&["Ready"], true),
            "nodeInfo": info, "addresses": [{ "type": "InternalIP", "address": address(index) }],
        });
        let node = json!({ "metadata": { "name": name, "labels": labels }, "status": status });
        match client.send(Method::POST, "/api/v1/nodes", &node).await {
            // Another control plane on the same store has created it.
            Ok(()) | Err(Error::Outdated) => {}
            Err(error) => return Err(error),
        }
        // A new node gets the taint `not-ready`.
        let untainted = json!({ "spec": { "taints": null } });
        client.send(Method::PATCH, &format!("/api/v1/nodes/{name}"), &untainted).await?;
    }
    Ok(())
}

/// Does the work of so many nodes, at least one.
pub(super) async fn imitate(
    client: &Client,
    count: usize,
    has_scheduler: bool,
    warnings: &Warnings,
) -> Infallible {
    let (mut bound, mut started) = (0, 0);
    let pods = client.follow("/api/v1/pods", async |pod, waited| {
        let (path, node) = (path(&pod, "pods"), text(&pod, "/spec/nodeName"));
        let index = (0..count).find(|index| name(*index) == node);
        match index {
            Some(_) if !field(&pod, "/metadata/deletionTimestamp").is_null() => {
                let options = json!({ "gracePeriodSeconds": 0, "preconditions": version(&pod) });
                client.send(Method::DELETE, &path, &options).await
            }
            Some(index) if is_unstarted(&pod) => {
                warnings.check_references(client, &pod, waited).await?;
                started += 1;
                let own = address(NODES_MAX + started % (ADDRESSES - NODES_MAX));
                set_status(client, &pod, &path, pod_status(&pod, &address(index), &own)).await
            }
            None if node.is_empty() && is_unstarted(&pod) => {
                if has_scheduler {
                    return warnings.check_unscheduled(client, &pod, waited).await;
                }
                bound += 1;
                client
                    .send(
                        Method::POST,
                        &format!("{path}/binding"),
                        &binding(&pod, &name(bound % count)),
                    )
                    .await
            }
            _ => Ok(()),
        }
    });
    let services = client.follow("/api/v1/services", async |service, _| {
        if text(&service, "/spec/type") != "LoadBalancer"
            || items(&service, "/status/loadBalancer/ingress").next().is_some()
        {
            return Ok(());
        }
        let status = json!({ "loadBalancer": { "ingress": [{ "ip": address(0) }] } });
        set_status(client, &service, &path(&service, "services"), status).await
    });
    tokio::join!(pods, services).0
}

/// Names the problems of the pods that still wait when the command ends.
pub(super) async fn check_waiting(client: &Client, warnings: &Warnings) {
    // The command may have left the control plane unusable, and its result counts nevertheless.
    let Ok(pods) = client.cached("/api/v1/pods").await else { return };
    for pod in items(&pods, "/items").filter(|pod| is_unstarted(pod)) {
        let _ = warnings.check_references(client, pod, GRACE).await;
        if text(pod, "/spec/nodeName").is_empty() {
            let _ = warnings.check_unscheduled(client, pod, GRACE).await;
        }
    }
}

/// Where kube-scheduler is missing, this places a pod on the next node, or on the one that its DaemonSet names.
fn binding(pod: &Value, next: &str) -> Value {
    let required =
        field(pod, "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution");
    let rule = field(required, "/nodeSelectorTerms/0/matchFields/0");
    let node = if text(rule, "/operator") == "In" { text(rule, "/values/0") } else { next };
    let metadata =
        json!({ "name": field(pod, "/metadata/name"), "uid": field(pod, "/metadata/uid") });
    json!({ "metadata": metadata, "target": { "name": node } })
}

fn path(object: &Value, resource: &str) -> String {
    let [namespace, name] = ["/metadata/namespace", "/metadata/name"].map(|at| text(object, at));
    format!("/api/v1/namespaces/{namespace}/{resource}/{name}")
}

/// With it, a write fails if the object has changed since.
fn version(object: &Value) -> Value {
    json!({ "resourceVersion": field(object, "/metadata/resourceVersion") })
}

async fn set_status(
    client: &Client,
    object: &Value,
    path: &str,
    status: Value,
) -> Result<(), Error> {
    let patch = json!({ "metadata": version(object), "status": status });
    client.send(Method::PATCH, &format!("{path}/status"), &patch).await
}

fn is_unstarted(pod: &Value) -> bool {
    text(pod, "/status/phase") == "Pending"
        && items(pod, "/spec/schedulingGates")
            .chain(items(pod, "/status/containerStatuses"))
            .next()
            .is_none()
        && field(pod, "/metadata/deletionTimestamp").is_null()
}

/// A pod that would be restarted is ready. Any other has succeeded.
fn pod_status(pod: &Value, host: &str, own: &str) -> Value {
    let (runs, now) = (text(pod, "/spec/restartPolicy") == "Always", now());
    let status = |container: &Value, runs: bool| {
        let state = match runs {
            true => json!({ "running": { "startedAt": now } }),
            false => {
                json!({ "terminated": { "exitCode": 0, "reason": "Completed", "startedAt": now, "finishedAt": now } })
            }
        };
        json!({ "name": field(container, "/name"), "image": field(container, "/image"), "ready": runs, "started": runs, "state": state })
    };
    let is_sidecar = |container| text(container, "/restartPolicy") == "Always";
    let conditions = [
        conditions(&["PodScheduled", "Initialized"], true),
        conditions(&["ContainersReady", "Ready"], runs),
    ];
    json!({
        "phase": if runs { "Running" } else { "Succeeded" }, "startTime": now, "conditions": conditions.concat(),
        "observedGeneration": field(pod, "/metadata/generation"),
        "hostIP": host, "hostIPs": [{ "ip": host }], "podIP": own, "podIPs": [{ "ip": own }],
        "containerStatuses": items(pod, "/spec/containers").map(|one| status(one, runs)).collect::<Value>(),
        "initContainerStatuses": items(pod, "/spec/initContainers").map(|one| status(one, runs && is_sidecar(one))).collect::<Value>(),
    })
}

fn conditions(kinds: &[&str], hold: bool) -> Vec<Value> {
    let status = if hold { "True" } else { "False" };
    kinds
        .iter()
        .map(|kind| json!({ "type": kind, "status": status, "lastTransitionTime": now() }))
        .collect()
}

fn now() -> String {
    let now = OffsetDateTime::now_utc();
    let (hour, minute, second) = now.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", now.date())
}
