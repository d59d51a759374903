//! Writing and deleting large files without delaying the raft log's syncs on the same disk.
//!
//! A file system has one journal for all files. So a sync of the raft log, and with it every client
//! write, waits for the pending changes of other files. Measured on a disk where a sync of the log
//! alone takes 0.2 ms: a sync of 8 MiB of another file delays it by 20 ms. Freeing 1 GiB at once
//! delays it by 130 ms if the disk is mounted with `discard`. In small steps, each synced before
//! the next, neither causes a noticeable delay, and writing takes half as long.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;
use std::thread::{Builder, JoinHandle};

/// Number of bytes to write between two syncs.
pub(crate) const SYNC_EVERY_BYTES: u64 = 512 << 10;
/// Number of bytes to free between two syncs.
const SHRINK_STEP_BYTES: u64 = 4 << 20;

/// Removes a file. The caller frees its space through the returned [`Unlinked`].
///
/// # Errors
/// Returns the error of the file system.
pub(crate) fn unlink(path: &Path) -> io::Result<Unlinked> {
    // Keep the file open so that its space is not freed yet. A file that cannot be opened is still
    // removed.
    let file = OpenOptions::new().write(true).open(path).ok();
    fs::remove_file(path)?;
    Ok(Unlinked(file))
}

/// A removed file that is still open. If this is dropped or the process ends, the file system frees
/// all its space at once.
#[must_use = "dropping it frees all its space at once"]
pub(crate) struct Unlinked(Option<File>);

impl Unlinked {
    /// Frees the space in steps. Blocks on disk I/O.
    pub(crate) fn give_back(self) {
        self.give_back_while(|| true);
    }

    /// Like [`Unlinked::give_back`], but on a background thread, for callers that must not block.
    /// The caller must join the thread before it ends. Once `may_take_time` returns `false`, the
    /// thread ends after the current step, and the remaining space is freed at once.
    pub(crate) fn give_back_later(
        self,
        may_take_time: impl Fn() -> bool + Send + 'static,
    ) -> Option<JoinHandle<()>> {
        let len = self.0.as_ref()?.metadata().ok()?.len();
        if len <= SHRINK_STEP_BYTES {
            return None;
        }
        // If the thread cannot be started, dropping `self` frees the space here.
        let thread = Builder::new().name("give-back".to_owned());
        thread.spawn(move || self.give_back_while(may_take_time)).ok()
    }

    fn give_back_while(self, may_take_time: impl Fn() -> bool) {
        // After an error, closing the file frees the remaining space.
        let _ = self.0.as_ref().map_or(Ok(()), |file| empty_while(file, may_take_time));
    }
}

/// Truncates a file to zero in steps, even if others have it open. Blocks on disk I/O.
///
/// # Errors
/// Returns the error of the file system. The file may already be shorter.
pub(crate) fn empty(file: &File) -> io::Result<()> {
    empty_while(file, || true)
}

/// Like [`empty`], but ends early when `may_take_time` returns `false`.
pub(crate) fn empty_while(file: &File, may_take_time: impl Fn() -> bool) -> io::Result<()> {
    let mut len = file.metadata()?.len();
    while len > 0 && may_take_time() {
        len = len.saturating_sub(SHRINK_STEP_BYTES);
        file.set_len(len)?;
        // This sync writes the new length.
        file.sync_data()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_emptied_or_unlinked_takes_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        for len in [0, 1, SHRINK_STEP_BYTES, 2 * SHRINK_STEP_BYTES + 1] {
            let file = File::create(&path).unwrap();
            file.set_len(len).unwrap();
            empty(&file).unwrap();
            assert_eq!(file.metadata().unwrap().len(), 0);
            file.set_len(len).unwrap();
            let unlinked = unlink(&path).unwrap();
            assert!(!path.exists());
            assert_eq!(file.metadata().unwrap().len(), len);
            unlinked.give_back();
            assert_eq!(file.metadata().unwrap().len(), 0);
            assert_eq!(unlink(&path).map(drop).unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }
}
