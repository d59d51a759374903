//! Lets the leader send a lagging member old entries that have left the cache in memory, but are still on disk.
//!
//! ```text
//! take_log_reads ──▶ the caller reads the log ──▶ send_read ──▶ appends for the member
//! ```
//!
//! A *read* is a request to the caller to load such entries (`LogRead`), and not a client's read. raft-rs builds
//! appends from the cache, which reports these entries as temporarily unavailable. So `send_read` puts the loaded
//! entries into the cache's `on_disk.sending`, lets raft-rs send them, and removes them again.
//!
//! The entries that are only on disk follow `log_start()` and end with the cache's `start`. Three fields of
//! `self.retention` limit the reads, so that the memory does not depend on how far a member is behind:
//! - `reading` has the members whose read the caller has not answered yet. Each member has one such read at most.
//! - `reads_sent` has the member and the last index of each read that is *in flight*: sent, but not acknowledged.
//! - `probed` has the members for which a read has begun in this tick. A member in the probe state gets no second one.

use std::ops::RangeInclusive;

use raft::{Progress, ProgressState, StateRole};

use super::{LogRead, Node, cache};
use crate::log::Entry;

/// A read ends with the entry that reaches this size, in bytes.
const READ_BYTES: usize = 8 * 1024 * 1024;
/// Maximum number of reads whose entries a member has not acknowledged.
const UNACKNOWLEDGED_READS_MAX: usize = 2;

impl Node {
    /// Returns the reads to begin now. The caller answers each with [`Node::send_read`].
    pub(crate) fn take_log_reads(&mut self) -> Vec<LogRead> {
        let mut reads = Vec::new();
        for to in self.members_needing_disk() {
            self.forget_finished_reads();
            let Some(indexes) = self.next_read(to) else { continue };
            self.retention.reading.insert(to);
            self.retention.probed.insert(to);
            reads.push(LogRead { to, indexes, bytes: READ_BYTES });
        }
        reads
    }

    /// Forgets the reads that are no longer in flight: the member has acknowledged the last entry (`matched`), raft-rs
    /// has gone back to send it again (`next_idx`), or the member was removed.
    fn forget_finished_reads(&mut self) {
        let members = self.raw.raft.prs();
        self.retention.reads_sent.retain(|(id, last)| {
            members
                .get(*id)
                .is_some_and(|progress| progress.matched < *last && *last < progress.next_idx)
        });
    }

    /// The indexes to read from disk for a member. `None` if the member must wait for its current read, for the next
    /// tick, or until it has acknowledged earlier reads.
    fn next_read(&self, to: u64) -> Option<RangeInclusive<u64>> {
        if self.retention.reading.contains(&to) {
            return None;
        }
        let Progress { state, next_idx, .. } = *self.raw.raft.prs().get(to)?;
        if state == ProgressState::Probe {
            // The leader still searches for the index at which the logs match, so the member may reject the append. One
            // entry per tick is enough for that search, and none is needed while the last one is on its way.
            return if self.retention.probed.contains(&to) || self.is_receiving(to) {
                None
            } else {
                Some(next_idx..=next_idx)
            };
        }
        let in_flight = self.retention.reads_sent.iter().filter(|(id, _)| *id == to).count();
        if in_flight >= UNACKNOWLEDGED_READS_MAX {
            return None;
        }
        // The range ends with the last entry that is only on disk. The caller stops earlier, at `READ_BYTES`.
        Some(next_idx..=self.raw.store().start.index)
    }

    /// The next index of a member, if that entry is only on disk and can be sent now.
    fn next_on_disk(&self, to: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(to)?;
        if self.members_needing_disk().contains(&to) { Some(progress.next_idx) } else { None }
    }

    /// Sends the member `to` the entries that the caller has read from disk for it. Empty `entries` mean that the read
    /// has failed. The member then gets a snapshot, if it still needs entries from disk.
    pub(crate) fn send_read(&mut self, to: u64, entries: &[Entry]) {
        self.retention.reading.remove(&to);
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            if self.next_on_disk(to).is_some() {
                // The cache forgets the entries on disk, so raft-rs finds them compacted and asks for a snapshot.
                self.raw.mut_store().on_disk.clear();
            }
            return;
        };
        self.raw.mut_store().on_disk.sending = Some(entries.iter().map(cache::to_raft).collect());
        // The entries can need several appends, or none if the member's next index has changed during the read.
        // The loop ends, because each append advances the member's next index or pauses sending to it.
        while self.next_on_disk(to).is_some_and(|next| (first.index..=last.index).contains(&next)) {
            self.raw.raft.send_append(to);
        }
        self.raw.mut_store().on_disk.sending = None;
        self.retention.reads_sent.push((to, last.index));
    }

    /// Sends an empty append to each member that catches up from disk. A member rejects it if earlier appends were
    /// lost. Without that, the next read would wait for ever for their acknowledgement.
    pub(super) fn tick_catch_up_from_disk(&mut self) {
        // In the new tick, each member may get another probe.
        self.retention.probed.clear();
        // With an empty list, the cache returns no entries instead of "unavailable", so raft-rs sends an empty append.
        self.raw.mut_store().on_disk.sending = Some(Vec::new());
        for to in self.members_needing_disk() {
            self.raw.raft.send_append(to);
        }
        self.raw.mut_store().on_disk.sending = None;
    }

    /// The members that can be sent an append, and whose next entry is only on disk.
    fn members_needing_disk(&self) -> Vec<u64> {
        let raft = &self.raw.raft;
        let on_disk = self.log_start() + 1..=self.raw.store().start.index;
        if on_disk.is_empty() || raft.state != StateRole::Leader {
            return Vec::new();
        }
        let members = raft
            .prs()
            .iter()
            .filter(|(_, progress)| on_disk.contains(&progress.next_idx) && !progress.is_paused());
        members.map(|(id, _)| *id).collect()
    }
}
