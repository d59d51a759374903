//! The key files that `--auth-token` names. They are read again when they change, on a thread of their
//! own: requests continue with the old key meanwhile.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::key::{Key, Method};
use crate::auth::tokens::TokenOptionError;
use crate::os::input::{SETTINGS_BYTES_MAX, read_file};

/// Time between two checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct KeyFiles {
    method: Method,
    private: Option<String>,
    public: Option<String>,
    current: Mutex<Arc<Key>>,
    /// Locked while the files are read. This can take long, for example on a network file system.
    last_read: Mutex<LastRead>,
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
    ) -> Result<KeyFiles, TokenOptionError> {
        let [private, public] = [private, public].map(|path| path.map(str::to_owned));
        // Before the files are read: if they change meanwhile, they are read again.
        let versions = [&private, &public].map(version);
        let current = Mutex::new(Arc::new(read(method, &private, &public)?));
        let last_read = Mutex::new(LastRead { versions, error: None });
        Ok(KeyFiles { method, private, public, current, last_read })
    }

    /// Starts the thread that checks the files, also while no token is used: otherwise the first request
    /// after a quiet time would be verified with a key that was replaced long ago. The thread ends when
    /// the result is dropped.
    pub(super) fn check_regularly(self: &Arc<Self>) -> Result<Sender<()>, TokenOptionError> {
        let (running, stopped) = mpsc::channel();
        let this = Arc::clone(self);
        // A thread of the runtime would keep the runtime from ending if the file system hangs.
        let thread = thread::Builder::new().name("token-keys".to_owned()).spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                this.refresh();
            }
        });
        thread.map(|_| running).map_err(|error| {
            TokenOptionError(format!(
                "cannot start the thread that checks the key files: {error}; raise the limit of \
                 threads"
            ))
        })
    }

    pub(super) fn current(&self) -> Arc<Key> {
        Arc::clone(&self.current.lock())
    }

    /// Reads the files if they have changed. If they are invalid or cannot be read, the last key stays
    /// in use, and the next check reads them again.
    pub(super) fn refresh(&self) {
        let mut last = self.last_read.lock();
        let versions = [&self.private, &self.public].map(version);
        if versions == last.versions {
            last.error = None;
            return;
        }
        match read(self.method, &self.private, &self.public) {
            Ok(new) => {
                *self.current.lock() = Arc::new(new);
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
            read_file(path, SETTINGS_BYTES_MAX).map_err(|error| {
                // The value may be the secret itself.
                let is_path = Path::new(path).parent().is_some_and(Path::is_dir);
                let path = if is_path { path } else { "(hidden)" };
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
