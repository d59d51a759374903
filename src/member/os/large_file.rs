//! Writing and deleting large files without delaying the raft log's syncs on the same disk.
//!
//! A file system has one journal for all files. So a sync of the raft log, and with it every client
//! write, waits for the pending changes of other files. Measured on a disk where a sync of the log
//! alone takes 0.2 ms: a sync of 8 MiB of another file delays it by 20 ms. Freeing 1 GiB at once
//! delays it by 130 ms if the disk is mounted with `discard`. In small steps, each synced before
//! the next, neither causes a noticeable delay, and writing takes half as long.
//!
//! On such a fast disk, even these steps make the slowest puts two or three times as slow. So a write
//! that is not urgent takes [`ShortSteps`]. Freeing in shorter steps costs more for each byte, and does not
//! help.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// Number of bytes to write between two syncs.
pub(crate) const SYNC_EVERY_BYTES: u64 = 512 << 10;
/// In a long write, a step grows to this fraction (a sixteenth) of what is written. Such a write is a
/// received snapshot, or a checkpoint or rewrite that is behind the log. Larger steps delay the log more, but
/// new values stay in memory until the write ends.
const LONG_WRITE_PART: u64 = 16;
/// Limit of such a step, in bytes.
const SYNC_EVERY_BYTES_MAX: u64 = 4 << 20;
/// Number of bytes to free between two syncs.
const SHRINK_STEP_BYTES: u64 = 4 << 20;
/// [`SYNC_EVERY_BYTES`] in a short step.
const SHORT_SYNC_EVERY_BYTES: u64 = 128 << 10;
/// A sync that takes longer is slow.
const FAST_SYNC_MAX: Duration = Duration::from_millis(2);
/// A disk is slow if its last syncs were all slow, and took this long together.
const SLOW_SYNCS_MAX: Duration = Duration::from_millis(8);

/// Chooses the size of steps. They are short if the owner wants that and the disk is fast. On a slow
/// disk, a short step takes as long as a normal one, so the work would only last longer.
#[derive(Debug, Default)]
pub(crate) struct ShortSteps {
    are_wanted: bool,
    /// The total time of the syncs since the last fast one.
    slow: Duration,
}

impl ShortSteps {
    /// Assumes a fast disk. Normal steps may be slow on any disk, so long work should create a new one
    /// regularly, which tries short steps again.
    pub(crate) fn new(are_wanted: bool) -> ShortSteps {
        ShortSteps { are_wanted, slow: Duration::ZERO }
    }

    /// Number of bytes to write before the next sync, in a write that has reached `written_bytes`.
    pub(crate) fn write_bytes(&self, written_bytes: u64) -> u64 {
        if self.are_used() {
            return SHORT_SYNC_EVERY_BYTES;
        }
        (written_bytes / LONG_WRITE_PART).clamp(SYNC_EVERY_BYTES, SYNC_EVERY_BYTES_MAX)
    }

    /// Ends a step with `sync`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub(crate) fn sync(&mut self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let began = Instant::now();
        sync()?;
        self.note(began.elapsed());
        Ok(())
    }

    fn note(&mut self, sync: Duration) {
        self.slow = if sync > FAST_SYNC_MAX { self.slow + sync } else { Duration::ZERO };
    }

    fn are_used(&self) -> bool {
        self.are_wanted && self.slow < SLOW_SYNCS_MAX
    }
}

/// Removes a file. The caller frees its space through the returned [`Unlinked`].
///
/// # Errors
/// Returns the error of the file system.
pub(crate) fn unlink(path: &Path) -> io::Result<Unlinked> {
    // Keep the file open so that its space is not freed yet. A file that cannot be opened is still
    // removed.
    let file = OpenOptions::new().write(true).open(path).ok();
    fs::remove_file(path)?;
    // A file that has another name keeps its content.
    Ok(Unlinked(file.filter(|file| file.metadata().is_ok_and(|file| file.nlink() == 0))))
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
    while may_take_time() && shrink(file)? {}
    Ok(())
}

/// Frees one step of a file. Returns whether more is left. Blocks on disk I/O.
pub(crate) fn shrink(file: &File) -> io::Result<bool> {
    let len = file.metadata()?.len();
    if len > 0 {
        file.set_len(len.saturating_sub(SHRINK_STEP_BYTES))?;
        // This sync writes the new length.
        file.sync_data()?;
    }
    Ok(len > SHRINK_STEP_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_short_only_on_request_and_on_a_fast_disk() {
        let after = |are_wanted, syncs_us: &[u64]| {
            let mut steps = ShortSteps::new(are_wanted);
            syncs_us.iter().for_each(|us| steps.note(Duration::from_micros(*us)));
            steps.write_bytes(0) >> 10
        };
        let (short, normal) = (128, 512);
        assert_eq!(after(false, &[300]), normal);
        assert_eq!(after(true, &[]), short);
        assert_eq!(after(true, &[300, 5_000, 300, 5_000]), short, "single slow syncs");
        assert_eq!(after(true, &[3_000; 3]), normal);
        assert_eq!(after(true, &[30_000]), normal);
        assert_eq!(after(true, &[30_000, 300]), short, "the disk is fast again");
    }

    #[test]
    fn only_normal_steps_grow_in_a_long_write() {
        let kib = |is_short| {
            [4, 8, 32, 1024].map(|mib| ShortSteps::new(is_short).write_bytes(mib << 20) >> 10)
        };
        assert_eq!([false, true].map(kib), [[512, 512, 2048, 4096], [128; 4]]);
    }

    #[test]
    fn a_file_with_another_name_is_not_emptied() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| dir.path().join(name));
        fs::write(&one, "data").unwrap();
        fs::hard_link(&one, &other).unwrap();
        unlink(&one).unwrap().give_back();
        assert_eq!(fs::read(other).unwrap(), b"data");
    }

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
