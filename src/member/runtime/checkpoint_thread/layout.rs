//! Keeps the versions in sled while they fit, and moves them with a rewrite: see [`SledLimit`].
//!
//! A checkpoint's *layout* says where its versions are: in sled, or in the append-only version file. A checkpoint
//! with the sled layout has *overflowed* if its newer versions go to the version file. *Counted bytes* are the size
//! that is charged against the sled limit: the payload, plus a fixed amount for each version.
//!
//! A store that has shrunk returns to sled with its first rewrite. But a store that exceeds the limit only between
//! its compactions would then move twice for each of them. So for [`RETURN_INTERVAL`] after a return, compacted
//! versions count too. Such a store then returns at most once in that time.

use std::time::Duration;

// The same as std's, except in tests that control time.
use tokio::time::Instant;

use super::CheckpointThread;
use super::throttle::DutyCycle;
use crate::snapshot::records;
use crate::state::Delta;
use crate::storage::{Layout, SledLimit, StorageError, counted_bytes};

/// Hysteresis: for this long after a store has moved back to sled, compacted versions count against another move
/// back.
const RETURN_INTERVAL: Duration = Duration::from_secs(60 * 60);

impl CheckpointThread {
    /// The sled limit, adjusted to the free disk space.
    pub(super) fn current_sled_limit(&self) -> SledLimit {
        self.sled_limit.on_disk(self.directory.as_deref())
    }

    /// Whether this delta must go to the version file, although the checkpoint has its versions in sled.
    pub(super) fn overflows_with(&self, delta: &Delta) -> bool {
        let Some(storage) = self.store.storage() else { return false };
        let usage = storage.usage();
        if usage.layout != Layout::Sled {
            return false;
        }
        let more_bytes = records::new_counted_bytes(delta, self.durable.revision);
        usage.has_overflowed || self.current_sled_limit().is_exceeded(usage, more_bytes)
    }

    /// Chooses the layout of a new checkpoint with `kept_bytes` of records.
    pub(super) fn next_layout(&self, kept_bytes: u64) -> Layout {
        // A store that was closed after a full disk or damage has no known usage. The version file takes any size.
        let Some(storage) = self.store.storage() else { return Layout::File };
        let limit = self.current_sled_limit();
        let mut usage = storage.usage();
        let has_returned_lately =
            self.returned_to_sled_at.is_some_and(|at| at.elapsed() < RETURN_INTERVAL);
        if usage.layout == Layout::File && !has_returned_lately {
            // The store may return to sled, so only the versions that the rewrite keeps count against the limit.
            // Shortly after an earlier return, this step is skipped, and the compacted versions count too.
            let kept_versions = self.shared.state.blocking_read().store().kept_versions();
            usage.counted_bytes = usage.counted_bytes.min(counted_bytes(kept_versions, kept_bytes));
        }
        // sled is chosen only if the current checkpoint's usage allows it (a return needs less than half of the
        // limit), and if the records to be written fit too.
        match limit.layout_after(usage) {
            Layout::Sled => limit.layout_for(kept_bytes),
            Layout::File => Layout::File,
        }
    }

    /// Records the time if the switch to a checkpoint with layout `next` moves the versions back to sled.
    pub(super) fn note_next_layout(&mut self, next: Layout) {
        let is_in_file =
            self.store.storage().is_some_and(|storage| storage.usage().layout == Layout::File);
        if is_in_file && next == Layout::Sled {
            self.returned_to_sled_at = Some(Instant::now());
        }
    }

    /// If this delta would exceed the limit, moves all versions to the version file of a new checkpoint, which then
    /// includes the delta. Returns whether it has done that.
    ///
    /// The rewrite is synchronous, and the sled limit bounds its duration. A background rewrite would write each
    /// later delta to both checkpoints.
    pub(super) fn move_to_file_at_limit(&mut self, delta: &Delta) -> Result<bool, StorageError> {
        if self.rewrite.is_some() || !self.overflows_with(delta) {
            return Ok(false);
        }
        let Some(storage) = self.store.storage_mut() else { return Ok(false) };
        // After an earlier overflow, the data can have any size, so a synchronous rewrite could take too long.
        if storage.usage().has_overflowed {
            return Ok(false);
        }
        // The overflow makes the rewrite choose the version file. Without space for a rewrite, the delta goes to
        // the version file of the current checkpoint.
        storage.overflow();
        if self.begin_rewrite()?.is_err() {
            return Ok(false);
        }
        if let Some(rewrite) = &mut self.rewrite
            && !self.shared.shortage.is_tight()
        {
            rewrite.duty_cycle = DutyCycle::Quarter;
        }
        self.try_rewrite_now()
    }

    /// If new versions have overflowed to the version file, begins a rewrite that moves the older ones there too.
    /// Without disk space, the next delta retries.
    pub(super) fn begin_rewrite_after_overflow(&mut self) -> Result<(), StorageError> {
        let has_overflowed =
            self.store.storage().is_some_and(|storage| storage.usage().has_overflowed);
        if has_overflowed && self.rewrite.is_none() {
            let _ = self.begin_rewrite()?;
        }
        Ok(())
    }

    /// Adds the changes since the last delta to sled, so that sled has all keys of a stopped member. The apply
    /// thread must have ended. The log has them too, so nothing is written if they do not fit, or if they are only
    /// remaining TTLs. A leader that stops has just saved one for each idle lease, and sled is slow with so many.
    pub(super) fn write_last_changes(&mut self) -> Result<(), StorageError> {
        let is_in_sled =
            self.store.storage().is_some_and(|storage| storage.usage().layout == Layout::Sled);
        if !is_in_sled || self.shared.fatal.get().is_some() {
            return Ok(());
        }
        let mut delta = self.shared.state.write().take_delta();
        if delta.dirty.has_at_most_remaining_ttls() || self.overflows_with(&delta) {
            return Ok(());
        }
        self.set_installed_if_ahead_of_log(&mut delta);
        let Some(storage) = self.store.storage_mut() else { return Ok(()) };
        match records::write(storage, &delta, self.durable.revision) {
            Err(error) if error.is_damage() => self.replace_damaged(&error),
            Err(error) if !error.is_full() => Err(error),
            // A full disk is ignored, because the next start replays these changes from the log.
            _ => Ok(()),
        }
    }
}
