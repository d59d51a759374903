//! Temporary directories for tests.

use std::path::PathBuf;

use tempfile::TempDir;

/// A temporary directory, in memory if possible, because syncs take most of the time on a disk.
pub fn scratch() -> TempDir {
    /// With little free space, a member keeps no versions in sled. A container has 64 MiB in /dev/shm.
    const FREE_BYTES_MIN: u64 = 1 << 30;
    TempDir::new_in(memory_or_disk(FREE_BYTES_MIN)).unwrap()
}

/// The directory for temporary files: /dev/shm if it has so much free space.
pub fn memory_or_disk(free_bytes_min: u64) -> PathBuf {
    let space = rustix::fs::statvfs("/dev/shm");
    if space.is_ok_and(|space| space.f_bavail * space.f_frsize >= free_bytes_min) {
        return PathBuf::from("/dev/shm");
    }
    std::env::temp_dir()
}

/// Runs `test` with a directory that it may write but not list, also if the user is root.
#[cfg(target_os = "linux")]
pub fn in_unlistable_directory(test: impl FnOnce(&std::path::Path) + Send) {
    use std::os::unix::fs::PermissionsExt as _;
    use std::{fs, io};

    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    fs::set_permissions(path, fs::Permissions::from_mode(0o300)).unwrap();
    // The capabilities with which root ignores modes belong to a thread, so other tests keep them.
    let without_capabilities = || {
        let mut sets = capabilities(None).unwrap();
        sets.effective = CapabilitySet::empty();
        set_capabilities(None, sets).unwrap();
        assert_eq!(fs::read_dir(path).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        test(path);
    };
    let result = std::thread::scope(|scope| scope.spawn(without_capabilities).join());
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
    result.unwrap();
}
