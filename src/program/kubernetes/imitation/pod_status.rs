//! The status that a kubelet would write for a pod. This module has no clock.
//!
//! Each function returns the fields to replace. It keeps the conditions that others have added.

use serde_json::{Value, json};

use super::refusal::{self, Refusal};
use crate::program::json::{field, items, text};

/// The IDs of imitated containers begin with this. A status without it was written by a test.
const RUNTIME: &str = "kvorum://";
/// The exit code of a process that SIGTERM has ended.
const EXIT_TERMINATED: u8 = 143;
/// The reason of the condition `Ready` while only a readiness gate is missing.
const GATES_NOT_READY: &str = "ReadinessGatesNotReady";
/// The same while its node is unreachable.
const NODE_NOT_READY: &str = "NodeNotReady";

/// What the containers of a pod do, unless they are refused.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Activity {
    Run,
    Succeed,
    /// SIGTERM has ended them before they were done.
    Fail,
}

#[derive(Debug, PartialEq)]
enum State {
    Waiting(Refusal),
    Running,
    Exited(u8),
}

/// One container, with the status that it had until now. That is null before its first one.
struct Container<'a> {
    spec: &'a Value,
    old: &'a Value,
    state: State,
}

/// The fields that a pod gets once.
pub(super) fn placement(pod: &Value, host: &str, own: &str, now: &str) -> Value {
    let own = if field(pod, "/spec/hostNetwork") == true { host } else { own };
    json!({
        "startTime": now, "hostIP": host, "hostIPs": [{ "ip": host }], "podIP": own, "podIPs": [{ "ip": own }],
    })
}

/// The phase, the conditions and the containers.
pub(super) fn status(pod: &Value, activity: Activity, now: &str) -> Value {
    let init = init_containers(pod, activity);
    let is_initialized = !init.iter().any(Container::is_waiting);
    let main = main_containers(pod, activity, is_initialized);
    let phase = phase(pod, activity, &main);
    let sidecars = init.iter().filter(|container| is_sidecar(container.spec));
    let are_ready = main.iter().chain(sidecars).all(Container::is_ready);

    let mut conditions = Conditions::of(pod, now);
    let has_ended = matches!(phase, "Succeeded" | "Failed");
    let not_ready = match phase {
        "Succeeded" => "PodCompleted",
        "Failed" => "PodFailed",
        _ => "ContainersNotReady",
    };
    conditions.set("PodReadyToStartContainers", !has_ended, "");
    conditions.set("Initialized", is_initialized, "ContainersNotInitialized");
    if are_ready {
        conditions.set("Ready", are_gates_open(pod), GATES_NOT_READY);
    } else {
        conditions.set("Ready", false, not_ready);
    }
    conditions.set("ContainersReady", are_ready, not_ready);
    conditions.set("PodScheduled", true, "");
    json!({
        "phase": phase,
        "observedGeneration": field(pod, "/metadata/generation"),
        "resources": field(pod, "/spec/resources"),
        "allocatedResources": field(pod, "/spec/resources/requests"),
        "conditions": conditions.all,
        "initContainerStatuses": init.iter().map(|one| one.status(pod, true, now)).collect::<Value>(),
        "containerStatuses": main.iter().map(|one| one.status(pod, false, now)).collect::<Value>(),
    })
}

/// The first container that no kubelet would start, with the reason.
pub(super) fn first_refusal(pod: &Value) -> Option<(&str, Refusal)> {
    let mut all = items(pod, "/spec/initContainers").chain(items(pod, "/spec/containers"));
    all.find_map(|spec| Some((text(spec, "/name"), refusal::of(pod, spec)?)))
}

/// The conditions of a pod whose kubelet no longer reports. `None` if it is not ready anyway.
pub(super) fn on_unreachable_node(pod: &Value, now: &str) -> Option<Value> {
    if text(condition(pod, "Ready"), "/status") != "True" {
        return None;
    }
    let mut conditions = Conditions::of(pod, now);
    conditions.set("Ready", false, NODE_NOT_READY);
    Some(json!({ "conditions": conditions.all }))
}

/// Whether the states of all containers are those that [`status`] has written.
pub(super) fn is_own(pod: &Value) -> bool {
    if items(pod, "/status/containerStatuses").next().is_none() {
        return false;
    }
    // Beside a refused container, the others can have succeeded.
    let may_have_succeeded = text(pod, "/status/phase") == "Pending";
    items(pod, "/status/initContainerStatuses").all(|status| is_own_state(status, true))
        && items(pod, "/status/containerStatuses")
            .all(|status| is_own_state(status, may_have_succeeded))
}

fn is_own_state(status: &Value, may_have_succeeded: bool) -> bool {
    if !text(status, "/containerID").starts_with(RUNTIME) {
        return false;
    }
    if !field(status, "/state/running").is_null() {
        return field(status, "/ready") == true;
    }
    if !field(status, "/state/terminated").is_null() {
        return may_have_succeeded && field(status, "/state/terminated/exitCode") == 0;
    }
    refusal::REASONS.contains(&text(status, "/state/waiting/reason"))
}

/// Whether the status of a pod on a node that works no longer fits its images, its resources or its readiness gates.
pub(super) fn is_outdated(pod: &Value) -> bool {
    if has_other_spec(pod) {
        return true;
    }
    let ready = condition(pod, "Ready");
    match (text(ready, "/status"), text(ready, "/reason")) {
        ("True", _) => !are_gates_open(pod),
        (_, GATES_NOT_READY) => are_gates_open(pod),
        (_, reason) => reason == NODE_NOT_READY,
    }
}

/// Compares the resources of a pod or a container with those in its status.
fn is_resized(spec: &Value, status: &Value) -> bool {
    // An API server without resizing drops the resources of the status.
    let resources = field(status, "/resources");
    !resources.is_null() && resources != field(spec, "/resources")
}

fn has_other_spec(pod: &Value) -> bool {
    if is_resized(field(pod, "/spec"), field(pod, "/status")) {
        return true;
    }
    let lists = [
        ("/spec/containers", "/status/containerStatuses"),
        ("/spec/initContainers", "/status/initContainerStatuses"),
    ];
    lists.into_iter().any(|(specs, statuses)| {
        items(pod, specs).any(|spec| {
            let old = status_of(pod, statuses, spec);
            !old.is_null()
                && (field(old, "/image") != field(spec, "/image") || is_resized(spec, old))
        })
    })
}

/// They run one after the other, so a refused one stops the later ones.
fn init_containers(pod: &Value, activity: Activity) -> Vec<Container<'_>> {
    let mut containers: Vec<Container<'_>> = Vec::new();
    for spec in items(pod, "/spec/initContainers") {
        let old = status_of(pod, "/status/initContainerStatuses", spec);
        let state = if has_exited(old) {
            State::Exited(0)
        } else if containers.iter().any(Container::is_waiting) {
            initializing()
        } else if let Some(refusal) = refusal::of(pod, spec) {
            State::Waiting(refusal)
        } else if is_sidecar(spec) && (activity == Activity::Run || is_held_up(pod, activity)) {
            State::Running
        } else {
            State::Exited(0)
        };
        containers.push(Container { spec, old, state });
    }
    containers
}

fn main_containers(pod: &Value, activity: Activity, is_initialized: bool) -> Vec<Container<'_>> {
    let mut containers = Vec::new();
    for spec in items(pod, "/spec/containers") {
        let old = status_of(pod, "/status/containerStatuses", spec);
        let state = match (refusal::of(pod, spec), activity) {
            _ if has_exited(old) && text(pod, "/spec/restartPolicy") != "Always" => {
                State::Exited(0)
            }
            _ if !is_initialized => initializing(),
            (Some(refusal), _) => State::Waiting(refusal),
            (None, Activity::Run) => State::Running,
            (None, Activity::Succeed) => State::Exited(0),
            (None, Activity::Fail) => State::Exited(EXIT_TERMINATED),
        };
        containers.push(Container { spec, old, state });
    }
    containers
}

/// Whether a refused container keeps a pod that would succeed from ending.
fn is_held_up(pod: &Value, activity: Activity) -> bool {
    activity == Activity::Succeed && first_refusal(pod).is_some()
}

fn phase(pod: &Value, activity: Activity, main: &[Container<'_>]) -> &'static str {
    if activity == Activity::Fail {
        return "Failed";
    }
    if main.iter().any(Container::is_waiting) {
        // A pod that has run does not go back.
        return if text(pod, "/status/phase") == "Running" { "Running" } else { "Pending" };
    }
    if activity == Activity::Run { "Running" } else { "Succeeded" }
}

/// The API server does not let a container that has ended start again, unless its pod restarts it. Its status keeps its exit code.
fn has_exited(status: &Value) -> bool {
    !field(status, "/state/terminated").is_null()
}

fn initializing() -> State {
    State::Waiting(Refusal { reason: refusal::INITIALIZING, message: String::new() })
}

fn is_sidecar(init_container: &Value) -> bool {
    text(init_container, "/restartPolicy") == "Always"
}

fn status_of<'a>(pod: &'a Value, list: &str, spec: &Value) -> &'a Value {
    let found = items(pod, list).find(|status| field(status, "/name") == field(spec, "/name"));
    found.unwrap_or(&Value::Null)
}

fn condition<'a>(pod: &'a Value, kind: &str) -> &'a Value {
    items(pod, "/status/conditions").find(|one| text(one, "/type") == kind).unwrap_or(&Value::Null)
}

fn are_gates_open(pod: &Value) -> bool {
    items(pod, "/spec/readinessGates")
        .all(|gate| text(condition(pod, text(gate, "/conditionType")), "/status") == "True")
}

impl Container<'_> {
    fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    fn is_ready(&self) -> bool {
        self.state == State::Running && refusal::unknown_probe_port(self.spec).is_none()
    }

    fn status(&self, pod: &Value, is_init: bool, now: &str) -> Value {
        let Container { spec, old, state } = self;
        let image = text(spec, "/image");
        let old_start = field(old, "/state/running/startedAt").as_str();
        let has_new_image = old_start.is_some() && text(old, "/image") != image;
        let started_at = if has_new_image { now } else { old_start.unwrap_or(now) };
        let restarts = field(old, "/restartCount").as_u64().unwrap_or(0) + u64::from(has_new_image);
        let id =
            format!("{RUNTIME}{}-{}-{restarts}", text(pod, "/metadata/uid"), text(spec, "/name"));
        let state_json = match state {
            State::Waiting(Refusal { reason, message }) => {
                json!({ "waiting": { "reason": reason, "message": message } })
            }
            State::Running => json!({ "running": { "startedAt": started_at } }),
            State::Exited(_) if has_exited(old) => field(old, "/state").clone(),
            State::Exited(code) => json!({ "terminated": {
                "exitCode": code, "reason": if *code == 0 { "Completed" } else { "Error" },
                "startedAt": started_at, "finishedAt": now, "containerID": id,
            } }),
        };
        let is_running = *state == State::Running;
        // A kubelet calls an init container ready when it has succeeded.
        let is_done = is_init && !is_sidecar(spec) && *state == State::Exited(0);
        json!({
            "name": field(spec, "/name"), "image": image, "imageID": "", "containerID": id,
            "state": state_json, "ready": self.is_ready() || is_done, "started": is_running, "restartCount": restarts,
            "resources": field(spec, "/resources"), "allocatedResources": field(spec, "/resources/requests"),
        })
    }
}

/// The conditions of a pod while they are updated.
struct Conditions<'a> {
    all: Vec<Value>,
    now: &'a str,
}

impl<'a> Conditions<'a> {
    fn of(pod: &Value, now: &'a str) -> Conditions<'a> {
        Conditions { all: items(pod, "/status/conditions").cloned().collect(), now }
    }

    /// The reason is used only if the condition does not hold.
    fn set(&mut self, kind: &str, holds: bool, reason: &str) {
        let status = if holds { "True" } else { "False" };
        let old = self.all.iter_mut().find(|one| text(one, "/type") == kind);
        let since = match &old {
            Some(old) if text(old, "/status") == status => {
                field(old, "/lastTransitionTime").clone()
            }
            _ => self.now.into(),
        };
        let reason = if holds { "" } else { reason };
        let new = json!({ "type": kind, "status": status, "reason": reason, "lastTransitionTime": since });
        match old {
            Some(old) => *old = new,
            None => self.all.push(new),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pod with its next status.
    fn updated(mut pod: Value, activity: Activity, now: &str) -> Value {
        pod["status"] = status(&pod, activity, now);
        pod
    }

    fn pod(init_image: &str, image: &str) -> Value {
        json!({ "spec": {
            "initContainers": [{ "name": "init", "image": init_image, "resources": {} }],
            "containers": [{ "name": "web", "image": image, "resources": {} }],
        } })
    }

    fn summary(pod: &Value) -> String {
        let [initialized, ready] =
            ["Initialized", "Ready"].map(|kind| text(condition(pod, kind), "/status"));
        let waits = text(pod, "/status/containerStatuses/0/state/waiting/reason");
        format!("{} {initialized} {ready} {waits}", text(pod, "/status/phase"))
            .trim_end()
            .to_owned()
    }

    #[test]
    fn a_refused_container_waits_until_its_image_is_corrected() {
        for (init, main, expected) in [
            ("a:", "b", "Pending False False PodInitializing"),
            ("a", "b:", "Pending True False InvalidImageName"),
        ] {
            assert_eq!(summary(&updated(pod(init, main), Activity::Succeed, "1")), expected);
            let mut refused = updated(pod(init, main), Activity::Run, "1");
            assert_eq!(summary(&refused), expected);
            assert!(is_own(&refused) && !is_outdated(&refused));
            refused["spec"] = pod("a", "b")["spec"].take();
            assert!(is_own(&refused) && is_outdated(&refused));
            assert_eq!(summary(&updated(refused, Activity::Run, "2")), "Running True True");
        }
    }

    #[test]
    fn a_resize_keeps_the_container_and_a_new_image_restarts_it() {
        let mut running = updated(pod("a", "b"), Activity::Run, "1");
        running["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": "2" } });
        assert!(is_outdated(&running));
        let mut resized = updated(running, Activity::Run, "2");
        let web = &resized["status"]["containerStatuses"][0];
        assert_eq!(
            (&web["allocatedResources"]["cpu"], &web["restartCount"]),
            (&json!("2"), &json!(0))
        );
        assert_eq!(condition(&resized, "Ready")["lastTransitionTime"], "1");
        assert!(!is_outdated(&resized));
        resized["spec"]["containers"][0]["image"] = "c".into();
        let restarted = updated(resized, Activity::Run, "3");
        let web = &restarted["status"]["containerStatuses"][0];
        assert_eq!(
            (&web["state"]["running"]["startedAt"], &web["restartCount"]),
            (&json!("3"), &json!(1))
        );
    }

    #[test]
    fn a_pod_is_ready_only_when_another_controller_has_opened_its_gate() {
        let mut gated = pod("a", "b");
        gated["spec"]["readinessGates"] = json!([{ "conditionType": "example.com/balancer" }]);
        let mut gated = updated(gated, Activity::Run, "1");
        assert!(summary(&gated) == "Running True False" && !is_outdated(&gated));
        let open = json!({ "type": "example.com/balancer", "status": "True" });
        gated["status"]["conditions"].as_array_mut().unwrap().push(open.clone());
        assert!(is_outdated(&gated));
        let ready = updated(gated, Activity::Run, "2");
        assert!(summary(&ready) == "Running True True" && !is_outdated(&ready));
        assert_eq!(condition(&ready, "example.com/balancer"), &open);
    }

    #[test]
    fn a_container_is_never_ready_if_its_probe_names_a_port_that_it_lacks() {
        for (port, expected) in [
            (json!("http"), "Running True True"),
            (json!(81), "Running True True"),
            (json!("web"), "Running True False"),
        ] {
            let mut probed = pod("a", "b");
            probed["spec"]["containers"][0]["ports"] = json!([{ "name": "http" }]);
            probed["spec"]["containers"][0]["readinessProbe"] =
                json!({ "httpGet": { "port": port } });
            assert_eq!(summary(&updated(probed, Activity::Run, "1")), expected);
        }
    }

    #[test]
    fn an_init_container_that_has_ended_stays_so() {
        let mut running = updated(pod("a", "b"), Activity::Run, "1");
        running["spec"]["initContainers"][0]["image"] = "a:".into();
        let next = updated(running, Activity::Run, "2");
        assert!(summary(&next) == "Running True True" && !is_outdated(&next), "{next}");
    }

    #[test]
    fn a_status_that_a_test_has_written_is_not_kvorums() {
        let running = updated(pod("a", "b"), Activity::Run, "1");
        assert!(is_own(&running));
        for (name, value) in [
            ("state", json!({ "waiting": { "reason": "CrashLoopBackOff" } })),
            ("state", json!({ "terminated": { "exitCode": 1 } })),
            ("ready", json!(false)),
            ("containerID", Value::Null),
        ] {
            let mut changed = running.clone();
            changed["status"]["containerStatuses"][0][name] = value;
            assert!(!is_own(&changed), "{changed}");
        }
    }
}
