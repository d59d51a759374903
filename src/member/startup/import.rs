//! Converts the data directory of a stopped etcd to a kvorum member at the first start. The
//! directory may also come from `etcdutl snapshot restore`.
//!
//! ```text
//! step                                                          if killed in this step
//! member/snap/db, member/wal ─ read and check ─▶ member.new     etcd's data is unchanged
//! member      ─ rename ─▶ member.etcd                           the next start completes it
//! member.new  ─ rename ─▶ member                                the next start completes it
//! ```
//!
//! The member keeps its id, its cluster id and its peer URLs. No file of etcd is deleted. To return
//! to etcd, stop kvorum, remove `member`, and rename `member.etcd` to `member`. At the end, etcd's files in a
//! `--wal-dir` move to `wal.etcd` within it. After a kill they can stay where they are, which kvorum's log ignores.
//!
//! The import depends on etcd's log:
//!
//! - The log has only the entries that add the initial members: the directory was restored, or no client
//!   has written yet. The directories of the other members are equal then, so each member is
//!   imported separately. Its log begins where `kvorum snapshot restore` begins logs. If the directory was restored,
//!   the revision jumps as after that command.
//! - The log ends at the applied index of the database. The member of a cluster of one continues at the
//!   same raft index.
//! - The log ends after the applied index of the database, because etcd was killed. The member continues
//!   in the same way. The missing entries are copied to kvorum's log, and the first start applies
//!   them.
//!
//! A member of a cluster with several members that has written data is refused, because the other
//! members would continue with etcd's log. With `--force-new-cluster` it is imported and continues
//! alone, as in etcd.
//!
//! The *founders* are the initial members, which entries 1 to n of etcd's log add. The *marker* is the short text file
//! that kvorum has in place of etcd's database. `member.new` is the *staging directory*.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message as _;

use super::claim::Claim;
use super::stage::{self, NewMember, Revisions, Source, StageError, StagingDirectory};
use crate::etcd_files::file::SnapshotFile;
use crate::etcd_files::marker;
use crate::etcd_files::wal::{self, Change, Unapplied, Wal, WalError};
use crate::log::{BOOTSTRAP, Entry, HardState, Identity, Log, LogId};
use crate::os::file_lock::FileLock;
use crate::os::files;
use crate::raft::normal_entry;
use crate::storage::DiskGenerations;

/// Where etcd's files are moved to, within the data directory.
pub(super) const ETCD_BACKUP_DIR: &str = "member.etcd";
/// Where the log files of `--wal-dir` are moved to, within that directory.
const ETCD_WAL_BACKUP_DIR: &str = "wal.etcd";

/// Why the import failed. etcd's files are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// An etcd is running on the data directory.
    #[error("a running etcd has {} open: stop it first", .0.display())]
    Running(PathBuf),
    /// The directory for etcd's old files already exists.
    #[error("cannot move etcd's files to {}, because it exists: move it away", .0.display())]
    AsideTaken(PathBuf),
    /// etcd was killed, and kvorum cannot apply a log entry that etcd had not applied yet.
    #[error(
        "the etcd of {} was not stopped cleanly: its log has a change of {what} at index {index} \
         that its database lacks and that kvorum cannot apply. Start that etcd once and stop it \
         with SIGTERM. Or save a snapshot while it runs (`etcdctl snapshot save`) and restore it \
         with `kvorum snapshot restore`", data_dir.display()
    )]
    Unapplied {
        /// The data directory.
        data_dir: PathBuf,
        /// The kind of data that the entry changes.
        what: &'static str,
        /// The entry's index.
        index: u64,
    },
    /// The log ends before the applied index of the database.
    #[error(
        "etcd's log in {} ends at index {last_index}, but its database has applied index \
         {applied}: they belong to different members, or part of the log is missing; correct \
         --wal-dir", wal_dir.display()
    )]
    LogBehind {
        /// The log's directory.
        wal_dir: PathBuf,
        /// The index of the last log entry.
        last_index: u64,
        /// The applied index of the database.
        applied: u64,
    },
    /// The log begins after the applied index of the database.
    #[error(
        "etcd's database {} has applied index {applied}, but its write-ahead log begins after \
         index {snapshot_index}: the database is older than the log, and the changes in between \
         are missing. Copy member/snap/db and member/wal from the same backup, or restore a \
         snapshot with `kvorum snapshot restore`", database.display()
    )]
    DatabaseBehind {
        /// The database.
        database: PathBuf,
        /// The applied index of the database.
        applied: u64,
        /// The index after which the log begins.
        snapshot_index: u64,
    },
    /// The other members of the cluster would continue without this one.
    #[error(
        "{} belongs to a cluster with {count} members, which cannot switch to kvorum one by one. \
         Save a snapshot of the cluster (`etcdctl snapshot save backup.db`; if the cluster is not \
         running, copy member/snap/db of a member that was stopped cleanly) and create every \
         member from it: `kvorum snapshot restore backup.db --data-dir \
         restored.etcd`, with its --name and --initial-cluster, and with --skip-hash-check for a copied db. If the other members are lost, \
         start this one with --force-new-cluster: it continues alone", data_dir.display()
    )]
    SeveralMembers {
        /// The data directory.
        data_dir: PathBuf,
        /// The number of members.
        count: usize,
    },
    /// The database and the log belong to different members.
    #[error(
        "{}: the log belongs to member {member_id:x}, which is not a voting member in the \
         database, so they belong to different members; correct --data-dir or --wal-dir",
        data_dir.display()
    )]
    OtherMember {
        /// The data directory.
        data_dir: PathBuf,
        /// The member id in the log.
        member_id: u64,
    },
    /// The log cannot be read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The database cannot be read, or the member cannot be written.
    #[error(transparent)]
    Stage(#[from] StageError),
    /// A file cannot be moved.
    #[error("cannot {action} {}: {error}", path.display())]
    Move {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

/// Adds the operation and the path to an error of the operating system.
fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImportError {
    let path = path.to_owned();
    move |error| ImportError::Move { action, path, error }
}

/// The path of etcd's database in a data directory.
fn database(data_dir: &Path) -> PathBuf {
    marker::path(&data_dir.join("member"))
}

/// Whether a data directory holds etcd's data. `wal_dir` is the log directory if it is elsewhere.
///
/// # Errors
/// The error of the operating system, with the file name.
pub(crate) fn has_etcd_data(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<bool> {
    let path = database(data_dir);
    let with_path = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
    };
    if !path.try_exists().map_err(with_path)?
        || marker::is_marker(&path).map_err(with_path)?
        || empty_etcd_database(data_dir, wal_dir).is_some()
    {
        return Ok(false);
    }
    // A damaged marker file must not prevent a kvorum member from starting.
    let is_short = fs::metadata(&path).map_err(with_path)?.len() < marker::DATABASE_BYTES_MIN;
    let is_damaged_marker = is_short && DiskGenerations::current(&data_dir.join("member")).exists();
    Ok(!is_damaged_marker)
}

/// Returns the path of etcd's database if that etcd never stored any data. There are two cases:
/// - etcd's first start failed (a wrong `--initial-cluster`, no space for the log) and left no log.
/// - etcd was started by mistake on a kvorum directory and stopped at the guard file in kvorum's
///   log directory. etcd creates a database then only if the directory lacks kvorum's marker.
///
/// A database with any content belongs to an etcd that ran with its log elsewhere.
pub(crate) fn empty_etcd_database(data_dir: &Path, wal_dir: Option<&Path>) -> Option<PathBuf> {
    let path = database(data_dir);
    let default_log_dir = data_dir.join("member").join("wal");
    let has_no_log = |dir: &Path| wal::files(dir).is_ok_and(|files| files.is_empty());
    let never_ran = has_no_log(&default_log_dir) && wal_dir.is_none_or(has_no_log);
    let failed_to_start = never_ran || Log::is_guarded(&default_log_dir);
    if failed_to_start && is_database_empty(&path) == Some(true) { Some(path) } else { None }
}

/// Whether a database has no rows, or not even the bucket for keys, which etcd creates before it
/// serves clients; `None` if the database cannot be read.
fn is_database_empty(path: &Path) -> Option<bool> {
    let file = SnapshotFile::open(path).ok()?;
    // etcd was killed before it wrote the first page.
    if file.database_bytes() == 0 {
        return Some(true);
    }
    let database = file.database().ok()?;
    let mut scan = database.scan().ok()?;
    let buckets = scan.buckets().ok()?;
    if !buckets.iter().any(|bucket| bucket.name == b"key"[..]) {
        return Some(true);
    }
    for bucket in buckets {
        if scan.rows(&bucket).ok()?.next().ok()?.is_some() {
            return Some(false);
        }
    }
    Some(true)
}

/// Imports etcd's data. Blocks. On return the data directory holds a kvorum member. `is_forced` is
/// set for `--force-new-cluster`: then a member of a cluster with several members is imported too,
/// with the whole member list.
///
/// # Errors
/// [`ImportError`].
pub(crate) fn import(
    claim: &Claim,
    wal_dir: Option<&Path>,
    fsync: bool,
    is_forced: bool,
) -> Result<(), ImportError> {
    let data_dir = claim.data_dir();
    let path = database(data_dir);
    let aside = data_dir.join(ETCD_BACKUP_DIR);
    if aside.try_exists().map_err(failed("look for", &aside))? {
        return Err(ImportError::AsideTaken(aside));
    }
    // bbolt holds the same lock while the database is open.
    let lock = FileLock::acquire(&path).map_err(failed("lock", &path))?;
    let _lock = lock.ok_or_else(|| ImportError::Running(path.clone()))?;
    // `true` skips the hash check, because only a snapshot file has a checksum appended to the database.
    let source = Source::open(&path, true)?;
    let etcd_wal_dir = wal_dir.map_or_else(|| data_dir.join("member").join("wal"), Path::to_owned);
    let wal = wal::read(&etcd_wal_dir, source.contents.consistent_index)?;
    let member = plan_member(data_dir, &etcd_wal_dir, &source, wal, is_forced)?;
    tracing::info!(
        data_dir = %data_dir.display(),
        records = source.contents.records,
        revision = source.contents.revision(),
        members = member.members.len(),
        unapplied_entries = member.entries.len(),
        "importing etcd's data"
    );
    let mut staging = StagingDirectory::begin(claim)?;
    staging.fill(&source, &member, wal_dir, fsync, &mut |_| {})?;
    let member_dir = data_dir.join("member");
    fs::rename(&member_dir, &aside).map_err(failed("rename", &member_dir))?;
    // etcd's directory is gone from `member`, so after an error the next start must find the staging directory.
    staging.keep();
    // The first rename must be durable before the second one reuses the name `member`.
    files::sync_directory(data_dir).map_err(failed("sync", data_dir))?;
    staging.finish()?;
    // A log within `member` has already moved to `member.etcd`.
    if let Some(wal_dir) = wal_dir
        && stage::path_in_member(data_dir, wal_dir).is_none()
    {
        move_logs(wal_dir, fsync)?;
    }
    tracing::info!(
        etcds_files = %aside.display(),
        member_id = format!("{:x}", member.identity.member_id),
        cluster_id = format!("{:x}", member.identity.cluster_id),
        "imported etcd's data; keep etcd's files until you have checked the data and saved a snapshot"
    );
    Ok(())
}

/// Checks that the member can be imported, and returns its properties.
fn plan_member(
    data_dir: &Path,
    wal_dir: &Path,
    source: &Source,
    wal: Wal,
    is_forced: bool,
) -> Result<NewMember, ImportError> {
    let data_dir = data_dir.to_owned();
    let contents = &source.contents;
    let applied = contents.consistent_index;
    if wal.last_index < applied {
        return Err(ImportError::LogBehind {
            wal_dir: wal_dir.to_owned(),
            last_index: wal.last_index,
            applied,
        });
    }
    // The log may lack the entries up to `snapshot_index`, so the database must have applied them. The entries that add
    // the founders are exempt, because they are not data: a database that lacks only these belongs to a new member.
    if wal.snapshot_index > applied.max(wal.founders.len() as u64) {
        return Err(ImportError::DatabaseBehind {
            database: database(&data_dir),
            applied,
            snapshot_index: wal.snapshot_index,
        });
    }
    let Wal { member_id, cluster_id, .. } = wal;
    let has_only_founders = wal.has_only_founders;
    // An etcd that was killed right after its first start has not stored its members yet.
    let lacks_founders = applied < wal.founders.len() as u64;
    let mut members =
        if has_only_founders || lacks_founders { wal.founders } else { contents.members.clone() };
    // The rolling hash needs the same order on all members.
    members.sort_unstable_by_key(|member| member.id);
    if members.len() > 1 && !has_only_founders && !is_forced {
        return Err(ImportError::SeveralMembers { data_dir, count: members.len() });
    }
    // The log's member must be a voter. A learner is accepted only with `--force-new-cluster`, which promotes it.
    let own = members.iter().find(|member| member.id == member_id);
    if own.is_none_or(|member| member.is_learner && !is_forced) {
        return Err(ImportError::OtherMember { data_dir, member_id });
    }
    let identity = Identity { cluster_id, member_id };
    // Without later entries, all members have the same data, so each one starts like a restored member.
    if has_only_founders {
        // A restore begins the log with a snapshot, which a new etcd does not have.
        let revisions = if wal.snapshot_index > 0 { Revisions::Jump } else { Revisions::Continue };
        return Ok(NewMember { revisions, ..NewMember::restored(identity, members) });
    }
    // kvorum's log starts at etcd's applied index, but at least one entry after `BOOTSTRAP`: a log that starts at
    // `BOOTSTRAP` implies an empty store.
    let log_start = LogId {
        index: applied.max(BOOTSTRAP.index + 1),
        // Databases from before etcd 3.5 do not store the term.
        term: [contents.term, wal.term, BOOTSTRAP.term]
            .into_iter()
            .find(|term| *term > 0)
            .unwrap_or(BOOTSTRAP.term),
    };
    // A cluster of one commits every entry in its log. In a larger one, `--force-new-cluster` commits the rest.
    let etcd_commit = if members.len() > 1 { wal.commit } else { wal.last_index };
    let (entries, commit) = convert_entries(wal.unapplied, log_start, etcd_commit, is_forced)
        .map_err(|(what, index)| ImportError::Unapplied { data_dir, what, index })?;
    Ok(NewMember {
        identity,
        members,
        removed_members: contents.removed_members.clone(),
        log_start,
        hard_state: HardState { term: wal.term.max(log_start.term), vote: 0, commit },
        revisions: Revisions::Continue,
        entries,
    })
}

/// Converts the entries that etcd's database has not applied to entries of kvorum's log: all that
/// change data, without gaps. Also returns the commit index among them. If an entry cannot be applied, returns what it
/// changes, and its index.
fn convert_entries(
    unapplied: Vec<Unapplied>,
    log_start: LogId,
    etcd_commit: u64,
    is_forced: bool,
) -> Result<(Vec<Entry>, u64), (&'static str, u64)> {
    let mut last = log_start;
    let mut commit = log_start.index;
    let mut entries = Vec::with_capacity(unapplied.len());
    for Unapplied { index, term, change } in unapplied {
        let command = match change {
            Change::Command(command) => *command,
            // `--force-new-cluster` removes all other members anyway.
            Change::Members if is_forced => continue,
            Change::Members => return Err(("the members", index)),
            Change::Other => {
                return Err(("a password, or data that this version does not know", index));
            }
        };
        // The entries are renumbered, because those that change no data are left out.
        last = LogId { index: last.index + 1, term: last.term.max(term) };
        entries.push(normal_entry(last, command.encode_to_vec()));
        if index <= etcd_commit {
            commit = last.index;
        }
    }
    Ok((entries, commit))
}

/// Moves etcd's log out of a `--wal-dir`, which is now the directory of kvorum's log.
fn move_logs(wal_dir: &Path, fsync: bool) -> Result<(), ImportError> {
    let aside = wal_dir.join(ETCD_WAL_BACKUP_DIR);
    fs::create_dir_all(&aside).map_err(failed("create", &aside))?;
    for (_, path) in wal::files(wal_dir)? {
        let Some(name) = path.file_name() else { continue };
        fs::rename(&path, aside.join(name)).map_err(failed("rename", &path))?;
    }
    if !fsync {
        return Ok(());
    }
    // Opening the log syncs the removal of the old names, so the new ones must be durable by then.
    files::sync_directory(&aside).map_err(failed("sync", &aside))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_etcd_has_not_committed_stays_after_the_commit_index() {
        let write = |index| Unapplied { index, term: 2, change: Change::Command(Box::default()) };
        let log_start = LogId { index: 10, term: 2 };
        for (etcd_commit, expected) in [(10, 10), (14, 11), (15, 12)] {
            let converted =
                convert_entries(vec![write(12), write(15)], log_start, etcd_commit, true);
            let (entries, commit) = converted.unwrap();
            assert_eq!((entries.len(), commit), (2, expected));
        }
    }
}
