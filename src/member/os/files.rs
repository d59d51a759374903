//! What several modules do with files and directories in the same way.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// The root of an ext4 file system has this directory, also if it is empty.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Creates an empty file that only its owner may open. An existing one is truncated.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Returns `None` instead of the error for a missing file or directory.
pub(crate) fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The paths of a directory's entries; none if the directory does not exist.
pub(crate) fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = if_there(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Syncs a directory, so that the names in it are on disk.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_directory(parent.unwrap_or(Path::new(".")))
}

/// Like [`sync_parent`], for a directory that the user has chosen. It is no error if this process may not read
/// that directory, or if its file system cannot sync one.
pub fn sync_parent_if_possible(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    match sync_parent(path) {
        Err(error) => match error.kind() {
            InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported => Ok(()),
            _ => Err(error),
        },
        Ok(()) => Ok(()),
    }
}

/// Syncs all directories above `path`, any of which may be new. Errors are ignored, because most of these
/// directories are old, and may be unreadable or on other file systems.
pub(crate) fn sync_ancestors(path: &Path) {
    for name in path.ancestors().filter(|name| name.parent().is_some()) {
        let _ = sync_parent(name);
    }
}

/// Creates a directory that only its owner may open, and its missing parents.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Like [`create_directory`]. Returns the directories that it created, parents first. With `fsync`,
/// makes their names durable, and those of at least the last `synced_min` directories of the path.
pub(crate) fn create_directory_durably(
    path: &Path,
    fsync: bool,
    synced_min: usize,
) -> io::Result<Vec<PathBuf>> {
    let named = path.ancestors().filter(|dir| !dir.as_os_str().is_empty());
    let mut made: Vec<PathBuf> =
        named.take_while(|dir| !dir.exists()).map(Path::to_owned).collect();
    made.reverse();
    create_directory(path)?;
    let synced = path.ancestors().filter(|dir| dir.parent().is_some());
    for dir in synced.take(made.len().max(synced_min)).filter(|_| fsync) {
        match sync_parent(dir) {
            // A parent that this process may enter but not read cannot be synced.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            result => result?,
        }
    }
    Ok(made)
}
