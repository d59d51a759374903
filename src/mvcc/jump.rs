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

impl Store {
    /// The last jump. All its fields are 0 if there was none.
    pub fn jump(&self) -> RevisionJump {
        self.jump
    }

    /// Sets the jump that a checkpoint or an entry of protocol version 3 has. Ignores one that is out of range.
    pub(crate) fn set_jump(&mut self, jump: RevisionJump) {
        let next_max = if jump.is_compacted { self.revision + 1 } else { NUMBER_MAX };
        if 0 < jump.after && jump.after < jump.next && jump.next <= next_max {
            self.jump = jump;
        }
    }

    /// Raises the revision to `revision`, which must be in the future.
    pub(crate) fn jump_to(&mut self, revision: i64) {
        self.jump = RevisionJump { after: self.revision, next: revision + 1, is_compacted: true };
        self.put_empty_record(revision);
    }

    /// The compact revision that clients see, which is the oldest revision that can be watched. It is above
    /// [`Store::compact_revision`] from a jump until the next compaction.
    pub fn reported_compact_revision(&self) -> i64 {
        if self.jump.is_compacted {
            self.compact_revision.max(self.jump.next - 1)
        } else {
            self.compact_revision
        }
    }

    /// Whether `revision` is not compacted, but only a lost history can have had it.
    pub(crate) fn is_lost(&self, revision: i64) -> bool {
        let RevisionJump { after, next, .. } = self.jump;
        self.compact_revision <= after && after < revision && revision < next - 1
    }
}
