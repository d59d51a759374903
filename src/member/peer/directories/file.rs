//! The file `member/directory-ids`.
//!
//! ```text
//! 8e9e05c52164694d=5c0f…,91bc3c398fb3c146=77a1…,      the IDs
//! used                                                or `unused`, or `alone`
//! 1f0a73c2                                            CRC-32C of the lines above
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::ids::DirectoryIds;
use super::known::{Stored, Usage};
use crate::os::atomic_file::{self, PRIVATE, Syncs};
use crate::os::files;

/// The name of the file.
pub(crate) const FILE_NAME: &str = "directory-ids";

/// The file that stores the directory IDs.
#[derive(Debug, Clone)]
pub(super) struct IdFile {
    pub(super) path: PathBuf,
    syncs: Syncs,
}

impl IdFile {
    pub(super) fn of(member_dir: &Path, fsync: bool) -> IdFile {
        IdFile { path: member_dir.join(FILE_NAME), syncs: Syncs::in_data_dir(fsync) }
    }

    /// Reads the file; `None` if it is missing. A file that cannot be used is logged, and counts as missing: the other
    /// members know its content. A damaged one is removed, so that it is logged only once.
    pub(super) fn read(&self) -> Option<Stored> {
        // A missing file returns `None` here, without a warning.
        let read = files::if_there(fs::read(&self.path)).transpose()?;
        let stored = read.and_then(|bytes| {
            decode(&String::from_utf8_lossy(&bytes)).ok_or_else(|| {
                let _ = fs::remove_file(&self.path);
                io::Error::other("damaged")
            })
        });
        let warn = |error: &io::Error| {
            tracing::warn!(
                %error,
                path = %self.path.display(),
                "cannot read the IDs of the members' data directories; getting them from the other \
                 members. Check the disk"
            );
        };
        stored.inspect_err(warn).ok()
    }

    /// Replaces the file atomically.
    pub(super) fn write(&self, stored: &Stored) -> io::Result<()> {
        let new = self.path.with_extension("new");
        atomic_file::write(&new, &self.path, encode(stored).as_bytes(), PRIVATE, self.syncs)
    }
}

/// Returns the three lines of the file: the IDs, whether peers may rely on this directory, and the checksum.
fn encode(Stored { ids, usage }: &Stored) -> String {
    let usage = match usage {
        Usage::Unused => "unused",
        Usage::Alone => "alone",
        Usage::Used => "used",
    };
    let text = format!("{ids}\n{usage}\n");
    format!("{text}{:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Parses the file; `None` if it is damaged. Only the line of IDs is parsed. The IDs are then encoded again with each
/// possible usage, and a result that equals `text` both gives the usage and verifies the checksum.
fn decode(text: &str) -> Option<Stored> {
    let ids = DirectoryIds::parse(text.lines().next()?)?;
    let usages = [Usage::Unused, Usage::Alone, Usage::Used].into_iter();
    usages.map(|usage| Stored { ids: ids.clone(), usage }).find(|stored| encode(stored) == text)
}
