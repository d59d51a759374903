//! Writes a snapshot file from a data directory that may be damaged: `kvorum snapshot rescue`.
//!
//! The data directory is only read, by the `salvage` modules of the log and the storage. The result is the first of
//! these candidates if it lacks nothing, or else the candidate that reaches the highest revision:
//!
//! 1. The checkpoint, and the entries of the raft log that follow it.
//! 2. The raft log alone, if it was never truncated.
//! 3. All versions in the checkpoint, also those that its damaged head does not count.
//!
//! An entry is applied only if its effect does not depend on data that is lost.
//!
//! If the checkpoint lacks nothing, a start repairs it without an operator: see `rewrite`.
//!
//! A checkpoint's *head* is the record with its applied index, its revision and the member's IDs. A *version* is one
//! change of a key. The *marker* is the text file that kvorum has in place of etcd's database, `member/snap/db`.

mod checkpoint;
mod missing;
mod replay;
mod rewrite;
mod write;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use self::checkpoint::Checkpoint;
pub use self::missing::Missing;
use self::replay::Candidate;
pub(super) use self::rewrite::rewrite;
use crate::etcd_files::marker;
use crate::log::{BOOTSTRAP, LogError, salvage};
use crate::os::files;
use crate::snapshot::records;
use crate::storage::StorageError;

/// Why no snapshot file was written.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    /// The path has no data of kvorum.
    #[error(
        "{} has no database and no complete raft log of kvorum: give the member's --data-dir, and \
         its --wal-dir if it has one", .0.display()
    )]
    NoData(PathBuf),
    /// The output file exists. It is not overwritten, because it could be a backup.
    #[error("{} exists: give the data directory, and then the name of a new file", .0.display())]
    Exists(PathBuf),
    /// `--wal-dir` may be mistyped.
    #[error("--wal-dir {} is not a directory: correct it, or leave it out if the raft log is lost", .0.display())]
    NoLogDirectory(PathBuf),
    /// A server is using the data directory.
    #[error(
        "{} is in use by a server: stop it first, or run `kvorum snapshot save`", .0.display()
    )]
    InUse(PathBuf),
    /// The log is that of another member.
    #[error("the raft log in {} belongs to another member: correct --wal-dir", .0.display())]
    OtherLog(PathBuf),
    /// A file cannot be read or written.
    #[error("cannot {action} {}: {error}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The checkpoint cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Adds the operation and the path to an error of the operating system.
fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RescueError {
    let path = path.to_owned();
    move |error| RescueError::Io { action, path, error }
}

/// The result of a rescue.
#[derive(Debug)]
pub struct Rescued {
    /// The store's revision.
    pub revision: i64,
    /// The number of keys at that revision.
    pub keys: u64,
    /// Whether the member is known to be the only one. Others may have later writes.
    pub is_alone: bool,
    /// Empty if the file has all data of the member.
    pub missing: Vec<Missing>,
}

/// Finds kvorum's directory `member`. `path` may be that directory, the data directory, or `member/snap/db`.
pub fn member_dir(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let is_ours = |dir: &PathBuf| {
        marker::is_marker(&marker::path(dir)).unwrap_or(false) || !checkpoint::all(dir).is_empty()
    };
    let mut dirs = vec![path.join("member"), path.clone()];
    // If `path` is `member/snap/db`, its grandparent is the member directory. The file must be kvorum's marker, because
    // it can also be the database of an etcd beside kvorum's files.
    if let Some(grandparent) = path.ancestors().nth(2)
        && marker::path(grandparent) == path
        && marker::is_marker(&path).unwrap_or(false)
    {
        dirs.push(grandparent.to_owned());
    }
    dirs.into_iter().find(is_ours)
}

/// Writes `file` from the data directory at `path`. `wal_dir` is the member's `--wal-dir`. Blocks.
///
/// # Errors
/// [`RescueError`]. No file is created then.
pub fn rescue(path: &Path, wal_dir: Option<&Path>, file: &Path) -> Result<Rescued, RescueError> {
    fs::metadata(path).map_err(failed("read", path))?;
    if let Some(dir) = wal_dir.filter(|dir| !dir.is_dir()) {
        return Err(RescueError::NoLogDirectory(dir.to_owned()));
    }
    if file.symlink_metadata().is_ok() {
        return Err(RescueError::Exists(file.to_owned()));
    }
    let member_dir = member_dir(path).unwrap_or_else(|| path.join("member"));
    // Report an unreadable directory here. Later steps would treat it as empty.
    files::entries(&member_dir).map_err(failed("read", &member_dir))?;
    let _lock = lock(&member_dir)?;
    let log_dir = wal_dir.map_or_else(|| member_dir.join("wal"), Path::to_owned);
    // This random placeholder stands for each unreadable value until `write` turns those versions into deletes.
    let lost_value = replay::lost_value().map_err(failed("get random numbers for", file))?;
    let candidate = best_candidate(&member_dir, &log_dir, &lost_value)?;
    write::write(candidate.ok_or_else(|| RescueError::NoData(path.to_owned()))?, file)
}

/// Keeps servers from using the directory while the returned file is open. Does not create the lock file, and returns
/// `None` if it cannot be opened.
fn lock(member_dir: &Path) -> Result<Option<File>, RescueError> {
    let path = member_dir.join("LOCK");
    let Ok(file) = File::open(&path) else { return Ok(None) };
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(Errno::WOULDBLOCK) => Err(RescueError::InUse(member_dir.to_owned())),
        // No server runs on a file system without locks.
        Ok(()) | Err(_) => Ok(Some(file)),
    }
}

/// Builds the three candidates of the module documentation, and returns the best. `lost_value` is the placeholder for
/// lost values.
fn best_candidate(
    member_dir: &Path,
    log_dir: &Path,
    lost_value: &Bytes,
) -> Result<Option<Candidate>, RescueError> {
    let checkpoint = Checkpoint::find(member_dir)?;
    let head = checkpoint.as_ref().and_then(Checkpoint::head);
    // Only the entries from the applied index on are kept, or all entries if there is no head.
    let log = salvage::read(log_dir, head.as_ref().map_or(0, |head| head.applied_index))?;
    if let Some(head) = &head
        && let Some(log_identity) = log.as_ref().and_then(|log| log.identity)
        && log_identity != records::identity(head)
    {
        return Err(RescueError::OtherLog(log_dir.to_owned()));
    }
    let mut candidates = Vec::new();
    // 1. The checkpoint, and the entries that follow it.
    if let (Some(checkpoint), Some(head)) = (&checkpoint, &head) {
        let mut candidate = checkpoint.load(head.clone(), lost_value)?;
        candidate.replay(log.as_ref(), log_dir);
        if candidate.is_complete() {
            return Ok(Some(candidate));
        }
        candidates.push(candidate);
    }
    // 2. The log alone, if it was never truncated. It is read again with all entries. This candidate wins a tie.
    if log.is_some_and(|log| log.first_index == Some(BOOTSTRAP.index + 1)) {
        let mut candidate = Candidate::empty(lost_value);
        candidate.replay(salvage::read(log_dir, 0)?.as_ref(), log_dir);
        candidates.insert(0, candidate);
    }
    // 3. All versions in the checkpoint, if its head is lost or stale.
    if let Some(checkpoint) = checkpoint.filter(|checkpoint| !checkpoint.has_latest_head()) {
        candidates.push(checkpoint.load_all(head, lost_value)?);
    }
    // The applied index counts too, because leases and users do not raise the revision. `rev` makes the first of equal
    // candidates win.
    let rank = |candidate: &Candidate| {
        (candidate.revision(), candidate.is_complete(), candidate.state.applied().index)
    };
    Ok(candidates.into_iter().rev().max_by_key(rank))
}

/// Creates a directory in `TMPDIR` that only its owner can read.
///
/// # Errors
/// [`RescueError::Io`].
pub fn temporary_directory() -> Result<TempDir, RescueError> {
    let private = fs::Permissions::from_mode(0o700);
    let created = tempfile::Builder::new().prefix("kvorum-rescue-").permissions(private).tempdir();
    created.map_err(failed("create a directory in TMPDIR,", &std::env::temp_dir()))
}
