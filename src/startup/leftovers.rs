//! Finds signs that a directory without a checkpoint and a log is meant to have data.
//!
//! etcd's data is in `member/snap/db`, so scripts back up that file or its directory. They also unpack archives one level
//! too high or too low. A member that started empty there would tell its clients that their keys are gone.

use std::path::{Path, PathBuf};

use super::directories::OnDisk;
use super::error::OpenError;
use super::overwritten;
use crate::etcd_files::marker;
use crate::log::Log;
use crate::os::files;
use crate::peer::{directories, proofs};
use crate::runtime::stop_file::StopFile;
use crate::storage::DiskGenerations;

/// The extension of the files that etcd has beside its database.
const ETCD_SNAPSHOT_EXTENSION: &str = "snap";

impl OnDisk<'_> {
    /// Refuses to create an empty store here if there are signs of data. Changes nothing.
    pub(super) fn refuse_signs_of_data(&self) -> Result<(), OpenError> {
        // An interrupted start has begun to create the member, and has made this check before.
        if Log::exists(&self.log_dir)? {
            return Ok(());
        }
        for dir in [self.data_dir.to_owned(), self.member_dir.join("member")] {
            if let Some(found) = self.misplaced_in(&dir)? {
                return Err(OpenError::Misplaced { found, member_dir: self.member_dir.clone() });
            }
        }
        match self.leftovers()?.into_iter().next() {
            Some(found) => {
                Err(OpenError::Incomplete { found, member_dir: self.member_dir.clone() })
            }
            None => Ok(()),
        }
    }

    /// The files that kvorum writes only after it has created a member. Changes nothing.
    pub(super) fn own_leftovers(&self) -> Result<Vec<PathBuf>, OpenError> {
        let dir = &self.member_dir;
        let mut found = Vec::new();
        if marker::is_marker(&marker::path(dir)).map_err(|error| self.unusable(error))? {
            found.push(marker::path(dir));
        }
        let names = [directories::FILE_NAME, proofs::FILE_NAME, overwritten::LIST];
        found.extend(names.map(|name| dir.join(name)));
        found.extend(StopFile::ALL.map(|stop| stop.path(dir)));
        found.retain(|path| path.exists());
        Ok(found)
    }

    /// [`OnDisk::own_leftovers`], and the files of an etcd whose database is missing.
    fn leftovers(&self) -> Result<Vec<PathBuf>, OpenError> {
        let mut found = self.own_leftovers()?;
        found.extend(self.etcd_snapshots_in(&self.member_dir.join("snap"))?);
        Ok(found)
    }

    /// A file that shows that `dir` has the content of a directory `member`.
    fn misplaced_in(&self, dir: &Path) -> Result<Option<PathBuf>, OpenError> {
        let database = marker::path(dir);
        if database.is_file() {
            return Ok(Some(database));
        }
        // This is where the content of `member/snap` ends up.
        if marker::is_marker(&dir.join("db")).map_err(|error| self.unusable(error))? {
            return Ok(Some(dir.join("db")));
        }
        if let Some(checkpoint) = DiskGenerations::named(dir) {
            return Ok(Some(checkpoint));
        }
        let log_dir = dir.join("wal");
        if log_dir.is_dir() && Log::exists(&log_dir)? {
            return Ok(Some(log_dir));
        }
        Ok(None)
    }

    fn etcd_snapshots_in(&self, dir: &Path) -> Result<Vec<PathBuf>, OpenError> {
        let mut paths = files::entries(dir).map_err(|error| self.unusable(error))?;
        paths.retain(|path| path.extension().is_some_and(|end| end == ETCD_SNAPSHOT_EXTENSION));
        Ok(paths)
    }
}
