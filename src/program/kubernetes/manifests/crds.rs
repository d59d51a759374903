//! Waits until CRDs can be used.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;
use tokio::time::sleep;

use super::super::client::{Client, failed_condition};
use super::super::kubectl::{INTERVAL, Kubectl, START_MAX};
use crate::program::json::{field, items, text};

pub(crate) const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Waits until clients find those of the CRDs that exist.
pub(super) async fn wait_for(
    names: &BTreeSet<String>,
    kubectl: &Kubectl,
    client: &Client,
) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let Err(waiting) = check(names, kubectl, client).await? else { return Ok(()) };
        if began.elapsed() > START_MAX {
            return Err(format!("its CRDs cannot be used after {START_MAX:?}: {waiting}"));
        }
        sleep(INTERVAL).await;
    }
}

/// The inner error can end by itself.
async fn check(
    names: &BTreeSet<String>,
    kubectl: &Kubectl,
    client: &Client,
) -> Result<Result<(), String>, String> {
    let all = match client.get(PATH).await {
        Ok(all) => all,
        Err(error) => return Ok(Err(error.to_string())),
    };
    // It fails if any API service is down, and still prints the resources of the others.
    let (known, _) = kubectl.output(&["api-resources", "--output=name"]).await?;
    let known: BTreeSet<&str> = known.lines().collect();
    let mut listed = Ok(());
    for definition in items(&all, "/items") {
        let name = text(definition, "/metadata/name");
        if !names.contains(name) || lists(definition).next().is_none() {
            continue;
        }
        if known.contains(name) {
            // Each gets its request at once, so that the API server prepares them all at the same time.
            listed = listed.and(list_objects(definition, client).await);
            continue;
        }
        return match failed_condition(definition, "NamesAccepted") {
            Some(conflict) => {
                Err(format!("the CRD {name} is refused: {}; rename it", text(conflict, "/message")))
            }
            None => Ok(Err(format!("{name} is not established"))),
        };
    }
    Ok(listed)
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
