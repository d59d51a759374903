//! The *mark* of a saved state: the last revision at which the store was known to equal it.
//!
//! A restored key has its saved value at a new revision. Without the mark, each later reset would read that value.
//! The command keeps the mark in a file beside the state, if that saves many reads. It only saves time, so a file that
//! is missing, damaged or for another state is ignored.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};

use prost::Message as _;

use super::SavedState;

/// A mark moves when it saves so many reads.
const READS_MIN: usize = 200;
const FILE_BYTES_MAX: u64 = 100;

/// 0 if there is none.
#[derive(Default)]
pub(super) struct Mark(AtomicI64);

/// A copy may get another selection, or another store.
impl Clone for Mark {
    fn clone(&self) -> Mark {
        Mark::default()
    }
}

impl Mark {
    pub(super) fn revision(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// `reads` is the number of values that the next reset would read otherwise.
    pub(super) fn set(&self, revision: i64, reads: usize) {
        if reads >= READS_MIN {
            self.0.store(revision, Ordering::Relaxed);
        }
    }
}

impl SavedState {
    /// Reads the mark of the state in this file.
    #[doc(hidden)]
    pub fn read_mark(&self, state: &Path) {
        let mut text = String::new();
        let _ = File::open(path(state))
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
        let revision = text.split(' ').next().and_then(|revision| revision.parse().ok());
        self.mark.0.store(
            revision.filter(|revision| self.line(*revision) == text).unwrap_or(0),
            Ordering::Relaxed,
        );
    }

    /// Writes the mark of the state in this file, if it has one.
    #[doc(hidden)]
    pub fn write_mark(&self, state: &Path) {
        let is_ours = |found: fs::Metadata| found.is_file() && found.len() <= FILE_BYTES_MAX;
        if self.mark.revision() > 0
            && !self.allows_other_cluster
            && state.is_file()
            && fs::symlink_metadata(path(state)).map_or(true, is_ours)
        {
            let _ = fs::write(path(state), self.line(self.mark.revision()));
        }
    }

    /// The revision, and a checksum of it and of what it is for.
    fn line(&self, revision: i64) -> String {
        let contents = &self.contents;
        let mut bytes = format!(
            "{revision} {} {} {}",
            contents.cluster_id,
            contents.revision,
            contents.kvs.len()
        )
        .into_bytes();
        bytes.extend(
            contents.selections.iter().flat_map(|one| one.encode_length_delimited_to_vec()),
        );
        format!("{revision} {:08x}\n", crc32c::crc32c(&bytes))
    }
}

fn path(state: &Path) -> PathBuf {
    let mut path = state.as_os_str().to_owned();
    path.push(".mark");
    path.into()
}
