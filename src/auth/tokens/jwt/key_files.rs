//! The key files that `--auth-token` names. They are read again when they change, on a thread of their
//! own: requests continue with the old key meanwhile.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::key::{Key, Method};
use crate::auth::tokens::TokenOptionError;

/// Minimum time between two checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct KeyFiles {
    method: Method,
    private: Option<String>,
    public: Option<String>,
    current: Mutex<Current>,
    /// Locked while the files are read. This can take long, for example on a network file system.
    last_read: Mutex<LastRead>,
}

struct Current {
    key: Arc<Key>,
    checked: Duration,
}

struct LastRead {
    /// Of the files with the current key.
    versions: Versions,
    /// Why the changed files cannot be used. It is logged once.
    error: Option<TokenOptionError>,
}

/// Inode, size and time of change of both files. `None` if one is missing or no regular file: a pipe
/// can be read only once.
type Versions = [Option<(u64, u64, i64, i64)>; 2];

impl KeyFiles {
    pub(super) fn load(
        method: Method,
        private: Option<&str>,
        public: Option<&str>,
        now: Duration,
    ) -> Result<KeyFiles, TokenOptionError> {
        let [private, public] = [private, public].map(|path| path.map(str::to_owned));
        // Before the files are read: if they change meanwhile, they are read again.
        let versions = [&private, &public].map(version);
        let key = Arc::new(read(method, &private, &public)?);
        let current = Mutex::new(Current { key, checked: now });
        let last_read = Mutex::new(LastRead { versions, error: None });
        Ok(KeyFiles { method, private, public, current, last_read })
    }

    /// The current key. If the last check of the files is long ago, starts another one and does not
    /// wait for it.
    pub(super) fn current(self: &Arc<Self>, now: Duration) -> Arc<Key> {
        let mut current = self.current.lock();
        if now.abs_diff(current.checked) >= CHECK_INTERVAL {
            current.checked = now;
            let this = Arc::clone(self);
            // A thread of the runtime would keep the runtime from ending if the file system hangs. If
            // no thread can be started, the next check is soon.
            let thread = thread::Builder::new().name("token-keys".to_owned());
            let _ = thread.spawn(move || this.refresh());
        }
        Arc::clone(&current.key)
    }

    /// Reads the files if they have changed. If they are invalid or cannot be read, the last key stays
    /// in use, and the next check reads them again.
    pub(super) fn refresh(&self) {
        // The last check may not have ended.
        let Some(mut last) = self.last_read.try_lock() else { return };
        let versions = [&self.private, &self.public].map(version);
        if versions == last.versions {
            last.error = None;
            return;
        }
        match read(self.method, &self.private, &self.public) {
            Ok(new) => {
                self.current.lock().key = Arc::new(new);
                *last = LastRead { versions, error: None };
                tracing::info!("read the changed keys of --auth-token");
            }
            Err(error) if last.error.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!(
                    %error,
                    "the changed keys of --auth-token are invalid; still using the previous ones. \
                     Correct the files"
                );
                last.error = Some(error);
            }
        }
    }
}

fn version(path: &Option<String>) -> Option<(u64, u64, i64, i64)> {
    let file = fs::metadata(path.as_ref()?).ok().filter(fs::Metadata::is_file)?;
    Some((file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}

fn read(
    method: Method,
    private: &Option<String>,
    public: &Option<String>,
) -> Result<Key, TokenOptionError> {
    let content = |name, path: &Option<String>| {
        let content = path.as_ref().map(|path| {
            fs::read(path).map_err(|error| {
                TokenOptionError(format!(
                    "cannot read {name}={path}: {error}; check the path and the permissions"
                ))
            })
        });
        content.transpose()
    };
    let (private, public) = (content("priv-key", private)?, content("pub-key", public)?);
    Key::read(method, private.as_deref(), public.as_deref()).map_err(TokenOptionError)
}
