//! Decides what happens to each pod.
//!
//! | A pod | What happens |
//! |---|---|
//! | has no node | it gets a warning, or is bound if there is no scheduler |
//! | is pending on a node that the test has created | it gets a warning |
//! | is on an unreachable node | it is no longer ready, and nothing else happens |
//! | is pending on a node that is not ready | it waits |
//! | is pending | it is admitted, and its containers wait |
//! | is admitted | it takes [its next step](super::pod_status), unless a test has written its status |
//! | is deleted | its containers end, and then it disappears |

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::{Value, json};

use super::container::Inputs;
use super::image_config::ImageConfig;
use super::image_rules::Behaviour;
use super::nodes::{Nodes, Readiness};
use super::objects::{is_deleted, now, path, set_status, version};
use super::pod_status::{self, Step};
use super::recorder::Recorder;
use super::timers::Timers;
use super::{addresses, conditions, pod_warnings};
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
    images: ImageConfig<'a>,
    timers: Timers,
    recorder: Recorder<'a>,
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
        Kubelets {
            client,
            warnings,
            nodes: Nodes::new(count),
            images: ImageConfig::new(client, warnings),
            timers: Timers::new(Instant::now()),
            recorder: Recorder::new(client),
            has_scheduler,
            bound: Cell::new(0),
            placed: Cell::new(0),
        }
    }

    pub(super) async fn run(&self) -> Infallible {
        tokio::select! {
            never = self.client.follow("/api/v1/nodes", async |node, _| self.handle_node(&node).await) => never,
            never = self.images.watch() => never,
            never = self.follow_pods() => never,
        }
    }

    /// Takes the place of [`Kubelets::run`] if there are no nodes.
    pub(in super::super) async fn run_without_nodes(&self) -> Infallible {
        let check = async {
            loop {
                self.images.changed().await;
                self.images.check_without_nodes().await;
            }
        };
        tokio::select! {
            never = self.images.watch() => never,
            never = check => never,
        }
    }

    /// A new watch sends all pods again, so that they follow the new rules for images.
    async fn follow_pods(&self) -> Infallible {
        loop {
            tokio::select! {
                never = self.client.follow(PODS, async |pod, waited| self.handle(&pod, waited).await) => return never,
                () = self.images.changed() => {}
            }
        }
    }

    /// Names the rules for images that have had no effect, and the problems of the pods that still wait when the
    /// command ends.
    pub(in super::super) async fn check_waiting(&self) {
        if self.nodes.is_empty() {
            return self.images.check_without_nodes().await;
        }
        // The command may have left the control plane unusable, and its result counts nevertheless.
        let Ok(pods) = self.client.cached(PODS).await else { return };
        if self.images.read().await.is_ok() {
            self.images.warn_of_unmatched_rules();
        }
        for pod in items(&pods, "/items").filter(|pod| is_unstarted(pod)) {
            pod_warnings::if_refused(self.warnings, pod);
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
            return self.advance(pod, index).await;
        }
        if readiness == Readiness::NotReady {
            return Err(Error::Postponed);
        }
        self.admit(pod, index, waited).await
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
        match conditions::on_unreachable_node(pod, &now()) {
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

    async fn admit(&self, pod: &Value, node: usize, waited: Duration) -> Result<(), Error> {
        if !pod_warnings::if_refused(self.warnings, pod) {
            self.warnings.check_references(self.client, pod, waited).await?;
        }
        pod_warnings::if_never_ready(self.warnings, pod);
        // The watch may not yet have sent a rule that the test has written before the pod.
        self.images.read().await?;
        let (now, host) = (now(), addresses::of_node(node));
        let placement = json!({ "startTime": now, "hostIP": host, "hostIPs": [{ "ip": host }] });
        let status = merged(Step::admit(pod, &now).status(), placement);
        set_status(self.client, pod, "pods", status).await
    }

    async fn advance(&self, pod: &Value, node: usize) -> Result<(), Error> {
        if has_ended(pod) || !pod_status::is_own(pod) {
            return Ok(());
        }
        self.images.read_if_stale().await?;
        let (now, instant) = (now(), Instant::now());
        let mut step = Step::advance(pod, &now, self.inputs(pod, instant, None));
        let unasked = step.unasked_successes();
        if !unasked.is_empty() {
            match self.annotation(pod).await? {
                Some(true) => {
                    step =
                        Step::advance(pod, &now, self.inputs(pod, instant, Some(Behaviour::Run)));
                }
                Some(false) => {}
                None => pod_warnings::if_server(self.warnings, pod, &unasked),
            }
        }
        if step.has_changed() {
            pod_warnings::if_refused(self.warnings, pod);
        }
        self.write(pod, &step, self.new_address(pod, node)).await
    }

    /// Controllers wait for the last status of a pod, so that comes before its removal.
    async fn end(&self, pod: &Value) -> Result<(), Error> {
        if has_ended(pod) {
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": version(pod) });
            return self.client.send(Method::DELETE, &path(pod, "pods"), &options).await;
        }
        self.images.read_if_stale().await?;
        let now = now();
        let step = Step::terminate(pod, &now, self.inputs(pod, Instant::now(), None));
        self.write(pod, &step, Value::Null).await
    }

    /// The events come first, because a test that has waited for a status expects them.
    async fn write(&self, pod: &Value, step: &Step<'_>, more_fields: Value) -> Result<(), Error> {
        self.recorder.record(pod, &step.events()).await;
        if step.has_changed() || !more_fields.is_null() {
            return set_status(self.client, pod, "pods", merged(step.status(), more_fields)).await;
        }
        if step.is_due() { Err(Error::Postponed) } else { Ok(()) }
    }

    /// `unlisted` is the behaviour of the images that no rule matches.
    fn inputs(
        &self,
        pod: &Value,
        now: Instant,
        unlisted: Option<Behaviour>,
    ) -> impl Fn(&Value, &Value) -> Inputs {
        move |spec, status| Inputs {
            listed: self.images.behaviour(pod, spec).or(unlisted),
            timer: self.timers.observe(pod, status, now),
        }
    }

    /// The fields with the address of a pod that has none yet, or else null.
    fn new_address(&self, pod: &Value, node: usize) -> Value {
        if !text(pod, "/status/podIP").is_empty() {
            return Value::Null;
        }
        let address = if field(pod, "/spec/hostNetwork") == true {
            addresses::of_node(node)
        } else {
            self.placed.set(self.placed.get() + 1);
            addresses::of_pod(self.placed.get())
        };
        json!({ "podIP": address, "podIPs": [{ "ip": address }] })
    }

    /// What the annotation [`KEEP_RUNNING`] of a pod says, or else that of its namespace.
    async fn annotation(&self, pod: &Value) -> Result<Option<bool>, Error> {
        if let Some(own) = self.keeps_running(pod) {
            return Ok(Some(own));
        }
        let path = format!("/api/v1/namespaces/{}", text(pod, "/metadata/namespace"));
        match self.client.cached(&path).await {
            Ok(namespace) => Ok(self.keeps_running(&namespace)),
            Err(Error::Outdated) => Ok(None),
            Err(error) => Err(error),
        }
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

fn merged(mut object: Value, more_fields: Value) -> Value {
    if let (Some(fields), Value::Object(more_fields)) = (object.as_object_mut(), more_fields) {
        fields.extend(more_fields);
    }
    object
}

fn has_ended(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}
