//! Files in the member directory that record why a member has stopped.
//!
//! A member learns these reasons only from its peers. When a supervisor restarts the member, the peers may be down,
//! or may no longer have the entries that show the problem. Only a file's name matters, not its content, so that a
//! reason can be recorded on a full disk.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::error::advice::{RESCUE, re_add};
use crate::os::files;

/// A reason to stop that later starts must know. Its text is the content of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StopFile {
    /// The member was removed. This file only prevents `--force-new-cluster`.
    #[error("other members have told this one that it was removed from its cluster")]
    Removed,
    /// The member's data has diverged. Without this file, a restart would install the leader's snapshot over the
    /// data.
    #[error(
        "the data of this member differs from that of the others: a data directory was replaced by \
         an older copy, or is damaged. Keep this data directory: it can have the only copy \
         of acknowledged writes. {RESCUE}. To continue with this member's data, stop the other members, and \
         start this one once with --force-new-cluster. To continue with theirs, {}. Then disarm a CORRUPT \
         alarm, if there is one (`etcdctl alarm disarm`)",
        re_add(0)
    )]
    Diverged,
    /// The member has created a second cluster. Without this file, a restart would serve clients until a peer calls.
    #[error(
        "this member has started with an empty data directory and created a second cluster, while its \
         earlier cluster still has a leader: check --data-dir and its volume. Keep this data directory: it has \
         the writes that this member has acknowledged since. {RESCUE}. If the earlier directory is lost, {}. \
         If you want the new cluster instead, stop the earlier members, delete the file \
         member/second-cluster, and start this one once with --force-new-cluster",
        re_add(0)
    )]
    SecondCluster,
}

impl StopFile {
    pub(crate) const ALL: [StopFile; 3] =
        [StopFile::Removed, StopFile::Diverged, StopFile::SecondCluster];
    /// The files that prevent a start until an operator acts.
    pub(crate) const PREVENT_START: [StopFile; 2] = [StopFile::Diverged, StopFile::SecondCluster];

    pub(crate) fn path(self, member_dir: &Path) -> PathBuf {
        member_dir.join(match self {
            StopFile::Removed => "removed",
            StopFile::Diverged => "diverged",
            StopFile::SecondCluster => "second-cluster",
        })
    }

    /// Creates the file durably, or logs that it cannot. Blocks. A member in memory has no directory.
    pub fn write(self, member_dir: Option<&Path>) {
        let Some(path) = member_dir.map(|dir| self.path(dir)) else { return };
        let written = files::create(&path).and_then(|mut file| {
            // An error is ignored, because an empty file is enough. Only the directory entry must be durable.
            let _ = writeln!(file, "{self}").and_then(|()| file.sync_all());
            files::sync_parent(&path)
        });
        if let Err(error) = written {
            tracing::error!(
                %error,
                path = %path.display(),
                "cannot record why this member stops; make sure that it is not started again with this \
                 data directory"
            );
        }
    }

    /// Removes the file durably, if it exists. Blocks.
    pub(crate) fn remove(self, member_dir: &Path) -> io::Result<()> {
        let removed = files::if_there(std::fs::remove_file(self.path(member_dir)))?;
        removed.map_or(Ok(()), |()| files::sync_directory(member_dir))
    }
}
