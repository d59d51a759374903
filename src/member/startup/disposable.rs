//! Lets a server with `--unsafe-no-fsync` start empty after its data directory was removed in part.
//!
//! A script may remove the directory while the server stops. The files that the server creates meanwhile
//! stay. A member has three parts: `CURRENT`, a checkpoint and a log. If at least two are missing,
//! the directory counts as removed. One missing part is damage or a wrong flag, and is treated as with
//! fsync. So is a directory whose log is still in `--wal-dir`, because `--data-dir` may be wrong.

use std::fs;
use std::path::{Path, PathBuf};

use super::directories::MemberDirs;
use super::error::OpenError;
use crate::log::Log;
use crate::os::files;
use crate::storage::DiskGenerations;

/// A directory that lacks this many parts counts as removed.
const MISSING_PARTS_MIN: usize = 2;

impl MemberDirs<'_> {
    /// The files and directories that are left in a partly removed directory, and would prevent the creation of a new
    /// member. Empty if the directory does not count as removed. Never includes a file of etcd. Changes nothing.
    pub(super) fn remains(&self) -> Result<Vec<PathBuf>, OpenError> {
        let default_log_dir = self.member_dir.join("wal");
        if self.fsync {
            return Ok(Vec::new());
        }
        let has_separate_log = self.log_dir != default_log_dir && Log::exists(&self.log_dir)?;
        if has_separate_log {
            return Ok(Vec::new());
        }
        let list = |dir: &Path| files::entries(dir).map_err(|error| self.data_dir_error(error));
        let name =
            |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut checkpoints = list(&self.member_dir)?;
        let mut segments = list(&default_log_dir)?;
        checkpoints.retain(|path| name(path).starts_with("ckpt-"));
        segments.retain(|path| name(path).ends_with(".segment"));
        let current = DiskGenerations::current(&self.member_dir);
        let parts = [
            current.exists(),
            checkpoints.iter().any(|dir| dir.join("db").exists()),
            // With `--wal-dir`, only the guard file that keeps etcd out is here, and it counts as the log.
            Log::exists(&default_log_dir)? || Log::is_guarded(&default_log_dir),
        ];
        let missing_parts = parts.iter().filter(|exists| !**exists).count();
        if missing_parts < MISSING_PARTS_MIN {
            return Ok(Vec::new());
        }
        let mut remains = self.own_leftovers()?;
        remains.extend(checkpoints);
        remains.extend(segments);
        if current.exists() {
            remains.push(current);
        }
        Ok(remains)
    }

    /// Removes the member's remaining files if its directory counts as removed. The data directory must be locked.
    pub(super) fn clear_if_partly_deleted(&self) -> Result<(), OpenError> {
        let remains = self.remains()?;
        for path in &remains {
            let removed =
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            files::if_there(removed).map_err(|error| self.data_dir_error(error))?;
        }
        if !remains.is_empty() {
            tracing::warn!(
                ?remains,
                "a part of the data directory was removed; removed the rest and starting empty, \
                 because --unsafe-no-fsync is set"
            );
        }
        Ok(())
    }
}
