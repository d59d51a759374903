//! Names the pods with which a test hangs, or passes only because no container runs.
//!
//! Objects arrive in any order, so most problems are named only if they last. The object is postponed until then.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::client::{Client, Error, failed_condition};
use super::references;
use crate::program::json::{field, items, text};
use crate::program::terminal::warn;

/// Time for an object that is created together with the pod that needs it.
pub(super) const GRACE: Duration = Duration::from_secs(2);
/// Time for a server that starts, or for the next attempt of the scheduler.
pub(super) const LONG_GRACE: Duration = Duration::from_secs(15);
/// After this many warnings, the earlier ones can be repeated.
const REMEMBERED_MAX: usize = 10_000;

/// The problems that were named, each with the UID of the object or of its owner.
#[derive(Default)]
pub(super) struct Warnings(RefCell<BTreeSet<(String, String)>>);

impl Warnings {
    /// Postpones a pod until it has what it needs, or until it was named. It must start nevertheless, because many
    /// charts let a container create a Secret.
    pub(super) async fn check_references(
        &self,
        client: &Client,
        pod: &Value,
        waited: Duration,
    ) -> Result<(), Error> {
        let missing = references::missing(client, pod).await?.join(" and ");
        if missing.is_empty() {
            return Ok(());
        }
        let warning = format!(
            "a real node would not start the pod {} without {missing}; create what is missing, unless a container \
             of your cluster does that",
            name(pod)
        );
        self.give(pod, &missing, waited >= GRACE, &warning)
    }

    /// Names a pod that stays without a node.
    pub(super) async fn check_unscheduled(
        &self,
        client: &Client,
        pod: &Value,
        waited: Duration,
    ) -> Result<(), Error> {
        let reason = match (failed_condition(pod, "PodScheduled"), text(pod, "/spec/schedulerName"))
        {
            (Some(condition), _) => text(condition, "/message").trim_end_matches('.').to_owned(),
            (None, "default-scheduler") => {
                let warning = format!(
                    "kube-scheduler has not handled the pod {} after {LONG_GRACE:?}; check that it has the version of \
                     kube-apiserver, and read its log with --log-dir",
                    name(pod)
                );
                return self.give(pod, "unhandled", waited >= LONG_GRACE, &warning);
            }
            (None, other) => format!("it waits for the scheduler {other:?}"),
        };
        // The scheduler often sees a pod before its claims are bound.
        let is_claim = |volume: &Value| {
            ["persistentVolumeClaim", "ephemeral"].iter().any(|name| volume.get(name).is_some())
        };
        let may_get_volumes = items(pod, "/spec/volumes").any(is_claim)
            && references::missing(client, pod).await?.is_empty();
        let grace = if may_get_volumes { LONG_GRACE } else { GRACE };
        let warning = format!(
            "the pod {} cannot be scheduled: {reason}; check the pod, --nodes, and the labels and taints of the nodes",
            name(pod)
        );
        self.give(pod, &reason, waited >= grace, &warning)
    }

    /// Names a pod that stays pending on a node that kvorum has not created. The test or kwok may start it.
    pub(super) fn check_without_kubelet(&self, pod: &Value, waited: Duration) -> Result<(), Error> {
        let node = text(pod, "/spec/nodeName");
        let warning = format!(
            "the pod {} stays pending on the node {node}, because kvorum starts pods only on the nodes of --nodes; \
             give one of these the labels and the capacity that you need, or set the pod's status in your test",
            name(pod)
        );
        self.give(pod, node, waited >= GRACE, &warning)
    }

    /// Like [`Warnings::give`], for a problem that waiting does not change.
    pub(super) fn give_now(&self, object: &Value, problem: &str, warning: &str) {
        // Only a problem that has not lasted is postponed.
        let _ = self.give(object, problem, true, warning);
    }

    /// Warns once for all objects of one owner. Postpones the object until the problem has lasted.
    pub(super) fn give(
        &self,
        object: &Value,
        problem: &str,
        has_lasted: bool,
        warning: &str,
    ) -> Result<(), Error> {
        let owner =
            items(object, "/metadata/ownerReferences").next().unwrap_or(field(object, "/metadata"));
        let key = (text(owner, "/uid").to_owned(), problem.to_owned());
        let mut named = self.0.borrow_mut();
        if named.contains(&key) {
            return Ok(());
        }
        if !has_lasted {
            return Err(Error::Postponed);
        }
        if named.len() == REMEMBERED_MAX {
            named.clear();
        }
        named.insert(key);
        warn(warning);
        Ok(())
    }
}

fn name(pod: &Value) -> String {
    format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"))
}
