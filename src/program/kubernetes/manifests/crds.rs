//! Waits until CRDs can be used.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::Value;
use time::OffsetDateTime;
use tokio::time::sleep;

use super::super::client::{Client, Error, POLL_INTERVAL, failed_condition, timestamp};
use super::super::discovery::{self, CRDS};
use super::super::kubectl::START_MAX;
use super::super::webhooks::has_ca;
use crate::program::json::{field, items, text};

/// The API server delays each create by 2 s while its CRD was established only seconds ago, so that other API servers
/// can learn of the CRD. After this time, no version of Kubernetes does.
const ESTABLISHED_AGO: Duration = Duration::from_secs(10);

/// Why CRDs cannot be used.
enum Unusable {
    /// This can end by itself.
    NotYet(String),
    Refused(String),
}

impl From<Error> for Unusable {
    fn from(error: Error) -> Unusable {
        Unusable::NotYet(error.to_string())
    }
}

/// Waits until clients find those of the CRDs that exist, and can create objects without a delay. Returns those that
/// have been changed since their creation.
pub(super) async fn wait_for(
    names: &BTreeSet<String>,
    client: &Client,
) -> Result<BTreeSet<String>, String> {
    if names.is_empty() {
        return Ok(BTreeSet::new());
    }
    let began = Instant::now();
    loop {
        match check(names, client).await {
            Ok(changed) => return Ok(changed),
            Err(Unusable::Refused(reason)) => return Err(reason),
            Err(Unusable::NotYet(reason)) if began.elapsed() > START_MAX => {
                return Err(format!("its CRDs cannot be used after {START_MAX:?}: {reason}"));
            }
            // The list of many CRDs is large, and must not keep the API server from establishing them.
            Err(Unusable::NotYet(_)) => sleep(POLL_INTERVAL.max(began.elapsed() / 4)).await,
        }
    }
}

async fn check(names: &BTreeSet<String>, client: &Client) -> Result<BTreeSet<String>, Unusable> {
    let all = client.get(CRDS).await?;
    let known = discovery::resources(client).await?;
    let (mut listed, mut changed) = (Ok(()), BTreeSet::new());
    for definition in items(&all, "/items") {
        let name = text(definition, "/metadata/name");
        if !names.contains(name) || lists(definition).next().is_none() {
            continue;
        }
        if let Some(conflict) = failed_condition(definition, "NamesAccepted")
            && !known.contains(name)
        {
            let reason = text(conflict, "/message");
            return Err(Unusable::Refused(format!(
                "the CRD {name} is refused: {reason}; rename it"
            )));
        }
        if let Some(reason) = why_never_established(definition) {
            return Err(Unusable::Refused(format!(
                "the CRD {name} cannot be established: {reason}"
            )));
        }
        if !known.contains(name) || established(definition).is_none() {
            return Err(Unusable::NotYet(format!("{name} is not established")));
        }
        if field(definition, "/metadata/generation") != 1 {
            changed.insert(name.to_owned());
        }
        backdate(definition, client).await?;
        // Each gets its request at once, so that the API server prepares them all at the same time.
        listed = listed.and(list_objects(definition, client).await);
    }
    listed.map(|()| changed).map_err(Unusable::NotYet)
}

/// The reason and the next step, if the API server has decided against a CRD whose names it accepts.
fn why_never_established(definition: &Value) -> Option<String> {
    let condition = failed_condition(definition, "Established")?;
    let message = text(condition, "/message");
    match text(condition, "/reason") {
        "Installing" | "NotAccepted" => None,
        "InvalidCABundle" => {
            let config = field(definition, "/spec/conversion/webhook/clientConfig");
            // The condition is then older than the CA of `--webhook`.
            if has_ca(config) {
                return None;
            }
            let advice = match (text(config, "/service/namespace"), text(config, "/service/name")) {
                (_, "") => "put a certificate there".to_owned(),
                (namespace, name) => format!("add --webhook {namespace}/{name}, which sets it"),
            };
            Some(format!(
                "{message}; remove spec.conversion.webhook.clientConfig.caBundle, or {advice}"
            ))
        }
        reason => Some(format!("{message} ({reason}); correct the CRD")),
    }
}

/// Lets the objects of all CRDs be created without a delay. After an error, they only have that delay.
pub(crate) async fn backdate_all(client: &Client) {
    for definition in items(&client.get(CRDS).await.unwrap_or_default(), "/items") {
        let _ = backdate(definition, client).await;
    }
}

/// Moves the time of the condition `Established` back, if it is recent.
async fn backdate(definition: &Value, client: &Client) -> Result<(), Error> {
    let Some(index) = established(definition) else { return Ok(()) };
    let pointer = format!("/status/conditions/{index}/lastTransitionTime");
    let earlier = timestamp(OffsetDateTime::now_utc() - ESTABLISHED_AGO);
    // Timestamps have one length and one zone, so they are ordered as texts.
    if text(definition, &pointer) <= earlier.as_str() {
        return Ok(());
    }
    let mut changed = definition.clone();
    if let Some(time) = changed.pointer_mut(&pointer) {
        *time = earlier.into();
    }
    let path = format!("{CRDS}/{}/status", text(definition, "/metadata/name"));
    client.send(Method::PUT, &path, &changed).await
}

/// The position of the condition `Established`, if it is true.
fn established(definition: &Value) -> Option<usize> {
    items(definition, "/status/conditions")
        .position(|one| text(one, "/type") == "Established" && text(one, "/status") == "True")
}

/// The path that lists the objects, for each served version.
pub(crate) fn lists(definition: &Value) -> impl Iterator<Item = String> {
    let (group, plural) = (text(definition, "/spec/group"), text(definition, "/spec/names/plural"));
    let served = items(definition, "/spec/versions").filter(|one| field(one, "/served") == true);
    served.map(move |one| format!("/apis/{group}/{}/{plural}", text(one, "/name")))
}

/// Whether the API server can fill the cache of a CRD without help. A conversion webhook runs only during a test.
pub(crate) fn has_own_cache(definition: &Value) -> bool {
    text(definition, "/spec/conversion/strategy") != "Webhook"
        && failed_condition(definition, "Established").is_none()
}

/// The API server fills the cache of a CRD only after its first request, and refuses lists with status 429 until then.
async fn list_objects(definition: &Value, client: &Client) -> Result<(), String> {
    let mut listed = Ok(());
    for path in lists(definition) {
        let answer = client.check(&path).await;
        listed = listed.and(answer.map_err(|error| format!("{path}: {error}")));
    }
    if has_own_cache(definition) { listed } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_lasting_reason_ends_the_wait() {
        let why = |reason: &str| {
            let condition = json!({ "type": "Established", "status": "False", "reason": reason, "message": "No" });
            let config =
                json!({ "caBundle": "Cg==", "service": { "namespace": "shop", "name": "hooks" } });
            why_never_established(&json!({
                "spec": { "conversion": { "webhook": { "clientConfig": config } } },
                "status": { "conditions": [condition] },
            }))
        };
        assert_eq!((why("Installing"), why("NotAccepted")), (None, None));
        assert!(why("InvalidCABundle").unwrap().contains("caBundle, or add --webhook shop/hooks"));
        assert!(why("Other").unwrap().starts_with("No (Other)"));
    }
}
