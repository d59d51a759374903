//! A snapshot file: either a database followed by its SHA-256, as `etcdctl snapshot save` writes
//! it, or only a database, as in an etcd data directory.
//!
//! The size of a database is a multiple of 512 bytes, so the length of the file shows which one it
//! is.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::bolt::read::Database;
use super::decode::DecodeError;
use super::{Digest, TRAILER_BYTES, marker};

/// The length of a database is a multiple of this, in bytes.
pub const LENGTH_UNIT_BYTES: u64 = 512;
/// Read size for hashing, in bytes.
const HASHED_BYTES: usize = 256 << 10;

/// Why a snapshot file is refused. Each text names the file and the reason.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file does not exist or cannot be opened.
    #[error("open {}: {error}", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The path is a directory or a device.
    #[error("{} is not a regular file: give a snapshot file, or a data directory that has `member`", .0.display())]
    NoFile(PathBuf),
    /// The file was copied from a kvorum data directory.
    #[error(
        "{} is not a snapshot file: it was copied from a kvorum data directory, where \
         member/snap/db holds no data. Give the whole data directory, or save a snapshot while the \
         server runs: `etcdctl snapshot save backup.db`", .0.display()
    )]
    Marker(PathBuf),
    /// The file cannot be read.
    #[error("read {}: {error}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// No hash follows the database.
    #[error(
        "snapshot missing hash but --skip-hash-check=false: {} has {len} bytes, but a file of \
         `snapshot save` has 32 bytes more than whole pages. The file was truncated, or is not a \
         snapshot. If it was copied from a data directory, add --skip-hash-check", path.display()
    )]
    HashMissing {
        /// The file.
        path: PathBuf,
        /// Its length, in bytes.
        len: u64,
    },
    /// The hash does not match the database.
    #[error(
        "expected sha256 {expected}, got {found}: {} was changed after it was saved; use another \
         copy", path.display()
    )]
    HashWrong {
        /// The file.
        path: PathBuf,
        /// The hash in the file.
        expected: String,
        /// The hash of the database.
        found: String,
    },
    /// The file is not etcd's database, or it is damaged.
    #[error("{}: {error}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The problem.
        error: DecodeError,
    },
}

/// An open snapshot file.
#[derive(Debug)]
pub struct SnapshotFile {
    path: PathBuf,
    file: File,
    len: u64,
}

impl SnapshotFile {
    /// Opens a file.
    ///
    /// # Errors
    /// [`FileError::Open`], [`FileError::NoFile`], [`FileError::Marker`].
    pub fn open(path: &Path) -> Result<SnapshotFile, FileError> {
        let failed = |error| FileError::Open { path: path.to_owned(), error };
        // Check the type first: opening a named pipe would block until a process writes to it.
        if !std::fs::metadata(path).map_err(failed)?.is_file() {
            return Err(FileError::NoFile(path.to_owned()));
        }
        if marker::is_marker(path).map_err(failed)? {
            return Err(FileError::Marker(path.to_owned()));
        }
        let file = File::open(path).map_err(failed)?;
        let len = file.metadata().map_err(failed)?.len();
        Ok(SnapshotFile { path: path.to_owned(), file, len })
    }

    /// Returns the path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether a hash follows the database.
    pub fn has_hash(&self) -> bool {
        self.len % LENGTH_UNIT_BYTES == TRAILER_BYTES as u64
    }

    /// Returns the length of the database, in bytes.
    pub fn database_bytes(&self) -> u64 {
        if self.has_hash() { self.len - TRAILER_BYTES as u64 } else { self.len }
    }

    /// Reads the hash that follows the database. Does not check it.
    ///
    /// # Errors
    /// [`FileError::HashMissing`], [`FileError::Read`].
    pub(crate) fn stored_hash(&self) -> Result<[u8; TRAILER_BYTES], FileError> {
        if !self.has_hash() {
            return Err(FileError::HashMissing { path: self.path.clone(), len: self.len });
        }
        let mut hash = [0; TRAILER_BYTES];
        let read = self.file.read_exact_at(&mut hash, self.database_bytes());
        read.map_err(|error| FileError::Read { path: self.path.clone(), error })?;
        Ok(hash)
    }

    /// Reads the whole database and compares its hash with the one in the file.
    ///
    /// # Errors
    /// [`FileError::HashMissing`], [`FileError::HashWrong`], [`FileError::Read`].
    pub fn check_hash(&self) -> Result<(), FileError> {
        let expected = self.stored_hash()?;
        let failed = |error| FileError::Read { path: self.path.clone(), error };
        let len = self.database_bytes();
        let mut hash = Digest::new();
        let mut buffer = vec![0; HASHED_BYTES];
        let mut at = 0;
        while at < len {
            let left = usize::try_from(len - at).unwrap_or(HASHED_BYTES).min(HASHED_BYTES);
            let piece = buffer.get_mut(..left).unwrap_or_default();
            self.file.read_exact_at(piece, at).map_err(failed)?;
            hash.add(piece);
            at += left as u64;
        }
        let found = hash.finish();
        if found == expected {
            return Ok(());
        }
        Err(FileError::HashWrong {
            path: self.path.clone(),
            expected: hex(&expected),
            found: hex(&found),
        })
    }

    /// Opens the database in the file. Does not check the hash.
    ///
    /// # Errors
    /// [`FileError::Content`], [`FileError::Read`].
    pub fn database(&self) -> Result<Database, FileError> {
        let failed = |error| FileError::Read { path: self.path.clone(), error };
        let file = self.file.try_clone().map_err(failed)?;
        Database::open(file, self.database_bytes())
            .map_err(|error| self.content_error(error.into()))
    }

    /// Adds the path to an error in the file's content.
    pub fn content_error(&self, error: DecodeError) -> FileError {
        FileError::Content { path: self.path.clone(), error }
    }
}

/// Formats bytes as hexadecimal digits.
fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(bytes: &[u8]) -> (tempfile::TempDir, SnapshotFile) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        std::fs::write(&path, bytes).unwrap();
        let file = SnapshotFile::open(&path).unwrap();
        (dir, file)
    }

    #[test]
    fn the_hash_is_behind_whole_pages_and_is_compared() {
        let mut bytes = vec![7; 1024];
        let (_dir, file) = written(&bytes);
        assert!(!file.has_hash());
        assert_eq!(file.database_bytes(), 1024);
        let error = file.check_hash().unwrap_err().to_string();
        assert!(error.starts_with("snapshot missing hash but --skip-hash-check=false"), "{error}");

        let mut hash = Digest::new();
        hash.add(&bytes);
        bytes.extend_from_slice(&hash.finish());
        let (_dir, file) = written(&bytes);
        assert_eq!(file.database_bytes(), 1024);
        file.check_hash().unwrap();
        bytes[500] ^= 1;
        let (_dir, file) = written(&bytes);
        let error = file.check_hash().unwrap_err();
        assert!(matches!(error, FileError::HashWrong { .. }), "{error}");
    }

    #[test]
    fn what_is_no_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(SnapshotFile::open(dir.path()), Err(FileError::NoFile(_))));
        marker::put(dir.path(), true);
        let marker = SnapshotFile::open(&marker::path(dir.path())).unwrap_err().to_string();
        assert!(marker.contains("etcdctl snapshot save"), "{marker}");
        let missing = SnapshotFile::open(&dir.path().join("x")).unwrap_err().to_string();
        assert!(missing.starts_with("open ") && missing.contains("No such file"), "{missing}");
    }
}
