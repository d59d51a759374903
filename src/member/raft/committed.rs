//! Returns committed entries before this member has them on disk.
//!
//! An entry is committed when a majority has it on disk, and this member need not be part of that
//! majority. raft-rs returns an entry only after the local write, so a slow disk would delay all clients
//! of its member. The node therefore takes such entries from its cache, and skips them when raft-rs
//! returns them later. raft-rs learns that an entry is applied only after it has returned the entry.
//!
//! After a crash the log may lack entries that were applied. The member gets them from the leader again.
//! A checkpoint that is ahead of the log counts as an installed snapshot.
//!
//! A change of the configuration always waits for the disk, and so do the entries after it. The removal of another
//! member also waits until its commit index is on disk. That member stops once the removal has taken effect, so the
//! others must not return to a configuration in which they need it.

use raft::{GetEntriesContext, Storage as _};

use super::{MAX_COMMITTED_BYTES_PER_READY, Node, RaftError, cache, is_change, last_removal};
use crate::invariant::{Must as _, invariant};
use crate::log::Entry;

/// The progress of committed entries from raft-rs to the state machine.
#[derive(Debug)]
pub(super) struct Committed {
    /// The last index that raft-rs has delivered in a `Ready`. It is on this member's disk.
    delivered: u64,
    /// The last index that the node has returned, or that is in `waiting`.
    returned: u64,
    /// A removal whose commit index is not yet on disk, and the entries after it. The cache has them too, so its limit
    /// bounds them.
    waiting: Vec<Entry>,
    /// The last index that was reported as applied.
    pub(super) applied: u64,
}

impl Committed {
    /// The state after a start or a snapshot at `index`.
    pub(super) fn after(index: u64) -> Committed {
        Committed { delivered: index, returned: index, waiting: Vec::new(), applied: index }
    }

    /// Checks that new entries of the log overwrite no entry that was returned as committed.
    pub(super) fn check_kept(&self, new: &[Entry]) {
        let Some(Entry { index, .. }) = new.first() else { return };
        let returned = self.returned;
        invariant!(
            *index > returned,
            "committed entries stay, but {index} of {returned} is replaced"
        );
    }

    /// The applied index to report to raft-rs. It stops at the last entry that raft-rs has delivered, because raft-rs
    /// panics if an applied entry is not on disk.
    pub(super) fn applied_and_logged(&self) -> u64 {
        self.applied.min(self.delivered)
    }
}

impl Node {
    /// The last index that is committed and on this member's disk.
    pub(crate) fn logged(&self) -> u64 {
        let log = &self.raw.raft.raft_log;
        log.committed.min(log.persisted)
    }

    /// Returns the entries to apply now, given the committed `entries` of a `Ready`. The cache must already have the
    /// new entries of that `Ready`.
    ///
    /// Three indexes decide the result:
    /// - `self.logged()` is the last entry that is committed and on this member's disk.
    /// - `self.committed.delivered` is the last one that raft-rs has delivered. It can lag, as a `Ready` has a size limit.
    /// - `self.committed.returned` is the last one that this function has returned. It can be ahead of both.
    pub(super) fn take_committed(&mut self, mut entries: Vec<Entry>) -> Vec<Entry> {
        let before = self.committed.returned;
        if let Some(last) = entries.last() {
            self.committed.delivered = last.index;
        }
        // Skip the entries that were already returned before they were on disk.
        entries.retain(|entry| entry.index > before);
        let mut returned = before.max(self.committed.delivered);

        // Once all persisted entries are returned, continue with the committed ones that are only in the cache.
        let commit = self.committed();
        if self.logged() <= returned && returned < commit {
            // `false` means that the entries cannot be fetched asynchronously. The cache ignores the context.
            let context = GetEntriesContext::empty(false);
            let unpersisted = self.raw.store().entries(
                returned + 1,
                commit + 1,
                MAX_COMMITTED_BYTES_PER_READY,
                context,
            );
            let unpersisted = unpersisted
                .must("the cache has the committed entries")
                .into_iter()
                .map(cache::from_raft);
            // A configuration change is returned only once it is on this member's disk. Later entries wait behind it.
            entries.extend(unpersisted.take_while(|entry| !is_change(entry)));
            returned = entries.last().map_or(returned, |last| last.index);
        }
        self.committed.returned = returned;

        let is_in_order = entries.iter().map(|entry| entry.index).eq(before + 1..returned + 1);
        invariant!(is_in_order, "each committed entry after {before} is returned once, in order");
        entries
    }

    /// Returns the waiting entries and then `new`, up to a removal that still has to wait.
    ///
    /// # Errors
    /// A membership change among them is invalid.
    pub(super) fn release_committed(&mut self, new: Vec<Entry>) -> Result<Vec<Entry>, RaftError> {
        let mut entries = new;
        if let Some(removal) = self.committed.waiting.first() {
            let is_waiting = self.must_wait(removal);
            self.committed.waiting.append(&mut entries);
            if is_waiting {
                return Ok(Vec::new());
            }
            entries = std::mem::take(&mut self.committed.waiting);
        }
        if let Some(position) = entries.iter().position(|entry| self.must_wait(entry)) {
            self.committed.waiting = entries.split_off(position);
        }
        for entry in &entries {
            self.note_change(entry)?;
        }
        Ok(entries)
    }

    /// Whether the entry removes another member, and a crash would make this one forget that it is committed.
    fn must_wait(&self, entry: &Entry) -> bool {
        let removal = last_removal(std::slice::from_ref(entry));
        removal.is_some_and(|removal| {
            removal.member != self.raw.raft.id && removal.index > self.writes.commit_on_disk
        })
    }
}
