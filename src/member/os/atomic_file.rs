//! Replaces a file atomically: the content is written to a temporary file, which is then renamed.
//!
//! The caller names the temporary file, because starts of released versions recognize leftovers by their names.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::files;

/// The mode of a file that only its owner may open.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file whose access only the umask restricts.
pub const SHARED: u32 = 0o666;

/// What is synced. Without a sync, a power failure can leave the file empty or undo the rename.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syncs {
    /// For a file that need not survive a power failure.
    Nothing,
    /// The content, before the rename.
    Content,
    /// The content, and the directory after the rename. For kvorum's own directories.
    ContentAndName,
    /// For a directory that the user has chosen: it is no error if that cannot be synced.
    ContentAndNameIfPossible,
}

impl Syncs {
    /// For a file in the data directory. `fsync` is false with `--unsafe-no-fsync`.
    pub(crate) fn in_data_dir(fsync: bool) -> Syncs {
        if fsync { Syncs::ContentAndName } else { Syncs::Nothing }
    }
}

/// Replaces `path` with a file that has this content and mode.
pub fn write(
    temporary: &Path,
    path: &Path,
    content: &[u8],
    mode: u32,
    syncs: Syncs,
) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(mode).open(temporary)?;
    file.write_all(content)?;
    commit(&file, temporary, path, syncs)
}

/// Renames the complete `file` from `temporary` to `path`.
pub fn commit(file: &File, temporary: &Path, path: &Path, syncs: Syncs) -> io::Result<()> {
    if syncs != Syncs::Nothing {
        file.sync_all()?;
    }
    fs::rename(temporary, path)?;
    match syncs {
        Syncs::Nothing | Syncs::Content => Ok(()),
        Syncs::ContentAndName => files::sync_parent(path),
        Syncs::ContentAndNameIfPossible => files::sync_parent_if_possible(path),
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use test_support::scratch::in_unlistable_directory;

    use super::*;

    #[test]
    fn a_directory_that_cannot_be_synced_is_an_error_only_if_the_name_must_be_durable() {
        in_unlistable_directory(|directory| {
            let (temporary, path) = (directory.join("new"), directory.join("file"));
            write(&temporary, &path, b"1", PRIVATE, Syncs::ContentAndNameIfPossible).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"1");
            let error = write(&temporary, &path, b"2", PRIVATE, Syncs::ContentAndName).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        });
    }
}
