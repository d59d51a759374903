//! `--nodes`: creates and deletes the volumes of claims, as a provisioner would. They store nothing.

use std::convert::Infallible;

use http::Method;
use serde_json::{Value, json};

use super::super::json::{field, text};
use super::client::{Client, Error};

const VOLUMES: &str = "/api/v1/persistentvolumes";
/// The name of the provisioner and of its driver.
const DRIVER: &str = "kvorum";

pub(super) async fn provision(client: &Client) -> Infallible {
    let claims = client.follow("/api/v1/persistentvolumeclaims", async |claim, _| {
        if !wants_new_volume(&claim) {
            return Ok(());
        }
        let policy = reclaim_policy(client, text(&claim, "/spec/storageClassName")).await?;
        client.send(Method::POST, VOLUMES, &volume(&claim, &policy)).await
    });
    let volumes = client.follow(VOLUMES, async |volume, _| {
        let must_go = text(&volume, "/spec/csi/driver") == DRIVER
            && text(&volume, "/status/phase") == "Released"
            && text(&volume, "/spec/persistentVolumeReclaimPolicy") == "Delete";
        if !must_go {
            return Ok(());
        }
        let path = format!("{VOLUMES}/{}", text(&volume, "/metadata/name"));
        client.send(Method::DELETE, &path, &Value::Null).await
    });
    tokio::join!(claims, volumes).0
}

fn wants_new_volume(claim: &Value) -> bool {
    field(claim, "/spec/volumeName").is_null()
        && field(claim, "/spec/selector").is_null()
        && field(claim, "/spec/storageClassName") != ""
}

/// That of the StorageClass, or the default if there is no such class.
async fn reclaim_policy(client: &Client, class: &str) -> Result<String, Error> {
    if !class.is_empty() {
        // The cache may lack a class that was created just before the claim.
        match client.get(&format!("/apis/storage.k8s.io/v1/storageclasses/{class}")).await {
            Err(Error::Outdated) => {}
            class => return Ok(text(&class?, "/reclaimPolicy").to_owned()),
        }
    }
    Ok("Delete".to_owned())
}

fn volume(claim: &Value, policy: &str) -> Value {
    let of = |pointer| field(claim, pointer);
    let spec = json!({
        "claimRef": { "namespace": of("/metadata/namespace"), "name": of("/metadata/name"), "uid": of("/metadata/uid") },
        "capacity": of("/spec/resources/requests"), "accessModes": of("/spec/accessModes"), "volumeMode": of("/spec/volumeMode"),
        "storageClassName": of("/spec/storageClassName"), "volumeAttributesClassName": of("/spec/volumeAttributesClassName"),
        "csi": { "driver": DRIVER, "volumeHandle": of("/metadata/uid") }, "persistentVolumeReclaimPolicy": policy,
    });
    // With this annotation, the controller manager leaves the deletion to the provisioner.
    let annotations = json!({ "pv.kubernetes.io/provisioned-by": DRIVER });
    let name = format!("{DRIVER}-{}", text(claim, "/metadata/uid"));
    json!({ "metadata": { "name": name, "annotations": annotations }, "spec": spec })
}
