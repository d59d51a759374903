//! `member/snap/db` in a kvorum data directory: a short text in the place of etcd's database.
//!
//! Tools check this file to find out whether a data directory holds a member. For example, k0s
//! makes a controller join its cluster again if the file is missing. The file is not a bbolt
//! database. So etcd (if started on the directory by mistake), `etcdutl` and a restore of a copy
//! fail with "invalid database" and change nothing.
//!
//! The file holds no data of the member. The member works without it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use crate::os::atomic_file::{self, PRIVATE, Syncs};
use crate::os::files;

/// The first bytes of the file, in every version.
const MAGIC: &[u8] = b"kvorum data directory\n";
/// The smallest size of a bbolt database, in bytes. The marker is smaller.
pub(crate) const DATABASE_BYTES_MIN: u64 = 4096;
/// The rest of the file.
const TEXT: &str = "\n\
    This file is not an etcd database, and holds no data. It is here because tools look for\n\
    member/snap/db to find out whether a member exists.\n\n\
    Back up:  etcdctl snapshot save <file>\n\
    Stopped:  kvorum snapshot rescue <data directory> <file>\n\
    Restore:  kvorum snapshot restore <file> --data-dir <new directory>\n";
/// The name of the file until it is complete.
const TEMPORARY: &str = "db.kvorum";

/// Returns the path of etcd's database.
pub(crate) fn path(member_dir: &Path) -> PathBuf {
    member_dir.join("snap").join("db")
}

/// Returns whether a file is the marker. A missing file is not.
///
/// # Errors
/// The file cannot be read.
pub fn is_marker(path: &Path) -> io::Result<bool> {
    let Some(file) = files::if_there(File::open(path))? else { return Ok(false) };
    let mut begin = Vec::new();
    match file.take(MAGIC.len() as u64).read_to_end(&mut begin) {
        Ok(_) => Ok(begin == MAGIC),
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => Ok(false),
        Err(error) => Err(error),
    }
}

/// Writes the marker into a member's directory and replaces an existing file. Logs a warning if
/// that fails.
pub(crate) fn put(member_dir: &Path, fsync: bool) {
    let path = path(member_dir);
    if let Err(error) = try_to_put(&path, fsync) {
        tracing::warn!(
            %error,
            path = %path.display(),
            "cannot write the marker file that tools such as k0s use to detect a member; check \
             the permissions of the directory"
        );
    }
}

fn try_to_put(path: &Path, fsync: bool) -> io::Result<()> {
    if is_marker(path)? {
        return Ok(());
    }
    let Some(dir) = path.parent() else { return Ok(()) };
    files::create_directory_durably(dir, fsync, 1)?;
    let content = [MAGIC, TEXT.as_bytes()].concat();
    // Without the sync, a power failure could leave an empty file, which etcd takes for a new
    // database.
    atomic_file::write(&dir.join(TEMPORARY), path, &content, PRIVATE, Syncs::in_data_dir(fsync))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::etcd_files::TRAILER_BYTES;

    #[test]
    fn the_marker_is_known_again_and_nothing_else_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = path(dir.path());
        assert!(!is_marker(&path).unwrap());
        for before in [None, Some(&b""[..]), Some(b"kvorum data"), Some(&[0; 8192])] {
            if let Some(before) = before {
                fs::write(&path, before).unwrap();
                assert!(!is_marker(&path).unwrap());
            }
            put(dir.path(), true);
            assert!(is_marker(&path).unwrap());
        }
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
        // If a directory has this name, the member works without the marker.
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        put(dir.path(), true);
        assert!(!is_marker(&path).unwrap());
    }

    #[test]
    fn its_length_is_that_of_no_database_and_no_snapshot() {
        let len = MAGIC.len() + TEXT.len();
        let is_shorter = (len as u64) < DATABASE_BYTES_MIN;
        assert!(is_shorter && ![0, TRAILER_BYTES].contains(&(len % 512)), "{len}");
    }
}
