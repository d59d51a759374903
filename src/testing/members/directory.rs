//! The directory of a test cluster, and the ports of its members.
//!
//! The ports are reserved as long as the cluster exists, so that no other program takes the port of a member that is down.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_member::os::disk_space::DiskSpace;

use super::cleaner::{Cleaner, PREFIX, remove_abandoned};
use super::port::Port;

/// The memory of the machine as a file system.
const MEMORY: &str = "/dev/shm";
/// Free space that [`MEMORY`] must have. Containers often have 64 MiB there, which is not enough for
/// the logs of some members. Three members reach 800 MiB in a long run with large values.
const MEMORY_BYTES_MIN: u64 = 1 << 30;
/// The file with the ports of a cluster whose directory is kept.
const PORTS_FILE: &str = "ports";

/// The directory of a cluster.
pub struct Directory {
    path: PathBuf,
    /// Only for a directory that is removed with the cluster.
    cleaner: Option<Cleaner>,
}

impl std::fmt::Debug for Directory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Directory").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Directory {
    /// A new directory that is removed when this value is dropped, or when the process ends.
    pub(crate) fn temporary() -> io::Result<Directory> {
        let in_memory = Path::new(MEMORY);
        let is_large = |space: DiskSpace| space.free_bytes >= MEMORY_BYTES_MIN;
        remove_abandoned(in_memory);
        if DiskSpace::of(in_memory).is_some_and(is_large)
            && let Ok(directory) = Directory::create(in_memory)
        {
            return Ok(directory);
        }
        Directory::temporary_in(&std::env::temp_dir())
    }

    /// A temporary directory in this one.
    pub fn temporary_in(parent: &Path) -> io::Result<Directory> {
        remove_abandoned(parent);
        Directory::create(parent)
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn create(parent: &Path) -> io::Result<Directory> {
        let name = format!("{PREFIX}{}-{:x}", std::process::id(), getrandom::u64()?);
        // The program may change its working directory.
        let path = std::path::absolute(parent.join(name))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        match Cleaner::start(&path) {
            Ok(cleaner) => Ok(Directory { path, cleaner: Some(cleaner) }),
            Err(error) => {
                // For example because the file system is full.
                let _ = fs::remove_dir_all(&path);
                Err(error)
            }
        }
    }

    /// This directory, which is kept.
    pub(crate) fn kept(path: PathBuf) -> io::Result<Directory> {
        fs::create_dir_all(&path)?;
        Ok(Directory { path, cleaner: None })
    }

    /// The directory of a member.
    pub(crate) fn member(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// When the process ends without dropping this value, also removes this file, if it begins with this
    /// line then.
    pub(crate) fn add_file(&self, file: &Path, line: &str) {
        if let Some(cleaner) = &self.cleaner {
            cleaner.add_file(file, line);
        }
    }

    /// Reserves the ports of a member: those that it had before, or free ones. `client` is a port that the user wants.
    pub(crate) fn ports(self: &Arc<Self>, name: &str, client: Option<u16>) -> io::Result<Ports> {
        let file = self.path.join(format!("{name}.{PORTS_FILE}"));
        let mut before = [0, 0];
        if self.is_kept()
            && let Ok(text) = fs::read_to_string(&file)
        {
            for (port, text) in before.iter_mut().zip(text.split_whitespace()) {
                *port = text.parse().map_err(|_| {
                    let reason = format!("{} does not contain two port numbers", file.display());
                    io::Error::new(io::ErrorKind::InvalidData, reason)
                })?;
            }
        }
        let client = client.map_or_else(|| Port::reserve(before[0]), Port::reserve_given)?;
        let peer = Port::reserve(before[1])?;
        let ports = Ports { client, peer, _directory: Arc::clone(self) };
        if self.is_kept() {
            fs::write(&file, format!("{} {}\n", ports.client.number, ports.peer.number))?;
        }
        Ok(ports)
    }
}

impl Directory {
    /// Removes the directory, unless it is kept or was removed before.
    pub(crate) fn remove(&self) -> io::Result<()> {
        if self.is_kept() {
            return Ok(());
        }
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn is_kept(&self) -> bool {
        self.cleaner.is_none()
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let removed = self.remove();
        let Some(cleaner) = self.cleaner.take() else { return };
        match removed {
            Ok(()) => cleaner.dismiss(),
            Err(error) => tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot remove the directory of a test cluster; remove it manually"
            ),
        }
    }
}

/// The ports of one member.
pub(crate) struct Ports {
    pub(crate) client: Port,
    pub(crate) peer: Port,
    /// A member that is starting when the cluster ends still creates files. They are removed after it.
    _directory: Arc<Directory>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_differ_and_are_kept_with_the_directory() {
        let kept = tempfile::tempdir().unwrap();
        let numbers = || {
            let directory = Arc::new(Directory::kept(kept.path().join("cluster")).unwrap());
            let (one, two) =
                (directory.ports("m1", None).unwrap(), directory.ports("m2", None).unwrap());
            [one.client.number, one.peer.number, two.client.number, two.peer.number]
        };
        let first = numbers();
        let unique: std::collections::BTreeSet<u16> = first.into_iter().collect();
        assert_eq!(unique.len(), 4);
        assert_eq!(numbers(), first);
    }

    #[test]
    fn a_temporary_directory_is_removed() {
        let directory = Directory::temporary().unwrap();
        let path = directory.path.clone();
        fs::create_dir(directory.member("m1")).unwrap();
        assert!(path.exists());
        drop(directory);
        assert!(!path.exists());
    }

    #[test]
    fn what_a_member_creates_after_the_end_of_the_cluster_is_removed() {
        let directory = Arc::new(Directory::temporary().unwrap());
        let (path, ports) = (directory.path.clone(), directory.ports("m1", None).unwrap());
        directory.remove().unwrap();
        drop(directory);
        fs::create_dir_all(path.join("m1")).unwrap();
        drop(ports);
        assert!(!path.exists());
    }
}
