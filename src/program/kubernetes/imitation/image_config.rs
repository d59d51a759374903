//! Reads the ConfigMaps with [the rules for images](super::image_rules), and names the rules that have had no effect.
//!
//! The ConfigMap in a pod's namespace comes first, and then that in `kube-system`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use serde_json::Value;
use tokio::sync::Notify;

use super::image_rules::{self, Behaviour, KEYS, Rule};
use crate::program::json::{field, items, text};
use crate::program::kubernetes::client::{Client, Error};
use crate::program::kubernetes::warnings::Warnings;
use crate::program::terminal::warn;

pub(super) const NAME: &str = "kvorum-images";
/// The ConfigMap in this namespace applies to all pods.
pub(super) const SHARED_NAMESPACE: &str = "kube-system";
const CONFIG_MAPS: &str = "/api/v1/configmaps";

pub(super) struct ImageConfig<'a> {
    client: &'a Client,
    warnings: &'a Warnings,
    /// By namespace.
    rules: RefCell<BTreeMap<String, Vec<Rule>>>,
    /// The rules for failures that no container has matched, with their namespaces.
    unmatched: RefCell<BTreeSet<(String, Rule)>>,
    is_stale: Cell<bool>,
    changes: Notify,
}

impl<'a> ImageConfig<'a> {
    pub(super) fn new(client: &'a Client, warnings: &'a Warnings) -> ImageConfig<'a> {
        ImageConfig {
            client,
            warnings,
            rules: RefCell::default(),
            unmatched: RefCell::default(),
            is_stale: Cell::new(true),
            changes: Notify::new(),
        }
    }

    /// Notices changes for as long as it is polled.
    pub(super) async fn watch(&self) -> Infallible {
        self.client.notice_changes(CONFIG_MAPS, &selector(), || self.changes.notify_one()).await
    }

    /// Waits until the ConfigMaps may have changed.
    pub(super) async fn changed(&self) {
        self.changes.notified().await;
        self.is_stale.set(true);
    }

    /// Without nodes, a rollout fails whatever its image does, so a test could pass without its failure.
    pub(super) async fn check_without_nodes(&self) {
        // After a failed read, the next change or the end of the command repeats this check.
        if self.read().await.is_ok() && !self.rules.borrow().is_empty() {
            let warning =
                format!("the ConfigMap {NAME} has no effect, because no pod starts; add --nodes 1");
            self.warnings.give_now(&Value::Null, NAME, &warning);
            // Its rules need no warnings of their own.
            self.unmatched.borrow_mut().clear();
        }
    }

    pub(super) async fn read_if_stale(&self) -> Result<(), Error> {
        if self.is_stale.get() { self.read().await } else { Ok(()) }
    }

    /// Reads the cache of the API server, so that it takes no fault that is meant for the command.
    pub(super) async fn read(&self) -> Result<(), Error> {
        let path = format!("{CONFIG_MAPS}?resourceVersion=0&fieldSelector={}", selector());
        let list = self.client.get(&path).await?;
        let namespace = |map: &Value| text(map, "/metadata/namespace").to_owned();
        let rules = items(&list, "/items").map(|map| (namespace(map), self.rules_of(map)));
        self.replace(rules.collect());
        self.is_stale.set(false);
        Ok(())
    }

    /// What the ConfigMaps say about a container of this pod.
    pub(super) fn behaviour(&self, pod: &Value, container: &Value) -> Option<Behaviour> {
        let rules = self.rules.borrow();
        [text(pod, "/metadata/namespace"), SHARED_NAMESPACE].into_iter().find_map(|namespace| {
            let rule = image_rules::choose(rules.get(namespace)?, container)?;
            self.unmatched.borrow_mut().remove(&(namespace.to_owned(), rule.clone()));
            Some(rule.behaviour)
        })
    }

    /// Call it when the command has ended.
    pub(super) fn warn_of_unmatched_rules(&self) {
        self.replace(BTreeMap::new());
    }

    fn rules_of(&self, map: &Value) -> Vec<Rule> {
        let mut rules = Vec::new();
        let ignore = |part: &str, next: &str| {
            let namespace = text(map, "/metadata/namespace");
            let warning =
                format!("{part} in the ConfigMap {namespace}/{NAME} has no effect; {next}");
            self.warnings.give_now(map, part, &warning);
        };
        for (key, value) in field(map, "/data").as_object().into_iter().flatten() {
            let Some(behaviour) = Behaviour::of_key(key) else {
                let keys = KEYS.map(|(name, _)| name).join(", ");
                ignore(
                    &format!("the key {key:?}"),
                    &format!("use one of {keys}, with images as its value"),
                );
                continue;
            };
            for rule in Rule::parse(behaviour, value.as_str().unwrap_or_default()) {
                match rule {
                    Ok(rule) => rules.push(rule),
                    Err(entry) => ignore(
                        &format!("the entry {entry:?}"),
                        "separate images with commas, and write IMAGE -- WORDS for a command",
                    ),
                }
            }
        }
        rules
    }

    /// A test whose image has never failed has not tested that failure.
    fn replace(&self, rules: BTreeMap<String, Vec<Rule>>) {
        let (old, new) = (failures(&self.rules.borrow()), failures(&rules));
        let mut unmatched = self.unmatched.borrow_mut();
        unmatched.extend(new.difference(&old).cloned());
        for removed @ (namespace, rule) in old.difference(&new) {
            if unmatched.remove(removed) {
                warn(&format!(
                    "{:?} in the ConfigMap {namespace}/{NAME} has matched no container; compare it with the images, \
                     commands and namespaces of your pods",
                    rule.entry()
                ));
            }
        }
        self.rules.replace(rules);
    }
}

fn selector() -> String {
    format!("metadata.name%3D{NAME}")
}

fn failures(rules: &BTreeMap<String, Vec<Rule>>) -> BTreeSet<(String, Rule)> {
    let mut failures = BTreeSet::new();
    for (namespace, rules) in rules {
        for rule in rules {
            if matches!(rule.behaviour, Behaviour::Crash | Behaviour::FailPull) {
                failures.insert((namespace.clone(), rule.clone()));
            }
        }
    }
    failures
}
