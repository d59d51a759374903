//! The objects without which a real node does not start a pod.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::client::{Client, Error};
use crate::program::json::{field, items, text};

/// Nearly each pod refers to it, and a controller creates it in each namespace.
const ROOT_CA: (&str, &str) = ("ConfigMap", "kube-root-ca.crt");

/// In a volume, a source of a projected volume or a variable: the place of a reference, its kind, and its field with the name.
const PLACES: [(&str, &str, &str); 8] = [
    ("/configMap", "ConfigMap", "/name"),
    ("/configMapRef", "ConfigMap", "/name"),
    ("/valueFrom/configMapKeyRef", "ConfigMap", "/name"),
    ("/secret", "Secret", "/name"),
    ("/secret", "Secret", "/secretName"),
    ("/secretRef", "Secret", "/name"),
    ("/valueFrom/secretKeyRef", "Secret", "/name"),
    ("/persistentVolumeClaim", "PersistentVolumeClaim", "/claimName"),
];

/// Describes each object and each key that the pod needs and that does not exist.
pub(super) async fn missing(client: &Client, pod: &Value) -> Result<Vec<String>, Error> {
    let (namespace, mut missing) = (text(pod, "/metadata/namespace"), Vec::new());
    for ((kind, name), keys) in required(pod) {
        let segment = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let path = format!("/api/v1/namespaces/{namespace}/{}s/{segment}", kind.to_lowercase());
        match client.cached(&path).await {
            Ok(object) => {
                let has = |key: &str| {
                    ["/data", "/binaryData"].iter().any(|at| field(&object, at).get(key).is_some())
                };
                let absent = keys.into_iter().filter(|key| !has(key));
                missing.extend(absent.map(|key| format!("the key {key:?} of the {kind} {name:?}")));
            }
            // The API server refuses a name that no object can have.
            Err(Error::Outdated | Error::Refused(_)) => {
                missing.push(format!("the {kind} {name:?}"))
            }
            Err(error) => return Err(error),
        }
    }
    Ok(missing)
}

/// The required keys of each object, by kind and name.
fn required(pod: &Value) -> BTreeMap<(&'static str, &str), BTreeSet<&str>> {
    let of_containers = |list: &'static str| {
        let containers = items(pod, "/spec/initContainers").chain(items(pod, "/spec/containers"));
        containers.flat_map(move |container| items(container, list))
    };
    // A kubelet ignores a volume that no container uses.
    let uses = of_containers("/volumeMounts").chain(of_containers("/volumeDevices"));
    let used: BTreeSet<&str> = uses.map(|mount| text(mount, "/name")).collect();
    let volumes = items(pod, "/spec/volumes").filter(|volume| used.contains(text(volume, "/name")));
    let sources = volumes.flat_map(|volume| items(volume, "/projected/sources").chain([volume]));
    let mut required: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for source in sources.chain(of_containers("/env")).chain(of_containers("/envFrom")) {
        for (place, kind, name) in PLACES {
            let reference = field(source, place);
            let name = text(reference, name);
            if !name.is_empty() && field(reference, "/optional") != true {
                let keys = items(reference, "/items").chain([reference]);
                let keys = keys.filter_map(|item| field(item, "/key").as_str());
                required.entry((kind, name)).or_default().extend(keys);
            }
        }
    }
    required.remove(&ROOT_CA);
    required
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn optional_references_and_unused_volumes_are_not_required() {
        let pod = json!({ "spec": {
            "imagePullSecrets": [{ "name": "registry" }],
            "initContainers": [{ "envFrom": [{ "configMapRef": { "name": "a" } }, { "secretRef": { "name": "x", "optional": true } }] }],
            "containers": [{
                "env": [{ "value": "plain" }, { "valueFrom": { "secretKeyRef": { "name": "b", "key": "one" } } }],
                "volumeMounts": [{ "name": "tls" }, { "name": "all" }],
            }],
            "volumes": [
                { "name": "tls", "secret": { "secretName": "b", "items": [{ "key": "two" }] } },
                { "name": "all", "projected": { "sources": [{ "secret": { "name": "c" } }, { "configMap": { "name": ROOT_CA.1 } }] } },
                { "name": "unused", "configMap": { "name": "y" } },
            ],
        } });
        let expected = [
            (("ConfigMap", "a"), [].into()),
            (("Secret", "b"), ["one", "two"].into()),
            (("Secret", "c"), [].into()),
        ];
        assert_eq!(required(&pod), expected.into());
    }
}
