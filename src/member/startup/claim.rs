//! Locks a data directory while a member is created or opened in it.
//!
//! ```text
//! start      lock ─▶ check: new, incomplete, or etcd's? ─▶ create or open the member ─▶ unlock
//! restore    lock ─▶ check: empty? ─▶ read the file, fill member.new ─▶ rename to member ─▶ unlock
//! ```
//!
//! A second process waits briefly (`file_lock::LOCK_TIMEOUT`). Then it is refused, or it finds the
//! member that the first process created. If the first process gave up and removed the directory,
//! the second creates it again. So a start never treats a directory as new while a restore is
//! filling it, and a restore never completes under a running server. Once the member exists, its
//! own lock keeps two servers apart, and a restore sees that the directory is not empty.
//!
//! The lock is on the directory itself, not on a file in it. So no lock file is left behind, and a
//! failed attempt can remove the whole directory. On a file system that several machines share, the
//! lock only works between processes on the same machine.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::os::file_lock::{DirectoryLock, FileLock};
use crate::os::files;

/// Limits the retries if another process keeps removing the directory. After that, the directory counts as in use.
const LOCK_ATTEMPTS_MAX: usize = 10;

/// An exclusive lock on a data directory. Dropping it releases the lock and removes the directories
/// that it created, if they are empty.
#[derive(Debug)]
pub struct Claim {
    data_dir: PathBuf,
    /// Directories that did not exist before, parents first.
    created_dirs: Vec<PathBuf>,
    _lock: FileLock,
}

impl Claim {
    /// Locks a data directory and creates it if necessary, with an fsync if `fsync` is set. Returns
    /// `None` if another process holds the lock. Blocks.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn of(data_dir: &Path, fsync: bool) -> io::Result<Option<Claim>> {
        // The 0 means that only the names of newly created directories are synced.
        let created_dirs = files::create_directory_durably(data_dir, fsync, 0)?;
        Claim::lock_opened(data_dir, fsync, created_dirs, File::open(data_dir))
    }

    /// Locks an opened directory. If it was removed meanwhile, creates it again.
    /// Returns `None` if another process holds the lock (`Kept`), or keeps removing the directory (`Gone`).
    fn lock_opened(
        data_dir: &Path,
        fsync: bool,
        mut created_dirs: Vec<PathBuf>,
        mut opened: io::Result<File>,
    ) -> io::Result<Option<Claim>> {
        for _ in 0..LOCK_ATTEMPTS_MAX {
            match opened {
                Ok(directory) => match FileLock::of_directory(directory, data_dir)? {
                    DirectoryLock::Locked(lock) => {
                        return Ok(Some(Claim {
                            data_dir: data_dir.to_owned(),
                            created_dirs,
                            _lock: lock,
                        }));
                    }
                    DirectoryLock::Kept => return Ok(None),
                    DirectoryLock::Gone => {}
                },
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            // Another process has removed the directory: create it again and retry. The 0 (`synced_min`) means that
            // only the names of newly created directories are synced.
            created_dirs.extend(files::create_directory_durably(data_dir, fsync, 0)?);
            // Parents first.
            created_dirs.sort_unstable();
            created_dirs.dedup();
            opened = File::open(data_dir);
        }
        Ok(None)
    }

    /// The locked data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }
}

impl Drop for Claim {
    /// Removes the directories while the lock is still held, because fields are dropped last. A process that waits for
    /// the lock then sees that the directory is gone.
    fn drop(&mut self) {
        for path in self.created_dirs.iter().rev() {
            // Only an empty directory can be removed. A directory with content stays, and so do its parents.
            if fs::remove_dir(path).is_err() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(path: &Path) -> Option<Claim> {
        Claim::of(path, false).expect("the disk is fine")
    }

    #[test]
    fn a_claimed_directory_is_nobody_elses_until_it_is_given_up() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = claim(dir.path()).expect("free");
        assert!(claim(dir.path()).is_none(), "somebody else has it");
        drop(first);
        assert!(claim(dir.path()).is_some(), "it is free again");
        assert_eq!(fs::read_dir(dir.path()).expect("it was there before").count(), 0);
    }

    #[test]
    fn what_was_made_goes_unless_it_is_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let (above, data_dir) = (dir.path().join("a/b"), dir.path().join("a/b/data"));
        drop(claim(&data_dir).expect("free"));
        assert!(!dir.path().join("a").exists(), "with all that was made for it");
        let used = claim(&data_dir).expect("free");
        fs::write(data_dir.join("member"), "").expect("written");
        drop(used);
        assert!(data_dir.join("member").exists());
        fs::remove_dir_all(&data_dir).expect("removed");
        drop(claim(&data_dir).expect("free"));
        assert!(above.is_dir() && !data_dir.exists(), "what was there before stays");
    }

    #[test]
    fn a_directory_that_was_removed_meanwhile_is_made_anew() {
        let dir = tempfile::tempdir().expect("a directory");
        let data_dir = dir.path().join("data");
        let first = claim(&data_dir).expect("free");
        let open = || File::open(&data_dir);
        let (waiting, another) = (open().expect("there"), open());
        drop(first);
        let locked = FileLock::of_directory(waiting, &data_dir).expect("the disk is fine");
        assert!(matches!(locked, DirectoryLock::Gone), "{locked:?}");
        let second = Claim::lock_opened(&data_dir, false, Vec::new(), another);
        let second = second.expect("the disk is fine").expect("nobody has it");
        assert!(data_dir.is_dir() && claim(&data_dir).is_none(), "it is claimed");
        drop(second);
        assert!(!data_dir.exists(), "who made it removes it");
        let late = Claim::lock_opened(&data_dir, false, Vec::new(), open());
        assert!(late.expect("the disk is fine").is_some(), "it was gone before it was opened");
    }
}
