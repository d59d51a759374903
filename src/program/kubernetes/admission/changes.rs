//! Decides from written objects or keys which parts of the API server's admission can be outdated.

use std::collections::BTreeSet;

use kvorum::Error;
use kvorum::client::prefix_range;
use kvorum::pb::etcdserverpb::RangeRequest;
use kvorum::saved_state::{Reset, SavedState, Store};
use serde_json::Value;

use crate::program::json::text;

pub(super) const GROUP: &str = "admissionregistration.k8s.io";
/// The key of a CRD is this and `PLURAL.GROUP`.
pub(crate) const CRD_KEYS: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Mutating,
    Validating,
}

/// An admission plugin that objects configure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Plugin {
    Policies(Phase),
    Webhooks(Phase),
}

/// The kinds of these objects, with their resources.
const KINDS: [(&str, &str, Plugin); 6] = {
    use Phase::{Mutating, Validating};
    use Plugin::{Policies, Webhooks};
    [
        ("MutatingAdmissionPolicy", "mutatingadmissionpolicies", Policies(Mutating)),
        ("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings", Policies(Mutating)),
        ("MutatingWebhookConfiguration", "mutatingwebhookconfigurations", Webhooks(Mutating)),
        ("ValidatingAdmissionPolicy", "validatingadmissionpolicies", Policies(Validating)),
        (
            "ValidatingAdmissionPolicyBinding",
            "validatingadmissionpolicybindings",
            Policies(Validating),
        ),
        ("ValidatingWebhookConfiguration", "validatingwebhookconfigurations", Webhooks(Validating)),
    ]
};

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    plugins: BTreeSet<Plugin>,
    /// The names of CRDs that have got another definition, and of those that are gone.
    pub(super) changed_crds: BTreeSet<String>,
    pub(super) deleted_crds: BTreeSet<String>,
    /// The phases that have policies, and the names of the written objects, which can be parameters of these.
    pub(super) with_policies: BTreeSet<Phase>,
    pub(super) names: BTreeSet<String>,
}

impl Changes {
    /// Those of applied objects. `all` also has the objects that were applied before.
    pub(crate) fn of_objects(
        applied: &[&Value],
        all: &[&Value],
        changed_crds: BTreeSet<String>,
    ) -> Changes {
        let plugin_of = |object: &&Value| {
            let is_in_group = text(object, "/apiVersion").split('/').next() == Some(GROUP);
            let known =
                KINDS.iter().find(|(kind, ..)| is_in_group && *kind == text(object, "/kind"));
            known.map(|(.., plugin)| *plugin)
        };
        Changes {
            plugins: applied.iter().filter_map(plugin_of).collect(),
            changed_crds,
            deleted_crds: BTreeSet::new(),
            with_policies: all
                .iter()
                .filter_map(plugin_of)
                .filter_map(Plugin::phase_of_policies)
                .collect(),
            names: applied.iter().map(|one| text(one, "/metadata/name").to_owned()).collect(),
        }
    }

    /// Those of a reset to `saved`.
    pub(crate) fn of_reset(reset: &Reset, saved: &SavedState) -> Changes {
        let mut changes = Changes::default();
        let prefixes = prefixes();
        for key in reset.deleted.union(&reset.restored) {
            let text = String::from_utf8_lossy(key);
            let plugins = prefixes.iter().filter(|(prefix, _)| text.starts_with(prefix));
            changes.plugins.extend(plugins.map(|(_, plugin)| plugin));
            changes.names.extend(text.rsplit('/').next().map(str::to_owned));
            if let Some(name) = text.strip_prefix(CRD_KEYS) {
                let crds = if reset.restored.contains(key) {
                    &mut changes.changed_crds
                } else {
                    &mut changes.deleted_crds
                };
                crds.insert(name.to_owned());
            }
        }
        if !changes.names.is_empty() {
            let existing =
                prefixes.iter().filter(|(prefix, _)| saved.has_prefix(prefix.as_bytes()));
            changes
                .with_policies
                .extend(existing.filter_map(|(_, plugin)| plugin.phase_of_policies()));
        }
        changes
    }

    /// Takes all policies and webhook configurations in a store for new.
    pub(crate) async fn of_store(store: &impl Store) -> Result<Changes, Error> {
        let mut changes = Changes::default();
        for (prefix, plugin) in prefixes() {
            let (key, range_end) = prefix_range(prefix.into());
            let count =
                RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
            if store.range(count).await?.count > 0 {
                changes.plugins.insert(plugin);
            }
        }
        Ok(changes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.plugins.is_empty() && self.with_policies.is_empty() && !self.has_crds()
    }

    pub(super) fn has_crds(&self) -> bool {
        !self.changed_crds.is_empty() || !self.deleted_crds.is_empty()
    }

    /// The phases whose policies or bindings have changed.
    pub(super) fn policies(&self) -> impl Iterator<Item = Phase> {
        self.plugins.iter().copied().filter_map(Plugin::phase_of_policies)
    }

    /// The resources of the webhook configurations that have changed.
    pub(super) fn webhooks(&self) -> impl Iterator<Item = &'static str> {
        let has_changed = |plugin: &Plugin| {
            matches!(plugin, Plugin::Webhooks(_)) && self.plugins.contains(plugin)
        };
        KINDS
            .iter()
            .filter(move |(.., plugin)| has_changed(plugin))
            .map(|(_, resource, _)| *resource)
    }
}

impl Plugin {
    fn phase_of_policies(self) -> Option<Phase> {
        match self {
            Plugin::Policies(phase) => Some(phase),
            Plugin::Webhooks(_) => None,
        }
    }
}

/// The beginnings of the keys of each kind.
fn prefixes() -> [(String, Plugin); 6] {
    KINDS.map(|(_, resource, plugin)| (format!("/registry/{resource}/"), plugin))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_kinds_of_admission_need_a_wait() {
        let of = |version: &str, kind: &str| {
            let object = json!({ "apiVersion": version, "kind": kind });
            Changes::of_objects(&[&object], &[&object], BTreeSet::new())
        };
        assert!(of("v1", "ConfigMap").is_empty());
        assert!(of("policies.kyverno.io/v1", "ValidatingAdmissionPolicy").is_empty());
        let binding = of("admissionregistration.k8s.io/v1beta1", "MutatingAdmissionPolicyBinding");
        assert_eq!(Vec::from_iter(binding.policies()), [Phase::Mutating]);
        let hooks = of("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration");
        assert_eq!(Vec::from_iter(hooks.webhooks()), ["validatingwebhookconfigurations"]);
        assert_eq!(hooks.policies().count() + hooks.with_policies.len(), 0);
    }
}
