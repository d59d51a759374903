//! Checks of a data directory that change nothing in it.

use std::io;
use std::path::Path;

use super::input::DataLocation;
use crate::log::Log;
use crate::runtime::file_watch;
use crate::runtime::stop_file::StopFile;
use crate::startup::directories::MemberDirs;
use crate::startup::error::OpenError;
use crate::startup::{import, stage};
use crate::storage::DiskGenerations;

/// Whether there is no member to open: no `CURRENT`, no finished restore and no data of etcd. [`open`](super::open) then creates a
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

/// Whether kvorum has not started on this data directory before. Then [`open`](super::open) creates a member,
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

/// Checks that [`open`](super::open) can create an empty store in a directory without data. Changes nothing.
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
pub(super) fn check_directory(data_dir: &Path) -> Result<(), OpenError> {
    if data_dir.exists() && !data_dir.is_dir() {
        let error = io::Error::from(io::ErrorKind::NotADirectory);
        return Err(data_dir_error(data_dir, error));
    }
    Ok(())
}

pub(super) fn data_dir_error(data_dir: &Path, error: io::Error) -> OpenError {
    OpenError::Directory { path: data_dir.to_owned(), flag: "data-dir", error }
}

/// Refuses to start a member that has a stop file. Its operator must first decide which data to keep, so a supervisor
/// must not simply restart it.
pub(super) fn refuse_if_stop_file_exists(
    dirs: &MemberDirs<'_>,
    is_forced: bool,
) -> Result<(), OpenError> {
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

/// Refuses to start empty if the member has lost its files while it ran, and has saved its data to a snapshot file.
pub(super) fn refuse_if_emergency_snapshot_exists(
    data_dir: &Path,
    member_dir: &Path,
) -> Result<(), OpenError> {
    // If a checkpoint is left, the caller's check for a missing `CURRENT` decides instead.
    match file_watch::saved_in(data_dir) {
        Some(file) if DiskGenerations::any(member_dir)?.is_none() => Err(OpenError::Saved(file)),
        _ => Ok(()),
    }
}
