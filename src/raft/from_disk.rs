//! Sends a member entries that are only in the log on disk.
//!
//! ```text
//! take_log_reads ──▶ the caller reads the log ──▶ send_read ──▶ appends for the member
//! ```
//!
//! Raft does not send these entries on its own. Each member has one read at a time, and the next one waits
//! for acknowledgements. So the memory does not depend on how far the member is behind.

use raft::{Progress, ProgressState, StateRole};

use super::{LogRead, Node, cache};
use crate::log::Entry;

/// A read ends with the entry that reaches this size, in bytes.
const READ_BYTES: usize = 8 * 1024 * 1024;
/// Maximum number of reads whose entries a member has not acknowledged.
const READS_IN_FLIGHT: usize = 2;

impl Node {
    /// Returns the reads to begin now. The caller answers each with [`Node::send_read`].
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
        let mut reads = Vec::new();
        for to in self.members_on_disk() {
            let (members, retention) = (self.raw.raft.prs(), &mut self.retention);
            retention.reads_sent.retain(|(id, last)| {
                members.get(*id).is_some_and(|progress| {
                    (progress.matched + 1..progress.next_idx).contains(last)
                })
            });
            let Some(Progress { state, next_idx, .. }) = members.get(to) else { continue };
            let (is_due, last) = if *state == ProgressState::Probe {
                // One entry per tick, as in `shorten_probe`.
                (!retention.probed.contains(&to), *next_idx)
            } else {
                let sent = retention.reads_sent.iter().filter(|(id, _)| *id == to);
                (sent.count() < READS_IN_FLIGHT, self.raw.store().start.index)
            };
            if is_due && retention.reading.insert(to) {
                retention.probed.insert(to);
                reads.push(LogRead { to, indexes: *next_idx..=last, bytes: READ_BYTES });
            }
        }
        reads
    }

    /// Sends the entries of a read. If there are none, the read has failed, and the member gets a
    /// snapshot.
    pub fn send_read(&mut self, to: u64, entries: &[Entry]) {
        self.retention.reading.remove(&to);
        let next = |node: &Node| {
            let progress = node.raw.raft.prs().get(to)?;
            node.members_on_disk().contains(&to).then_some(progress.next_idx)
        };
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            if next(self).is_some() {
                self.raw.mut_store().on_disk.clear();
            }
            return;
        };
        self.raw.mut_store().on_disk.sending = Some(entries.iter().map(cache::to_raft).collect());
        // Each append moves the next index, or pauses the member.
        while next(self).is_some_and(|next| (first.index..=last.index).contains(&next)) {
            self.raw.raft.send_append(to);
        }
        self.raw.mut_store().on_disk.sending = None;
        self.retention.reads_sent.push((to, last.index));
    }

    /// Sends these members an append without entries. A member rejects it if earlier appends were lost,
    /// whose acknowledgement the next read would wait for.
    pub(super) fn tick_members_on_disk(&mut self) {
        self.retention.probed.clear();
        self.raw.mut_store().on_disk.sending = Some(Vec::new());
        self.members_on_disk().into_iter().for_each(|to| self.raw.raft.send_append(to));
        self.raw.mut_store().on_disk.sending = None;
    }

    /// The members that can be sent an append, and whose next entry is only on disk.
    fn members_on_disk(&self) -> Vec<u64> {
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
