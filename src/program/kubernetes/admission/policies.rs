//! Finds out when the API server has compiled its admission policies, which no status shows.
//!
//! It compiles all policies of a phase together. So kvorum adds a last policy, the probe, and sends dry runs until the probe
//! reacts. Then it deletes the probe, which matches only one random name, and so affects no test.

use futures_util::future::try_join_all;
use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::super::client::{Client, Error, failed_condition};
use super::super::discovery::{CRDS, Kinds};
use super::changes::{GROUP, Phase};
use super::repeat::{remove, repeat};
use crate::program::json::{field, items, text};

/// Where the API server has the policies and bindings of one phase.
pub(super) struct Api {
    version: String,
    kind: &'static str,
    pub(super) policies: String,
    pub(super) bindings: String,
}

impl Api {
    /// Returns `None` if the API server has no such policies.
    pub(super) async fn find(phase: Phase, kinds: &mut Kinds<'_>) -> Result<Option<Api>, Error> {
        let kind = match phase {
            Phase::Mutating => "MutatingAdmissionPolicy",
            Phase::Validating => "ValidatingAdmissionPolicy",
        };
        for version in kinds.versions_of(GROUP).await? {
            let object = json!({ "apiVersion": version, "kind": kind });
            if let Some(collection) = kinds.collection_of(&object).await {
                let bindings = format!("/apis/{version}/{}bindings", kind.to_lowercase());
                return Ok(Some(Api {
                    version,
                    kind,
                    policies: collection.path_of_all(),
                    bindings,
                }));
            }
        }
        Ok(None)
    }
}

struct Probe<'a> {
    phase: Phase,
    api: Api,
    /// That of the policy and its binding. An answer has it only if the policy has reacted.
    name: String,
    /// The name of the objects in the dry runs.
    target: String,
    client: &'a Client,
}

pub(super) async fn wait_for(
    phase: Phase,
    deadline: Instant,
    client: &Client,
) -> Result<(), String> {
    let api = repeat(deadline, async || Api::find(phase, &mut Kinds::new(client)).await).await?;
    let Some(api) = api else { return Ok(()) };
    let id = getrandom::u64().map_err(|error| error.to_string())?;
    let (name, target) = (format!("kvorum-probe-{id:x}"), format!("kvorum-dry-run-{id:x}"));
    let probe = Probe { phase, api, name, target, client };
    let reacted = probe.run(deadline).await;
    probe.delete().await.and(reacted)
}

impl Probe<'_> {
    async fn run(&self, deadline: Instant) -> Result<(), String> {
        for (path, object) in
            [(&self.api.policies, self.policy()), (&self.api.bindings, self.binding())]
        {
            repeat(deadline, async || self.create(path, &object).await).await?;
        }
        // Policies apply to this kind, but webhooks do not. So the user's webhooks neither see nor fail the request.
        let path = format!("/apis/{GROUP}/v1/validatingwebhookconfigurations");
        let object = self.object(&format!("{GROUP}/v1"), "ValidatingWebhookConfiguration");
        repeat(deadline, async || self.dry_run(&path, &object).await).await?;
        if self.phase == Phase::Validating {
            return Ok(());
        }
        // A mutation fails until the API server has read the schema of its kind, which it does every five seconds.
        // The probe now refuses these requests before they can reach a webhook.
        let custom = repeat(deadline, async || self.mutated_custom_objects().await).await?;
        let reactions = custom.iter().map(async |(path, object)| {
            repeat(deadline, async || self.dry_run(path, object).await).await
        });
        try_join_all(reactions).await.map(drop)
    }

    async fn delete(&self) -> Result<(), String> {
        let delete = async |collection: &str| {
            remove(&format!("{collection}/{}", self.name), self.client).await
        };
        delete(&self.api.bindings).await.and(delete(&self.api.policies).await)
    }

    /// An earlier attempt may have had its effect.
    async fn create(&self, path: &str, object: &Value) -> Result<(), Error> {
        match self.client.send(Method::POST, path, object).await {
            Err(Error::Outdated) => Ok(()),
            result => result,
        }
    }

    /// Succeeds if the probe reacts.
    async fn dry_run(&self, path: &str, object: &Value) -> Result<(), Error> {
        let answer = self.client.dry_run(path, object).await?;
        if answer.contains(&self.name) {
            return Ok(());
        }
        let status: Value = serde_json::from_str(&answer).unwrap_or_default();
        Err(Error::Unavailable(match text(&status, "/message") {
            "" => format!("a new {} has no effect", self.api.kind),
            message => message.to_owned(),
        }))
    }

    /// A path and an object for each served version of the CRDs whose group a policy of the user names.
    async fn mutated_custom_objects(&self) -> Result<Vec<(String, Value)>, Error> {
        let policies = self.client.cached(&self.api.policies).await?;
        let of_user =
            items(&policies, "/items").filter(|one| text(one, "/metadata/name") != self.name);
        let rules =
            of_user.flat_map(|policy| items(policy, "/spec/matchConstraints/resourceRules"));
        let groups = Vec::from_iter(rules.flat_map(|rule| items(rule, "/apiGroups")));
        let (mut kinds, mut objects) = (Kinds::new(self.client), Vec::new());
        for crd in items(&self.client.cached(CRDS).await?, "/items") {
            let (group, kind) = (text(crd, "/spec/group"), text(crd, "/spec/names/kind"));
            let accepts_objects = failed_condition(crd, "Established").is_none()
                && field(crd, "/metadata/deletionTimestamp").is_null();
            if !accepts_objects || !groups.iter().any(|one| *one == group || *one == "*") {
                continue;
            }
            for version in items(crd, "/spec/versions") {
                let object = self.object(&format!("{group}/{}", text(version, "/name")), kind);
                let collection = kinds.collection_of(&object).await;
                objects.extend(collection.map(|collection| (collection.path("default"), object)));
            }
        }
        Ok(objects)
    }

    fn object(&self, version: &str, kind: &str) -> Value {
        json!({ "apiVersion": version, "kind": kind, "metadata": { "name": self.target } })
    }

    fn policy(&self) -> Value {
        let rule = json!({
            "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE"],
            "resourceNames": [self.target],
        });
        let constraints = json!({ "matchPolicy": "Exact", "resourceRules": [rule] });
        let spec = match self.phase {
            Phase::Mutating => {
                let failing = json!({ "expression": "[JSONPatch{op: 'remove', path: '/absent'}]" });
                json!({
                    "matchConstraints": constraints, "reinvocationPolicy": "Never", "failurePolicy": "Fail",
                    "mutations": [{ "patchType": "JSONPatch", "jsonPatch": failing }],
                })
            }
            Phase::Validating => {
                json!({ "matchConstraints": constraints, "validations": [{ "expression": "false" }] })
            }
        };
        self.with_spec(self.api.kind, &spec)
    }

    fn binding(&self) -> Value {
        let spec = match self.phase {
            Phase::Mutating => json!({ "policyName": self.name }),
            // An answer has all warnings, but only one denial, which could be that of the user's policy.
            Phase::Validating => json!({ "policyName": self.name, "validationActions": ["Warn"] }),
        };
        self.with_spec(&format!("{}Binding", self.api.kind), &spec)
    }

    fn with_spec(&self, kind: &str, spec: &Value) -> Value {
        json!({ "apiVersion": self.api.version, "kind": kind, "metadata": { "name": self.name }, "spec": spec })
    }
}
