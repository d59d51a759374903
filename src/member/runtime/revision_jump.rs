//! The command that makes the revision jump after a restore or `--force-new-cluster` (`mvcc::jump`).
//!
//! A fixed distance from the snapshot would not do, because a second restore of the same file would give the revisions of
//! the first one again. So the jump goes to a revision that grows with the time, faster than a store writes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::mvcc::CLOCK_REVISION_MIN;
use crate::pb::kvorumpb::JumpRequest;
use crate::pb::kvorumpb::command::Request;

/// The revisions count from the beginning of 2025.
const EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// With this rate, revisions have at most 14 digits until 2056. Lua, as in APISIX, prints no more.
const REVISIONS_PER_MS: i64 = 100;

/// The jump of a store that was restored at this revision. It has no effect if another member's jump comes first.
pub(crate) fn after_restore(restored_revision: i64, now: SystemTime) -> Request {
    Request::Jump(JumpRequest {
        unless_jumped_since: restored_revision,
        clock_revision: clock_revision(now),
    })
}

/// A jump that always has an effect.
pub(crate) fn unconditional(now: SystemTime) -> Request {
    after_restore(i64::MAX, now)
}

/// Whether the clock is certainly wrong: it is before an earlier jump of the store, or before any possible one.
pub(crate) fn is_clock_behind(revision: i64, now: SystemTime) -> bool {
    clock_revision(now) <= revision.max(CLOCK_REVISION_MIN)
}

fn clock_revision(now: SystemTime) -> i64 {
    let elapsed = now.duration_since(UNIX_EPOCH + EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(0).saturating_mul(REVISIONS_PER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_behind_if_it_was_never_set_or_is_before_the_last_jump() {
        let now = UNIX_EPOCH + EPOCH + Duration::from_secs(365 * 86_400);
        assert!(is_clock_behind(8, UNIX_EPOCH));
        assert!(!is_clock_behind(8, now));
        assert!(!is_clock_behind(clock_revision(now) - 1, now));
        assert!(is_clock_behind(clock_revision(now) + 1, now));
    }
}
