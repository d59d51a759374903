//! Prepares the output of `kubectl get -o yaml` for another cluster.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::program::json::{field, items, text};

/// The fields that another API server has set, which the output of `kubectl get` has.
const SERVER_FIELDS: [&str; 5] =
    ["uid", "resourceVersion", "managedFields", "creationTimestamp", "generation"];

/// Whether a built-in controller creates such an object for an owner with one of these UIDs. The two would conflict.
pub(super) fn is_recreated(object: &Value, uids: &BTreeSet<String>) -> bool {
    items(object, "/metadata/ownerReferences").any(|owner| {
        ["apps/v1", "batch/v1"].contains(&text(owner, "/apiVersion"))
            && uids.contains(text(owner, "/uid"))
    })
}

/// Removes what belongs to the cluster that an object was read from.
pub(super) fn as_new(mut object: Value) -> Value {
    let is_exported = !text(&object, "/metadata/uid").is_empty();
    let is = |version, kind| {
        is_exported && text(&object, "/apiVersion") == version && text(&object, "/kind") == kind
    };
    let has_address = is("v1", "Service") && text(&object, "/spec/clusterIP") != "None";
    let selects_uid = is("batch/v1", "Job") && field(&object, "/spec/manualSelector") != true;
    let mut remove = |pointer, names: &[&str]| {
        if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
            // A generator writes null, which belongs to no cluster.
            fields.retain(|name, value| value.is_null() || !names.contains(&name.as_str()));
        }
    };
    remove("/metadata", &SERVER_FIELDS);
    if is_exported {
        // The owners get new UIDs, so the garbage collector would delete it.
        remove("/metadata", &["ownerReferences"]);
    }
    if selects_uid {
        remove("/spec", &["selector"]);
        remove(
            "/spec/template/metadata/labels",
            &["controller-uid", "batch.kubernetes.io/controller-uid"],
        );
    }
    if has_address {
        remove("/spec", &["clusterIP", "clusterIPs"]);
    }
    object
}
