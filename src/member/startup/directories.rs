//! The directories of a member, and whether the log and the checkpoint in them belong together.

use std::io;
use std::path::{Path, PathBuf};

use super::error::{Lost, OpenError};
use super::overwritten;
use super::stage::RESTORED;
use crate::log::{Identity, Log, Options, Recovered, SEGMENT_BYTES_DEFAULT};
use crate::peer::directories;

/// The directories of a member.
pub(super) struct MemberDirs<'a> {
    pub(super) data_dir: &'a Path,
    pub(super) member_dir: PathBuf,
    pub(super) log_dir: PathBuf,
    pub(super) fsync: bool,
}

impl<'a> MemberDirs<'a> {
    pub(super) fn of(data_dir: &'a Path, wal_dir: Option<&Path>, fsync: bool) -> MemberDirs<'a> {
        let member_dir = data_dir.join("member");
        let log_dir = wal_dir.map_or_else(|| member_dir.join("wal"), Path::to_owned);
        MemberDirs { data_dir, member_dir, log_dir, fsync }
    }

    /// Checks that the log and the checkpoint belong to the same member, and that no entries are
    /// missing between them.
    /// `identity` and the index `applied` are those of the checkpoint.
    pub(super) fn check_log_matches_checkpoint(
        &self,
        log: &Recovered,
        checkpoint: &Path,
        identity: Identity,
        applied: u64,
    ) -> Result<(), OpenError> {
        if log.identity != identity {
            return Err(self.identity_mismatch(log.identity, identity));
        }
        if applied < log.start.index {
            let problem = format!(
                "the database {} contains entries up to {applied}, and the raft log in {} starts after \
                 {}: the database is older than this log",
                checkpoint.display(),
                self.log_dir.display(),
                log.start.index
            );
            return Err(OpenError::PutBack { lost: Lost::NewCheckpoint, problem });
        }
        Ok(())
    }

    /// Checks the log of a checkpoint that is as a restore has written it. The log of the member before the restore can
    /// have the same IDs, and its entries would be applied to the restored data.
    pub(super) fn check_log_is_of_restore(&self, log: &Recovered) -> Result<(), OpenError> {
        let conflicts = log.term(RESTORED.index).is_some_and(|term| term != RESTORED.term);
        if log.is_empty_at(RESTORED) || !conflicts && self.may_have_run()? {
            return Ok(());
        }
        Err(OpenError::CorrectFlags(format!(
            "the raft log in {} is from before the restore of {}: start with the --wal-dir of that restore, or \
             without one if it had none. To use this log directory, move its content away, and restore again with \
             it as --wal-dir",
            self.log_dir.display(),
            self.data_dir.display()
        )))
    }

    /// Whether a restored member may have written to the log in `log_dir`. Its first start removes the list of the
    /// restore, and stores a directory ID. An earlier version does only the latter. But that file can also be left from a
    /// member over which the restored one was copied, together with its log.
    fn may_have_run(&self) -> Result<bool, OpenError> {
        if !overwritten::has_list(&self.member_dir) {
            return Ok(true);
        }
        let default_log_dir = self.member_dir.join("wal");
        let has_unused_log = default_log_dir.canonicalize().ok()
            != self.log_dir.canonicalize().ok()
            && Log::exists(&default_log_dir)?;
        Ok(self.member_dir.join(directories::FILE_NAME).exists() && !has_unused_log)
    }

    pub(super) fn data_dir_error(&self, error: io::Error) -> OpenError {
        OpenError::Directory { path: self.data_dir.to_owned(), flag: "data-dir", error }
    }

    /// The options for opening the log. `reaches` is an index that the log is known to have contained.
    /// A log that ends earlier counts as damaged; 0 requires no entry. `identity` is used only for a new log.
    pub(super) fn log_options(&self, identity: Identity, reaches: u64) -> Options {
        Options {
            dir: self.log_dir.clone(),
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            fsync: self.fsync,
            identity,
            reaches,
        }
    }

    /// The error for a log and a checkpoint that belong to different members.
    pub(super) fn identity_mismatch(&self, of_log: Identity, of_checkpoint: Identity) -> OpenError {
        OpenError::CorrectFlags(format!(
            "the raft log in {} is of member {:x} of cluster {:x}, and the database in {} of member {:x} \
             of cluster {:x}: correct --data-dir or --wal-dir",
            self.log_dir.display(),
            of_log.member_id,
            of_log.cluster_id,
            self.data_dir.display(),
            of_checkpoint.member_id,
            of_checkpoint.cluster_id
        ))
    }
}
