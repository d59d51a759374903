//! Opens this member from its data directory, or creates it.
//!
//! A server first calls `open_existing`, and then lets `super::decision` choose. [`open`] knows three kinds of
//! members:
//!
//! | condition                          | member    | source of its ID and the member list |
//! |------------------------------------|-----------|--------------------------------------|
//! | `member/CURRENT` exists            | returning | the checkpoint                       |
//! | `--initial-cluster-state=existing` | joining   | a running peer ([`super::join`])     |
//! | otherwise                          | new       | the `--initial-*` flags              |
//!
//! - A **returning** member loads the checkpoint, which has the state as of its applied index. Then
//!   raft applies the later entries from the log. The `--initial-*` flags do not matter here. All log records are
//!   checked, but only the log's tail stays in memory. Files that a killed process may have left unsynced are synced
//!   before the start relies on them.
//! - A **joining** member has an empty log and an empty raft configuration until it receives a
//!   snapshot.
//! - A **new** member founds a cluster with the other members in `--initial-cluster`. Its log
//!   starts at [`BOOTSTRAP`](crate::log::BOOTSTRAP), or as that of a restored member if it has an
//!   `--initial-snapshot`.
//!
//! Before this decision, `open` completes an interrupted restore ([`super::stage`]) and imports the
//! data of an etcd (`super::import`). Both result in a returning member. Without fsync, it also clears a
//! directory that was removed in part (`super::disposable`). `super::overwritten` handles a restored member that
//! was copied over an earlier one.
//!
//! A *stop file* records why a member has stopped itself, for example because its data has diverged. The *staging
//! directory* is where a restore or import builds a member. `generations` manages the numbered checkpoint directories,
//! and the file `CURRENT`, which names the one in use.
//!
//! # Missing or wrong files
//!
//! `open` refuses these cases, and leaves the files that it has found:
//!
//! | found                                          | reason                                    |
//! |------------------------------------------------|-------------------------------------------|
//! | `CURRENT`, but no log                          | the log had acknowledged entries          |
//! | a log with entries or a vote, but no `CURRENT` | the checkpoint may have earlier entries   |
//! | a checkpoint, but neither `CURRENT` nor a log  | the log had acknowledged entries          |
//! | other files of a member, or misplaced ones     | the store would be empty                  |
//! | a log of another member or cluster             | the log or the checkpoint is misplaced    |
//! | a log from before the restore of a checkpoint  | its entries belong to other data          |
//! | a log that ends before the applied index       | the missing entries were acknowledged     |
//! | a log that starts after the applied index      | the checkpoint is an old copy             |
//!
//! One case is valid: the log may end before the applied index if the checkpoint was installed from
//! another member's snapshot. A crash then prevented the reset of the log, and `open` completes it. A
//! checkpoint with committed entries that this member's slow disk had yet to log is marked the same way.
//!
//! Some damage can be repaired:
//!
//! - `super::current` replaces a lost or damaged `CURRENT` of a cluster with one member, if the
//!   checkpoint is intact.
//! - `super::rescue` rewrites a checkpoint that sled cannot read, if all its records are still found.
//! - `super::repair` replaces a damaged or missing checkpoint if at least its name is left.
//! - A damaged log is never repaired.

mod create;

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::claim::Claim;
use super::current;
use super::directories::MemberDirs;
use super::error::{Lost, OpenError};
use super::force;
use super::import;
use super::join;
use super::overwritten;
use super::{rescue, stage};
use crate::etcd_files::file::SnapshotFile;
use crate::etcd_files::marker;
use crate::invariant::Must as _;
use crate::log::{self, HardState, Identity, Log, LogError, LogId, LogStore, Recovered};
use crate::os::files;
use crate::pb::kvorumpb::MembersResponse;
use crate::raft::{Configuration, REPLICATED_BYTES_MAX, Start};
use crate::runtime::file_watch;
use crate::runtime::stop_file::StopFile;
use crate::snapshot::records;
use crate::state::StateMachine;
use crate::storage::{DiskGenerations, Generations, SledLimit, Storage};
use crate::version::Minor;

pub(crate) use self::create::first_state;

/// The flags and the peer's answer that decide how [`open`] opens or creates a member.
#[derive(Debug, Clone, Default)]
pub struct Bootstrap {
    /// `--initial-cluster`: every member's name and peer URLs.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Whether the other members use other names in `initial_cluster`, as with `--discovery-srv`.
    /// Then a new cluster starts with members without names, so that all members have the same
    /// state. Each member publishes its name when it starts.
    pub unnamed: bool,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// `--name`: the name of this member in `initial_cluster`.
    pub name: String,
    /// The actual peer URLs of a new single member, if they are known only after it has bound its ports. IDs are still
    /// computed from the URLs in `initial_cluster`. Empty if the URLs are the same.
    pub own_peer_urls: Vec<String>,
    /// The cluster version that a new member starts with, `X.Y.Z`.
    pub cluster_version: String,
    /// `--initial-cluster-state=existing`: a new member joins a running cluster.
    pub joins: bool,
    /// The member list from a peer, which a joining member needs.
    pub running: Option<MembersResponse>,
    /// `--max-learners`.
    pub max_learners: u64,
    /// `--force-new-cluster`: a member with data continues without the other members.
    pub force_new_cluster: bool,
    /// `--initial-snapshot`: a new member starts with the data of this file.
    pub initial_snapshot: Option<PathBuf>,
    /// `--initial-snapshot-bump-revision`.
    pub bump_revision: Option<u64>,
    /// The limit for the data that a new checkpoint keeps in sled.
    pub sled_limit: SledLimit,
}

impl Bootstrap {
    /// The ID of the member of `cluster` that these flags describe. Blocks on DNS lookups if URLs differ in their text.
    ///
    /// # Errors
    /// Those of [`join::find`].
    pub fn added_id(&self, cluster: &MembersResponse) -> Result<u64, OpenError> {
        let Bootstrap { initial_cluster, name, max_learners, .. } = self;
        Ok(join::find(cluster, initial_cluster, name, *max_learners, &join::resolve)?.id)
    }

    /// The settings for starting as the member `id`, which `cluster` has added.
    pub fn as_added(&self, id: u64, cluster: MembersResponse) -> Bootstrap {
        // IDs serve as names, because member names need not be unique.
        let members =
            cluster.members.iter().map(|member| (member.id.to_string(), member.peer_urls.clone()));
        Bootstrap {
            name: id.to_string(),
            initial_cluster: members.collect(),
            joins: true,
            running: Some(cluster),
            // The cluster has already accepted this member, so the local limit does not apply.
            max_learners: u64::MAX,
            ..self.clone()
        }
    }

    /// Identifies the data that `--initial-snapshot` and its bump of the revision give a new member. `None` without
    /// that flag, or if the file cannot be used, which the creation of the member reports. Blocks briefly.
    pub fn initial_snapshot_id(&self) -> Option<u64> {
        let hash = SnapshotFile::open(self.initial_snapshot.as_ref()?).ok()?.stored_hash().ok()?;
        Some(u64::from_be_bytes(*hash.first_chunk()?).wrapping_add(self.bump_revision.unwrap_or(0)))
    }

    /// The peer URLs of all other members, in etcd's order.
    pub(crate) fn other_peer_urls(&self) -> Vec<String> {
        let others = self.initial_cluster.iter().filter(|(name, _)| *name != self.name);
        let mut urls: Vec<String> = others.flat_map(|(_, urls)| urls.iter().cloned()).collect();
        urls.sort_unstable();
        urls
    }
}

/// Where a member keeps its data.
#[derive(Debug, Clone)]
pub enum DataLocation {
    /// In memory. The data is lost when the server stops.
    Memory,
    /// On disk.
    Disk {
        /// `--data-dir`.
        data_dir: PathBuf,
        /// `--wal-dir`; inside the data directory when not set.
        wal_dir: Option<PathBuf>,
        /// Whether to sync the log; false with `--unsafe-no-fsync`.
        fsync: bool,
    },
}

impl DataLocation {
    /// The directory with the member's checkpoints and its other files.
    pub fn member_dir(&self) -> Option<PathBuf> {
        match self {
            DataLocation::Memory => None,
            DataLocation::Disk { data_dir, .. } => Some(data_dir.join("member")),
        }
    }

    /// The directories that the member writes to, and whose free space matters.
    pub fn directories(&self) -> Vec<PathBuf> {
        match self {
            DataLocation::Memory => Vec::new(),
            DataLocation::Disk { data_dir, wal_dir, .. } => {
                [data_dir].into_iter().chain(wal_dir).cloned().collect()
            }
        }
    }
}

/// A member that was opened or created.
pub struct Recovery {
    /// The state as of its applied index.
    pub state: StateMachine,
    /// The input for the raft node. The caller sets the timing.
    pub start: Start,
    /// The log, open for appending.
    pub log: Box<dyn LogStore>,
    /// The current checkpoint.
    pub storage: Box<dyn Storage>,
    /// Creates the next checkpoint.
    pub generations: Box<dyn Generations>,
    /// The IDs of this member and its cluster.
    pub identity: Identity,
    /// Whether this start created the member.
    pub is_new: bool,
}

/// Whether there is no member to open: no `CURRENT`, no finished restore and no data of etcd. [`open`] then creates a
/// member, unless it finds files of an earlier one. Changes nothing.
///
/// # Errors
/// An I/O error.
pub fn is_new(location: &DataLocation) -> Result<bool, OpenError> {
    match location {
        DataLocation::Memory => Ok(true),
        DataLocation::Disk { data_dir, wal_dir, .. } => {
            check_directory(data_dir)?;
            // Only a complete staging directory counts. A restore that still runs may remove an
            // incomplete one before `open` claims the data directory.
            let failed = |error| data_dir_error(data_dir, error);
            if stage::is_complete(data_dir).map_err(failed)? {
                return Ok(false);
            }
            if import::has_etcd_data(data_dir, wal_dir.as_deref()).map_err(failed)? {
                return Ok(false);
            }
            is_first_start(location)
        }
    }
}

/// Whether kvorum has not started on this data directory before. Then [`open`] creates a member,
/// imports etcd's data or completes a restore. Changes nothing.
///
/// # Errors
/// An I/O error.
pub fn is_first_start(location: &DataLocation) -> Result<bool, OpenError> {
    let DataLocation::Disk { data_dir, wal_dir, fsync } = location else { return Ok(true) };
    let dirs = MemberDirs::of(data_dir, wal_dir.as_deref(), *fsync);
    // Either `CURRENT` is missing, or the member runs without fsync and its directory was partly deleted. `open` clears
    // the remains of such a directory, and starts empty.
    Ok(DiskGenerations::is_new(&dirs.member_dir)? || !dirs.remains()?.is_empty())
}

/// Checks that [`open`] can create an empty store in a directory without data. Changes nothing.
///
/// # Errors
/// [`OpenError::Incomplete`], [`OpenError::Misplaced`], or an I/O error.
pub fn refuse_signs_of_data(location: &DataLocation) -> Result<(), OpenError> {
    let DataLocation::Disk { data_dir, wal_dir, fsync } = location else { return Ok(()) };
    MemberDirs::of(data_dir, wal_dir.as_deref(), *fsync).refuse_signs_of_data()
}

/// Checks that this process may create the files of a member. Changes nothing.
///
/// # Errors
/// [`OpenError::Directory`].
pub fn check_writable(location: &DataLocation) -> Result<(), OpenError> {
    let DataLocation::Disk { data_dir, wal_dir, .. } = location else { return Ok(()) };
    let member_dir = data_dir.join("member");
    for (dir, flag) in [(Some(&member_dir), "data-dir"), (wal_dir.as_ref(), "wal-dir")] {
        let Some(dir) = dir else { continue };
        // A missing directory will be created, so its nearest existing ancestor must be writable.
        let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
        // With the dot, the check fails if the path is not a directory.
        rustix::fs::access(existing.join("."), rustix::fs::Access::WRITE_OK).map_err(|error| {
            OpenError::Directory { path: dir.clone(), flag, error: error.into() }
        })?;
    }
    Ok(())
}

/// Checks that the data directory is a directory or does not exist yet.
fn check_directory(data_dir: &Path) -> Result<(), OpenError> {
    if data_dir.exists() && !data_dir.is_dir() {
        let error = io::Error::from(io::ErrorKind::NotADirectory);
        return Err(data_dir_error(data_dir, error));
    }
    Ok(())
}

fn data_dir_error(data_dir: &Path, error: io::Error) -> OpenError {
    OpenError::Directory { path: data_dir.to_owned(), flag: "data-dir", error }
}

/// Completes an interrupted restore or import, or refuses it. Imports the data of an etcd. `claim` is the lock on the
/// data directory, and `is_forced` is `--force-new-cluster`.
fn finish_restore_or_import(
    claim: &Claim,
    wal_dir: Option<&Path>,
    fsync: bool,
    is_forced: bool,
) -> Result<(), OpenError> {
    let data_dir = claim.data_dir();
    let failed = |error| data_dir_error(data_dir, error);
    // An import removes a remaining staging directory. Without etcd's data, it is that of an interrupted restore.
    let staging = stage::complete(data_dir).map_err(failed)?;
    if import::has_etcd_data(data_dir, wal_dir).map_err(failed)? {
        // `CURRENT` shows that kvorum has data here too.
        if !DiskGenerations::is_new(&data_dir.join("member"))? {
            return Err(OpenError::MixedWithEtcd(data_dir.to_owned()));
        }
        import::import(claim, wal_dir, fsync, is_forced)?;
    } else if staging == stage::Staging::Remains {
        return Err(OpenError::RestoreCutShort(stage::directory(data_dir)));
    }
    // The caller overwrites this database with kvorum's marker file once the member is open.
    if let Some(path) = import::empty_etcd_database(data_dir, wal_dir) {
        let path = path.display();
        tracing::warn!(
            %path,
            "replacing an empty etcd database: an etcd failed to start here, or was started here \
             by mistake. Check that no etcd uses this --data-dir"
        );
    }
    Ok(())
}

/// Opens the member, or creates it. Blocks on disk operations, and on DNS lookups if it must
/// compare URLs with host names.
///
/// # Errors
/// [`OpenError`]. Finished steps, such as an import or a repair, are not undone. A new member may be incomplete, and
/// the next attempt completes it.
pub fn open(location: &DataLocation, bootstrap: &Bootstrap) -> Result<Recovery, OpenError> {
    let opened = match location {
        DataLocation::Memory => return create::in_memory(bootstrap),
        DataLocation::Disk { data_dir, wal_dir, fsync } => {
            open_on_disk(data_dir, wal_dir.as_deref(), *fsync, bootstrap, IfEmpty::Create)?
        }
    };
    let recovery = opened.must("`IfEmpty::Create` always returns a member");
    // `--force-new-cluster` removes the other members only if this one has data, from an earlier run or a snapshot.
    let starts_from_snapshot = bootstrap.initial_snapshot.is_some() && !bootstrap.joins;
    let has_data = !recovery.is_new || starts_from_snapshot;
    if bootstrap.force_new_cluster && has_data { force(location, recovery) } else { Ok(recovery) }
}

/// Like [`open`], but returns `None` instead of creating a member, and leaves the call of [`force`] to the caller.
///
/// # Errors
/// [`OpenError`].
pub fn open_existing(
    location: &DataLocation,
    bootstrap: &Bootstrap,
) -> Result<Option<Recovery>, OpenError> {
    let DataLocation::Disk { data_dir, wal_dir, fsync } = location else { return Ok(None) };
    // Locking a missing directory would create and sync it, only to remove it again.
    if matches!(data_dir.try_exists(), Ok(false)) {
        // A log in `--wal-dir` may be that of a member whose data directory is lost, so `open_on_disk` must check it.
        // A log directory that cannot be read counts as having a log.
        let has_log = wal_dir.as_deref().is_some_and(|dir| !matches!(Log::exists(dir), Ok(false)));
        if !has_log {
            return Ok(None);
        }
    }
    open_on_disk(data_dir, wal_dir.as_deref(), *fsync, bootstrap, IfEmpty::Leave)
}

/// Whether to create a member in a directory that has none.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfEmpty {
    Create,
    Leave,
}

/// Locks the data directory, cleans up after interrupted operations, and opens or creates the member. Returns `None`
/// only for [`IfEmpty::Leave`].
fn open_on_disk(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    fsync: bool,
    bootstrap: &Bootstrap,
    if_empty: IfEmpty,
) -> Result<Option<Recovery>, OpenError> {
    let dirs = MemberDirs::of(data_dir, wal_dir, fsync);
    check_directory(data_dir)?;
    // The claim is a lock that keeps restores and other starts out until this function returns.
    let claim = Claim::of(data_dir, fsync).map_err(|error| data_dir_error(data_dir, error))?;
    let claim = claim.ok_or_else(|| OpenError::InUse(data_dir.to_owned()))?;
    finish_restore_or_import(&claim, wal_dir, fsync, bootstrap.force_new_cluster)?;
    // Without fsync, a directory that has lost at least two of `CURRENT`, checkpoint and log is cleared.
    dirs.clear_if_partly_deleted()?;
    // If a restored member was copied over an earlier one, the files of the earlier one are removed.
    remove_overwritten(&dirs)?;
    refuse_if_stop_file_exists(&dirs, bootstrap.force_new_cluster)?;
    let opened = if DiskGenerations::is_new(&dirs.member_dir)? {
        // `CURRENT` is missing. The next two calls fail if a member has run here and lost files. Otherwise
        // `existing_log` is the unused log of an interrupted first start, if there was one.
        refuse_if_emergency_snapshot_exists(data_dir, &dirs.member_dir)?;
        match dirs.interrupted_start(bootstrap) {
            Ok(_) if if_empty == IfEmpty::Leave => return Ok(None),
            Ok(existing_log) => dirs.create_member(existing_log, wal_dir.is_some(), bootstrap),
            Err(error) => Err(error),
        }
    } else {
        tracing::info!(
            data_dir = %data_dir.display(),
            dir_type = "member",
            "server has already been initialized; the flags --initial-* are ignored"
        );
        dirs.recover(bootstrap)
    };
    // Two kinds of damage can be repaired without peers. Each guard attempts its repair, and is true on success.
    let recovery = match opened {
        // `CURRENT` is written again if the member has no peers, and its only checkpoint is intact and fits the log.
        Err(error) if error.is_damaged_current() && current::repair(&dirs)? => {
            dirs.recover(bootstrap)?
        }
        // A damaged checkpoint is rewritten if all its data can still be found in its files.
        Err(error) if rescue::rewrite(&dirs.member_dir, &error, bootstrap.sled_limit)? => {
            dirs.recover(bootstrap)?
        }
        opened => opened?,
    };
    // A restore lists its files for `remove_overwritten`. That list is obsolete once the member is open.
    overwritten::remove_restored_file_list(&dirs.member_dir)
        .map_err(|error| dirs.data_dir_error(error))?;
    if recovery.is_new {
        // Stop files of an earlier member remain if only the rest of its data was removed.
        remove_stop_files(&dirs)?;
    }
    if wal_dir.is_some() {
        // A guard file in the default log directory stops an etcd that is started by mistake with only this --data-dir.
        Log::guard(&dirs.member_dir.join("wal"));
    }
    // The marker is a text file in place of etcd's `member/snap/db`, by which tools detect a member.
    marker::put(&dirs.member_dir, fsync);
    Ok(Some(recovery))
}

/// Removes all other members from the cluster of a member that [`open_existing`] has opened with
/// [`Bootstrap::force_new_cluster`]. Blocks.
///
/// # Errors
/// [`OpenError::Force`], or an I/O error.
pub fn force(location: &DataLocation, recovery: Recovery) -> Result<Recovery, OpenError> {
    let DataLocation::Disk { data_dir, wal_dir, fsync } = location else { return Ok(recovery) };
    let dirs = MemberDirs::of(data_dir, wal_dir.as_deref(), *fsync);
    let Recovery { state, mut log, identity, .. } = recovery;
    // The removals are appended to the log as committed entries. So raft's input is converted back to the log's content
    // here, and is built again at the end with those entries.
    let Start { hard_state, start: first, unread, entries, .. } = recovery.start;
    let mut recovered =
        Recovered { identity, hard_state, start: first, unread, entries, repaired: None };
    force::refuse_if_removed(&dirs.member_dir, state.member_id())?;
    force::remove_other_members(&state, log.as_mut(), &mut recovered, SystemTime::now())?;
    // By forcing this member, the operator has chosen to keep its data, so later starts must not be refused.
    remove_stop_files(&dirs)?;
    Ok(Recovery { start: start(&state, recovered), state, log, ..recovery })
}

/// Refuses to start a member that has a stop file. Its operator must first decide which data to keep, so a supervisor
/// must not simply restart it.
fn refuse_if_stop_file_exists(dirs: &MemberDirs<'_>, is_forced: bool) -> Result<(), OpenError> {
    for stop in StopFile::PREVENT_START {
        // `--force-new-cluster` does not override `SecondCluster`: the flag may be left over from before the
        // directory was lost.
        if is_forced && stop != StopFile::SecondCluster {
            continue;
        }
        let path = stop.path(&dirs.member_dir);
        // Without a log, the stop file is only a leftover of a member whose data was removed.
        if path.try_exists().map_err(|error| data_dir_error(dirs.data_dir, error))?
            && Log::exists(&dirs.log_dir)?
        {
            return Err(OpenError::Stopped { path, reason: stop.to_string() });
        }
    }
    Ok(())
}

fn remove_stop_files(dirs: &MemberDirs<'_>) -> Result<(), OpenError> {
    for stop in StopFile::ALL {
        stop.remove(&dirs.member_dir).map_err(|error| dirs.data_dir_error(error))?;
    }
    Ok(())
}

/// Refuses to start empty if the member has lost its files while it ran, and has saved its data to a snapshot file.
fn refuse_if_emergency_snapshot_exists(
    data_dir: &Path,
    member_dir: &Path,
) -> Result<(), OpenError> {
    // If a checkpoint is left, the caller's check for a missing `CURRENT` decides instead.
    match file_watch::saved_in(data_dir) {
        Some(file) if DiskGenerations::any(member_dir)?.is_none() => Err(OpenError::Saved(file)),
        _ => Ok(()),
    }
}

impl MemberDirs<'_> {
    /// Opens a returning member: loads the checkpoint, opens the log, and checks that the two belong together.
    fn recover(&self, bootstrap: &Bootstrap) -> Result<Recovery, OpenError> {
        if self.fsync {
            // A process may have been killed after it renamed `CURRENT` or the staging directory. This start
            // removes the earlier checkpoint and acknowledges writes, so both names must be durable first.
            let current = DiskGenerations::current(&self.member_dir);
            for name in [&current, &self.member_dir] {
                files::sync_parent_if_possible(name).map_err(|error| self.data_dir_error(error))?;
            }
        }
        let (mut generations, storage) = DiskGenerations::open(&self.member_dir)?;
        let restored = records::recover_in_parallel(&storage)?;
        // An installed checkpoint, such as a snapshot from a peer, may be ahead of the log.
        let installed = restored.head.installed;
        let state = StateMachine::restore(restored);
        check_cluster_version(&state, &bootstrap.cluster_version)?;
        // Opening the checkpoint again frees the memory in which sled cached what was read.
        // The state reads values from disk through `kv_file`, so the reopened checkpoint must share that handle.
        let kv_file = storage.kv_file();
        drop(storage);
        let mut storage = generations.reopen()?;
        storage.keep_kv_file(kv_file);
        let applied = state.applied().index;
        if !Log::exists(&self.log_dir)? {
            let problem = format!(
                "the raft log in {} is missing, although the checkpoint contains entries up to {applied}: \
                 check --wal-dir",
                self.log_dir.display()
            );
            return Err(OpenError::PutBack { lost: Lost::Log, problem });
        }
        let identity = identity(&state);
        // A log that ends before the index `reaches` counts as damaged. The log never had the entries of an installed
        // snapshot, so 0 turns that check off.
        let reaches = if installed { 0 } else { applied };
        let (mut log, mut recovered) = Log::open_unread(self.log_options(identity, reaches))?;
        // `counting` returns the path of the current checkpoint, which is needed only for an error text.
        let checkpoint = generations.counting().unwrap_or_else(|| self.member_dir.clone());
        if state.applied() == stage::RESTORED && !installed && recovered.identity == identity {
            self.check_log_is_of_restore(&recovered)?;
        }
        self.check_log_matches_checkpoint(&recovered, &checkpoint, identity, applied)?;
        if installed {
            complete_install(&mut log, &mut recovered, state.applied())?;
        }
        read_log_tail(&log, &mut recovered, applied)?;
        // The current checkpoint is usable, so the others can be removed.
        generations.discard();
        // An earlier kvorum does not find the segments once they are renamed from `.log` to `.segment`. The format
        // version in `CURRENT` is raised first, so that it reports a newer format, and not a missing log.
        generations.raise_format()?;
        log.rename_old_segments()?;
        Ok(Recovery {
            start: start(&state, recovered),
            state,
            log: Box::new(log),
            storage,
            generations: Box::new(generations),
            identity,
            is_new: false,
        })
    }
}

/// Reads the entries that every member keeps in memory: all that may not be committed, and more of the newest ones
/// while the total is within `REPLICATED_BYTES_MAX`. The others stay on disk until they are needed.
fn read_log_tail(log: &Log, recovered: &mut Recovered, applied: u64) -> Result<(), LogError> {
    let committed = recovered.hard_state.commit.max(applied);
    let mut bytes = 0;
    // Spans of consecutive entries move from `unread` to `entries`, newest first, until the closure returns false.
    log::read_tail(log, &mut recovered.unread, &mut recovered.entries, |span| {
        bytes += span.weight();
        span.last.index > committed || bytes <= REPLICATED_BYTES_MAX
    })
}

/// Refuses the data of a cluster with a later version than this member's, `own`. That version may
/// have written data that this version does not understand.
fn check_cluster_version(state: &StateMachine, own: &str) -> Result<(), OpenError> {
    let cluster_version = Minor::parse(state.cluster_version());
    let own_version = Minor::parse(own);
    if own_version.is_none() || cluster_version <= own_version {
        return Ok(());
    }
    Err(OpenError::Later { cluster: state.cluster_version().to_owned(), own: own.to_owned() })
}

/// Completes the installation of a snapshot after a crash between the switch to the new checkpoint and the reset of
/// the log. `applied` is the snapshot's last entry. A log that has this entry is kept. Any other log ends before it or
/// conflicts with it, and is reset to start there (raft paper, §7). Updates `recovered` to match.
pub(crate) fn complete_install(
    log: &mut dyn LogStore,
    recovered: &mut Recovered,
    applied: LogId,
) -> Result<(), LogError> {
    if recovered.term(applied.index) == Some(applied.term) {
        return Ok(());
    }
    let HardState { term, vote, .. } = recovered.hard_state;
    let hard_state = HardState {
        term: term.max(applied.term),
        // A vote is valid only in its term.
        vote: if term >= applied.term { vote } else { 0 },
        commit: applied.index,
    };
    log.install(applied, hard_state)?;
    tracing::info!(
        index = applied.index,
        term = applied.term,
        "completed the interrupted installation of a snapshot, or of a checkpoint ahead of the log"
    );
    recovered.start = applied;
    recovered.hard_state = hard_state;
    recovered.unread.clear();
    recovered.entries.clear();
    Ok(())
}

pub(crate) fn identity(state: &StateMachine) -> Identity {
    Identity { cluster_id: state.members().cluster_id(), member_id: state.member_id() }
}

/// Builds the input for the raft node. The timing and the seed are placeholders, which the caller sets.
pub(crate) fn start(state: &StateMachine, recovered: Recovered) -> Start {
    // Empty for a joining member that has not received the state yet. With other members in its
    // configuration, it might vote or campaign although it does not know the current members.
    let (voters, learners) = state.configuration_members();
    Start {
        id: recovered.identity.member_id,
        election_ticks: 0,
        catch_up_entries: 0,
        resume_ticks: 0,
        pre_vote: true,
        seed: 0,
        hard_state: recovered.hard_state,
        start: recovered.start,
        unread: recovered.unread,
        entries: recovered.entries,
        applied: state.applied().index,
        configuration: Configuration { voters, learners },
    }
}

/// Removes the files of an earlier member if a restored member was copied over it.
fn remove_overwritten(dirs: &MemberDirs<'_>) -> Result<(), OpenError> {
    if !overwritten::has_list(&dirs.member_dir) {
        return Ok(());
    }
    // The earlier member may still run.
    let _lock = DiskGenerations::locked(&dirs.member_dir)?;
    overwritten::remove(&dirs.member_dir, &dirs.log_dir).map_err(|error| dirs.data_dir_error(error))
}

#[cfg(test)]
mod tests;
