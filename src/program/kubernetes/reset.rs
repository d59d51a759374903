//! Saves a control plane, and returns it to that state between tests. The packages for all languages ask for both
//! through the HTTP API of the store.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, future, io};

use kvorum::saved_state::{Reset, SavedState, Selection, StateError};
use kvorum::testing::Cluster;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::admission::{self, Changes};
use super::caches::Caches;
use super::client::Client;
use super::credentials::OF_SERVICE_ACCOUNT;
use super::manifests::crds;
use super::variables::{KUBECTL_CACHE, OF_ADMINISTRATOR};
use super::{unwritable, warnings};
use crate::program::test_cluster::api::{PlaneOperation, PlaneRequest};

/// How long a reset waits for the controllers: see `--settle` of `kvorum state reset`.
pub(super) const SETTLE: Duration = Duration::from_secs(2);
/// How long a save waits for the API server alone, which is the only client before the first test.
const FIRST_SAVE_SETTLE: Duration = Duration::from_millis(200);
/// How long a save waits for the clients of a test, and for the controllers and a pod that lacks an object.
const SAVE_SETTLE: Duration = Duration::from_secs(1);
const SAVE_SETTLE_OF_CONTROLLERS: Duration = SAVE_SETTLE.saturating_add(warnings::GRACE);
/// Maximum number of attempts to reset the keys. An election after the last test's faults can fail a request.
const ATTEMPTS_MAX: usize = 3;

pub(super) struct Resets<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) client: &'a Client,
    pub(super) has_controllers: bool,
    /// That of the control plane.
    pub(super) directory: &'a Path,
    pub(super) webhook_directory: &'a Path,
}

struct Saved {
    keys: SavedState,
    /// The paths and contents of the kubeconfigs and webhook certificates.
    files: Vec<(PathBuf, Vec<u8>)>,
    caches: Caches,
    /// The number of the store's actions when its caches last worked.
    action_count: u64,
}

impl Resets<'_> {
    pub(super) async fn serve(self, mut requests: mpsc::Receiver<PlaneRequest>) -> Infallible {
        let mut saved = None;
        while let Some(PlaneRequest { operation, answer }) = requests.recv().await {
            let result = match (operation, &mut saved) {
                (PlaneOperation::Save, saved) => self.save(saved.as_ref()).await.map(|new| {
                    *saved = Some(new);
                    json!({})
                }),
                (PlaneOperation::Reset, Some(saved)) => self.reset(saved).await,
                (PlaneOperation::Reset, None) => Err("nothing is saved; save first".to_owned()),
            };
            // The test may have timed out.
            let _ = answer.send(result);
        }
        future::pending().await
    }

    fn settle_of_save(&self, earlier: Option<&Saved>) -> Duration {
        match earlier {
            _ if self.has_controllers => SAVE_SETTLE_OF_CONTROLLERS,
            Some(_) => SAVE_SETTLE,
            None => FIRST_SAVE_SETTLE,
        }
    }

    async fn save(&self, earlier: Option<&Saved>) -> Result<Saved, String> {
        crds::backdate_all(self.client).await;
        let store = self.leader().await?;
        // Before the first save, the start has waited.
        if earlier.is_some() {
            let changes = Changes::of_store(&store).await;
            let changes = changes.map_err(|error| format!("cannot save the objects: {error}"))?;
            admission::wait_until_enforced(&changes, self.client).await;
        }
        let settle = self.settle_of_save(earlier);
        let keys = SavedState::save_when_settled(&store, Selection::default(), settle).await;
        let keys = keys.map_err(|error| format!("cannot save the objects: {error}"))?;
        let files = self.read_files().map_err(|error| {
            format!("cannot read the files in {}: {error}", self.directory.display())
        })?;
        let caches = Caches::find(self.client).await;
        let caches = caches.map_err(|error| format!("cannot find the resources: {error}"))?;
        Ok(Saved { keys, files, caches, action_count: 0 })
    }

    fn read_files(&self) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
        let mut paths =
            Vec::from([OF_ADMINISTRATOR, OF_SERVICE_ACCOUNT].map(|name| self.directory.join(name)));
        paths.retain(|path| path.exists());
        if self.webhook_directory.exists() {
            for entry in fs::read_dir(self.webhook_directory)? {
                paths.push(entry?.path());
            }
        }
        paths.into_iter().map(|path| fs::read(&path).map(|content| (path, content))).collect()
    }

    /// After a permanent action, it does nothing and answers with that action. The test then needs a new control plane.
    async fn reset(&self, saved: &mut Saved) -> Result<Value, String> {
        // This comes first, because it ends the schedules, which could apply such an action later.
        let ended = self.cluster.quiet().await;
        let applied = self.cluster.applied_actions();
        if let Some(action) = applied.permanent {
            return Ok(json!({ "permanent_action": action.to_string() }));
        }
        ended.map_err(|error| {
            format!("cannot stop the faults: {error}; start a new control plane")
        })?;
        let mut written = Reset::default();
        self.reset_keys(&saved.keys, &mut written).await?;
        for (path, content) in &saved.files {
            fs::write(path, content).map_err(|error| unwritable(self.directory, &error))?;
        }
        // kubectl would remember the CRDs that are gone. The directory exists only if kubectl has run.
        let _ = fs::remove_dir_all(self.directory.join(KUBECTL_CACHE));
        if applied.count != saved.action_count {
            saved.caches.wait_for_all(self.client).await?;
            // A member that was paused or partitioned may have committed a write of the last test only meanwhile.
            if self.reset_keys(&saved.keys, &mut written).await? > 0 {
                saved.caches.wait_for_all(self.client).await?;
            }
            saved.action_count = applied.count;
        }
        admission::wait_until_enforced(&Changes::of_reset(&written, &saved.keys), self.client)
            .await;
        saved.caches.wait_for_custom(self.client).await?;
        Ok(json!({ "permanent_action": null }))
    }

    /// Adds the keys to `written`, and returns the number of passes.
    async fn reset_keys(&self, keys: &SavedState, written: &mut Reset) -> Result<usize, String> {
        let settle = if self.has_controllers { SETTLE } else { Duration::ZERO };
        let mut attempts = 0;
        loop {
            attempts += 1;
            match keys.reset_until_settled(&self.leader().await?, settle).await {
                Ok(reset) => {
                    written.deleted.extend(reset.deleted);
                    written.restored.extend(reset.restored);
                    return Ok(reset.passes);
                }
                Err(StateError::Store(_) | StateError::Write { .. }) if attempts < ATTEMPTS_MAX => {
                }
                Err(error) => return Err(format!("cannot reset the objects: {error}")),
            }
        }
    }

    /// Its requests get no faults.
    async fn leader(&self) -> Result<kvorum::Client, String> {
        let leader = self.cluster.leader().await.map_err(|error| error.to_string())?;
        Ok(self.cluster.client(leader))
    }
}
