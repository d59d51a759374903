//! Total and free space of a file system, as `statvfs` reports it.
//!
//! Some file systems report no size: ramfs and many FUSE file systems return zero blocks and zero
//! free blocks. That does not mean that they are full. For these, and when `statvfs` fails, the
//! result is `None`, and callers assume that there is space. If a later write fails for lack of
//! space, it is handled like any other write error.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::StatVfs;

/// [`used_bytes`] looks at so many files. A member has a few dozen.
const FILES_MAX: usize = 10_000;

/// The space of the files in `directory` and below, as `du` counts it, without the directories `apart`.
/// Files that cannot be read count as empty.
pub(crate) fn used_bytes(directory: &Path, apart: &[PathBuf]) -> u64 {
    let (mut directories, mut files, mut bytes) = (vec![directory.to_owned()], 0, 0);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(FILES_MAX - files)
        {
            files += 1;
            let Ok(metadata) = entry.metadata() else { continue };
            bytes += metadata.blocks() * 512;
            if metadata.is_dir() && !apart.contains(&entry.path()) {
                directories.push(entry.path());
            }
        }
    }
    bytes
}

/// The size of a file system, and the space available to an unprivileged process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub(crate) total_bytes: u64,
    pub free_bytes: u64,
}

impl DiskSpace {
    /// The space of the file system that contains `path`; `None` if it reports no size.
    pub fn of(path: &Path) -> Option<DiskSpace> {
        DiskSpace::reported(&rustix::fs::statvfs(path).ok()?)
    }

    /// Like [`DiskSpace::of`], for an open file.
    pub(crate) fn of_file(file: &fs::File) -> Option<DiskSpace> {
        DiskSpace::reported(&rustix::fs::fstatvfs(file).ok()?)
    }

    fn reported(stat: &StatVfs) -> Option<DiskSpace> {
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        let total_bytes = bytes(stat.f_blocks);
        (total_bytes > 0).then(|| DiskSpace { total_bytes, free_bytes: bytes(stat.f_bavail) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(f_blocks: u64, f_bavail: u64) -> StatVfs {
        StatVfs {
            f_bsize: 4096,
            f_frsize: 4096,
            f_blocks,
            f_bfree: f_bavail,
            f_bavail,
            f_files: 0,
            f_ffree: 0,
            f_favail: 0,
            f_fsid: 0,
            f_flag: rustix::fs::StatVfsMountFlags::empty(),
            f_namemax: 255,
        }
    }

    #[test]
    fn a_file_system_without_blocks_is_not_full() {
        assert_eq!(DiskSpace::reported(&stat(0, 0)), None);
        let full = DiskSpace { total_bytes: 8 << 12, free_bytes: 0 };
        assert_eq!(DiskSpace::reported(&stat(8, 0)), Some(full));
        let half = DiskSpace { total_bytes: 8 << 12, free_bytes: 4 << 12 };
        assert_eq!(DiskSpace::reported(&stat(8, 4)), Some(half));
    }

    #[test]
    fn a_path_that_is_not_there_has_no_size() {
        assert_eq!(DiskSpace::of(Path::new("/no/such/directory")), None);
        assert!(DiskSpace::of(&std::env::temp_dir()).is_some_and(|space| space.total_bytes > 0));
    }
}
