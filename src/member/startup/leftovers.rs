//! Finds signs that a directory without a checkpoint and a log is meant to have data.
//!
//! etcd's data is in `member/snap/db`, so scripts back up that file or its directory. They also unpack archives one
//! level too high or too low. A member that started empty there would tell its clients that their keys are gone.
//!
//! `marker::path` is the path `snap/db` in a member directory. etcd has its database there, and kvorum has the
//! *marker*, a short text file without data.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::directories::MemberDirs;
use super::error::OpenError;
use super::{import, overwritten};
use crate::etcd_files::file::SnapshotFile;
use crate::etcd_files::{marker, wal};
use crate::log::Log;
use crate::os::files;
use crate::peer::{directories, proofs};
use crate::runtime::stop_file::StopFile;
use crate::storage::DiskGenerations;

/// The extension of the files that etcd has beside its database.
const ETCD_SNAPSHOT_EXTENSION: &str = "snap";
/// The mode bit of a directory that all users share.
const STICKY: u32 = 0o1000;

impl MemberDirs<'_> {
    /// Refuses to create an empty store here if there are signs of data. Changes nothing.
    pub(super) fn refuse_signs_of_data(&self) -> Result<(), OpenError> {
        // A log shows whose directory this is, and the creation of that member was only interrupted.
        if Log::exists(&self.log_dir)? {
            return Ok(());
        }
        let member_dir = self.member_dir.clone();
        if let Some(found) = self.find_misplaced_file()? {
            return Err(OpenError::Misplaced { found, member_dir });
        }
        if let Some(found) = self.own_leftovers()?.into_iter().next() {
            return Err(OpenError::Incomplete { found, member_dir });
        }
        match self.etcd_leftovers()?.into_iter().next() {
            Some(found) => {
                Err(OpenError::EtcdWithoutDatabase { found, database: marker::path(&member_dir) })
            }
            None => Ok(()),
        }
    }

    /// The files that kvorum writes only after it has created a member. Changes nothing.
    pub(super) fn own_leftovers(&self) -> Result<Vec<PathBuf>, OpenError> {
        let dir = &self.member_dir;
        let mut found = Vec::new();
        if marker::is_marker(&marker::path(dir)).map_err(|error| self.data_dir_error(error))? {
            found.push(marker::path(dir));
        }
        // These files hold the IDs of the members' data directories, the peer proofs, and the list of restored files. A
        // stop file records why the member has stopped.
        let names = [directories::FILE_NAME, proofs::FILE_NAME, overwritten::LIST];
        found.extend(names.map(|name| dir.join(name)));
        found.extend(StopFile::ALL.map(|stop| stop.path(dir)));
        found.retain(|path| path.exists());
        Ok(found)
    }

    /// The files of an etcd whose database is missing.
    fn etcd_leftovers(&self) -> Result<Vec<PathBuf>, OpenError> {
        let mut found = self.entries(&self.member_dir.join("snap"))?;
        found.retain(|path| path.extension().is_some_and(|end| end == ETCD_SNAPSHOT_EXTENSION));
        found.extend(first_etcd_log_file(&self.log_dir));
        Ok(found)
    }

    /// Finds a member's file at the wrong level of the data directory.
    fn find_misplaced_file(&self) -> Result<Option<PathBuf>, OpenError> {
        // The content of `member` can be in the data directory itself, in an import's backup of etcd's files, or one
        // level too deep, in `<data-dir>/*/member`.
        let mut dirs = vec![self.data_dir.to_owned(), self.data_dir.join(import::ETCD_BACKUP_DIR)];
        dirs.extend(self.entries(self.data_dir)?.into_iter().map(|path| path.join("member")));
        if let Some(found) = dirs.iter().find_map(|dir| find_member_file(dir)) {
            return Ok(Some(found));
        }
        // The content of `member/wal` can end up in the data directory, where it belongs only if that is `--wal-dir`.
        if self.data_dir != self.log_dir
            && let Some(found) = first_log_file(self.data_dir)
        {
            return Ok(Some(found));
        }
        // The content of `member/snap` can end up in these directories.
        let dirs = [self.data_dir, &self.member_dir, &self.member_dir.join("snap/snap")];
        Ok(dirs.into_iter().map(|dir| dir.join("db")).find(|path| is_database(path)))
    }

    fn entries(&self, dir: &Path) -> Result<Vec<PathBuf>, OpenError> {
        files::entries(dir).map_err(|error| self.data_dir_error(error))
    }
}

/// Finds a directory `member` beside the data directory, as after a restore into the root of a volume whose
/// subdirectory is `--data-dir`. It can also belong to another server.
pub fn member_beside(data_dir: &Path) -> Option<PathBuf> {
    let data_dir = std::path::absolute(data_dir).ok()?;
    let beside = data_dir.parent()?.join("member");
    find_member_file(&beside).map(|_| beside)
}

/// Finds a member that was restored into another subdirectory of the data directory's parent, and has never started.
/// A parent like `/tmp` is not searched, because its entries are unrelated.
pub fn restored_beside(data_dir: &Path) -> Option<PathBuf> {
    let data_dir = std::path::absolute(data_dir).ok()?;
    let parent = data_dir.parent()?;
    if parent.metadata().ok()?.mode() & STICKY != 0 {
        return None;
    }
    let mut member_dirs = files::entries(parent).ok()?.into_iter().map(|dir| dir.join("member"));
    member_dirs.find(|member_dir| overwritten::has_list(member_dir))
}

/// Finds a file that shows that `dir` has the content of a directory `member`. An unreadable directory is ignored,
/// because it may belong to anybody.
fn find_member_file(dir: &Path) -> Option<PathBuf> {
    let database = marker::path(dir);
    if database.is_file() {
        return Some(database);
    }
    // A directory counts as a checkpoint only if it has sled's data file, `db`.
    let checkpoint =
        DiskGenerations::any(dir).ok().flatten().filter(|path| path.join("db").is_file());
    checkpoint.or_else(|| first_log_file(&dir.join("wal")))
}

/// The first file of a log of kvorum or etcd in `dir`.
fn first_log_file(dir: &Path) -> Option<PathBuf> {
    let segment = Log::segment_paths(dir).unwrap_or_default().into_iter().next();
    segment.or_else(|| first_etcd_log_file(dir))
}

/// The first file of an etcd's log in `dir`.
fn first_etcd_log_file(dir: &Path) -> Option<PathBuf> {
    let (_, path) = wal::files(dir).ok()?.into_iter().next()?;
    Some(path)
}

/// Whether a file is etcd's database, or the marker that kvorum has in its place.
fn is_database(path: &Path) -> bool {
    if !path.is_file() {
        return false;
    }
    marker::is_marker(path).unwrap_or(false)
        || SnapshotFile::open(path).is_ok_and(|file| file.database().is_ok())
}
