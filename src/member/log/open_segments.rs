//! The segment files that a log has open, for a thread that checks them.
//!
//! A segment is added once it has its final name, and removed before it is recycled. The log locks the list only at
//! these times, so an ordinary write never waits for the lock.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::dir::temporary_name;
use crate::os::atomic_file::{self, Syncs};
use crate::os::files;

/// The segments of a log, oldest first. Their files stay open after the log is dropped.
pub(crate) type OpenSegments = Arc<Mutex<Vec<OpenSegment>>>;

/// A segment file.
#[derive(Debug, Clone)]
pub struct OpenSegment {
    /// The path at which the log expects the file.
    pub(crate) path: PathBuf,
    /// The open file, which stays readable if another program removes or renames it.
    pub(crate) file: Arc<File>,
    /// A lower bound for the file's size. The log never shrinks a segment.
    pub(crate) bytes: u64,
}

impl OpenSegment {
    /// Restores a segment that another program has removed: durably copies the content of the open file to `path`. The
    /// log must not be written any more. Blocks.
    pub(crate) fn put_back(&self) -> io::Result<()> {
        let temporary = self.path.with_file_name(temporary_name("segment-copy"));
        let mut source = self.file.as_ref();
        let copied = files::create(&temporary).and_then(|mut copy| {
            source.rewind()?;
            io::copy(&mut source, &mut copy)?;
            atomic_file::commit(&copy, &temporary, &self.path, Syncs::ContentAndName)
        });
        // If the temporary file cannot be removed now, the next start removes it.
        copied.inspect_err(|_| drop(fs::remove_file(&temporary)))
    }
}
