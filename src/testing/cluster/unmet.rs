//! The faults that a test has asked for, and that have affected nothing. Such a test passes without having tested them.
//!
//! Only faults of requests, watchers, leases and tokens count. Those of a schedule do not, because its report names them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::prefixes::Prefixes;
use crate::actions::method::Method;
use crate::actions::selector::escaped;
use crate::actions::{Action, Meets};
use crate::trace::seen::Seen;
use crate::trace::{Event, Reader};

/// The most faults that are remembered, and the most warnings about them.
const FAULTS_MAX: usize = 1000;
const WARNINGS_MAX: usize = 20;
/// The most ranges of one request whose prefixes are recorded.
const RANGES_MAX: usize = 16;
/// The most resources of Kubernetes that are remembered.
const RESOURCES_MAX: usize = 5000;

/// See the module documentation.
#[derive(Default)]
pub(super) struct UnmetFaults {
    faults: Vec<Action>,
    /// Those that `heal` has ended. What an equal fault affects later does not count for them.
    ended: Vec<Action>,
    /// The actions of this kind that are being applied, by their numbers, and whether a schedule has caused them.
    in_progress: BTreeMap<u64, (Action, bool)>,
    prefixes: Prefixes,
    /// The prefixes of the Kubernetes resources that an API server watches for its caches.
    watched_resources: BTreeSet<Bytes>,
}

impl Reader for UnmetFaults {
    fn read(&mut self, _now: Duration, event: &Event) {
        match event {
            // A test can compact just to prepare its store.
            Event::Action { action: Action::Compact, .. } => {}
            Event::Action { number, action, is_scheduled, .. }
                if action.meets() == Meets::Selected =>
            {
                if !is_scheduled {
                    self.add(action);
                }
                if self.in_progress.len() < FAULTS_MAX {
                    self.in_progress.insert(*number, (action.clone(), *is_scheduled));
                }
            }
            Event::Effect { number, error } => {
                // The test has got the error of a fault that was refused.
                if let Some((action, false)) = self.in_progress.remove(number)
                    && error.is_some()
                {
                    self.remove(&action);
                }
            }
            Event::Met { action, .. } => self.remove(action),
            Event::Client { seen: Seen::Sent(request), .. } => {
                for (key, _) in request.ranges.iter().take(RANGES_MAX) {
                    self.prefixes.add(key);
                }
            }
            Event::Client { seen: Seen::Watching { range: (key, _), .. }, .. } => {
                self.prefixes.add(key);
                let resource = key.strip_prefix(b"/registry/");
                if resource.is_some_and(|name| name.ends_with(b"/"))
                    && self.watched_resources.len() < RESOURCES_MAX
                {
                    self.watched_resources.insert(key.clone());
                }
            }
            _ => {}
        }
    }
}

impl UnmetFaults {
    /// Records a fault that a method of the cluster causes. The trace has it only if an action has called that method.
    pub(super) fn add_of_method(&mut self, fault: &Action) {
        if !self.in_progress.values().any(|(action, _)| action == fault) {
            self.add(fault);
        }
    }

    fn add(&mut self, fault: &Action) {
        if self.faults.len() + self.ended.len() < FAULTS_MAX {
            self.faults.push(fault.clone());
        }
    }

    pub(super) fn remove(&mut self, fault: &Action) {
        if let Some(index) = self.faults.iter().rposition(|one| one == fault) {
            self.faults.remove(index);
        }
    }

    /// Records a `heal`. It ends all these faults, except that expired tokens stay so.
    pub(super) fn heal(&mut self) {
        self.ended.extend(self.faults.extract_if(.., |fault| *fault != Action::ExpireTokens));
    }

    /// Returns a warning for each fault, or for those that equal `only`, and forgets them.
    pub(super) fn take_warnings(&mut self, only: Option<&Action>) -> Vec<String> {
        let is_meant = |fault: &mut Action| only.is_none_or(|only| only == fault);
        let mut faults: Vec<Action> = self.ended.extract_if(.., is_meant).collect();
        faults.extend(self.faults.extract_if(.., is_meant));
        faults.iter().take(WARNINGS_MAX).map(|fault| self.warning(fault)).collect()
    }

    fn warning(&self, fault: &Action) -> String {
        let check = "check its options, and that it comes before the request";
        let next = if let Some(prefix) = self.similar_prefix(fault) {
            format!("did you mean the prefix {}?", escaped(prefix.as_bytes()))
        } else if let Some(resource) = self.cached_resource(fault) {
            format!(
                "from Kubernetes 1.38 on, the API server reads objects from its cache, so the store sees no \
                 namespace or name of a read. Use the prefix {}. With an earlier version, {check}",
                escaped(resource)
            )
        } else {
            check.to_owned()
        };
        format!("the fault `{fault}` had no effect; {next}")
    }

    /// The prefix of a Kubernetes resource, if the fault is for the reads of only some of its objects.
    fn cached_resource(&self, fault: &Action) -> Option<&Bytes> {
        let selector = fault.selector()?;
        if !selector.methods.iter().any(|methods| methods.selects(Method::Range, false)) {
            return None;
        }
        let is_narrower = |resource: &&Bytes| {
            selector.prefixes.iter().any(|one| one.starts_with(resource) && one != *resource)
        };
        self.watched_resources.iter().find(is_narrower)
    }

    fn similar_prefix(&self, fault: &Action) -> Option<&str> {
        let mut written = fault.selector()?.prefixes.iter();
        written.find_map(|prefix| self.prefixes.similar(str::from_utf8(prefix).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Cluster, Selector};

    #[tokio::test]
    #[should_panic = "the fault `lose-response` had no effect"]
    async fn a_fault_without_effect_fails_the_test() {
        let cluster = Cluster::start(1).await.unwrap();
        cluster.lose_response(Selector::default()).await.unwrap();
    }

    #[tokio::test]
    async fn an_equal_fault_of_a_later_test_does_not_hide_one_without_effect() {
        let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
        let fault = "lose-response prefix=orders/ count=2".parse().unwrap();
        cluster.apply(&fault).await.unwrap();
        cluster.heal().await.unwrap();
        cluster.apply(&fault).await.unwrap();
        for _ in 0..2 {
            cluster.connect(0).put("orders/1", "book").await.unwrap_err();
        }
        cluster.expire_tokens().await.unwrap();
        let warnings = cluster.take_warnings(None);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("lose-response") && warnings[1].contains("expire-tokens"));
    }

    #[tokio::test]
    async fn a_fault_for_the_reads_of_one_namespace_names_the_cache_of_kubernetes() {
        let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
        let client = cluster.connect(0);
        let _cache = client.watch_prefix("/registry/pods/").await.unwrap();
        for options in [
            "prefix=/registry/pods/shop/ method=read",
            "prefix=/registry/pods/shop/",
            "prefix=/registry/pods/ method=read",
        ] {
            cluster.apply(&format!("delay-request 1ms {options}").parse().unwrap()).await.unwrap();
        }
        let warnings = cluster.take_warnings(None);
        let advises = |warning: &String| warning.contains("Use the prefix /registry/pods/.");
        assert_eq!(Vec::from_iter(warnings.iter().map(advises)), [true, false, false]);
    }

    #[tokio::test]
    async fn only_an_accepted_fault_that_has_affected_nothing_gets_a_warning() {
        let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
        let below = |prefix| Selector::default().prefix(prefix);
        cluster.lose_response(below("order/")).await.unwrap();
        cluster.lose_response(below("orders/")).await.unwrap();
        cluster.lose_response(below("a/").method("none")).await.unwrap_err();
        cluster.apply(&"lose-response client=nobody".parse().unwrap()).await.unwrap_err();
        cluster.apply_scheduled(&"hold-watch prefix=b/".parse().unwrap()).await.unwrap();
        for action in ["lose-response prefix=orders/", "compact", "cancel-watch"] {
            cluster.apply(&action.parse().unwrap()).await.unwrap();
        }
        for _ in 0..2 {
            cluster.connect(0).put("orders/1", "book").await.unwrap_err();
        }
        assert_eq!(
            cluster.take_warnings(None),
            [
                "the fault `lose-response prefix=order/` had no effect; did you mean the prefix orders/?",
                "the fault `cancel-watch` had no effect; check its options, and that it comes before the request",
            ]
        );
        assert_eq!(cluster.take_warnings(None), [""; 0]);
    }
}
