//! Detects an outdated or damaged checkpoint, and rewrites it while the member keeps serving.
//!
//! A rewrite reads only the versions that clients can still read. So it repairs damage in compacted versions, and
//! damage in sled, whose data is also in memory. Any other damage fails the rewrite and stops the member.

use super::CheckpointThread;
use crate::snapshot::records;
use crate::storage::StorageError;

impl CheckpointThread {
    /// At startup, rewrites a checkpoint that would lose new writes, has an older format or no index, or has the
    /// wrong layout for its size.
    pub(crate) fn rewrite_at_start_if_needed(&mut self) -> Result<(), StorageError> {
        let Some(storage) = self.store.storage() else { return Ok(()) };
        let usage = storage.usage();
        if !storage.is_usable() {
            tracing::warn!(
                "the database is damaged and does not keep new writes, so it is rewritten. No data \
                 is lost. Check the disk"
            );
            self.replace_unusable()?;
        } else if storage.is_outdated() {
            tracing::info!(
                "rewriting the database in the background, to compress it and add an index"
            );
            if let Err(error) = self.begin_rewrite()? {
                tracing::warn!(
                    %error,
                    "cannot rewrite the database, so starts read all values; free disk space and \
                     run `etcdctl defrag`"
                );
            }
        } else if self.current_sled_limit().layout_after(usage) != usage.layout {
            // The versions belong in the other layout. A lack of space is ignored, because both layouts work.
            let _ = self.begin_rewrite()?;
        }
        Ok(())
    }

    /// Handles damage that a write has found when sled reloaded an evicted page. All of sled's data is also in
    /// memory, so a rewrite loses nothing.
    pub(super) fn replace_damaged(&mut self, error: &StorageError) -> Result<(), StorageError> {
        tracing::warn!(
            %error,
            "a part of the database cannot be read, so it is rewritten. No data is lost. Check the disk"
        );
        self.replace_unusable()
    }

    /// Starts a rewrite, and closes the unusable store so that nothing more is written to it.
    fn replace_unusable(&mut self) -> Result<(), StorageError> {
        // Without disk space, no rewrite begins here. The attempt to write the next delta then retries it.
        self.rewrite_now_or_begin()?;
        // The unusable store is still open if the rewrite continues in the background, or had no space.
        self.store.close_if_unusable();
        Ok(())
    }

    /// Checks some versions, and rewrites the checkpoint if this or another read has found damage.
    /// Returns whether more versions are left to check.
    pub(super) fn verify_some(&mut self) -> Result<bool, StorageError> {
        let Some(storage) = self.store.storage_mut() else { return Ok(false) };
        let error = match storage.verify_some() {
            Ok(has_more) => return Ok(has_more),
            Err(error) => error,
        };
        tracing::warn!(
            error = error.detail(),
            "a part of the database cannot be read. The member rewrites the database if that part \
             has only compacted revisions, and stops otherwise. Check the disk"
        );
        let is_rewritten = self.rewrite_now_or_begin()?;
        if !is_rewritten && self.rewrite.is_none() {
            // No rewrite has begun, for lack of space. Read and discard all live versions instead, to find out whether
            // the damage affects one. The iterator stores a read error in `records.error`.
            let (_, mut records) = records::snapshot(&self.shared.state, &self.shared.pins);
            let is_running = |_: &_| !*self.shared.published.stopped.borrow();
            records.by_ref().take_while(is_running).for_each(drop);
            if let Some(error) = records.error {
                return Err(error.into());
            }
        }
        Ok(false)
    }
}
