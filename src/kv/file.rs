//! A file from which versions are read.

use std::fmt::Display;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

/// A file from which versions are read.
#[derive(Debug)]
pub struct KvFile {
    content: Content,
    path: PathBuf,
    index: Option<PathBuf>,
    failure: OnceLock<ReadError>,
}

#[derive(Debug)]
enum Content {
    File(File),
    /// For the simulator.
    #[cfg(test)]
    Memory(Bytes),
}

/// A version cannot be read from its file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReadError(Arc<str>);

impl KvFile {
    /// A file that is open for reading. `path` is for error messages. `index` is the file that a start
    /// reads instead of this one.
    pub fn new(file: File, path: &Path, index: Option<PathBuf>) -> KvFile {
        KvFile {
            content: Content::File(file),
            path: path.to_owned(),
            index,
            failure: OnceLock::new(),
        }
    }

    /// A file in memory, which the simulator treats like one on disk.
    #[cfg(test)]
    pub(crate) fn simulated(content: Bytes) -> KvFile {
        KvFile {
            content: Content::Memory(content),
            path: "(memory)".into(),
            index: None,
            failure: OnceLock::new(),
        }
    }

    /// Reads a part of the file. Blocks.
    pub(super) fn read(&self, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        match &self.content {
            Content::File(file) => {
                let mut bytes = vec![0; len];
                let read = file.read_exact_at(&mut bytes, offset);
                read.map(|()| bytes.into()).map_err(|error| self.failed(offset, error))
            }
            #[cfg(test)]
            Content::Memory(content) => Ok(content.slice(offset as usize..).slice(..len)),
        }
    }

    /// Reads a part of the file if it is in the page cache.
    #[cfg(target_os = "linux")]
    pub(super) fn read_now(&self, offset: u64, len: usize) -> Option<Bytes> {
        match &self.content {
            Content::File(file) => {
                let mut bytes = vec![0; len];
                let flags = rustix::io::ReadWriteFlags::NOWAIT;
                let mut buffers = [std::io::IoSliceMut::new(&mut bytes)];
                let read = rustix::io::preadv2(file, &mut buffers, offset, flags).ok()?;
                (read == len).then(|| bytes.into())
            }
            #[cfg(test)]
            Content::Memory(_) => self.read(offset, len).ok(),
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn read_now(&self, _offset: u64, _len: usize) -> Option<Bytes> {
        None
    }

    /// Reports that a part of the file cannot be read. Removes the index, so that the next start reads
    /// the whole file, finds the damage and repairs it.
    pub(crate) fn failed(&self, offset: u64, cause: impl Display) -> ReadError {
        if let Some(index) = &self.index {
            // If the index stays, the member stops again when it reads this part.
            let _ = fs::remove_file(index);
        }
        let path = self.path.display();
        let text = format!(
            "{path}: cannot read the version of a key at byte {offset}: {cause}. Check the disk, then \
             start the member again. A member of a cluster then replaces a damaged checkpoint with the \
             data of another member"
        );
        self.failure.get_or_init(|| ReadError(text.into())).clone()
    }

    /// The first error of any read of this file.
    pub(crate) fn failure(&self) -> Option<&ReadError> {
        self.failure.get()
    }

    /// Whether the file was removed from its directory. It exists as long as it is open.
    pub fn is_removed(&self) -> bool {
        match &self.content {
            Content::File(file) => file.metadata().is_ok_and(|file| file.nlink() == 0),
            #[cfg(test)]
            Content::Memory(_) => true,
        }
    }

    /// The open file.
    pub fn file(&self) -> Option<&File> {
        match &self.content {
            Content::File(file) => Some(file),
            #[cfg(test)]
            Content::Memory(_) => None,
        }
    }
}
