//! Creates a member from etcd's database in a staging directory, and renames that directory at the
//! end.
//!
//! ```text
//! <data-dir>/member.new/   write and sync the checkpoint ─▶ create the raft log ─▶ write CURRENT
//!        │ rename
//!        ▼
//! <data-dir>/member/       a normal member
//! ```
//!
//! The staging directory is inside the data directory, because the data directory may be a separate
//! file system and a rename must stay within one. If the process is killed, `member.new` remains.
//! Without `CURRENT` it is incomplete, and a start refuses it: the operator wants this data, not an
//! empty member. With `CURRENT` it is complete, and the next start renames it ([`complete`]). A new
//! attempt to create the member first removes the remains of the last one. The data directory is
//! locked meanwhile ([`Claim`]), so a `member.new` that is found is never still in use.
//!
//! The database is read twice. The first pass writes nothing and finds all errors in the database
//! ([`Source::open`]). `--initial-snapshot` reads and copies its file with the same code, without a staging directory.

mod copy;
mod fill;
mod source;

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::claim::Claim;
use crate::etcd_files::file::FileError;
use crate::log::LogError;
use crate::os::files;
use crate::storage::{DiskGenerations, StorageError};
use crate::version::ETCD_STORAGE_VERSION;

pub(crate) use self::fill::NewMember;
pub use self::fill::{RESTORED, Revisions};
pub use self::source::Source;

/// The staging directory, within the data directory.
const STAGING: &str = "member.new";
/// The final name of the staging directory.
const MEMBER: &str = "member";

/// Why the member was not created. Everything that was written is removed again.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    /// The snapshot file or database is invalid.
    #[error(transparent)]
    File(#[from] FileError),
    /// A newer etcd wrote the database.
    #[error(
        "{} has storage version {found}, but this kvorum supports versions up to \
         {ETCD_STORAGE_VERSION}: downgrade it with `etcdutl migrate`, or use a newer kvorum",
        path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: String,
    },
    /// `--bump-revision` is too large.
    #[error("--bump-revision={0} is too large: the revision would exceed its maximum")]
    Bump(u64),
    /// The file changed between the two passes.
    #[error("{} changed while it was read: use a copy that no process writes to", .0.display())]
    Changed(PathBuf),
    /// The thread that reads the file cannot be started.
    #[error(
        "cannot start a thread: {0}. Raise the limit of processes or memory, and run this again"
    )]
    Thread(io::Error),
    /// Another process is creating or opening a member in this data directory.
    #[error(
        "data-dir {} is in use by a starting server or another restore. Stop that server or wait \
         for the restore and run this again, or use another --data-dir", .0.display()
    )]
    InUse(PathBuf),
    /// A directory cannot be used.
    #[error("cannot {action} {}: {error}", path.display())]
    Directory {
        /// The operation that failed.
        action: &'static str,
        /// Which directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The log directory holds the log of a member that has run.
    #[error("{} already has a kvorum raft log: set --wal-dir to a new directory", .0.display())]
    LogInUse(PathBuf),
    /// The disk is full or returned an error. The texts of `StorageError` and `LogError` are
    /// for a running member and would be wrong here.
    #[error(
        "cannot {action} {}: {error}. Free space on the disk or repair it, and run this again; \
         this attempt left no files behind", path.display()
    )]
    Disk {
        /// The operation that failed.
        action: String,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The checkpoint cannot be written.
    #[error(transparent)]
    Storage(StorageError),
    /// The log cannot be created.
    #[error(transparent)]
    Log(LogError),
}

impl From<StorageError> for StageError {
    fn from(error: StorageError) -> StageError {
        match error {
            StorageError::Io { dir: path, action, source: error } => {
                StageError::Disk { action: format!("{action} in"), path, error }
            }
            error => StageError::Storage(error),
        }
    }
}

impl From<LogError> for StageError {
    fn from(error: LogError) -> StageError {
        match error {
            LogError::NoSpace { file: path } => {
                let error = rustix::io::Errno::NOSPC.into();
                StageError::Disk { action: "write".to_owned(), path, error }
            }
            LogError::Io { action, path, source } => {
                let error = io::Error::new(source.kind(), source);
                StageError::Disk { action: action.to_owned(), path, error }
            }
            error => StageError::Log(error),
        }
    }
}

/// The staging directory in a data directory.
pub(crate) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join(STAGING)
}

/// Returns the path of `wal_dir` relative to `<data-dir>/member`, such as `wal` for etcd's default, or `None` if it is
/// outside. A log inside is renamed together with that directory.
pub(super) fn path_in_member(data_dir: &Path, wal_dir: &Path) -> Option<PathBuf> {
    let data_dir = data_dir.canonicalize().ok()?;
    let within_member = |wal_dir: PathBuf| {
        // This finds the ancestor that is `<data-dir>/member`. It need not exist yet, so its parent is canonicalized.
        let member = wal_dir.ancestors().find(|dir| {
            let parent = dir.parent().and_then(|parent| parent.canonicalize().ok());
            dir.ends_with(MEMBER) && parent.as_ref() == Some(&data_dir)
        })?;
        let rest = wal_dir.strip_prefix(member).ok()?;
        if rest.starts_with("..") { None } else { Some(rest.to_owned()) }
    };
    // The path can also be a symbolic link that leads into `member`.
    within_member(std::path::absolute(wal_dir).ok()?)
        .or_else(|| within_member(wal_dir.canonicalize().ok()?))
}

/// Whether the staging directory is complete.
///
/// # Errors
/// The error of the operating system.
pub fn is_complete(data_dir: &Path) -> io::Result<bool> {
    DiskGenerations::current(&data_dir.join(STAGING)).try_exists()
}

/// Whether a staging directory exists after [`complete`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Staging {
    /// There was none, or it has become `member`.
    Gone,
    /// It is incomplete, or `member` exists.
    Remains,
}

/// If an earlier process has left a complete staging directory, renames it to `member`.
///
/// # Errors
/// The error of the operating system.
pub(crate) fn complete(data_dir: &Path) -> io::Result<Staging> {
    if !data_dir.join(STAGING).try_exists()? {
        return Ok(Staging::Gone);
    }
    if !is_complete(data_dir)? || data_dir.join(MEMBER).try_exists()? {
        return Ok(Staging::Remains);
    }
    rename_to_member(data_dir)?;
    Ok(Staging::Gone)
}

/// Durably renames the staging directory to `member`.
fn rename_to_member(data_dir: &Path) -> io::Result<()> {
    // The names in the directory must be durable before the rename. A restore adds its list of files without syncing
    // the directory, and a killed process may not have synced the name of `CURRENT`.
    files::sync_directory(&data_dir.join(STAGING))?;
    fs::rename(data_dir.join(STAGING), data_dir.join(MEMBER))?;
    files::sync_directory(data_dir)
}

/// A staging directory. Dropping it removes it and everything else that was created for it.
pub(crate) struct StagingDirectory {
    data_dir: PathBuf,
    dir: PathBuf,
    /// Directories to remove, last first, unless the member is completed.
    created_dirs: Vec<PathBuf>,
    /// The log directory and its entries, if it existed before but held no log. New entries are
    /// removed unless the member is completed.
    existing_log_dir: Option<(PathBuf, HashSet<OsString>)>,
}

impl StagingDirectory {
    /// Creates the staging directory in a data directory. Removes the remains of an earlier
    /// attempt.
    ///
    /// # Errors
    /// [`StageError::Directory`].
    pub(crate) fn begin(claim: &Claim) -> Result<StagingDirectory, StageError> {
        let data_dir = claim.data_dir();
        let dir = data_dir.join(STAGING);
        let failed = |action| {
            let path = dir.clone();
            move |error| StageError::Directory { action, path, error }
        };
        if dir.try_exists().map_err(failed("look for"))? {
            fs::remove_dir_all(&dir)
                .map_err(failed("remove the remains of an earlier attempt in"))?;
        }
        // An attempt that was killed may have created these directories without a sync.
        files::sync_ancestors(data_dir);
        fs::DirBuilder::new().mode(0o700).create(&dir).map_err(failed("create"))?;
        Ok(StagingDirectory {
            data_dir: data_dir.to_owned(),
            created_dirs: vec![dir.clone()],
            existing_log_dir: None,
            dir,
        })
    }

    /// The directory in which the log of the new member is created. A log that belongs inside `member` is created at
    /// the same place in the staging directory, so that the final rename moves it there.
    pub(super) fn log_dir(&self, wal_dir: Option<&Path>) -> PathBuf {
        let Some(wal_dir) = wal_dir else { return self.dir.join("wal") };
        match path_in_member(&self.data_dir, wal_dir) {
            Some(path) => self.dir.join(path),
            None => wal_dir.to_owned(),
        }
    }

    /// Keeps the staging directory even if a later step fails. The next start then renames it.
    pub(crate) fn keep(&mut self) {
        self.created_dirs.clear();
        self.existing_log_dir = None;
    }

    /// Renames the staging directory to `member`. The rename is durable on return.
    ///
    /// # Errors
    /// [`StageError::Directory`]. The next start completes the rename if necessary.
    pub(crate) fn finish(mut self) -> Result<(), StageError> {
        self.keep();
        rename_to_member(&self.data_dir).map_err(|error| StageError::Directory {
            action: "rename",
            path: self.dir.clone(),
            error,
        })?;
        Ok(())
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        for path in self.created_dirs.drain(..).rev() {
            // If an incomplete directory cannot be removed, a start refuses it, and the next attempt removes it.
            let _ = fs::remove_dir_all(&path);
        }
        // A log directory that existed before stays, and loses only the files that this attempt has added.
        let Some((dir, before)) = self.existing_log_dir.take() else { return };
        for name in entry_names(&dir).unwrap_or_default().difference(&before) {
            // The log creates no directories here.
            let _ = fs::remove_file(dir.join(name));
        }
    }
}

/// The names of a directory's entries.
fn entry_names(dir: &Path) -> io::Result<HashSet<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}
