//! The version files of earlier checkpoints.
//!
//! The state refers to versions in the checkpoint's version file. When another checkpoint replaces the
//! current one, the old file loses its name, but is still read:
//!
//! ```text
//! 1  switch to the new checkpoint     versions are read from the old file
//! 2  tell the apply thread the new places, in revision order
//! 3  nothing refers to the old file   its space is freed, in steps
//! ```
//!
//! Versions that were compacted are not in the new file. They refer to the old one until they are
//! removed from the state.
//!
//! A file that still has a name is only closed. It may be a hard link of the operator, or the hidden name
//! that NFS and FUSE give a removed file until it is closed.

use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::CheckpointThread;
use crate::os::large_file;
use crate::os::time_slice::TimeSlice;
use crate::runtime::messages::ApplyTask;
use crate::runtime::resident::{Moved, VERSIONS_PER_STEP, Waiting};
use crate::snapshot::records::{self, RecoverError};
use crate::storage::{Storage, StorageError};

/// Maximum messages with new places that wait for the apply thread.
const MOVED_WAITING_MAX: usize = 4;
/// While so many wait, this thread checks again after this time.
const MOVED_POLL: Duration = Duration::from_millis(1);
/// A turn frees space for this long. The next one continues, so that deltas need not wait.
const FREEING_MAX: Duration = Duration::from_millis(100);

impl CheckpointThread {
    /// Uses another checkpoint from now on.
    pub(super) fn replace_storage(&mut self, next: Box<dyn Storage>) {
        let old = self.storage.replace(next);
        self.retired.extend(old.and_then(|old| old.kv_file()).or(self.closed_file.take()));
    }

    /// Tells the apply thread where the versions are in the new checkpoint.
    pub(super) fn tell_places(&self) -> Result<(), StorageError> {
        let Some(storage) = self.storage.as_deref() else { return Ok(()) };
        let waiting = Arc::new(AtomicUsize::new(0));
        let (mut versions, mut is_first) = (Vec::new(), true);
        let mut send = |versions: Vec<_>| {
            let moved = Moved { versions, is_first, waiting: Waiting::new(&waiting) };
            is_first = false;
            let sent = self.apply.send(ApplyTask::Moved(moved));
            while sent.is_ok() && waiting.load(Ordering::Acquire) >= MOVED_WAITING_MAX {
                if *self.shared.published.stopped.borrow() {
                    return ControlFlow::Break(());
                }
                thread::sleep(MOVED_POLL);
            }
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let mut slice = TimeSlice::begin();
        let read = records::places(storage, &mut |key, revision, place| {
            if self.shared.shortage.has_time_to_spare() {
                slice.yield_if_over();
            }
            versions.push((Box::from(key), revision, place));
            if versions.len() < VERSIONS_PER_STEP {
                return ControlFlow::Continue(());
            }
            send(std::mem::take(&mut versions))
        });
        let _ = send(versions);
        match read {
            Ok(()) => Ok(()),
            Err(RecoverError::Storage(error)) => Err(error),
            Err(error @ RecoverError::Record { .. }) => {
                let dir = self.directory.clone().unwrap_or_default();
                Err(StorageError::Damaged { dir, detail: error.to_string() })
            }
        }
    }

    /// Frees the space of version files that nothing refers to any more.
    pub(super) fn free_retired(&mut self) {
        if self.retired.is_empty() {
            return;
        }
        let began = Instant::now();
        let has_time = || began.elapsed() < FREEING_MAX;
        // Short steps can take minutes. The next rewrite must not lack space because of that.
        let has_space = self.has_free(self.needed_bytes(self.shared.published.size_bytes()));
        let wants_short_steps = || has_space && self.shared.shortage.has_time_to_spare();
        let count = self.retired.len();
        self.retired.retain(|file| {
            if Arc::strong_count(file) > 1 {
                return true;
            }
            // After an error, closing the file frees its space.
            let Some(file) = file.file().on_disk() else {
                // A simulated file is emptied too, so that a reader that was overlooked fails.
                let _ = file.file().set_len(0);
                return false;
            };
            file.metadata().is_ok_and(|file| file.nlink() == 0)
                && large_file::empty_while(file, has_time, wants_short_steps).is_ok()
                && !has_time()
        });
        // An open file may have kept its directory. The end of a rewrite removes that too.
        if self.retired.len() < count && self.rewrite.is_none() {
            self.generations.discard();
        }
    }
}
