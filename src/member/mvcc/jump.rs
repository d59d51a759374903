//! The jump of the revision after a restore or `--force-new-cluster`.
//!
//! Both can lose writes whose revisions clients still know. If new writes got those revisions, a watch would skip them,
//! and a comparison would take one for a version that its client has read. So the store jumps to a far higher revision:
//!
//! ```text
//!   the snapshot       lost revisions      the jump     new writes
//!   … 6   7   8    │    9   10  …  998   │    999    │   1000  1001 …
//!           after                                        next
//! ```
//!
//! Clients then see what etcd shows after a restore with `--bump-revision` and `--mark-compacted`: the store is
//! compacted at 999. The one difference is that revisions up to 8 can be read until a real compaction removes them.
//!
//! A store of protocol version 3 can have a jump without `is_compacted`. Its revision stays at 8 until the next write,
//! and only the lost revisions count as compacted.

use super::Store;
use super::restore::NUMBER_MAX;
use crate::pb::kvorumpb::RevisionJump;

/// The clock has given higher revisions than this since April 2025. No store gets there by writes alone.
pub(crate) const CLOCK_REVISION_MIN: i64 = 1_000_000_000_000;
/// The highest revision that a jump may go to. It leaves more revisions than a cluster can ever use.
pub(crate) const JUMP_REVISION_MAX: i64 = i64::MAX / 4;
/// How far the clock's revision rises in one second. A recovery takes longer, so two jumps are further apart.
const JUMP_DISTANCE_MIN: i64 = 100_000;

/// Whether a client can have got `revision` only after a jump that a store at `store_revision` lacks. Unless the
/// member is behind, the store has then been replaced with older or empty data.
///
/// etcd lets a watch wait for any future revision. That remains possible for revisions that no jump gives, such as the
/// next ones, `i32::MAX` and `i64::MAX`.
pub fn is_after_missing_jump(revision: i64, store_revision: i64) -> bool {
    (CLOCK_REVISION_MIN..=JUMP_REVISION_MAX).contains(&revision)
        && revision - store_revision > JUMP_DISTANCE_MIN
}

impl RevisionJump {
    /// Whether only a lost history can have had `revision`.
    fn has_lost(self, revision: i64) -> bool {
        self.after < revision && revision < self.next - 1
    }

    /// The oldest revision from which a client can watch that wants to begin at `start`, if the store is compacted at
    /// `compact_revision`. A client that has seen a lost revision must read the keys again.
    pub(crate) fn oldest_for_watch(self, start: i64, compact_revision: i64) -> i64 {
        let has_seen_lost =
            compact_revision <= self.after && self.has_lost(start.saturating_sub(1));
        if has_seen_lost { self.next - 1 } else { compact_revision }
    }
}

impl Store {
    /// The jumps since the store was created or restored, in ascending order.
    pub(crate) fn jumps(&self) -> &[RevisionJump] {
        &self.jumps
    }

    /// All its fields are 0 if there was none.
    pub(crate) fn last_jump(&self) -> RevisionJump {
        self.jumps.last().copied().unwrap_or_default()
    }

    /// Adds a jump of a checkpoint, or of an entry of protocol version 3. Ignores one that is out of range.
    pub(crate) fn add_jump(&mut self, mut jump: RevisionJump) {
        // kvorum 0.2.0 drops this field when it writes a checkpoint, but keeps the empty record of the jump.
        jump.is_compacted |= self.has_empty_record_of(jump);
        let next_max = if jump.is_compacted { self.revision + 1 } else { NUMBER_MAX };
        if self.last_jump().after < jump.after && jump.after < jump.next && jump.next <= next_max {
            self.jumps.push(jump);
        }
    }

    fn has_empty_record_of(&self, jump: RevisionJump) -> bool {
        let revision = jump.next.saturating_sub(1);
        let record = self.get(b"", revision);
        revision > jump.after && record.is_some_and(|record| record.revision.main == revision)
    }

    /// Raises the revision to `revision`, which must be in the future.
    pub(crate) fn jump_to(&mut self, revision: i64) {
        // A jump of protocol version 3 that no write has followed is part of this one.
        self.jumps.retain(|jump| jump.after < self.revision);
        self.jumps.push(RevisionJump {
            after: self.revision,
            next: revision + 1,
            is_compacted: true,
        });
        self.put_empty_record(revision);
    }

    /// The compact revision that clients see, which is the oldest revision that can be watched. It is above
    /// [`Store::compact_revision`] from a jump until the next compaction.
    pub(crate) fn reported_compact_revision(&self) -> i64 {
        let jump = self.last_jump();
        if jump.is_compacted {
            self.compact_revision.max(jump.next - 1)
        } else {
            self.compact_revision
        }
    }

    /// Whether only a lost history can have had `revision`. The result of a transaction depends on this, so it must be
    /// the same as in protocol version 3, which could compact to such a revision.
    pub(crate) fn is_lost(&self, revision: i64) -> bool {
        revision != self.compact_revision && self.jumps.iter().any(|jump| jump.has_lost(revision))
    }
}
