//! A file from which versions are read.
//!
//! A file has one [`KvFile`], which all its places share. The last holder frees the space of the file,
//! so a second `KvFile` of the same file would empty it while it is still read.

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::data_file::DataFile;

/// A file from which versions are read.
#[derive(Debug)]
pub struct KvFile {
    file: Arc<dyn DataFile>,
    path: PathBuf,
    marker: Option<PathBuf>,
    failure: Mutex<Option<ReadError>>,
}

/// A version cannot be read from its file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0}. Check the disk, then start the member again. A member of a cluster then replaces a damaged \
     database with the data of another member"
)]
pub struct ReadError(Arc<str>);

impl ReadError {
    /// The file, the offset and the cause, without advice.
    pub(crate) fn detail(&self) -> &str {
        &self.0
    }
}

impl KvFile {
    /// A file that is open for reading. `path` is for error messages. A failed read creates the file
    /// `marker`.
    pub(crate) fn new(file: Arc<dyn DataFile>, path: &Path, marker: Option<PathBuf>) -> KvFile {
        KvFile { file, path: path.to_owned(), marker, failure: Mutex::default() }
    }

    /// A file in memory.
    #[cfg(test)]
    pub(crate) fn simulated(content: Bytes) -> KvFile {
        KvFile::new(Arc::new(Mutex::new(Vec::from(content))), Path::new("(memory)"), None)
    }

    /// Reads a part of the file. Blocks.
    pub(super) fn read(&self, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        let mut bytes = vec![0; len];
        self.read_into(&mut bytes, offset).map(|()| bytes.into())
    }

    /// Fills `target` with a part of the file. Blocks.
    pub(super) fn read_into(&self, target: &mut [u8], offset: u64) -> Result<(), ReadError> {
        self.file.read_exact_at(target, offset).map_err(|error| self.failed(offset, error))
    }

    /// Reads a part of the file if it is in the page cache.
    pub(super) fn read_now(&self, offset: u64, len: usize) -> Option<Bytes> {
        match self.file.on_disk() {
            Some(file) => read_cached(file, offset, len),
            None => self.read(offset, len).ok(),
        }
    }

    /// Reports that a part of the file cannot be read. Creates the marker, so that the next start checks
    /// all versions.
    pub(crate) fn failed(&self, offset: u64, cause: impl Display) -> ReadError {
        if let Some(marker) = &self.marker {
            // Without the marker, the next run finds the damage when it reads this part.
            let _ = File::create(marker);
        }
        let path = self.path.display();
        let text = format!("{path}: cannot read the key revision at byte {offset}: {cause}");
        self.failure.lock().insert(ReadError(text.into())).clone()
    }

    /// Whether a read has failed: now, or in an earlier run. The latter counts as a new failure.
    pub(crate) fn has_failed(&self) -> bool {
        let mut failure = self.failure.lock();
        if failure.is_none() && self.marker.as_deref().is_some_and(Path::exists) {
            let text = format!("{}: a read failed before this start", self.path.display());
            *failure = Some(ReadError(text.into()));
        }
        failure.is_some()
    }

    /// The error of the last read that failed since the previous call.
    pub(crate) fn take_failure(&self) -> Option<ReadError> {
        self.failure.lock().take()
    }

    /// The open file.
    pub(crate) fn file(&self) -> &dyn DataFile {
        &*self.file
    }
}

#[cfg(target_os = "linux")]
fn read_cached(file: &File, offset: u64, len: usize) -> Option<Bytes> {
    let mut bytes = vec![0; len];
    let flags = rustix::io::ReadWriteFlags::NOWAIT;
    let mut buffers = [std::io::IoSliceMut::new(&mut bytes)];
    let read = rustix::io::preadv2(file, &mut buffers, offset, flags).ok()?;
    (read == len).then(|| bytes.into())
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_file: &File, _offset: u64, _len: usize) -> Option<Bytes> {
    None
}
