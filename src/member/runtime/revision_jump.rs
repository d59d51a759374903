//! The command that makes the revision jump after a restore or `--force-new-cluster` (`mvcc::jump`).
//!
//! A fixed distance from the snapshot would not do, because a second restore of the same file would give the revisions of
//! the first one again. So the jump goes to a revision that grows with the time, faster than a store writes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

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

fn clock_revision(now: SystemTime) -> i64 {
    let elapsed = now.duration_since(UNIX_EPOCH + EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(0).saturating_mul(REVISIONS_PER_MS)
}
