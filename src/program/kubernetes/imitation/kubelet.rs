//! Decides what happens to each pod.
//!
//! | A pod | What happens |
//! |---|---|
//! | has no node | it gets a warning, or is bound if there is no scheduler |
//! | is pending on a node that the test has created | it gets a warning |
//! | is on an unreachable node | it is no longer ready, and nothing else happens |
//! | is pending on a node that is not ready | it waits |
//! | is pending | it runs, or succeeds at once if it would not be restarted |
//! | has another image, other resources or an open gate | its status follows |
//! | is deleted | its containers end, and then it disappears |

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::nodes::{Nodes, Readiness};
use super::objects::{is_deleted, now, path, set_status, version};
use super::pod_status::{self, Activity};
use super::{addresses, refusal};
use crate::program::json::{field, items, text};
use crate::program::kubernetes::client::{Client, Error};
use crate::program::kubernetes::warnings::{GRACE, Warnings};

const PODS: &str = "/api/v1/pods";
/// The annotation of a pod or a namespace that keeps pods from succeeding by themselves.
const KEEP_RUNNING: &str = "kvorum/keep-running";

/// The kubelets of all nodes.
pub(in super::super) struct Kubelets<'a> {
    client: &'a Client,
    warnings: &'a Warnings,
    nodes: Nodes,
    has_scheduler: bool,
    /// How many pods were bound, and how many got an address.
    bound: Cell<usize>,
    placed: Cell<usize>,
}

impl<'a> Kubelets<'a> {
    pub(in super::super) fn new(
        client: &'a Client,
        warnings: &'a Warnings,
        count: usize,
        has_scheduler: bool,
    ) -> Kubelets<'a> {
        let nodes = Nodes::new(count);
        Kubelets {
            client,
            warnings,
            nodes,
            has_scheduler,
            bound: Cell::new(0),
            placed: Cell::new(0),
        }
    }

    pub(super) async fn run(&self) -> Infallible {
        tokio::select! {
            never = self.client.follow("/api/v1/nodes", async |node, _| self.handle_node(&node).await) => never,
            never = self.client.follow(PODS, async |pod, waited| self.handle(&pod, waited).await) => never,
        }
    }

    /// Names the problems of the pods that still wait when the command ends.
    pub(in super::super) async fn check_waiting(&self) {
        // The command may have left the control plane unusable, and its result counts nevertheless.
        let Ok(pods) = self.client.cached(PODS).await else { return };
        for pod in items(&pods, "/items").filter(|pod| is_unstarted(pod)) {
            self.warn_if_refused(pod);
            let _ = self.warnings.check_references(self.client, pod, GRACE).await;
            let node = text(pod, "/spec/nodeName");
            if node.is_empty() {
                let _ = self.warnings.check_unscheduled(self.client, pod, GRACE).await;
            } else if self.nodes.find(node).is_none() {
                let _ = self.warnings.check_without_kubelet(pod, GRACE);
            }
        }
    }

    async fn handle(&self, pod: &Value, waited: Duration) -> Result<(), Error> {
        let node = text(pod, "/spec/nodeName");
        if node.is_empty() {
            return self.schedule(pod, waited).await;
        }
        let Some((index, readiness)) = self.nodes.find(node) else {
            if is_unstarted(pod) {
                return self.warnings.check_without_kubelet(pod, waited);
            }
            return Ok(());
        };
        if readiness == Readiness::Unreachable {
            self.mark_unready(pod).await?;
            return Err(Error::Postponed);
        }
        if is_deleted(pod) {
            return self.end(pod).await;
        }
        if !is_unstarted(pod) {
            return self.update(pod).await;
        }
        if readiness == Readiness::NotReady {
            return Err(Error::Postponed);
        }
        self.start(pod, index, waited).await
    }

    async fn handle_node(&self, node: &Value) -> Result<(), Error> {
        if self.nodes.note(node) != Some(Readiness::Unreachable) {
            return Ok(());
        }
        let name = text(node, "/metadata/name");
        let pods = self.client.get(&format!("{PODS}?fieldSelector=spec.nodeName%3D{name}")).await?;
        for pod in items(&pods, "/items") {
            match self.mark_unready(pod).await {
                // The pod has changed, so it is handled by itself.
                Ok(()) | Err(Error::Outdated) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The controller of nodes does this only if it has found the node unreachable itself.
    async fn mark_unready(&self, pod: &Value) -> Result<(), Error> {
        match pod_status::on_unreachable_node(pod, &now()) {
            Some(status) => set_status(self.client, pod, "pods", status).await,
            None => Ok(()),
        }
    }

    async fn schedule(&self, pod: &Value, waited: Duration) -> Result<(), Error> {
        if !is_unstarted(pod) {
            return Ok(());
        }
        if self.has_scheduler || text(pod, "/spec/schedulerName") != "default-scheduler" {
            return self.warnings.check_unscheduled(self.client, pod, waited).await;
        }
        self.bound.set(self.bound.get() + 1);
        let next = self.nodes.ready_one(self.bound.get()).ok_or(Error::Postponed)?;
        let path = format!("{}/binding", path(pod, "pods"));
        self.client.send(Method::POST, &path, &binding(pod, &next)).await
    }

    async fn start(&self, pod: &Value, node: usize, waited: Duration) -> Result<(), Error> {
        if !self.warn_if_refused(pod) {
            self.warnings.check_references(self.client, pod, waited).await?;
        }
        self.warn_if_never_ready(pod);
        let now = now();
        let mut status = pod_status::status(pod, self.activity(pod).await?, &now);
        self.placed.set(self.placed.get() + 1);
        let own = addresses::of_pod(self.placed.get());
        let placement = pod_status::placement(pod, &addresses::of_node(node), &own, &now);
        if let (Some(status), Value::Object(placement)) = (status.as_object_mut(), placement) {
            status.extend(placement);
        }
        set_status(self.client, pod, "pods", status).await
    }

    async fn update(&self, pod: &Value) -> Result<(), Error> {
        if has_ended(pod) || !pod_status::is_own(pod) || !pod_status::is_outdated(pod) {
            return Ok(());
        }
        self.warn_if_refused(pod);
        let activity = if is_running(pod) { Activity::Run } else { self.activity(pod).await? };
        set_status(self.client, pod, "pods", pod_status::status(pod, activity, &now())).await
    }

    /// Controllers wait for the last status of a pod, so that comes before its removal.
    async fn end(&self, pod: &Value) -> Result<(), Error> {
        if has_ended(pod) {
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": version(pod) });
            return self.client.send(Method::DELETE, &path(pod, "pods"), &options).await;
        }
        // A server shuts down cleanly. A job has not done its work.
        let is_server =
            is_running(pod) && restarts_always(pod) && pod_status::first_refusal(pod).is_none();
        let activity = if is_server { Activity::Succeed } else { Activity::Fail };
        set_status(self.client, pod, "pods", pod_status::status(pod, activity, &now())).await
    }

    /// What a pod does when it starts.
    async fn activity(&self, pod: &Value) -> Result<Activity, Error> {
        if restarts_always(pod) {
            return Ok(Activity::Run);
        }
        let keeps_running = match self.keeps_running(pod) {
            Some(own) => own,
            None => {
                let path = format!("/api/v1/namespaces/{}", text(pod, "/metadata/namespace"));
                match self.client.cached(&path).await {
                    Ok(namespace) => self.keeps_running(&namespace).unwrap_or(false),
                    Err(Error::Outdated) => false,
                    Err(error) => return Err(error),
                }
            }
        };
        Ok(if keeps_running { Activity::Run } else { Activity::Succeed })
    }

    /// What the annotation of a pod or a namespace says, if it has one.
    fn keeps_running(&self, object: &Value) -> Option<bool> {
        let value = field(object, "/metadata/annotations").get(KEEP_RUNNING)?.as_str()?;
        match &*value.trim().trim_matches(['"', '\'']).to_lowercase() {
            "true" | "yes" | "1" | "" => Some(true),
            "false" | "no" | "0" => Some(false),
            _ => {
                let name = text(object, "/metadata/name");
                let warning = format!(
                    "the annotation {KEEP_RUNNING} of {name} is {value:?}, which counts as true; write true or false"
                );
                self.warnings.give_now(object, KEEP_RUNNING, &warning);
                Some(true)
            }
        }
    }

    fn warn_if_never_ready(&self, pod: &Value) {
        for container in items(pod, "/spec/containers") {
            let Some(port) = refusal::unknown_probe_port(container) else { continue };
            let warning = format!(
                "the container {} of the pod {}/{} never becomes ready, because its probe uses the port {port:?}; \
                 give one of its ports this name",
                text(container, "/name"),
                text(pod, "/metadata/namespace"),
                text(pod, "/metadata/name"),
            );
            self.warnings.give_now(pod, port, &warning);
        }
    }

    /// Returns whether it is refused.
    fn warn_if_refused(&self, pod: &Value) -> bool {
        let Some((container, refusal)) = pod_status::first_refusal(pod) else { return false };
        let warning = format!(
            "no node starts the container {container} of the pod {}/{}: {} ({}); correct its specification",
            text(pod, "/metadata/namespace"),
            text(pod, "/metadata/name"),
            refusal.message,
            refusal.reason
        );
        self.warnings.give_now(pod, &refusal.message, &warning);
        true
    }
}

/// Where kube-scheduler is missing, this places a pod on the next node, or on the one that its DaemonSet names.
fn binding(pod: &Value, next: &str) -> Value {
    let required =
        field(pod, "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution");
    let rule = field(required, "/nodeSelectorTerms/0/matchFields/0");
    let node = if text(rule, "/operator") == "In" { text(rule, "/values/0") } else { next };
    let metadata =
        json!({ "name": field(pod, "/metadata/name"), "uid": field(pod, "/metadata/uid") });
    json!({ "metadata": metadata, "target": { "name": node } })
}

fn is_unstarted(pod: &Value) -> bool {
    text(pod, "/status/phase") == "Pending"
        && items(pod, "/spec/schedulingGates").next().is_none()
        && items(pod, "/status/containerStatuses").next().is_none()
        && !is_deleted(pod)
}

fn restarts_always(pod: &Value) -> bool {
    text(pod, "/spec/restartPolicy") == "Always"
}

fn is_running(pod: &Value) -> bool {
    text(pod, "/status/phase") == "Running"
}

fn has_ended(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}
