//! The state's history for the watch hub, read under the state's lock.
//!
//! All methods block, except those that return a revision.

use std::sync::Arc;

use crate::mvcc::watch::{Compacted, History, Page, Watched};
use crate::os::memory::{Reservation, TooLarge};
use crate::pb::kvorumpb::RevisionJump;
use crate::snapshot::state_lock::StateLock;
use crate::values::{Kv, ReadCache, ReadError, read_all_with, read_into};

/// The state as the hub's [`History`].
pub struct StateHistory {
    state: Arc<StateLock>,
    /// The previous versions of consecutive changes are spread over the file, so each page needs the same blocks.
    cache: Arc<ReadCache>,
    /// Called when a version cannot be read from disk. The member must stop then.
    on_read_error: Box<dyn Fn(ReadError) + Send>,
}

impl StateHistory {
    /// The history of `state`. `on_read_error` is called when a version cannot be read from disk.
    pub(crate) fn new(
        state: &Arc<StateLock>,
        cache: Arc<ReadCache>,
        on_read_error: impl Fn(ReadError) + Send + 'static,
    ) -> StateHistory {
        StateHistory { state: Arc::clone(state), cache, on_read_error: Box::new(on_read_error) }
    }
}

impl History for StateHistory {
    fn revision(&self) -> i64 {
        self.state.outline().revision
    }

    #[expect(clippy::misnamed_getters, reason = "watches know only the revision that clients see")]
    fn compact_revision(&self) -> i64 {
        self.state.outline().reported_compact_revision
    }

    fn last_jump(&self) -> RevisionJump {
        self.state.outline().last_jump
    }

    fn changes_of(
        &self,
        watched: &Watched<'_>,
        from: i64,
        max_changes: usize,
        max_bytes: usize,
    ) -> Result<Page, Compacted> {
        self.state.blocking_read().store().changes_of(watched, from, max_changes, max_bytes)
    }

    /// Reads these versions from disk, and replaces each with its copy in memory. After a read error, calls
    /// `on_read_error` and returns `false`.
    fn load(&self, on_disk: Vec<&mut Kv>) -> bool {
        let wanted = on_disk.iter().map(|kv| Kv::clone(kv)).collect();
        let found = read_all_with(wanted, Some(&self.cache), &mut || {});
        let Ok(found) = found.map_err(&self.on_read_error) else { return false };
        on_disk.into_iter().zip(found).for_each(|(kv, found)| *kv = Kv::Memory(found));
        true
    }

    /// Reserves memory for large events. After an error, the hub cancels the watch.
    fn reserve(&self, bytes: usize) -> Result<Reservation, TooLarge> {
        Reservation::new(bytes).inspect_err(|error| {
            tracing::warn!(%error, "cancelled a watch with prev_kv; delete fewer keys at once, or raise the memory limit");
        })
    }

    /// Copies each version to its offset in `buffer`. After a read error, calls `on_read_error` and returns `false`.
    fn read_into(&self, buffer: &mut [u8], parts: Vec<(usize, &Kv)>) -> bool {
        read_into(buffer, parts, Some(&self.cache)).map_err(&self.on_read_error).is_ok()
    }
}
