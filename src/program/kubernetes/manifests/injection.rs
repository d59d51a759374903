//! Waits until `--webhook` has given its CA to the applied objects that need it.

use std::time::Instant;

use tokio::time::sleep;

use super::super::client::{Client, Error, POLL_INTERVAL};
use super::super::discovery::Kinds;
use super::super::kubectl::START_MAX;
use super::super::webhooks::Webhooks;
use super::definition::Definition;

/// The groups whose objects get the CA. A custom object can have the same fields.
const GROUPS: [&str; 3] =
    ["admissionregistration.k8s.io", "apiextensions.k8s.io", "apiregistration.k8s.io"];

/// It does not wait for objects that do not exist.
pub(super) async fn wait_for(
    definitions: &[&Definition],
    webhooks: &Webhooks,
    client: &Client,
) -> Result<(), String> {
    let (mut kinds, began) = (Kinds::new(client), Instant::now());
    let needs_ca = |one: &&&Definition| {
        GROUPS.contains(&one.group()) && webhooks.add_ca(&mut one.object.clone())
    };
    for definition in definitions.iter().filter(needs_ca) {
        let Some(collection) = kinds.collection_of(&definition.object).await else { continue };
        let path = format!("{}/{}", collection.path(definition.namespace()), definition.name());
        loop {
            let lacks_ca = client.get(&path).await.map(|mut object| webhooks.add_ca(&mut object));
            if matches!(lacks_ca, Ok(false) | Err(Error::Outdated)) {
                break;
            }
            if began.elapsed() > START_MAX {
                return Err(format!(
                    "{} lacks the CA of --webhook after {START_MAX:?}; check that no admission policy refuses its update",
                    definition.title()
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
