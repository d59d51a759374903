//! Waits until the API server's watch caches have the current webhook configurations, CRDs and parameters of policies.
//!
//! Admission reads these from informers, which no request shows. But a cache sends each event to them when it gets the
//! event, and they read a small object sooner than a client in another process can react to the cache's answer.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::Instant;

use super::super::client::{Client, Error};
use super::super::discovery::{CRDS, Kinds};
use super::changes::{Changes, GROUP};
use super::policies::Api;
use super::repeat::repeat;
use crate::program::json::{field, items, text};

const METADATA: &str = "application/json;g=meta.k8s.io;v=v1;as=PartialObjectMetadataList";

pub(super) async fn wait_for(
    changes: &Changes,
    deadline: Instant,
    client: &Client,
) -> Result<(), String> {
    let mut lists = repeat(deadline, async || lists_of_parameters(changes, client).await).await?;
    lists.extend(changes.webhooks().map(|resource| format!("/apis/{GROUP}/v1/{resource}?")));
    lists.extend(
        changes
            .changed_crds
            .iter()
            .map(|name| format!("{CRDS}?fieldSelector=metadata.name={name}")),
    );
    try_join_all(lists.iter().map(|list| wait_for_cache(list, deadline, client))).await.map(drop)
}

async fn lists_of_parameters(
    changes: &Changes,
    client: &Client,
) -> Result<BTreeSet<String>, Error> {
    let (mut kinds, mut lists) = (Kinds::new(client), BTreeSet::new());
    for phase in &changes.with_policies {
        let Some(api) = Api::find(*phase, &mut kinds).await? else { continue };
        for binding in items(&client.cached(&api.bindings).await?, "/items") {
            let has_changed = changes.names.contains(text(binding, "/spec/paramRef/name"))
                || !field(binding, "/spec/paramRef/selector").is_null();
            if !has_changed {
                continue;
            }
            let path = format!("{}/{}", api.policies, text(binding, "/spec/policyName"));
            let policy = match client.cached(&path).await {
                Err(Error::Outdated) => continue,
                policy => policy?,
            };
            if let Some(collection) = kinds.collection_of(field(&policy, "/spec/paramKind")).await {
                lists.insert(format!("{}?", collection.path_of_all()));
            }
        }
    }
    Ok(lists)
}

/// `list` is a path with a query.
async fn wait_for_cache(list: &str, deadline: Instant, client: &Client) -> Result<(), String> {
    let stored = repeat(deadline, async || client.get_as(list, METADATA).await).await?;
    let is_current = async || {
        let cached = client.get_as(&format!("{list}&resourceVersion=0"), METADATA).await?;
        // A cache has the revision of its last event, which can be older than that of the store.
        if revision(&cached) >= revision(&stored) || revisions(&cached) == revisions(&stored) {
            return Ok(());
        }
        Err(Error::Unavailable(format!("the cache of {list} is behind the store")))
    };
    repeat(deadline, is_current).await
}

fn revisions(list: &Value) -> BTreeSet<Option<u64>> {
    items(list, "/items").map(revision).collect()
}

fn revision(object: &Value) -> Option<u64> {
    text(object, "/metadata/resourceVersion").parse().ok()
}
