//! Applies a long log in batches, before the member takes part in its cluster.
//!
//! ```text
//! log ── a span ──▶ raft thread ── a batch ─▶ apply thread ── delta ──▶ checkpoint thread
//!                        ▲ waits until the batch is applied, and the checkpoint is not behind
//! ```
//!
//! So memory use at startup does not depend on how many committed entries the checkpoint lacks. The node treats these
//! entries as applied from the beginning, but its configuration is correct only after the last batch. Until then the
//! node gets no tick and no message, and the other members see it as stopped.
//!
//! A *span* locates consecutive entries in the log on disk. The entries to replay come first from the `unread` spans,
//! and then from the `cached` tail of the log, which is in memory.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::{RaftFailure, RaftThread};
use crate::log::{Entry, Span};
use crate::raft::Start;
use crate::runtime::messages::{ApplyTask, Flow, RaftInput};
use crate::runtime::space::STORE_BYTES_PER_BYTE;

/// A batch ends after this many bytes of entries. A smaller backlog that is in memory is applied without a replay.
const BATCH_BYTES: usize = 4 << 20;
/// The next batch waits while more than this is applied but not yet in the checkpoint, in bytes.
/// The batch does not wait if the disk is full.
const UNWRITTEN_BYTES_MAX: u64 = 8 << 20;
/// While the next batch waits for the checkpoint, the thread checks again after this time.
const CHECKPOINT_POLL: Duration = Duration::from_millis(2);

/// The committed entries that are yet to be applied.
#[derive(Debug, Default)]
pub struct Replay {
    /// The index of the last entry that was applied before the replay, or added to a batch.
    after: u64,
    /// The entries of the span that was read last.
    read: VecDeque<Entry>,
    /// The spans after `read`, which are only on disk.
    unread: VecDeque<Span>,
    /// The entries after `unread`, which the node also has in memory.
    cached: VecDeque<Entry>,
}

impl Replay {
    /// Collects the committed entries that are not applied yet, and advances `start.applied` past them, so that the
    /// node does not deliver them again. If they are all in memory and smaller than a batch, returns an empty replay
    /// and leaves them to the node.
    pub(crate) fn take_from(start: &mut Start) -> Replay {
        let after = start.applied;
        let commit = start.hard_state.commit;
        let unread: VecDeque<Span> =
            start.unread.iter().filter(|span| span.last.index > after).copied().collect();
        let cached =
            start.entries.iter().filter(|entry| entry.index > after && entry.index <= commit);
        if unread.is_empty() && cached.clone().map(size_bytes).sum::<usize>() < BATCH_BYTES {
            return Replay::default();
        }
        start.applied = commit;
        Replay { after, read: VecDeque::new(), unread, cached: cached.cloned().collect() }
    }
}

impl RaftThread {
    /// Applies all entries of the replay, unless the thread is told to stop earlier. Blocks.
    pub(super) fn replay(&mut self) -> Result<Flow, RaftFailure> {
        let mut replay = std::mem::take(&mut self.parts.replay);
        let mut connected = BTreeSet::new();
        let mut batch = self.next_batch(&mut replay)?;
        while let Some(last) = batch.last().map(|entry| entry.index) {
            // The node must know each configuration change before the apply thread reports whether it was accepted.
            batch.iter().try_for_each(|entry| self.parts.node.note_change(entry))?;
            self.parts.shared.published.set_committed(last);
            self.parts.shared.metrics.server_proposals_committed_total.set(last as i64);
            let _ = self.parts.apply.send(ApplyTask::Entries(batch));
            // Read the next batch while the apply thread works.
            batch = self.next_batch(&mut replay)?;
            if self.wait_for_batch(last, &mut connected)? == Flow::Stop {
                return Ok(Flow::Stop);
            }
            // The time of the replay must not count as missed ticks.
            self.next_tick = Instant::now() + self.parts.tick;
        }
        // A new connection can start a campaign, so the node learns of it only when its configuration is correct.
        connected.into_iter().try_for_each(|id| self.parts.node.peer_connected(id))?;
        Ok(Flow::Continue)
    }

    /// Returns the entries of the next batch; empty after the last batch.
    fn next_batch(&self, replay: &mut Replay) -> Result<Vec<Entry>, RaftFailure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            if replay.read.is_empty()
                && let Some(span) = replay.unread.pop_front()
            {
                replay.read = self.parts.writer.lock().read(&span)?.into();
            }
            let Some(entry) = replay.read.pop_front().or_else(|| replay.cached.pop_front()) else {
                break;
            };
            // The first span can begin with entries that are already applied.
            if entry.index > replay.after {
                replay.after = entry.index;
                bytes += size_bytes(&entry);
                batch.push(entry);
            }
        }
        Ok(batch)
    }

    /// Waits until the entry at `last` is applied and the checkpoint is not behind. Adds the members that
    /// become reachable to `connected`.
    fn wait_for_batch(
        &mut self,
        last: u64,
        connected: &mut BTreeSet<u64>,
    ) -> Result<Flow, RaftFailure> {
        let mut is_applied = false;
        while !is_applied || self.is_checkpoint_behind() {
            match self.parts.mailbox.next_within(CHECKPOINT_POLL) {
                Some(RaftInput::Stop) => return Ok(Flow::Stop),
                Some(RaftInput::Applied(index)) => is_applied = index >= last,
                Some(RaftInput::Connected(id)) => {
                    connected.insert(id);
                }
                // Dropping messages and snapshots is safe, because their sender retries.
                Some(RaftInput::Message(_) | RaftInput::Snapshot(_)) | None => {}
                Some(input) => self.handle_input(input, Instant::now())?,
            }
        }
        Ok(Flow::Continue)
    }

    /// Whether the replay must wait for the checkpoint. Never true on a full disk, where the checkpoint may not catch
    /// up before clients have deleted data.
    fn is_checkpoint_behind(&self) -> bool {
        let shortage = &self.parts.shared.shortage;
        // `owed_bytes` is the disk space that the unwritten changes will need, so the limit is scaled likewise.
        let owed_bytes_max = UNWRITTEN_BYTES_MAX * STORE_BYTES_PER_BYTE;
        shortage.owed_bytes() > owed_bytes_max && !shortage.is_present()
    }
}

fn size_bytes(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len() + entry.context.len()
}
