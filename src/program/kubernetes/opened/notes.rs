//! Warns of the objects in a snapshot that this API server cannot show, or can show wrongly.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::super::client::{Client, POLL_INTERVAL};
use super::super::discovery;
use super::super::user_flags::values_of;
use super::command::minor_version;
use super::inventory::Inventory;
use crate::program::json::{items, text};
use crate::program::terminal::warn;

/// The time for the API server to offer the CRDs of the file.
const DISCOVERY_MAX: Duration = Duration::from_secs(30);
const OWN_PODS: &str =
    "/api/v1/namespaces/kube-system/pods?labelSelector=component%3Dkube-apiserver";
/// The first page of nodes suffices to find their version.
const NODES: &str = "/api/v1/nodes?limit=100";

/// Call it before the start, which fails if the API server needs one of these objects.
pub(in super::super) fn warn_of_encryption(inventory: &Inventory, user_flags: &[String]) {
    if inventory.encrypted.is_empty()
        || !values_of(user_flags, "encryption-provider-config").is_empty()
    {
        return;
    }
    let counts =
        inventory.encrypted.iter().map(|(resource, count)| format!("{resource} ({count})"));
    warn(&format!(
        "these objects are encrypted, so requests for them fail: {}. To read them, add \
         --api-server-flags=--encryption-provider-config=FILE, with that file of the cluster's API server",
        Vec::from_iter(counts).join(", ")
    ));
}

/// Waits until clients can find the custom resources, and then warns.
pub(in super::super) async fn warn_of_the_rest(inventory: &Inventory, client: &Client) {
    let began = Instant::now();
    while !discovery::resources(client).await.is_ok_and(|all| all.is_superset(&inventory.crds))
        && began.elapsed() < DISCOVERY_MAX
    {
        sleep(POLL_INTERVAL).await;
    }
    if !inventory.converted_crds.is_empty() {
        warn(&format!(
            "kvorum calls no conversion webhook, so name these resources with their stored version: {}",
            inventory.converted_crds.join(", ")
        ));
    }
    let Some(own) = minor_version(client).await else { return };
    let harm = "so it can omit resources and fields, or add defaults";
    if let Some(other) = version_of_cluster(client).await {
        if other != own {
            warn(&format!(
                "the cluster ran Kubernetes 1.{other}, and this API server is 1.{own}, {harm}; add --kubernetes-version 1.{other}"
            ));
        }
    } else if let Some(difference) = other_apis(inventory, client).await {
        warn(&format!(
            "{difference}. The cluster probably ran another version than Kubernetes 1.{own}, {harm}; give its version to \
             --kubernetes-version, and its feature gates to --api-server-flags"
        ));
    }
}

/// The minor version in the images of the cluster's API servers, or else that of its newest kubelet.
async fn version_of_cluster(client: &Client) -> Option<u32> {
    let minor = |version: &str| version.strip_prefix("v1.")?.split('.').next()?.parse().ok();
    let pods = client.get(OWN_PODS).await.unwrap_or_default();
    let images = items(&pods, "/items").map(|pod| text(pod, "/spec/containers/0/image"));
    let of_images = images.flat_map(|image| image.split(':')).filter_map(minor).max();
    let nodes = client.get(NODES).await.unwrap_or_default();
    let kubelets =
        items(&nodes, "/items").map(|node| text(node, "/status/nodeInfo/kubeletVersion"));
    of_images.or(kubelets.filter_map(minor).max())
}

/// Names an API that only one of the two API servers has.
async fn other_apis(inventory: &Inventory, client: &Client) -> Option<String> {
    for api in &inventory.built_in_apis {
        if client.check(&format!("/apis/{api}")).await.is_err() {
            return Some(format!("the cluster had the API {api}, which this API server lacks"));
        }
    }
    let services = client.get(discovery::BUILT_IN_API_SERVICES).await.ok()?;
    let own: BTreeSet<String> = items(&services, "/items")
        .filter(|one| !text(one, "/spec/group").is_empty())
        .map(|one| format!("{}/{}", text(one, "/spec/group"), text(one, "/spec/version")))
        .collect();
    let new = own.difference(&inventory.built_in_apis).next()?;
    Some(format!("this API server has the API {new}, which the cluster lacked"))
}
