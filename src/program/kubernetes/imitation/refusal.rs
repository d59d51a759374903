//! The containers that every kubelet refuses by their specification alone.

use serde_json::Value;

use super::image;
use crate::program::json::{field, items, text};

/// No runtime can create a container with less memory.
const MEMORY_BYTES_MIN: f64 = 1_000_000.0;
/// The longest host name that Linux allows.
const HOST_NAME_BYTES_MAX: usize = 64;

pub(super) const OTHER_SYSTEM: &str = "PodOSNotSupported";
pub(super) const NO_SANDBOX: &str = "ContainerCreating";
pub(super) const INVALID_IMAGE: &str = "InvalidImageName";
const INVALID_CONFIG: &str = "CreateContainerConfigError";
const NOT_CREATED: &str = "CreateContainerError";

/// Why a container keeps waiting.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Refusal {
    /// The word that a kubelet reports, and that programs compare.
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// The first container that no kubelet would start, with the reason.
pub(super) fn first_of(pod: &Value) -> Option<(&str, Refusal)> {
    let mut all = items(pod, "/spec/initContainers").chain(items(pod, "/spec/containers"));
    all.find_map(|spec| Some((text(spec, "/name"), of(pod, spec)?)))
}

pub(super) fn of(pod: &Value, container: &Value) -> Option<Refusal> {
    let rules = [
        needs_other_system,
        has_long_host_name,
        has_invalid_image,
        must_not_be_root,
        has_no_memory,
        has_unknown_variable_in_sub_path,
    ];
    rules.iter().find_map(|rule| rule(pod, container))
}

fn needs_other_system(pod: &Value, _: &Value) -> Option<Refusal> {
    let system = field(pod, "/spec/os/name").as_str().filter(|system| *system != "linux")?;
    let message = format!("the pod needs the system {system:?}, and the node has Linux");
    Some(Refusal { reason: OTHER_SYSTEM, message })
}

fn has_long_host_name(pod: &Value, _: &Value) -> Option<Refusal> {
    let subdomain = field(pod, "/spec/subdomain").as_str()?;
    if field(pod, "/spec/setHostnameAsFQDN") != true {
        return None;
    }
    let host = field(pod, "/spec/hostname").as_str().unwrap_or(text(pod, "/metadata/name"));
    let name = format!("{host}.{subdomain}.{}.svc.cluster.local", text(pod, "/metadata/namespace"));
    if name.len() <= HOST_NAME_BYTES_MAX {
        return None;
    }
    let message = format!("the host name {name:?} has more than {HOST_NAME_BYTES_MAX} characters");
    Some(Refusal { reason: NO_SANDBOX, message })
}

fn has_invalid_image(_: &Value, container: &Value) -> Option<Refusal> {
    let image = text(container, "/image");
    if image::is_valid(image) {
        return None;
    }
    Some(Refusal {
        reason: INVALID_IMAGE,
        message: format!("{image:?} is no valid name of an image"),
    })
}

fn must_not_be_root(pod: &Value, container: &Value) -> Option<Refusal> {
    if security(pod, container, "runAsNonRoot") != true
        || security(pod, container, "runAsUser") != 0
    {
        return None;
    }
    let message = "runAsUser is 0, although runAsNonRoot is true".to_owned();
    Some(Refusal { reason: INVALID_CONFIG, message })
}

/// A setting of a container, or else of its pod.
fn security<'a>(pod: &'a Value, container: &'a Value, name: &str) -> &'a Value {
    match field(container, &format!("/securityContext/{name}")) {
        Value::Null => field(pod, &format!("/spec/securityContext/{name}")),
        own => own,
    }
}

/// The usual cause is `512m`, which is half a byte, or a number without a unit.
fn has_no_memory(pod: &Value, container: &Value) -> Option<Refusal> {
    let own = field(container, "/resources/limits/memory").as_str();
    let limit = own.unwrap_or(text(pod, "/spec/resources/limits/memory"));
    let (number, unit) = limit.split_at(limit.trim_end_matches(char::is_alphabetic).len());
    let unit_bytes = match unit {
        "m" => 0.001,
        "" => 1.0,
        "k" => 1000.0,
        "Ki" => 1024.0,
        _ => return None,
    };
    let bytes = number.parse::<f64>().ok()? * unit_bytes;
    // A limit of 0 is no limit.
    if bytes <= 0.0 || bytes >= MEMORY_BYTES_MIN {
        return None;
    }
    let message =
        format!("the memory limit {limit} is less than a megabyte, which is written as 1Mi");
    Some(Refusal { reason: NOT_CREATED, message })
}

fn has_unknown_variable_in_sub_path(_: &Value, container: &Value) -> Option<Refusal> {
    // The variable may be in the ConfigMap or the Secret.
    if items(container, "/envFrom").next().is_some() {
        return None;
    }
    let expressions = items(container, "/volumeMounts").map(|mount| text(mount, "/subPathExpr"));
    // Two dollar signs are one that begins no variable.
    let parts = expressions.flat_map(|expression| expression.split("$$"));
    let mut names = parts
        .flat_map(|part| part.split("$(").skip(1))
        .filter_map(|rest| Some(rest.split_once(')')?.0));
    let is_defined = |name: &str| items(container, "/env").any(|one| text(one, "/name") == name);
    // A kubelet defines variables for the addresses of Services.
    let is_of_service = |name: &str| name.contains("_SERVICE_") || name.contains("_PORT");
    let name = names.find(|name| !is_defined(name) && !is_of_service(name))?;
    let message =
        format!("subPathExpr uses the variable {name}, which the container does not have");
    Some(Refusal { reason: INVALID_CONFIG, message })
}

/// The name of a port that a probe uses and the container lacks. Such a container runs, but is never ready.
pub(super) fn unknown_probe_port(container: &Value) -> Option<&str> {
    let uses = [
        "/readinessProbe/httpGet/port",
        "/readinessProbe/tcpSocket/port",
        "/startupProbe/httpGet/port",
        "/startupProbe/tcpSocket/port",
    ];
    let mut names = uses.into_iter().filter_map(|at| field(container, at).as_str());
    names.find(|name| items(container, "/ports").all(|port| text(port, "/name") != *name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_container_is_refused_only_for_what_no_node_accepts() {
        let root = json!({ "securityContext": { "runAsNonRoot": true, "runAsUser": 0 } });
        let named =
            |host: &str| json!({ "setHostnameAsFQDN": true, "subdomain": "db", "hostname": host });
        let memory = |limit: &str| json!({ "resources": { "limits": { "memory": limit } } });
        let mount = |path: &str| json!({ "env": [{ "name": "POD" }], "volumeMounts": [{ "subPathExpr": path }] });
        for (spec, mut container, reason) in [
            (json!({}), mount("$(POD)/$$(TEXT)"), None),
            (json!({}), mount("$(POD)/$(NODE)"), Some("CreateContainerConfigError")),
            (memory("128m"), json!({}), Some("CreateContainerError")),
            (json!({ "os": { "name": "linux" } }), json!({}), None),
            (json!({ "os": { "name": "windows" } }), json!({}), Some("PodOSNotSupported")),
            (named("short"), json!({}), None),
            (named(&"long".repeat(12)), json!({}), Some("ContainerCreating")),
            (root.clone(), json!({}), Some("CreateContainerConfigError")),
            (root, json!({ "securityContext": { "runAsUser": 1000 } }), None),
            (json!({ "securityContext": { "runAsNonRoot": true } }), json!({}), None),
            (json!({}), memory("512m"), Some("CreateContainerError")),
            (json!({}), memory("512"), Some("CreateContainerError")),
            (json!({}), memory("512Ki"), Some("CreateContainerError")),
            (json!({}), memory("524288Ki"), None),
            (json!({}), memory("512M"), None),
            (json!({}), memory("129e6"), None),
            (json!({}), memory("1288490188800m"), None),
            (json!({}), memory("0"), None),
        ] {
            container["image"] = "web".into();
            let pod = json!({ "metadata": { "namespace": "shop" }, "spec": spec });
            let found = super::of(&pod, &container).map(|refusal| refusal.reason);
            assert_eq!(found, reason, "{pod} {container}");
        }
    }
}
