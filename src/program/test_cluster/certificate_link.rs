//! The link in the temporary directory through which controller-runtime finds the certificate of `--webhook`.
//!
//! Its target has a file that is locked while the control plane runs. So the link of a killed run is recognized,
//! even if its target still exists.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

/// The name of the link, and of its target.
pub(crate) const NAME: &str = "k8s-webhook-server";
const LOCK_FILE: &str = "kvorum.lock";

/// Dropping it removes the link.
pub(crate) struct Link {
    target: PathBuf,
    _lock: File,
}

impl Link {
    pub(crate) fn create(target: &Path) -> io::Result<Link> {
        let lock = File::create(target.join(LOCK_FILE))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        symlink(target, path())?;
        Ok(Link { target: target.to_owned(), _lock: lock })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        remove_link_into(&self.target);
    }
}

pub(crate) fn path() -> PathBuf {
    std::env::temp_dir().join(NAME)
}

/// Removes the link if it leads into this directory.
pub(super) fn remove_link_into(directory: &Path) {
    if path().read_link().is_ok_and(|target| target.starts_with(directory)) {
        // Otherwise the next control plane removes it.
        let _ = fs::remove_file(path());
    }
}

/// Removes the link of a killed run. Nobody could create the directory while it exists.
pub(crate) fn remove_abandoned() {
    let Ok(target) = path().read_link() else { return };
    let is_unlocked = |file: File| flock(file, FlockOperation::NonBlockingLockExclusive).is_ok();
    let is_gone = path().try_exists().is_ok_and(|exists| !exists);
    if is_gone || File::open(target.join(LOCK_FILE)).is_ok_and(is_unlocked) {
        remove_link_into(&target);
    }
}
