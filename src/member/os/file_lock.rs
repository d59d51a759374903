//! File locks that let only one process at a time use a directory.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// How long to wait for another process to release the lock, for example while it exits.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two attempts to take the lock.
pub(crate) const RETRY: Duration = Duration::from_millis(20);

/// An exclusive lock on a file. It is held until it is dropped or the process ends, even by a
/// crash.
#[derive(Debug)]
pub(crate) struct FileLock {
    file: File,
}

/// The result of trying to lock a directory.
#[derive(Debug)]
pub(crate) enum DirectoryLock {
    /// This process holds the lock.
    Locked(FileLock),
    /// Another process still holds the lock.
    Kept,
    /// The previous holder removed the directory before this process got the lock.
    Gone,
}

impl FileLock {
    /// Creates the file at `path` if it does not exist, and locks it. Waits up to [`LOCK_TIMEOUT`] for
    /// another process to release the lock. Returns `None` if it does not.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub(crate) fn acquire(path: &Path) -> io::Result<Option<FileLock>> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        FileLock::lock(options.open(path)?)
    }

    /// Locks the directory itself, which was opened at `path`, like [`FileLock::acquire`] locks a
    /// file. This creates no lock file in the directory.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub(crate) fn of_directory(directory: File, path: &Path) -> io::Result<DirectoryLock> {
        let Some(lock) = FileLock::lock(directory)? else { return Ok(DirectoryLock::Kept) };
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let locked = identity(lock.file.metadata()?);
        let is_there = fs::metadata(path).is_ok_and(|there| identity(there) == locked);
        Ok(if is_there { DirectoryLock::Locked(lock) } else { DirectoryLock::Gone })
    }

    fn lock(file: File) -> io::Result<Option<FileLock>> {
        let begun = Instant::now();
        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Some(FileLock { file })),
                Err(Errno::WOULDBLOCK) if begun.elapsed() < LOCK_TIMEOUT => thread::sleep(RETRY),
                Err(Errno::WOULDBLOCK) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Drop for FileLock {
    /// Unlocks explicitly, because closing the file is not enough: a child process that another
    /// thread has just forked keeps the file open until it calls exec.
    fn drop(&mut self) {
        // Unlocking can fail only if the file is not locked, so the result is ignored.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_free_at_once_although_a_child_has_the_file_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let lock = FileLock::acquire(&path).unwrap().unwrap();
        let inherited = lock.file.try_clone().unwrap();
        drop(lock);
        // The child keeps the file open, so waiting for it would end without the lock.
        assert!(FileLock::acquire(&path).unwrap().is_some());
        drop(inherited);
    }

    #[test]
    fn is_refused_while_somebody_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let _lock = FileLock::acquire(&path).unwrap().unwrap();
        assert!(FileLock::acquire(&path).unwrap().is_none());
    }
}
