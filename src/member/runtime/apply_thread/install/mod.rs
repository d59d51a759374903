//! Replaces the state with a snapshot from another member.
//!
//! The snapshot is the same cluster's state at a later index. Apart from compacted revisions, the
//! effect is the same as applying many entries at once:
//!
//! - **Readers** in the middle of a range continue in the new state, which holds the same data at
//!   their revision. If the new state has compacted that revision, they get an error
//!   ([`crate::snapshot::pins::Pins`]).
//! - **Watchers** read the missed events from the new state's history. A watcher whose next
//!   revision is compacted there is cancelled with the compact revision, as usual. Revisions never
//!   decrease, because the new state's revision is not below the old one's.
//! - **Proposers** get a timeout error. Their commands may be among the entries that this member
//!   skips, so it cannot know their results.

use std::sync::Arc;

use super::{ApplyProgress, ApplyThread};
use crate::error::Error;
use crate::runtime::messages::Replacement;
use crate::snapshot::rolling_hashes::At;

impl ApplyThread {
    /// Replaces the state, unless the current state is at the same or a later index.
    pub(super) fn install(&mut self, replacement: Replacement, progress: &mut ApplyProgress) {
        let Replacement { state: new, done } = replacement;
        let applied = new.applied();
        let mut state = self.shared.state.write();
        if applied.index <= state.applied().index {
            drop(state);
            // The receiver does not need to know that nothing changed.
            let _ = done.send(());
            return;
        }
        let revision = new.store().revision();
        let old = std::mem::replace(&mut *state, new);
        // Readers at a revision that the new state has compacted must fail.
        self.shared.pins.lose_below(state.store().compact_revision());
        // The data that is derived from the state is reset under the lock, before readers can see the new state.
        self.checkpointer.on_snapshot_installed(&state);
        self.resident.clear();
        self.shared.published.set_size(state.size_in_use_bytes());
        self.shared.published.set_auth_enabled(state.auth().is_enabled());
        self.shared.lease_keys.replace(&state);
        state.publish();
        self.feed.publish_auth_change();
        self.shared.published.set_members(&state);
        self.shared.rolling_hashes.replace(At { index: applied.index, hash: state.rolling_hash() });
        drop(state);

        self.shared.published.set_applied(applied.index, applied.term);
        self.shared.metrics.server_proposals_applied_total.set(applied.index as i64);
        // Queued entries that the snapshot includes must not be applied again.
        progress.entries.retain(|entry| entry.index > applied.index);
        // The new state may hold compacted versions that still have to be removed, as after a
        // start.
        progress.compaction = None;
        progress.compact_at = Some(tokio::time::Instant::now() + self.pace.pause);
        // A message without changes makes the hub read the missed events from the history.
        self.feed.publish(revision, revision, Arc::default());
        // Pending proposals may be among the skipped entries, so their results are unknown.
        self.shared.waiters.fail_all(&Error::Timeout);
        // The log thread, not this one, reports the installation to raft, because raft does not accept the
        // snapshot's index as applied before it is persisted.
        let _ = done.send(());
        // Dropping the old state takes a while, so it happens last and without a lock.
        drop(old);
    }
}

#[cfg(test)]
mod tests;
