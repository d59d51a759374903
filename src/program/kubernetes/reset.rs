//! Saves a control plane, and returns it to that state between tests.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kvorum::saved_state::{Reset, SavedState, Selection, StateError};
use kvorum::testing::Cluster;

use super::admission::{self, Changes};
use super::caches::Caches;
use super::client::Client;
use super::credentials::OF_SERVICE_ACCOUNT;
use super::manifests::crds;
use super::variables::{KUBECTL_CACHE, OF_ADMINISTRATOR};
use super::writes::audit::Audit;
use super::{unwritable, warnings};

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

pub(super) struct Saved {
    keys: SavedState,
    /// The paths and contents of the kubeconfigs and webhook certificates.
    files: Vec<(PathBuf, Vec<u8>)>,
    caches: Caches,
    /// The number of the store's actions when its caches last worked.
    action_count: u64,
}

impl Resets<'_> {
    fn settle_of_save(&self, earlier: Option<&Saved>) -> Duration {
        match earlier {
            _ if self.has_controllers => SAVE_SETTLE_OF_CONTROLLERS,
            Some(_) => SAVE_SETTLE,
            None => FIRST_SAVE_SETTLE,
        }
    }

    pub(super) async fn save(&self, earlier: Option<&Saved>) -> Result<Saved, String> {
        crds::backdate_all(self.client).await;
        let store = self.leader().await?;
        // Before the first save, the start has waited.
        if earlier.is_some() {
            let changes = Changes::of_store(&store).await;
            let changes = changes.map_err(|error| format!("cannot save the objects: {error}"))?;
            admission::wait_until_enforced(&changes, self.client).await;
        }
        self.save_after(self.settle_of_save(earlier)).await
    }

    /// Saves when nothing has changed for this time.
    pub(super) async fn save_after(&self, settle: Duration) -> Result<Saved, String> {
        let keys =
            SavedState::save_when_settled(&self.leader().await?, Selection::default(), settle)
                .await;
        let keys = keys.map_err(|error| format!("cannot save the objects: {error}"))?;
        let files = self.read_files().map_err(|error| {
            format!("cannot read the files in {}: {error}", self.directory.display())
        })?;
        let caches = Caches::find(self.client).await;
        let caches = caches.map_err(|error| format!("cannot find the resources: {error}"))?;
        self.begin_test().await?;
        Ok(Saved { keys, files, caches, action_count: 0 })
    }

    /// A failure shows the writes from here on.
    pub(super) async fn begin_test(&self) -> Result<(), String> {
        Audit::of(self.directory).record_reset(&self.leader().await?, async {}).await;
        Ok(())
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

    /// After a permanent action, it does nothing and returns that action. The test then needs a new control plane.
    pub(super) async fn reset(&self, saved: &mut Saved) -> Result<Option<String>, String> {
        self.reset_within(saved, if self.has_controllers { SETTLE } else { Duration::ZERO }).await
    }

    /// Like [`Resets::reset`], while the controllers are stopped.
    pub(super) async fn reset_without_controllers(
        &self,
        saved: &mut Saved,
    ) -> Result<Option<String>, String> {
        self.reset_within(saved, Duration::ZERO).await
    }

    async fn reset_within(
        &self,
        saved: &mut Saved,
        settle: Duration,
    ) -> Result<Option<String>, String> {
        // This comes first, because it ends the schedules, which could apply such an action later.
        let ended = self.cluster.quiet().await;
        let applied = self.cluster.applied_actions();
        if let Some(action) = applied.permanent {
            return Ok(Some(action.to_string()));
        }
        ended.map_err(|error| {
            format!("cannot stop the faults: {error}; start a new control plane")
        })?;
        let mut written = Reset::default();
        self.reset_keys(&saved.keys, settle, &mut written).await?;
        for (path, content) in &saved.files {
            fs::write(path, content).map_err(|error| unwritable(self.directory, &error))?;
        }
        // kubectl would remember the CRDs that are gone. The directory exists only if kubectl has run.
        let _ = fs::remove_dir_all(self.directory.join(KUBECTL_CACHE));
        if applied.count != saved.action_count {
            saved.caches.wait_for_all(self.client).await?;
            // A member that was paused or partitioned may have committed a write of the last test only meanwhile.
            if self.reset_keys(&saved.keys, settle, &mut written).await? > 0 {
                saved.caches.wait_for_all(self.client).await?;
            }
            saved.action_count = applied.count;
        }
        admission::wait_until_enforced(&Changes::of_reset(&written, &saved.keys), self.client)
            .await;
        saved.caches.wait_for_custom(self.client).await?;
        Ok(None)
    }

    /// Adds the keys to `written`, and returns the number of passes.
    async fn reset_keys(
        &self,
        keys: &SavedState,
        settle: Duration,
        written: &mut Reset,
    ) -> Result<usize, String> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let store = self.leader().await?;
            let reset = keys.reset_until_settled(&store, settle);
            match Audit::of(self.directory).record_reset(&store, reset).await {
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
    pub(super) async fn leader(&self) -> Result<kvorum::Client, String> {
        let leader = self.cluster.leader().await.map_err(|error| error.to_string())?;
        Ok(self.cluster.client(leader))
    }
}
