//! The file `member/stopped-with-leader`, which a member with `auto` leaves if it is stopped in order while its cluster
//! works.
//!
//! That is what a rolling update does. The next start then does not take silent nodes for gone, because they most
//! likely still run (`super::decision`). The file stays until the member is ready again, so a start that is repeated does not
//! end that wait. Only the file's name matters, and earlier versions ignore it.

use std::path::Path;
use std::{fs, io};

use crate::os::files;

const FILE_NAME: &str = "stopped-with-leader";

/// Creates the file, or logs that it cannot. Blocks.
pub(crate) fn write(member_dir: &Path, fsync: bool) {
    let path = member_dir.join(FILE_NAME);
    let written = files::create(&path).and_then(|_| sync(member_dir, fsync));
    if let Err(error) = written {
        tracing::warn!(
            %error,
            path = %path.display(),
            "cannot record that this member stops while its cluster works; do not give its next start \
             --force-new-cluster, and check the disk"
        );
    }
}

/// Blocks.
pub(crate) fn exists(member_dir: &Path) -> bool {
    member_dir.join(FILE_NAME).exists()
}

/// Removes the file if it exists, or logs that it cannot. Blocks.
pub(crate) fn remove(member_dir: &Path, fsync: bool) {
    let path = member_dir.join(FILE_NAME);
    let removed = match files::if_there(fs::remove_file(&path)) {
        Ok(Some(())) => sync(member_dir, fsync),
        other => other.map(drop),
    };
    // A file that stays only makes a later forced start wait.
    if let Err(error) = removed {
        tracing::warn!(%error, path = %path.display(), "cannot remove a file; check the disk");
    }
}

fn sync(member_dir: &Path, fsync: bool) -> io::Result<()> {
    if fsync { files::sync_directory(member_dir) } else { Ok(()) }
}
