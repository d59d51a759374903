//! Chooses the [gap](crate::mvcc::Gaps) that follows a restore.
//!
//! A fixed distance from the snapshot would not do, because a second restore of the same file would give the revisions of
//! the first one again. So the gap ends at a revision that grows with the time, faster than any store can write.
//!
//! Members are restored at different times, so they agree through raft: each one adds its gap to its commands until one
//! of them is applied. No write of a restored member can therefore come before the gap.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::pb::kvorumpb::RevisionGap;
use crate::snapshot::outline::Outline;

/// The revisions count from the beginning of 2025.
const EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// With this rate, revisions have at most 14 digits until 2056. Lua, as in APISIX, prints no more.
const REVISIONS_PER_MS: i64 = 100;
/// The distance from the snapshot if the clock is behind its revision.
const DISTANCE_WITHOUT_CLOCK: i64 = 1_000_000_000;

/// The gap that this member has yet to get into the log, if any.
#[derive(Debug, Default)]
pub(super) struct PendingGap {
    gap: Option<RevisionGap>,
    is_applied: AtomicBool,
}

impl PendingGap {
    /// The gap for a member that starts with this state.
    pub(super) fn of(state: &Outline) -> PendingGap {
        let after = state.restored_revision;
        if after == 0 || state.gaps.has_any_from(after) {
            return PendingGap::default();
        }
        let gap = RevisionGap { after, next: next_revision(after, SystemTime::now()) };
        PendingGap { gap: Some(gap), ..PendingGap::default() }
    }

    /// The gap for the header of the next command.
    pub(super) fn get(&self) -> Option<RevisionGap> {
        if self.is_applied.load(Ordering::Relaxed) { None } else { self.gap }
    }

    /// Notes that a command with the gap was applied.
    pub(super) fn set_applied(&self) {
        self.is_applied.store(true, Ordering::Relaxed);
    }
}

fn next_revision(restored_revision: i64, now: SystemTime) -> i64 {
    let elapsed = now.duration_since(UNIX_EPOCH + EPOCH).unwrap_or_default();
    let of_clock = i64::try_from(elapsed.as_millis()).unwrap_or(0).saturating_mul(REVISIONS_PER_MS);
    if of_clock > restored_revision {
        of_clock
    } else {
        restored_revision.saturating_add(DISTANCE_WITHOUT_CLOCK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_restore_skips_the_revisions_of_an_earlier_one_and_a_wrong_clock_skips_some() {
        let first = UNIX_EPOCH + EPOCH + Duration::from_secs(86_400 * 365);
        let second = first + Duration::from_secs(10);
        let next = next_revision(7, first);
        for restored_revision in [7, next + 5] {
            assert_eq!(next_revision(restored_revision, second), next + 1_000_000);
        }
        assert_eq!(next_revision(7, UNIX_EPOCH), 7 + DISTANCE_WITHOUT_CLOCK);
        assert_eq!(next_revision(2 * next, first), 2 * next + DISTANCE_WITHOUT_CLOCK);
    }
}
