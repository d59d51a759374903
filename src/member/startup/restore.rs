//! Restores a member of a new cluster from a snapshot file: `kvorum snapshot restore`.
//!
//! The restored member gets the keys with all their revisions, the leases, the alarms, the users
//! and roles, and the compact revision. It does not get the old members or the old raft log. The
//! new members are those of `--initial-cluster`, each restored from the same file. Their logs begin
//! at [`stage::RESTORED`], where the log of a new empty member never begins. So if an operator forgets to
//! restore a member, the others send it a snapshot.

use std::path::{Path, PathBuf};

use super::claim::Claim;
use super::overwritten;
pub use super::stage::Revisions;
use super::stage::{self, NewMember, Source, StageError, StagingDirectory};
use crate::log::{Identity, Log};
use crate::os::files;
use crate::state::members::{Members, member_id};

/// The options of a restore.
#[derive(Debug, Clone)]
pub struct Restore {
    /// The snapshot file.
    pub file: PathBuf,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// `--wal-dir`; if not set, the log is in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `--name`.
    pub name: String,
    /// `--initial-cluster`: the name and peer URLs of each member, already validated.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// `--skip-hash-check`.
    pub skip_hash_check: bool,
    /// `--bump-revision`. A number above 0 implies `--mark-compacted`.
    pub bump_revision: Option<u64>,
    /// `--disable-auth`.
    pub disable_auth: bool,
}

/// Why the restore failed. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// `--name` is not in `--initial-cluster`.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NotInCluster(String),
    /// The data directory is not empty.
    #[error(
        "data-dir {0:?} not empty or could not be read: use a directory that does not exist yet, \
         or move its content to another directory"
    )]
    DataDir(PathBuf),
    /// The log directory is not empty.
    #[error("wal-dir {0:?} exists and is not empty: use another directory, or move its content")]
    WalDir(PathBuf),
    /// Nobody could manage the restored store.
    #[error(
        "{} has authentication enabled, but no user root, as after a rescue that has lost the users. Restore it \
         with --disable-auth. If the store needs authentication, let no client reach it until you have added the \
         users and run `etcdctl auth enable`", .0.display()
    )]
    NoRoot(PathBuf),
    /// The member could not be created.
    #[error(transparent)]
    Stage(#[from] StageError),
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The member's id.
    pub member_id: u64,
    /// The cluster's id.
    pub cluster_id: u64,
    /// The revision of the snapshot.
    pub revision: i64,
    /// What becomes of it at the first start.
    pub revisions: Revisions,
    /// The number of key versions.
    pub records: u64,
}

/// Creates a data directory from a snapshot file. Blocks. `progress` receives the number of
/// restored key versions and the total. No server can start on the directory from before the file
/// is read until the restore ends.
///
/// # Errors
/// [`RestoreError`]. What was written is removed, unless only the final rename has failed.
pub fn restore(
    restore: &Restore,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Restored, RestoreError> {
    let own = restore.initial_cluster.iter().find(|(name, _)| *name == restore.name);
    let (_, urls) = own.ok_or_else(|| RestoreError::NotInCluster(restore.name.clone()))?;
    check_directories(restore)?;
    let failed =
        |error| StageError::Directory { action: "lock", path: restore.data_dir.clone(), error };
    // The claim locks the data directory. `true` enables fsync, here and in `fill` below.
    let claim = Claim::of(&restore.data_dir, true).map_err(failed)?;
    let claim = claim.ok_or_else(|| StageError::InUse(restore.data_dir.clone()))?;
    // Another process may have created a member before this one got the lock.
    check_directories(restore)?;
    let mut source = Source::open(&restore.file, restore.skip_hash_check)?;
    if restore.disable_auth {
        source.disable_auth();
    }
    if source.locks_out_root() {
        return Err(RestoreError::NoRoot(restore.file.clone()));
    }
    let members = Members::bootstrap(&restore.initial_cluster, &restore.cluster_token);
    let identity = Identity {
        cluster_id: members.cluster_id(),
        member_id: member_id(urls, &restore.cluster_token),
    };
    let revisions = source.revisions(restore.bump_revision)?;
    let member = NewMember { revisions, ..NewMember::restored(identity, members.records()) };
    let records = source.contents.records;
    // The member is built in a staging directory, which `finish` renames to `member`.
    let mut staging = StagingDirectory::begin(&claim)?;
    let wal_dir = restore.wal_dir.as_deref();
    staging.fill(&source, &member, wal_dir, true, &mut |done| progress(done, records))?;
    let path = stage::directory(&restore.data_dir);
    // If this member is later copied over an earlier one, the list lets its first start tell their files apart.
    overwritten::write_list(&path, &staging.log_dir(wal_dir)).map_err(|error| {
        StageError::Disk { action: "list the files in".to_owned(), path, error }
    })?;
    staging.finish()?;
    let revision = source.contents.revision();
    let Identity { cluster_id, member_id } = identity;
    Ok(Restored { member_id, cluster_id, revision, revisions, records })
}

/// Checks that the data directory and the log directory hold no data. Both can be mount points, and have
/// the remains of an earlier attempt. That attempt may have created the log in `--wal-dir`. Opening the log later
/// checks that it belongs to this member and is empty.
fn check_directories(restore: &Restore) -> Result<(), RestoreError> {
    let staging = stage::directory(&restore.data_dir);
    let wal_dir = restore.wal_dir.as_deref();
    let real_wal_dir = wal_dir.and_then(|dir| dir.canonicalize().ok());
    // A directory counts as empty if it has only `lost+found`, the staging directory, or `--wal-dir` itself.
    let is_empty = |dir: &Path| {
        let is_allowed = |entry: &PathBuf| {
            entry.ends_with(files::LOST_AND_FOUND)
                || *entry == staging
                || entry.canonicalize().is_ok_and(|entry| Some(entry) == real_wal_dir)
        };
        files::entries(dir).is_ok_and(|entries| entries.iter().all(is_allowed))
    };
    if !is_empty(&restore.data_dir) {
        return Err(RestoreError::DataDir(restore.data_dir.clone()));
    }
    if let Some(dir) = wal_dir
        && !is_empty(dir)
    {
        let is_from_earlier_attempt =
            staging.exists() && matches!(Log::has_only_log_files(dir), Ok(true));
        if !is_from_earlier_attempt {
            return Err(RestoreError::WalDir(dir.to_owned()));
        }
    }
    Ok(())
}

/// etcdutl's default for `--data-dir`: a directory in the current directory.
pub fn default_data_dir(name: &str) -> PathBuf {
    Path::new(&format!("{name}.etcd")).to_owned()
}
