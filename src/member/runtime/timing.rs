//! Checks whether the disk is fast enough for the election timeout.
//!
//! A follower acknowledges entries after it has synced them. A leader that gets no answer from a
//! quorum for an election timeout steps down, and a follower that hears nothing from its leader
//! for that long campaigns. So the duration of one sync is part of every round trip between
//! members, and etcd's rule for round trips applies: the heartbeat interval should be about one
//! round trip, and the election timeout at least ten.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Minimum number of round trips per election timeout; etcd's recommendation.
const ROUND_TRIPS: u32 = 10;
/// Suggested intervals are multiples of this.
const SUGGESTED_STEP_MS: u128 = 50;
/// Maximum value of `--election-timeout`.
const ELECTION_TIMEOUT_MAX_MS: u128 = 50_000;

/// The warning for the operator if one sync of the log took `fsync`; `None` if that is fast enough
/// for both intervals.
pub(crate) fn advice(
    fsync: Duration,
    heartbeat: Duration,
    election_timeout: Duration,
) -> Option<String> {
    if fsync <= heartbeat && fsync.saturating_mul(ROUND_TRIPS) <= election_timeout {
        return None;
    }
    // The suggested heartbeat interval is the duration of the sync, rounded up.
    let steps = fsync.as_millis().div_ceil(SUGGESTED_STEP_MS).max(1);
    let heartbeat_ms = steps * SUGGESTED_STEP_MS;
    let election_ms = heartbeat_ms * u128::from(ROUND_TRIPS);
    let slow = format!(
        "the raft log's disk took {fsync:?} to sync, which is too long for \
         --heartbeat-interval={} and --election-timeout={}: the cluster may lose its leader \
         because of it",
        heartbeat.as_millis(),
        election_timeout.as_millis(),
    );
    Some(if election_ms <= ELECTION_TIMEOUT_MAX_MS {
        format!(
            "{slow}. Set --heartbeat-interval={heartbeat_ms} and \
             --election-timeout={election_ms} on all members, or give the log a faster disk \
             (--wal-dir)"
        )
    } else {
        format!("{slow}. Give the log a faster disk (--wal-dir)")
    })
}

/// Number of recent syncs that are considered.
const WINDOW_SYNCS: usize = 64;
/// Minimum number of slow syncs for a warning. A single one may be caused by the disk's
/// maintenance.
const SLOW_SYNCS: usize = 3;
/// Minimum time between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The durations of the log's last syncs, to decide whether to warn the operator.
#[derive(Debug)]
pub(crate) struct SyncTimes {
    heartbeat: Duration,
    election_timeout: Duration,
    recent: VecDeque<Duration>,
    warned_at: Option<Instant>,
}

impl SyncTimes {
    /// Uses these values of `--heartbeat-interval` and `--election-timeout`.
    pub(crate) fn new(heartbeat: Duration, election_timeout: Duration) -> SyncTimes {
        SyncTimes { heartbeat, election_timeout, recent: VecDeque::new(), warned_at: None }
    }

    /// Records a sync that took `fsync` and ended at `now`. Returns the warning if one is due.
    pub(crate) fn note(&mut self, fsync: Duration, now: Instant) -> Option<String> {
        if self.recent.len() >= WINDOW_SYNCS {
            self.recent.pop_front();
        }
        self.recent.push_back(fsync);
        let has_warned_recently =
            self.warned_at.is_some_and(|at| now.duration_since(at) < WARNING_INTERVAL);
        // Most syncs are fast and end here.
        if has_warned_recently || advice(fsync, self.heartbeat, self.election_timeout).is_none() {
            return None;
        }
        // Warn only if at least `SLOW_SYNCS` of the recent syncs were too slow.
        let mut slowest: Vec<Duration> = self.recent.iter().copied().collect();
        slowest.sort_unstable_by(|one, other| other.cmp(one));
        let nth_slowest = *slowest.get(SLOW_SYNCS - 1)?;
        let text = advice(nth_slowest, self.heartbeat, self.election_timeout)?;
        self.warned_at = Some(now);
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice_of(fsync_ms: u64, heartbeat_ms: u64, election_ms: u64) -> Option<String> {
        let ms = Duration::from_millis;
        advice(ms(fsync_ms), ms(heartbeat_ms), ms(election_ms))
    }

    #[test]
    fn a_disk_that_keeps_up_is_not_mentioned() {
        assert_eq!(advice_of(0, 100, 1000), None);
        assert_eq!(advice_of(100, 100, 1000), None);
        assert_eq!(advice_of(100, 500, 5000), None);
    }

    #[test]
    fn the_operator_is_told_of_slow_syncs_now_and_then() {
        let ms = Duration::from_millis;
        let mut times = SyncTimes::new(ms(100), ms(1000));
        let mut now = Instant::now();
        let mut note = |fsync, passed: Duration| {
            now += passed;
            times.note(fsync, now)
        };
        assert_eq!(note(ms(300), ms(1)), None, "once may happen");
        assert_eq!(note(ms(5), ms(1)), None);
        assert_eq!(note(ms(400), ms(1)), None);
        let text = note(ms(200), ms(1)).expect("the third one");
        assert!(text.contains("took 200ms"), "{text}");
        assert_eq!(note(ms(500), ms(1)), None, "it was told");
        assert_eq!(note(ms(5), WARNING_INTERVAL), None, "it is fast now");
        let text = note(ms(350), ms(1)).expect("slow again");
        assert!(text.contains("took 350ms"), "{text}");
        for _ in 0..WINDOW_SYNCS {
            assert_eq!(note(ms(5), ms(1)), None);
        }
        assert_eq!(note(ms(300), WARNING_INTERVAL), None, "what was slow is long ago");
    }

    #[test]
    fn a_disk_that_is_too_slow_comes_with_what_to_set() {
        for (fsync, heartbeat, election) in [(101, 100, 1000), (101, 200, 1000), (60, 50, 1000)] {
            let text = advice_of(fsync, heartbeat, election).expect("it is too slow");
            assert!(text.contains(&format!("took {fsync}ms")), "{text}");
        }
        let text = advice_of(120, 100, 1000).expect("it is too slow");
        assert!(
            text.contains("--heartbeat-interval=150 and --election-timeout=1500 on all members"),
            "{text}"
        );
        // The suggested values cause no warning and are valid flags.
        assert_eq!(advice_of(120, 150, 1500), None);
        assert_eq!(advice_of(5000, 5000, 50_000), None);
        let text = advice_of(5001, 100, 1000).expect("it is too slow");
        assert!(text.ends_with("Give the log a faster disk (--wal-dir)"), "{text}");
    }
}
