//! The events that a kubelet records about a container. Programs parse their messages, so these are the kubelet's.

use serde_json::Value;

use super::refusal::{self, Refusal};
use crate::program::json::text;

/// The minor versions of Kubernetes in which the messages of a start have changed.
const COLON_SINCE_MINOR: u32 = 32;
const NAMELESS_SINCE_MINOR: u32 = 35;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Happening {
    Pulling,
    Pulled,
    AlreadyPresent,
    /// With the error of the runtime.
    PullFailed(String),
    PullBackOff,
    /// With the message of the container's state.
    NeverPulled(String),
    /// A container waits for this reason.
    NotStarted(&'static str),
    Refused(Refusal),
    Created,
    Started,
    CrashBackOff,
    Replacing,
    Stopping,
}

#[derive(Debug)]
pub(super) struct Event<'a> {
    /// The specification of the container.
    pub(super) container: &'a Value,
    pub(super) is_init: bool,
    pub(super) happening: Happening,
    /// It differs between two repetitions of the event.
    pub(super) attempt: u64,
}

/// The fields by which equal events of a pod are counted as one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Description {
    pub(super) field_path: String,
    pub(super) kind: &'static str,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Event<'_> {
    /// `minor` is the minor version of the kubelet.
    pub(super) fn describe(&self, pod: &Value, minor: u32) -> Description {
        let (name, image) = (text(self.container, "/name"), text(self.container, "/image"));
        let normal = |reason, message| ("Normal", reason, message);
        let warning = |reason, message| ("Warning", reason, message);
        let (kind, reason, message) = match &self.happening {
            Happening::Pulling => normal("Pulling", format!("Pulling image {image:?}")),
            Happening::Pulled => normal(
                "Pulled",
                format!(
                    "Successfully pulled image {image:?} in 0s (0s including waiting). Image size: 0 bytes."
                ),
            ),
            Happening::AlreadyPresent => {
                normal("Pulled", format!("Container image {image:?} already present on machine"))
            }
            Happening::PullFailed(error) => {
                warning("Failed", format!("Failed to pull image {image:?}: {error}"))
            }
            Happening::PullBackOff => {
                normal("BackOff", format!("Back-off pulling image {image:?}"))
            }
            Happening::NeverPulled(message) => warning("ErrImageNeverPull", message.clone()),
            Happening::NotStarted(reason) => warning("Failed", format!("Error: {reason}")),
            Happening::Refused(Refusal { reason, message }) => match *reason {
                refusal::OTHER_SYSTEM => warning(reason, message.clone()),
                refusal::NO_SANDBOX => warning(
                    "FailedCreatePodSandBox",
                    format!("Failed to create pod sandbox: {message}"),
                ),
                refusal::INVALID_IMAGE => warning(
                    "InspectFailed",
                    format!("Failed to apply default image tag {image:?}: {message}"),
                ),
                _ => warning("Failed", format!("Error: {message}")),
            },
            Happening::Created => match minor {
                NAMELESS_SINCE_MINOR.. => normal("Created", "Container created".to_owned()),
                COLON_SINCE_MINOR.. => normal("Created", format!("Created container: {name}")),
                _ => normal("Created", format!("Created container {name}")),
            },
            Happening::Started => match minor {
                NAMELESS_SINCE_MINOR.. => normal("Started", "Container started".to_owned()),
                _ => normal("Started", format!("Started container {name}")),
            },
            Happening::CrashBackOff => warning(
                "BackOff",
                format!("Back-off restarting failed container {name} in pod {}", title(pod)),
            ),
            Happening::Replacing => {
                normal("Killing", format!("Container {name} definition changed, will be restarted"))
            }
            Happening::Stopping => normal("Killing", format!("Stopping container {name}")),
        };
        let list = if self.is_init { "initContainers" } else { "containers" };
        Description { field_path: format!("spec.{list}{{{name}}}"), kind, reason, message }
    }
}

/// A pod as a kubelet names it.
pub(super) fn title(pod: &Value) -> String {
    let [name, namespace, uid] =
        ["/metadata/name", "/metadata/namespace", "/metadata/uid"].map(|at| text(pod, at));
    format!("{name}_{namespace}({uid})")
}
