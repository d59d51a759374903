//! `--nodes`: writes what a scheduler, kubelets, a volume provisioner and a load balancer would. No container runs.
//!
//! Only objects that still wait are changed, so a test can set any other status itself.

use std::convert::Infallible;
use std::net::Ipv4Addr;

use http::Method;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::super::json::{field, items, text};
use super::client::{Client, Error};

pub(crate) const NODES_MAX: usize = 100;

/// Nodes, pods and load balancers get addresses of 198.18.0.0/15, which is reserved for tests. Nodes have the first ones.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const ADDRESSES: usize = (1 << 17) - 2;

/// The names of the volumes for claims begin so.
const VOLUME: &str = "kvorum-";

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
        let (name, resources) =
            (name(index), json!({ "cpu": "64", "memory": "256Gi", "pods": "1000" }));
        let labels = json!({ "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": architecture });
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
pub(super) async fn imitate(client: &Client, count: usize) -> Infallible {
    let (mut bound, mut started) = (0, 0);
    let pods = client.follow("/api/v1/pods", async |pod| {
        let (path, node) = (path(&pod, "pods"), text(&pod, "/spec/nodeName"));
        let index = (0..count).find(|index| name(*index) == node);
        match index {
            Some(_) if !field(&pod, "/metadata/deletionTimestamp").is_null() => {
                let options = json!({ "gracePeriodSeconds": 0, "preconditions": version(&pod) });
                client.send(Method::DELETE, &path, &options).await
            }
            Some(index) if is_unstarted(&pod) => {
                started += 1;
                let own = address(NODES_MAX + started % (ADDRESSES - NODES_MAX));
                set_status(client, &pod, &path, pod_status(&pod, &address(index), &own)).await
            }
            None if node.is_empty() && is_unstarted(&pod) => {
                bound += 1;
                // A DaemonSet names the node of its pod.
                let rule = field(&pod, "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0/matchFields/0");
                let node = if text(rule, "/operator") == "In" { text(rule, "/values/0").to_owned() } else { name(bound % count) };
                let metadata = json!({ "name": field(&pod, "/metadata/name"), "uid": field(&pod, "/metadata/uid") });
                let binding = json!({ "metadata": metadata, "target": { "name": node } });
                client.send(Method::POST, &format!("{path}/binding"), &binding).await
            }
            _ => Ok(()),
        }
    });
    let claims =
        client.follow("/api/v1/persistentvolumeclaims", async |claim| match volume(&claim) {
            Some(volume) => client.send(Method::POST, "/api/v1/persistentvolumes", &volume).await,
            None => Ok(()),
        });
    let volumes = client.follow("/api/v1/persistentvolumes", async |volume| {
        let name = text(&volume, "/metadata/name");
        if !name.starts_with(VOLUME) || text(&volume, "/status/phase") != "Released" {
            return Ok(());
        }
        client
            .send(Method::DELETE, &format!("/api/v1/persistentvolumes/{name}"), &Value::Null)
            .await
    });
    let services = client.follow("/api/v1/services", async |service| {
        if text(&service, "/spec/type") != "LoadBalancer"
            || items(&service, "/status/loadBalancer/ingress").next().is_some()
        {
            return Ok(());
        }
        let status = json!({ "loadBalancer": { "ingress": [{ "ip": address(0) }] } });
        set_status(client, &service, &path(&service, "services"), status).await
    });
    tokio::join!(pods, claims, volumes, services).0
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

/// A volume for a claim, unless that asks for one that exists.
fn volume(claim: &Value) -> Option<Value> {
    let of = |pointer| field(claim, pointer);
    let wants_new = of("/spec/volumeName").is_null()
        && of("/spec/selector").is_null()
        && of("/spec/storageClassName") != "";
    wants_new.then(|| {
        let spec = json!({
            "claimRef": { "namespace": of("/metadata/namespace"), "name": of("/metadata/name"), "uid": of("/metadata/uid") },
            "capacity": of("/spec/resources/requests"), "accessModes": of("/spec/accessModes"), "volumeMode": of("/spec/volumeMode"),
            "storageClassName": of("/spec/storageClassName"), "volumeAttributesClassName": of("/spec/volumeAttributesClassName"),
            "csi": { "driver": "kvorum", "volumeHandle": of("/metadata/uid") },
        });
        json!({ "metadata": { "name": format!("{VOLUME}{}", text(claim, "/metadata/uid")) }, "spec": spec })
    })
}

fn now() -> String {
    let now = OffsetDateTime::now_utc();
    let (hour, minute, second) = now.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", now.date())
}
