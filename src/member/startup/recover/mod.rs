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

mod checks;
mod create;
mod input;
mod load;

use std::path::Path;
use std::time::SystemTime;

use self::checks::{
    check_directory, data_dir_error, refuse_if_emergency_snapshot_exists,
    refuse_if_stop_file_exists,
};
pub use self::checks::{check_writable, is_first_start, is_new, refuse_signs_of_data};
pub(crate) use self::create::first_state;
pub use self::input::{Bootstrap, DataLocation};
#[cfg(test)]
pub(crate) use self::load::complete_install;
pub(crate) use self::load::{identity, start};
use super::claim::Claim;
use super::directories::MemberDirs;
use super::error::OpenError;
use super::{current, force, import, overwritten, rescue, stage};
use crate::etcd_files::marker;
use crate::invariant::Must as _;
use crate::log::{Identity, Log, LogStore, Recovered};
use crate::raft::Start;
use crate::runtime::stop_file::StopFile;
use crate::snapshot::records;
use crate::state::StateMachine;
use crate::storage::{DiskGenerations, Generations, Storage};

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
    if bootstrap.force_new_cluster && has_data {
        force(location, recovery)
    } else {
        restart(location, recovery, false)
    }
}

/// Like [`open`], but returns `None` instead of creating a member, and leaves the call of [`restart`] or
/// [`force`] to the caller. Until then, the last release can still open the directory.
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
pub fn force(location: &DataLocation, mut recovery: Recovery) -> Result<Recovery, OpenError> {
    let DataLocation::Disk { data_dir, wal_dir, fsync } = location else { return Ok(recovery) };
    let dirs = MemberDirs::of(data_dir, wal_dir.as_deref(), *fsync);
    recovery.generations.raise_format()?;
    let Recovery { mut state, mut log, identity, .. } = recovery;
    // The removals are appended to the log as committed entries. So raft's input is converted back to the log's content
    // here, and is built again at the end with those entries.
    let Start { hard_state, start: first, unread, entries, .. } = recovery.start;
    let mut recovered =
        Recovered { identity, hard_state, start: first, unread, entries, repaired: None };
    force::refuse_if_removed(&dirs.member_dir, state.member_id())?;
    let applied = state.applied();
    force::remove_other_members(&mut state, log.as_mut(), &mut recovered, SystemTime::now())?;
    if state.applied() != applied {
        // A member must start with the state of its checkpoint. Two states may not fit into memory.
        drop(state);
        state = StateMachine::restore(records::recover(recovery.storage.as_ref())?);
    }
    // By forcing this member, the operator has chosen to keep its data, so later starts must not be refused.
    remove_stop_files(&dirs)?;
    Ok(Recovery { start: start(&state, recovered), state, log, ..recovery })
}

/// Prepares the start of a member that [`open_existing`] has opened, and that is not forced. `has_force_flag` is
/// [`Bootstrap::force_new_cluster`], with which that function overlooks stop files. Blocks.
///
/// # Errors
/// [`OpenError::Stopped`], or an I/O error.
pub fn restart(
    location: &DataLocation,
    mut recovery: Recovery,
    has_force_flag: bool,
) -> Result<Recovery, OpenError> {
    if has_force_flag && let DataLocation::Disk { data_dir, wal_dir, fsync } = location {
        refuse_if_stop_file_exists(&MemberDirs::of(data_dir, wal_dir.as_deref(), *fsync), false)?;
    }
    recovery.generations.raise_format()?;
    Ok(recovery)
}

fn remove_stop_files(dirs: &MemberDirs<'_>) -> Result<(), OpenError> {
    for stop in StopFile::ALL {
        stop.remove(&dirs.member_dir).map_err(|error| dirs.data_dir_error(error))?;
    }
    Ok(())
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
