//! Replaces the objects that kubebuilder's manifests have for cert-manager and for Prometheus, which do not run here.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Manifest;
use super::definition::Definition;
use crate::program::json::text;
use crate::program::kubernetes::client::Client;
use crate::program::kubernetes::discovery::Kinds;
use crate::program::terminal::warn;

enum AddOnObject {
    Issuer,
    Certificate,
    ServiceMonitor,
}

impl AddOnObject {
    fn of(definition: &Definition) -> Option<AddOnObject> {
        match (definition.group(), definition.kind()) {
            ("cert-manager.io", "Issuer" | "ClusterIssuer") => Some(AddOnObject::Issuer),
            ("cert-manager.io", "Certificate") => Some(AddOnObject::Certificate),
            ("monitoring.coreos.com", "ServiceMonitor") => Some(AddOnObject::ServiceMonitor),
            _ => None,
        }
    }
}

/// Replaces each certificate with its Secret, which gets `secret_data`, and removes the other objects. Those whose CRD
/// is installed stay, because the test then wants to see them.
pub(crate) async fn replace(manifests: &mut [Manifest], secret_data: &Value, client: &Client) {
    let all = manifests.iter().flat_map(|manifest| &manifest.definitions);
    let secrets = all.filter(|one| (one.group(), one.kind()) == ("", "Secret"));
    let mut secrets: BTreeSet<(String, String)> =
        secrets.map(|one| (one.namespace().to_owned(), one.name().to_owned())).collect();
    let mut kinds = Kinds::new(client);
    for manifest in manifests {
        for definition in std::mem::take(&mut manifest.definitions) {
            let mut add_on = AddOnObject::of(&definition);
            if add_on.is_some() && kinds.collection_of(&definition.object).await.is_some() {
                add_on = None;
            }
            match add_on {
                None => manifest.definitions.push(definition),
                Some(AddOnObject::Issuer) => {}
                Some(AddOnObject::Certificate) => {
                    let namespace = definition.namespace();
                    let name = text(&definition.object, "/spec/secretName");
                    if secrets.insert((namespace.to_owned(), name.to_owned())) {
                        let object = json!({
                            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
                            "metadata": { "namespace": namespace, "name": name },
                            "data": secret_data,
                        });
                        manifest.definitions.push(Definition { object, ..definition });
                    }
                }
                Some(AddOnObject::ServiceMonitor) => warn(&format!(
                    "--apply skips {}, because the CRDs of Prometheus are not installed; apply them too if your test \
                     needs it",
                    definition.title()
                )),
            }
        }
    }
}
