//! Waits until CRDs can be used.

use std::collections::BTreeSet;
use std::time::Instant;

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
    for definition in items(&all, "/items") {
        let name = text(definition, "/metadata/name");
        let is_served =
            items(definition, "/spec/versions").any(|one| field(one, "/served") == true);
        if !names.contains(name) || !is_served || known.contains(name) {
            continue;
        }
        return match failed_condition(definition, "NamesAccepted") {
            Some(conflict) => {
                Err(format!("the CRD {name} is refused: {}; rename it", text(conflict, "/message")))
            }
            None => Ok(Err(format!("{name} is not established"))),
        };
    }
    Ok(Ok(()))
}
