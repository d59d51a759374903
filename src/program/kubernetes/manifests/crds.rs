//! Waits until CRDs can be used.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;
use tokio::time::sleep;

use super::super::client::{Client, failed_condition};
use super::super::kubectl::{INTERVAL, Kubectl, START_MAX};
use crate::program::json::{field, items, text};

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
    let all = match client.get("/apis/apiextensions.k8s.io/v1/customresourcedefinitions").await {
        Ok(all) => all,
        Err(error) => return Ok(Err(error.to_string())),
    };
    // It fails if any API service is down, and still prints the resources of the others.
    let (known, _) = kubectl.output(&["api-resources", "--output=name"]).await?;
    let known: BTreeSet<&str> = known.lines().collect();
    let mut listed = Ok(());
    for definition in items(&all, "/items") {
        let name = text(definition, "/metadata/name");
        if !names.contains(name) || served_versions(definition).next().is_none() {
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

fn served_versions(definition: &Value) -> impl Iterator<Item = &str> {
    let served = items(definition, "/spec/versions").filter(|one| field(one, "/served") == true);
    served.map(|one| text(one, "/name"))
}

/// The API server fills the cache of a CRD only after its first request, and refuses lists with status 429 until then.
async fn list_objects(definition: &Value, client: &Client) -> Result<(), String> {
    let (group, plural) = (text(definition, "/spec/group"), text(definition, "/spec/names/plural"));
    let mut listed = Ok(());
    for version in served_versions(definition) {
        let answer = client.check(&format!("/apis/{group}/{version}/{plural}")).await;
        listed = listed.and(answer.map_err(|error| format!("{plural}.{group}: {error}")));
    }
    // The cache may need the webhook, which runs only after the start.
    if text(definition, "/spec/conversion/strategy") == "Webhook" { Ok(()) } else { listed }
}
