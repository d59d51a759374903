//! Creates and deletes the volumes of claims, as a provisioner would. They store nothing.
//!
//! | The StorageClass of a claim | Who gives it a volume |
//! |---|---|
//! | has the provisioner `kvorum` | kvorum |
//! | has another provisioner, or none | that provisioner, or the administrator |
//! | does not exist, but volumes of the administrator name it | the administrator |
//! | does not exist, or is not named | kvorum, because charts expect the classes of their cluster |
//!
//! A claim that names a volume, has a selector, or has an empty `storageClassName` is left alone. A volume is deleted
//! with its claim, unless it or its class has the policy `Retain`.

use std::convert::Infallible;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::objects::is_deleted;
use crate::program::json::{field, items, text};
use crate::program::kubernetes::client::{Client, Error};
use crate::program::kubernetes::warnings::{GRACE, LONG_GRACE, Warnings};

const VOLUMES: &str = "/api/v1/persistentvolumes";
/// The name of the provisioner and of its driver.
const DRIVER: &str = "kvorum";
/// A class or its volumes may follow a claim in the same file, within this time.
const CLASS_DELAY: Duration = Duration::from_secs(1);
/// The provisioner of a class whose volumes an administrator creates.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

pub(super) async fn provision(client: &Client, warnings: &Warnings) -> Infallible {
    let claims = client.follow("/api/v1/persistentvolumeclaims", async |claim, waited| {
        if !wants_new_volume(&claim) {
            return Ok(());
        }
        let policy = match storage_class(client, text(&claim, "/spec/storageClassName")).await? {
            Some(class) if text(&class, "/provisioner") == DRIVER => {
                text(&class, "/reclaimPolicy").to_owned()
            }
            Some(class) => return warn_of_provisioner(warnings, &claim, &class, waited),
            None if is_for_other_volumes(client, &claim, waited).await? => {
                return warn_of_missing_volume(warnings, &claim, waited);
            }
            None => "Delete".to_owned(),
        };
        // A volume that was made for the claim is bound a moment later.
        if has_free_volume(&client.get(VOLUMES).await?, &claim) && waited < GRACE {
            return Err(Error::Postponed);
        }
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
    // Any source other than a claim or a snapshot belongs to the controller that fills such volumes.
    let source = text(claim, "/spec/dataSourceRef/apiGroup");
    field(claim, "/spec/volumeName").is_null()
        && field(claim, "/spec/selector").is_null()
        && field(claim, "/spec/storageClassName") != ""
        && ["", "snapshot.storage.k8s.io"].contains(&source)
        && !is_deleted(claim)
}

/// `None` if the name is empty, or there is no such class.
async fn storage_class(client: &Client, name: &str) -> Result<Option<Value>, Error> {
    if name.is_empty() {
        return Ok(None);
    }
    // The cache may lack a class that was created just before the claim.
    match client.get(&format!("/apis/storage.k8s.io/v1/storageclasses/{name}")).await {
        Ok(class) => Ok(Some(class)),
        Err(Error::Outdated) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The provisioner has not acted. It probably runs in a container, which cannot happen here.
fn warn_of_provisioner(
    warnings: &Warnings,
    claim: &Value,
    class: &Value,
    waited: Duration,
) -> Result<(), Error> {
    let provisioner = text(class, "/provisioner");
    if provisioner == NO_PROVISIONER {
        return Ok(());
    }
    let warning = format!(
        "the claim {}/{} waits for the provisioner {provisioner}; run that, or give the StorageClass {} the provisioner {DRIVER}",
        text(claim, "/metadata/namespace"),
        text(claim, "/metadata/name"),
        text(class, "/metadata/name")
    );
    warnings.give(class, provisioner, waited >= GRACE, &warning)
}

fn warn_of_missing_volume(
    warnings: &Warnings,
    claim: &Value,
    waited: Duration,
) -> Result<(), Error> {
    let class = text(claim, "/spec/storageClassName");
    let warning = format!(
        "no volume of the class {class} has been bound to the claim {}/{}; create one that is large enough, or a \
         StorageClass {class} with the provisioner {DRIVER}",
        text(claim, "/metadata/namespace"),
        text(claim, "/metadata/name"),
    );
    warnings.give(claim, class, waited >= LONG_GRACE, &warning)
}

/// Whether a class that does not exist is only the name of some volumes of the administrator.
async fn is_for_other_volumes(
    client: &Client,
    claim: &Value,
    waited: Duration,
) -> Result<bool, Error> {
    let class = text(claim, "/spec/storageClassName");
    if class.is_empty() {
        return Ok(false);
    }
    if waited < CLASS_DELAY {
        return Err(Error::Postponed);
    }
    let volumes = client.get(VOLUMES).await?;
    let mut of_class =
        items(&volumes, "/items").filter(|one| text(one, "/spec/storageClassName") == class);
    Ok(of_class.any(|volume| text(volume, "/spec/csi/driver") != DRIVER))
}

/// Whether a volume of another origin has the class of the claim, and is not bound to another one.
fn has_free_volume(volumes: &Value, claim: &Value) -> bool {
    items(volumes, "/items").any(|volume| {
        let owner = field(volume, "/spec/claimRef/name");
        text(volume, "/spec/csi/driver") != DRIVER
            && text(volume, "/spec/storageClassName") == text(claim, "/spec/storageClassName")
            && (owner.is_null() || owner == field(claim, "/metadata/name"))
    })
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
