//! Waits until the API server's watch caches answer.
//!
//! The API server fills a cache again after its watch of the store has ended, as after a compaction or a time without a
//! leader, and fills that of a CRD at its first request. Meanwhile it refuses lists with status 429.

use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use serde_json::Value;
use tokio::time::sleep;

use super::client::{Client, Error};
use super::discovery::{BUILT_IN_API_SERVICES, CRDS};
use super::kubectl::START_MAX;
use super::manifests::crds;
use crate::program::json::{items, text};

const RETRY_BACKOFF: Duration = Duration::from_millis(50);

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1";

/// The paths that list the resources of a control plane.
pub(super) struct Caches {
    built_in: Vec<String>,
    custom: Vec<String>,
}

impl Caches {
    pub(super) async fn find(client: &Client) -> Result<Caches, Error> {
        let services = client.get(&format!("{BUILT_IN_API_SERVICES}&resourceVersion=0")).await?;
        let groups = items(&services, "/items").map(path_of_group).chain([API_SERVICES.to_owned()]);
        let built_in = try_join_all(groups.map(|group| resources_of(group, client))).await?;
        let definitions = client.cached(CRDS).await?;
        let custom = items(&definitions, "/items").filter(|one| crds::has_own_cache(one));
        Ok(Caches { built_in: built_in.concat(), custom: custom.flat_map(crds::lists).collect() })
    }

    /// Waits for the CRDs, which a reset may have created again.
    pub(super) async fn wait_for_custom(&self, client: &Client) -> Result<(), String> {
        wait(self.custom.iter(), "resourceVersion=0", client).await
    }

    /// Waits until all caches have the current revision. One whose watch has just ended does not get it.
    pub(super) async fn wait_for_all(&self, client: &Client) -> Result<(), String> {
        wait(self.built_in.iter().chain(&self.custom), "", client).await
    }
}

fn path_of_group(service: &Value) -> String {
    let version = text(service, "/spec/version");
    match text(service, "/spec/group") {
        "" => format!("/api/{version}"),
        group => format!("/apis/{group}/{version}"),
    }
}

async fn resources_of(group: String, client: &Client) -> Result<Vec<String>, Error> {
    let discovery = client.get(&group).await?;
    let can_be_watched = |resource: &&Value| items(resource, "/verbs").any(|verb| verb == "watch");
    let watched = items(&discovery, "/resources").filter(can_be_watched);
    Ok(watched.map(|resource| format!("{group}/{}", text(resource, "/name"))).collect())
}

async fn wait(
    paths: impl Iterator<Item = &String> + Clone,
    parameter: &str,
    client: &Client,
) -> Result<(), String> {
    let list = async |path: &String| {
        // No object has this label, so the answers are small.
        let answer = client.check(&format!("{path}?labelSelector=kvorum-none&{parameter}")).await;
        answer.map_err(|error| format!("{path}: {error}"))
    };
    let began = Instant::now();
    loop {
        let answers = join_all(paths.clone().map(list)).await;
        let Some(error) = answers.into_iter().find_map(Result::err) else { return Ok(()) };
        if began.elapsed() > START_MAX {
            return Err(format!(
                "the API server still refuses lists after {START_MAX:?}; check its log with --log-dir. {error}"
            ));
        }
        sleep(RETRY_BACKOFF).await;
    }
}
