//! The next status that a kubelet would write for a pod, and its events. This module has no clock.
//!
//! Each step is one write. The pod comes back with that status, and takes its next step.

use std::time::Duration;

use serde_json::{Value, json};

use super::conditions::{self, Condition};
use super::container::{self, Container, Inputs, Progress, Role};
use super::events::Event;
use super::objects::is_deleted;
use crate::program::json::{field, items, text};

/// The two lists of containers.
const INIT: List =
    List { specs: "/spec/initContainers", statuses: "initContainerStatuses", is_init: true };
const MAIN: List =
    List { specs: "/spec/containers", statuses: "containerStatuses", is_init: false };
/// The API server takes this name from the user agent of kvorum's requests.
const FIELD_MANAGER: &str = "kvorum";

struct List {
    specs: &'static str,
    statuses: &'static str,
    is_init: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

/// One step of a pod.
pub(super) struct Step<'a> {
    pod: &'a Value,
    now: &'a str,
    /// With the sidecars, in the order of their starts.
    init: Vec<Container<'a>>,
    main: Vec<Container<'a>>,
    has_sandbox: bool,
}

impl<'a> Step<'a> {
    /// The first step of a pod, in which all containers wait.
    pub(super) fn admit(pod: &'a Value, now: &'a str) -> Step<'a> {
        Step { has_sandbox: false, ..Step::read(pod, now, |_, _| Inputs::default()) }
    }

    /// A later step. `inputs` gets the specification and the status of each container.
    pub(super) fn advance(
        pod: &'a Value,
        now: &'a str,
        inputs: impl Fn(&Value, &Value) -> Inputs,
    ) -> Step<'a> {
        let mut step = Step::read(pod, now, inputs);
        let was_initialized = step.is_initialized();
        for container in &mut step.init {
            container.advance();
            if !was_initialized && !lets_next_start(container) {
                break;
            }
        }
        if step.is_initialized() {
            step.main.iter_mut().for_each(Container::advance);
        }
        if step.has_ended() {
            step.stop_sidecars();
        }
        step
    }

    /// A step of a pod that is deleted.
    pub(super) fn terminate(
        pod: &'a Value,
        now: &'a str,
        inputs: impl Fn(&Value, &Value) -> Inputs,
    ) -> Step<'a> {
        let mut step = Step::read(pod, now, inputs);
        let was_initialized = step.is_initialized();
        let grace = field(pod, "/metadata/deletionGracePeriodSeconds").as_u64().unwrap_or(0);
        step.main.iter_mut().for_each(|container| container.stop(Duration::from_secs(grace)));
        if step.has_ended() {
            step.stop_sidecars();
            if was_initialized {
                step.main.iter_mut().for_each(Container::give_up);
            }
        }
        step
    }

    fn read(pod: &'a Value, now: &'a str, inputs: impl Fn(&Value, &Value) -> Inputs) -> Step<'a> {
        let containers = |list: List| {
            let read = |(spec, status)| {
                Container::read(pod, spec, list.role(spec), status, inputs(spec, status), now)
            };
            list.of(pod).map(read).collect()
        };
        Step { pod, now, init: containers(INIT), main: containers(MAIN), has_sandbox: true }
    }

    /// Whether the status must be written.
    pub(super) fn has_changed(&self) -> bool {
        self.all().any(|container| container.progress == Progress::Changed)
            || self.has_ended()
            || is_outdated(self.pod)
    }

    /// Whether a container will change after some time.
    pub(super) fn is_due(&self) -> bool {
        self.all().any(|container| container.progress == Progress::Due)
    }

    /// The specifications of the containers that have just succeeded, although the test has not asked for that.
    pub(super) fn unasked_successes(&self) -> Vec<&'a Value> {
        self.all().filter(|one| one.has_succeeded_unasked()).map(|one| one.spec).collect()
    }

    pub(super) fn events(&self) -> Vec<&Event<'a>> {
        self.all().flat_map(|container| &container.events).collect()
    }

    /// The fields to replace.
    pub(super) fn status(&self) -> Value {
        let (pod, phase) = (self.pod, self.phase());
        let mut main = Vec::from_iter(&self.main);
        main.sort_unstable_by_key(|container| container.name());
        json!({
            "phase": format!("{phase:?}"),
            "observedGeneration": field(pod, "/metadata/generation"),
            "resources": field(pod, "/spec/resources"),
            "allocatedResources": field(pod, "/spec/resources/requests"),
            "conditions": self.conditions(phase),
            INIT.statuses: self.init.iter().map(Container::status).collect::<Value>(),
            MAIN.statuses: main.into_iter().map(Container::status).collect::<Value>(),
        })
    }

    fn all(&self) -> impl Iterator<Item = &Container<'a>> {
        self.init.iter().chain(&self.main)
    }

    /// A sidecar that fails later does not undo this.
    fn is_initialized(&self) -> bool {
        self.main.iter().any(Container::has_started) || self.init.iter().all(lets_next_start)
    }

    fn stop_sidecars(&mut self) {
        self.init.iter_mut().for_each(|container| container.stop(Duration::ZERO));
    }

    fn has_ended(&self) -> bool {
        matches!(self.phase(), Phase::Succeeded | Phase::Failed)
    }

    fn phase(&self) -> Phase {
        let has_failed = |one: &Container<'_>| one.final_exit_code().is_some_and(|code| code != 0);
        let have_all_ended = if is_deleted(self.pod) {
            !self.main.iter().any(Container::is_running)
        } else {
            self.main.iter().all(|one| one.final_exit_code().is_some())
        };
        if have_all_ended && self.main.iter().all(|one| one.exit_code() == Some(0)) {
            Phase::Succeeded
        } else if have_all_ended || self.init.iter().any(has_failed) {
            Phase::Failed
        } else if self.main.iter().all(Container::has_started) {
            Phase::Running
        } else {
            Phase::Pending
        }
    }

    fn conditions(&self, phase: Phase) -> Value {
        let names = |is_named: fn(&Container<'_>) -> bool| {
            Vec::from_iter(self.all().filter(|one| is_named(one)).map(Container::name))
        };
        let initialized = if phase == Phase::Succeeded {
            Condition::because(true, "PodCompleted")
        } else if self.is_initialized() {
            Condition::of(true)
        } else {
            let incomplete = names(|one| one.role != Role::Main && !lets_next_start(one));
            Condition::unless_any(&incomplete, "incomplete", "ContainersNotInitialized")
        };
        let containers_ready = match phase {
            Phase::Succeeded => Condition::because(false, "PodCompleted"),
            Phase::Failed => Condition::because(false, "PodFailed"),
            Phase::Pending | Phase::Running => {
                let unready = names(|one| one.role != Role::Init && !one.is_ready());
                Condition::unless_any(&unready, "unready", "ContainersNotReady")
            }
        };
        let new = [
            ("PodReadyToStartContainers", Condition::of(self.has_sandbox && !self.has_ended())),
            ("Initialized", initialized),
            ("Ready", containers_ready.with_gates_of(self.pod)),
            ("ContainersReady", containers_ready),
            ("PodScheduled", Condition::of(true)),
        ];
        conditions::replaced(self.pod, &new, self.now)
    }
}

impl List {
    /// The specification and the status of each container. A missing status is null.
    fn of<'a>(&self, pod: &'a Value) -> impl Iterator<Item = (&'a Value, &'a Value)> {
        let statuses = field(pod, "/status").get(self.statuses).unwrap_or(&Value::Null);
        items(pod, self.specs).map(move |spec| {
            let status = items(statuses, "").find(|one| one.get("name") == spec.get("name"));
            (spec, status.unwrap_or(&Value::Null))
        })
    }

    fn role(&self, spec: &Value) -> Role {
        if !self.is_init {
            Role::Main
        } else if text(spec, "/restartPolicy") == "Always" {
            Role::Sidecar
        } else {
            Role::Init
        }
    }
}

fn lets_next_start(init: &Container<'_>) -> bool {
    if init.role == Role::Sidecar { init.is_running() } else { init.is_ready() }
}

/// Whether the statuses of its containers are kvorum's, and not those of a test.
pub(super) fn is_own(pod: &Value) -> bool {
    if items(pod, "/status/containerStatuses").next().is_none() {
        return false;
    }
    [INIT, MAIN].iter().all(|list| {
        let pointer = format!("/fieldsV1/f:status/f:{}", list.statuses);
        let has_other_manager = items(pod, "/metadata/managedFields").any(|entry| {
            text(entry, "/manager") != FIELD_MANAGER && entry.pointer(&pointer).is_some()
        });
        // An older client that updates a condition drops the fields that it does not know, and so becomes the manager.
        !has_other_manager
            || list.of(pod).all(|(spec, status)| container::has_own_state(pod, spec, status))
    })
}

/// Whether the status no longer fits the pod's specification, its readiness gates or its node.
fn is_outdated(pod: &Value) -> bool {
    // An API server that does not know a field of the status drops it.
    let differs = |reported: &Value, current: &Value| !reported.is_null() && reported != current;
    let is_resized = |(spec, status): (&Value, &Value)| {
        differs(field(status, "/resources"), field(spec, "/resources"))
    };
    differs(field(pod, "/status/observedGeneration"), field(pod, "/metadata/generation"))
        || is_resized((field(pod, "/spec"), field(pod, "/status")))
        || INIT.of(pod).chain(MAIN.of(pod)).any(is_resized)
        || conditions::is_readiness_outdated(pod)
}
