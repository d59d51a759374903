//! The conditions of a pod. Those that other controllers have added stay, before the kubelet's.

use serde_json::{Value, json};

use crate::program::json::{field, items, text};

/// The reason of the condition `Ready` while only a readiness gate is missing.
const GATES_NOT_READY: &str = "ReadinessGatesNotReady";
/// The same while its node is unreachable.
const NODE_NOT_READY: &str = "NodeNotReady";

#[derive(Clone, Default)]
pub(super) struct Condition {
    holds: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    pub(super) fn of(holds: bool) -> Condition {
        Condition { holds, ..Condition::default() }
    }

    pub(super) fn because(holds: bool, reason: &'static str) -> Condition {
        Condition { holds, reason, message: String::new() }
    }

    /// It holds unless there are such containers. `state` is a kubelet's word for them.
    pub(super) fn unless_any(names: &[&str], state: &str, reason: &'static str) -> Condition {
        if names.is_empty() {
            return Condition::of(true);
        }
        let message = format!("containers with {state} status: [{}]", names.join(" "));
        Condition { holds: false, reason, message }
    }

    /// The condition `Ready` of a pod whose condition `ContainersReady` is this one.
    pub(super) fn with_gates_of(&self, pod: &Value) -> Condition {
        let closed = closed_gates(pod);
        if !self.holds || closed.is_empty() {
            return self.clone();
        }
        Condition { holds: false, reason: GATES_NOT_READY, message: closed.join(", ") }
    }

    fn to_json(&self, kind: &str, pod: &Value, now: &str) -> Value {
        let (old, status) = (find(pod, kind), if self.holds { "True" } else { "False" });
        let since =
            if text(old, "/status") == status { text(old, "/lastTransitionTime") } else { now };
        json!({
            "type": kind, "status": status, "reason": self.reason, "message": self.message,
            "lastTransitionTime": since, "observedGeneration": field(pod, "/metadata/generation"),
        })
    }
}

/// All conditions of a pod, of which these are new.
pub(super) fn replaced(pod: &Value, new: &[(&str, Condition)], now: &str) -> Value {
    let is_kept = |old: &&Value| new.iter().all(|(kind, _)| text(old, "/type") != *kind);
    let kept = items(pod, "/status/conditions").filter(is_kept).cloned();
    kept.chain(new.iter().map(|(kind, condition)| condition.to_json(kind, pod, now))).collect()
}

/// The status of a pod whose kubelet no longer reports. `None` if it is not ready anyway.
pub(super) fn on_unreachable_node(pod: &Value, now: &str) -> Option<Value> {
    if text(find(pod, "Ready"), "/status") != "True" {
        return None;
    }
    let unready = Condition::because(false, NODE_NOT_READY).to_json("Ready", pod, now);
    let all = items(pod, "/status/conditions");
    let all = all.map(|old| if text(old, "/type") == "Ready" { &unready } else { old });
    Some(json!({ "conditions": all.cloned().collect::<Value>() }))
}

/// Whether the condition `Ready` of a pod on a node that works no longer fits its readiness gates or that node.
pub(super) fn is_readiness_outdated(pod: &Value) -> bool {
    let ready = find(pod, "Ready");
    match (text(ready, "/status"), text(ready, "/reason")) {
        ("True", _) => !closed_gates(pod).is_empty(),
        (_, GATES_NOT_READY) => closed_gates(pod).is_empty(),
        (_, reason) => reason == NODE_NOT_READY,
    }
}

/// It is null if the pod lacks it.
pub(super) fn find<'a>(pod: &'a Value, kind: &str) -> &'a Value {
    items(pod, "/status/conditions").find(|one| text(one, "/type") == kind).unwrap_or(&Value::Null)
}

/// A kubelet's message for each readiness gate whose condition is not true.
fn closed_gates(pod: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    for gate in items(pod, "/spec/readinessGates").map(|gate| text(gate, "/conditionType")) {
        match field(find(pod, gate), "/status").as_str() {
            Some("True") => {}
            Some(status) => messages.push(format!(
                "the status of pod readiness gate {gate:?} is not \"True\", but {status}"
            )),
            None => messages.push(format!(
                "corresponding condition of pod readiness gate {gate:?} does not exist."
            )),
        }
    }
    messages
}
