//! A value that is loaded from files, and loaded again when they change.
//!
//! [`Reloading::current`] checks the files if the last check was more than
//! [`RELOAD_CHECK_INTERVAL`] ago. If the new files are invalid, it logs a warning and keeps the old
//! value.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use kvorum_member::os::task;
use parking_lot::Mutex;

use super::TlsError;

/// Minimum time between two checks for changed files.
pub(crate) const RELOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Read<C> = Box<dyn Fn() -> Result<C, TlsError> + Send + Sync>;

/// A `C` that is loaded from files.
pub(super) struct Reloading<C> {
    paths: Vec<PathBuf>,
    read: Read<C>,
    loaded: Mutex<Loaded<C>>,
}

struct Loaded<C> {
    config: Arc<C>,
    /// The state of the files when they were last read, even if they were invalid.
    stamps: Vec<Stamp>,
    checked: Instant,
}

/// Metadata that changes when a file is replaced or rewritten; `None` if the file is missing.
type Stamp = Option<[i64; 7]>;

impl<C: Send + Sync + 'static> Reloading<C> {
    /// Loads the files for the first time. Blocks on disk I/O.
    pub(super) fn load(paths: Vec<PathBuf>, read: Read<C>) -> Result<Reloading<C>, TlsError> {
        // Get the stamps before the contents, so that a file that changes in between is read again
        // later.
        let stamps = stamps(&paths);
        let config = Arc::new(read()?);
        let loaded = Mutex::new(Loaded { config, stamps, checked: Instant::now() });
        Ok(Reloading { paths, read, loaded })
    }

    /// Returns the current value. Loads changed files if a check is due.
    pub(super) async fn current(self: &Arc<Self>) -> Arc<C> {
        {
            let mut loaded = self.loaded.lock();
            if loaded.checked.elapsed() < RELOAD_CHECK_INTERVAL {
                return Arc::clone(&loaded.config);
            }
            // Other callers use the old value until this check is finished.
            loaded.checked = Instant::now();
        }
        let this = Arc::clone(self);
        // This fails only if the runtime shuts down. The old value is still valid then.
        let _ = task::spawn_blocking(move || this.reload()).await;
        Arc::clone(&self.loaded.lock().config)
    }

    /// Loads the files again if they have changed.
    fn reload(&self) {
        let stamps = stamps(&self.paths);
        if stamps == self.loaded.lock().stamps {
            return;
        }
        match (self.read)() {
            Ok(config) => {
                tracing::info!(
                    files = ?self.paths,
                    "TLS files have changed: new connections use the new ones"
                );
                let mut loaded = self.loaded.lock();
                loaded.config = Arc::new(config);
                loaded.stamps = stamps;
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "TLS files have changed but cannot be loaded: using the old ones until fixed"
                );
                // A file with invalid content is not read again until it changes. A file that
                // cannot be read is tried again at the next check, because its permissions may have
                // changed.
                if !matches!(error, TlsError::Read { .. }) {
                    self.loaded.lock().stamps = stamps;
                }
            }
        }
    }
}

impl<C> fmt::Debug for Reloading<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading").field("paths", &self.paths).finish_non_exhaustive()
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let meta = fs::metadata(path).ok()?;
        // Some tools set the time of modification, but nobody can set the time of the last change.
        let times = [meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec()];
        let [mtime, mtime_nsec, ctime, ctime_nsec] = times;
        let [dev, ino, len] = [meta.dev(), meta.ino(), meta.len()].map(u64::cast_signed);
        Some([dev, ino, len, mtime, mtime_nsec, ctime, ctime_nsec])
    };
    paths.iter().map(stamp).collect()
}
