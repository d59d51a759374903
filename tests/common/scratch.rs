//! Temporary directories for tests that sync often.

use tempfile::TempDir;

/// A temporary directory, in memory if possible, because syncs take most of the time on a disk.
pub(crate) fn scratch() -> TempDir {
    /// With little free space, a member keeps no versions in sled. A container has 64 MiB in /dev/shm.
    const FREE_BYTES_MIN: u64 = 1 << 30;
    let space = rustix::fs::statvfs("/dev/shm");
    if space.is_ok_and(|space| space.f_bavail * space.f_frsize >= FREE_BYTES_MIN) {
        return TempDir::new_in("/dev/shm").unwrap();
    }
    TempDir::new().unwrap()
}
