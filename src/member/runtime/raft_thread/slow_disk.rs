//! Decides whether the leader's disk is so slow that another member should lead.
//!
//! If an entry is committed and the leader does not have it on disk, a quorum of other members has.
//! So their disks are faster, and the members need not exchange measurements. If all disks are slow, no
//! entry is committed early, and leadership stays.

use std::time::{Duration, Instant};

/// The disk is behind if it lacks an entry this long after its commit, or a tick if that is longer.
const DISK_LAG_MIN: Duration = Duration::from_millis(50);
/// Leadership is transferred when the disk has lagged for this long in total, without a timely write in between.
const DISK_LAG_TOTAL: Duration = Duration::from_secs(3);

/// The observations of one leader.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    /// The time of the last check, and the commit index then.
    checked: Option<(Instant, u64)>,
    behind_for: Duration,
}

impl SlowDisk {
    /// Returns whether to transfer leadership. Called at each tick, with the commit index and the last committed
    /// index on this member's disk.
    pub(super) fn is_too_slow(
        &mut self,
        now: Instant,
        tick: Duration,
        committed: u64,
        logged: u64,
    ) -> bool {
        let (at, committed_then) = *self.checked.get_or_insert((now, committed));
        // With short ticks, some checks are skipped, so that the disk has at least `DISK_LAG_MIN` for a write.
        if now.saturating_duration_since(at) < DISK_LAG_MIN {
            return false;
        }
        self.checked = Some((now, committed));
        // The disk is behind if it still lacks an entry that was already committed at the previous check.
        // Equal indexes prove nothing, because there may have been no writes.
        if logged < committed_then {
            self.behind_for += tick.max(DISK_LAG_MIN);
        } else if logged > committed_then {
            self.behind_for = Duration::ZERO;
        }
        let is_too_slow = self.behind_for >= DISK_LAG_TOTAL;
        if is_too_slow {
            // If the transfer fails, the next attempt follows only after another `DISK_LAG_TOTAL` of lag.
            self.behind_for = Duration::ZERO;
        }
        is_too_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tick of 100 ms in which leadership moves, given the committed and logged index at each tick.
    fn moves_at(indexes: impl Fn(u64) -> (u64, u64)) -> Option<u32> {
        let (mut disk, start, tick) =
            (SlowDisk::default(), Instant::now(), Duration::from_millis(100));
        (0..1000).find(|number| {
            let (committed, logged) = indexes(u64::from(*number) + 10);
            disk.is_too_slow(start + tick * *number, tick, committed, logged)
        })
    }

    #[test]
    fn only_a_disk_that_stays_behind_moves_leadership() {
        assert_eq!(moves_at(|tick| (tick, tick - 3)), Some(30));
        assert!(moves_at(|tick| (tick / 10, (tick - 3) / 10)).is_some(), "a write per second");
        assert_eq!(moves_at(|_| (7, 7)), None, "no writes");
        assert_eq!(moves_at(|tick| (tick * 100, tick * 100 - 5)), None, "a little slower");
        let stalls = |tick| (tick, if tick % 20 < 9 { tick - tick % 20 } else { tick });
        assert_eq!(moves_at(stalls), None, "stalls for a moment");
    }
}
