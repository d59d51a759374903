//! Names the pods whose specifications show that they will not do what their program expects.

use serde_json::Value;

use super::{image_config, refusal};
use crate::program::json::{items, text};
use crate::program::kubernetes::warnings::Warnings;

/// The program that has created such a pod probably waits until it runs.
pub(super) fn if_server(warnings: &Warnings, pod: &Value, succeeded: &[&Value]) {
    if items(pod, "/metadata/ownerReferences").any(|owner| text(owner, "/kind") == "Job") {
        return;
    }
    let signs = ["ports", "readinessProbe", "livenessProbe", "startupProbe"];
    for container in succeeded.iter().filter(|one| signs.iter().any(|at| one.get(at).is_some())) {
        let image = text(container, "/image");
        let warning = format!(
            "the pod {}/{} has a port or a probe, but succeeds at once, because its restartPolicy is {}; to keep it \
             running, first run `kubectl -n {} create configmap {} --from-literal=run={image}`",
            text(pod, "/metadata/namespace"),
            text(pod, "/metadata/name"),
            text(pod, "/spec/restartPolicy"),
            image_config::SHARED_NAMESPACE,
            image_config::NAME,
        );
        warnings.give_now(pod, image, &warning);
    }
}

pub(super) fn if_never_ready(warnings: &Warnings, pod: &Value) {
    for container in items(pod, "/spec/containers") {
        let Some(port) = refusal::unknown_probe_port(container) else { continue };
        let warning = format!(
            "the container {} of the pod {}/{} never becomes ready, because its probe uses the port {port:?}; \
             give one of its ports this name",
            text(container, "/name"),
            text(pod, "/metadata/namespace"),
            text(pod, "/metadata/name"),
        );
        warnings.give_now(pod, port, &warning);
    }
}

/// Returns whether it is refused.
pub(super) fn if_refused(warnings: &Warnings, pod: &Value) -> bool {
    let Some((container, refusal)) = refusal::first_of(pod) else { return false };
    let warning = format!(
        "no node starts the container {container} of the pod {}/{}: {} ({}); correct its specification",
        text(pod, "/metadata/namespace"),
        text(pod, "/metadata/name"),
        refusal.message,
        refusal.reason
    );
    warnings.give_now(pod, &refusal.message, &warning);
    true
}
