//! Temporary directories for tests that sync often.

use std::path::PathBuf;

use tempfile::TempDir;

/// A temporary directory, in memory if possible, because syncs take most of the time on a disk.
pub(crate) fn scratch() -> TempDir {
    /// With little free space, a member keeps no versions in sled. A container has 64 MiB in /dev/shm.
    const FREE_BYTES_MIN: u64 = 1 << 30;
    TempDir::new_in(memory_or_disk(FREE_BYTES_MIN)).unwrap()
}

/// The directory for temporary files: /dev/shm if it has so much free space.
pub(crate) fn memory_or_disk(free_bytes_min: u64) -> PathBuf {
    let space = rustix::fs::statvfs("/dev/shm");
    if space.is_ok_and(|space| space.f_bavail * space.f_frsize >= free_bytes_min) {
        return PathBuf::from("/dev/shm");
    }
    std::env::temp_dir()
}
