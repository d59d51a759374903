//! What a snapshot has, as far as that decides whether an API server can show it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_testing::saved_state::kubernetes::is_encrypted;
use serde_json::Value;

use super::super::snapshot::{Record, Revisions, Snapshot};
use crate::program::json::{field, items, text};

/// The beginnings of keys, after the prefix of all.
pub(super) const CRDS: &str = "/apiextensions.k8s.io/customresourcedefinitions/";
const API_SERVICES: &str = "/apiregistration.k8s.io/apiservices/";
/// Each cluster has this key.
const OF_EACH_CLUSTER: &str = "/namespaces/kube-system";

#[derive(Default)]
pub(in super::super) struct Inventory {
    /// The `--etcd-prefix` of the cluster. OpenShift has another one than `/registry`.
    pub(super) prefix: String,
    /// For each resource, the number of its encrypted objects.
    pub(super) encrypted: BTreeMap<String, usize>,
    /// The APIs that the cluster's API server has served itself, such as `batch/v1`.
    pub(super) built_in_apis: BTreeSet<String>,
    /// The established CRDs, each as `PLURAL.GROUP`.
    pub(super) crds: BTreeSet<String>,
    /// Those that need a webhook for their other versions, each as `PLURAL.VERSION.GROUP` with the stored version.
    pub(super) converted_crds: Vec<String>,
}

/// What counts of one key.
enum Entry {
    Encrypted,
    BuiltInApi(String),
    Crd { name: String, converted: Option<String> },
}

impl Inventory {
    /// Describes the keys at a revision. Returns `None` if they are not those of Kubernetes.
    pub(super) fn read(
        snapshot: &Snapshot,
        at: i64,
    ) -> Result<(Option<Inventory>, Revisions), String> {
        let (mut entries, mut prefixes) = (BTreeMap::new(), BTreeSet::new());
        let revisions = snapshot.read(|Record { revision, kv, .. }| {
            let key = String::from_utf8_lossy(&kv.key);
            prefixes.extend(
                key.strip_suffix(OF_EACH_CLUSTER).map(|prefix| (prefix.len(), prefix.to_owned())),
            );
            if revision.main <= at {
                match entry(&key, &kv.value) {
                    Some(entry) => entries.insert(key.into_owned(), entry),
                    None => entries.remove(&*key),
                };
            }
            Ok(())
        })?;
        // The key of a custom object can end like that of the namespace, but is longer.
        let Some((_, prefix)) = prefixes.pop_first() else { return Ok((None, revisions)) };
        let mut inventory = Inventory::default();
        for (key, entry) in entries {
            let Some(name) = key.strip_prefix(&prefix) else { continue };
            match entry {
                Entry::Encrypted => {
                    let resource = name.split('/').nth(1).unwrap_or_default();
                    *inventory.encrypted.entry(resource.to_owned()).or_default() += 1;
                }
                Entry::BuiltInApi(api) => inventory.built_in_apis.extend([api]),
                Entry::Crd { name, converted } => {
                    inventory.crds.insert(name);
                    inventory.converted_crds.extend(converted);
                }
            }
        }
        Ok((Some(Inventory { prefix, ..inventory }), revisions))
    }
}

/// CRDs and APIServices are stored as JSON.
fn entry(key: &str, value: &Bytes) -> Option<Entry> {
    if is_encrypted(value) {
        return Some(Entry::Encrypted);
    }
    if !key.contains(CRDS) && !key.contains(API_SERVICES) {
        return None;
    }
    let object: Value = serde_json::from_slice(value).ok()?;
    let group = text(&object, "/spec/group");
    if key.contains(API_SERVICES) {
        let managed = text(&object, "/metadata/labels/kube-aggregator.kubernetes.io~1automanaged");
        let api = format!("{group}/{}", text(&object, "/spec/version"));
        return (managed == "onstart" && !group.is_empty()).then_some(Entry::BuiltInApi(api));
    }
    let is_established =
        |one: &Value| text(one, "/type") == "Established" && text(one, "/status") == "True";
    let served = Vec::from_iter(
        items(&object, "/spec/versions").filter(|one| field(one, "/served") == true),
    );
    if served.is_empty() || !items(&object, "/status/conditions").any(is_established) {
        return None;
    }
    let stored = items(&object, "/spec/versions").find(|one| field(one, "/storage") == true)?;
    let needs_webhook =
        text(&object, "/spec/conversion/strategy") == "Webhook" && served != [stored];
    let plural = text(&object, "/spec/names/plural");
    Some(Entry::Crd {
        name: format!("{plural}.{group}"),
        converted: needs_webhook.then(|| format!("{plural}.{}.{group}", text(stored, "/name"))),
    })
}
