//! Sends a member entries that are only in the log on disk.
//!
//! ```text
//! take_log_reads ──▶ the caller reads the log ──▶ send_read ──▶ appends for the member
//! ```
//!
//! Raft does not send these entries on its own. Each member has one read at a time, and the next one waits
//! for acknowledgements. So the memory does not depend on how far the member is behind.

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
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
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

    /// A read is no longer in flight once its last entry is acknowledged, or must be sent again.
    fn forget_finished_reads(&mut self) {
        let members = self.raw.raft.prs();
        self.retention.reads_sent.retain(|(id, last)| {
            members
                .get(*id)
                .is_some_and(|progress| progress.matched < *last && *last < progress.next_idx)
        });
    }

    /// The entries to read for a member, or `None` if the member must wait.
    fn next_read(&self, to: u64) -> Option<RangeInclusive<u64>> {
        if self.retention.reading.contains(&to) {
            return None;
        }
        let Progress { state, next_idx, .. } = *self.raw.raft.prs().get(to)?;
        if state == ProgressState::Probe {
            // A probe has one entry and is sent once per tick, as in `shorten_probe`.
            return if self.retention.probed.contains(&to) {
                None
            } else {
                Some(next_idx..=next_idx)
            };
        }
        let in_flight = self.retention.reads_sent.iter().filter(|(id, _)| *id == to).count();
        if in_flight >= UNACKNOWLEDGED_READS_MAX {
            return None;
        }
        Some(next_idx..=self.raw.store().start.index)
    }

    /// The next index of a member, if that entry is only on disk and can be sent now.
    fn next_on_disk(&self, to: u64) -> Option<u64> {
        let progress = self.raw.raft.prs().get(to)?;
        if self.members_needing_disk().contains(&to) { Some(progress.next_idx) } else { None }
    }

    /// Sends the entries of a read. If there are none, the read has failed, and the member gets a
    /// snapshot.
    pub fn send_read(&mut self, to: u64, entries: &[Entry]) {
        self.retention.reading.remove(&to);
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            if self.next_on_disk(to).is_some() {
                self.raw.mut_store().on_disk.clear();
            }
            return;
        };
        self.raw.mut_store().on_disk.sending = Some(entries.iter().map(cache::to_raft).collect());
        // Each append moves the next index, or pauses the member.
        while self.next_on_disk(to).is_some_and(|next| (first.index..=last.index).contains(&next)) {
            self.raw.raft.send_append(to);
        }
        self.raw.mut_store().on_disk.sending = None;
        self.retention.reads_sent.push((to, last.index));
    }

    /// Sends an empty append to each member that catches up from disk. A member rejects it if earlier appends were
    /// lost. Without that, the next read would wait for ever for their acknowledgement.
    pub(super) fn tick_catch_up_from_disk(&mut self) {
        self.retention.probed.clear();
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
