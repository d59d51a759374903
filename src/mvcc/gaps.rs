//! The revisions that a store has left out.
//!
//! A restore discards the writes after its snapshot, but clients still know their revisions. If new writes got them
//! again, a watch would skip those writes, and a comparison would take one for a version that its client has read. So
//! the first write after a restore gets a far higher revision:
//!
//! ```text
//!   the snapshot     lost revisions                new writes
//!   … 6   7  8   │   9  10  …  998   │   999   │   1000  1001 …
//!          after                       like 8      next
//! ```
//!
//! A lost revision counts as compacted. The one before `next` is not lost, and shows the same keys as `after`, because
//! clients read at a revision minus one to see what a write has replaced.

use std::sync::Arc;

use crate::pb::kvorumpb::RevisionGap;

/// The gaps of a store, in ascending order. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct Gaps(Arc<[RevisionGap]>);

impl Gaps {
    /// Leaves out those of `gaps` that are empty, out of order or out of range.
    pub(crate) fn new(gaps: impl IntoIterator<Item = RevisionGap>) -> Gaps {
        let mut valid: Vec<RevisionGap> = Vec::new();
        for gap in gaps {
            let lowest = valid.last().map_or(1, |last| last.next);
            if lowest <= gap.after && gap.after < gap.next && gap.next <= super::restore::NUMBER_MAX
            {
                valid.push(gap);
            }
        }
        Gaps(valid.into())
    }

    pub(crate) fn all(&self) -> &[RevisionGap] {
        &self.0
    }

    /// Whether a gap begins at `revision` or later.
    pub(crate) fn has_any_from(&self, revision: i64) -> bool {
        self.0.last().is_some_and(|gap| gap.after >= revision)
    }

    /// The revision of the write that follows the latest one, `revision`.
    pub(super) fn next_revision(&self, revision: i64) -> i64 {
        self.0.last().map_or(0, |gap| gap.next).max(revision + 1)
    }

    /// Whether only a discarded history can have had `revision`.
    pub(crate) fn is_lost(&self, revision: i64) -> bool {
        self.0.iter().any(|gap| gap.after < revision && revision < gap.next - 1)
    }

    /// If a client that watches from `start` has seen lost revisions, the first revision from which it can watch. A watch
    /// that starts directly after the snapshot's revision has seen none.
    pub(crate) fn resume_revision(&self, start: i64) -> Option<i64> {
        let gap = self.0.iter().find(|gap| gap.after + 1 < start && start < gap.next - 1)?;
        Some(gap.next - 1)
    }

    /// What `revision` would be if the store had left out no revisions.
    pub(crate) fn without_gaps(&self, revision: i64) -> i64 {
        let passed = self.0.iter().filter(|gap| gap.next <= revision);
        revision - passed.map(width).sum::<i64>()
    }

    /// The inverse of [`Gaps::without_gaps`].
    pub(crate) fn with_gaps(&self, mut revision: i64) -> i64 {
        for gap in self.0.iter() {
            if revision > gap.after {
                revision += width(gap);
            }
        }
        revision
    }
}

/// The number of revisions in a gap.
fn width(gap: &RevisionGap) -> i64 {
    gap.next - gap.after - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gaps(pairs: &[(i64, i64)]) -> Gaps {
        Gaps::new(pairs.iter().map(|&(after, next)| RevisionGap { after, next }))
    }

    #[test]
    fn the_revisions_at_both_ends_of_a_gap_stay_usable() {
        let gaps = gaps(&[(8, 1000)]);
        assert_eq!(
            [8, 9, 998, 999, 1000].map(|at| gaps.is_lost(at)),
            [false, true, true, false, false]
        );
        assert_eq!(
            [0, 9, 10, 998, 999, 1000].map(|start| gaps.resume_revision(start)),
            [None, None, Some(999), Some(999), None, None]
        );
        assert_eq!([8, 1000].map(|latest| gaps.next_revision(latest)), [1000, 1001]);
    }

    #[test]
    fn revisions_are_counted_without_the_gaps() {
        let gaps = gaps(&[(3, 100), (101, 500)]);
        for (count, revision) in (2..).zip([2, 3, 100, 101, 500, 501]) {
            assert_eq!((gaps.without_gaps(revision), gaps.with_gaps(count)), (count, revision));
        }
    }

    #[test]
    fn invalid_gaps_are_left_out() {
        let valid = gaps(&[(i64::MIN, 5), (3, 100), (50, 200), (100, 100), (100, i64::MAX)]);
        assert_eq!(valid.all(), [RevisionGap { after: 3, next: 100 }]);
    }
}
