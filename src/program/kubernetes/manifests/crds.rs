//! Waits until CRDs can be used.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::Value;
use time::OffsetDateTime;
use tokio::time::sleep;

use super::super::client::{Client, Error, POLL_INTERVAL, failed_condition, timestamp};
use super::super::discovery;
use super::super::kubectl::START_MAX;
use crate::program::json::{field, items, text};

pub(crate) const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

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

/// Waits until clients find those of the CRDs that exist, and can create objects without a delay.
pub(super) async fn wait_for(names: &BTreeSet<String>, client: &Client) -> Result<(), String> {
    let began = Instant::now();
    loop {
        match check(names, client).await {
            Ok(()) => return Ok(()),
            Err(Unusable::Refused(reason)) => return Err(reason),
            Err(Unusable::NotYet(reason)) if began.elapsed() > START_MAX => {
                return Err(format!("its CRDs cannot be used after {START_MAX:?}: {reason}"));
            }
            // The list of many CRDs is large, and must not keep the API server from establishing them.
            Err(Unusable::NotYet(_)) => sleep(POLL_INTERVAL.max(began.elapsed() / 4)).await,
        }
    }
}

async fn check(names: &BTreeSet<String>, client: &Client) -> Result<(), Unusable> {
    let all = client.get(PATH).await?;
    let known = discovery::resources(client).await?;
    let mut listed = Ok(());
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
        if !known.contains(name) || established(definition).is_none() {
            return Err(Unusable::NotYet(format!("{name} is not established")));
        }
        backdate(definition, client).await?;
        // Each gets its request at once, so that the API server prepares them all at the same time.
        listed = listed.and(list_objects(definition, client).await);
    }
    listed.map_err(Unusable::NotYet)
}

/// Lets the objects of all CRDs be created without a delay. After an error, they only have that delay.
pub(crate) async fn backdate_all(client: &Client) {
    for definition in items(&client.get(PATH).await.unwrap_or_default(), "/items") {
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
    let path = format!("{PATH}/{}/status", text(definition, "/metadata/name"));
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
