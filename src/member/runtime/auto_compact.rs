//! Automatic compaction: `--auto-compaction-mode` and `--auto-compaction-retention`.
//!
//! [`Schedule`] decides when to compact and to which revision. It has no clock of its own: the
//! caller passes the time and the latest revision. The rules are etcd's
//! (server/etcdserver/api/v3compactor):
//!
//! * *periodic*: the revision is sampled ten times per interval. The interval is the retention, but
//!   at most an hour. The first compaction runs after one whole retention, to the sample taken one
//!   retention ago. After that there is one per interval.
//! * *revision*: every five minutes, to the latest revision minus the retention.
//!
//! Only the leader compacts. Other members keep sampling, so that they can continue the schedule
//! when they become leader. [`run`] follows the schedule.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::proposer::Proposer;
use super::shared::MemberHandles;
use crate::error::Error;
use crate::pb::kvorumpb::{AutoCompact, command::Request};

/// How much history is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// The history of this period.
    Period(Duration),
    /// This many revisions.
    Revisions(i64),
}

const REVISION_INTERVAL: Duration = Duration::from_secs(300);
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Number of revision samples per interval.
const SAMPLES_PER_INTERVAL: u32 = 10;

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub(crate) struct Schedule {
    retention: Retention,
    /// Periodic mode: sampled revisions, oldest first.
    samples: VecDeque<i64>,
    /// Time of the last successful compaction or, before the first, the start time.
    last_compacted_at: Duration,
    /// The revision of the last successful compaction; 0 before the first.
    compacted: i64,
}

impl Schedule {
    /// Starts the schedule at `now`.
    pub(crate) fn new(retention: Retention, now: Duration) -> Schedule {
        Schedule { retention, samples: VecDeque::new(), last_compacted_at: now, compacted: 0 }
    }

    /// How often to call [`Schedule::step`].
    pub(crate) fn interval(&self) -> Duration {
        match self.retention {
            Retention::Period(period) => period.min(PERIODIC_INTERVAL_MAX) / SAMPLES_PER_INTERVAL,
            Retention::Revisions(_) => REVISION_INTERVAL,
        }
    }

    /// Returns the revision to compact to, if a compaction is due at `now`. `revision` is the
    /// latest revision. Report success with [`Schedule::compacted`]; otherwise the next step
    /// returns a revision again.
    pub(crate) fn step(&mut self, now: Duration, revision: i64) -> Option<i64> {
        let target = match self.retention {
            Retention::Revisions(kept) => revision.saturating_sub(kept),
            Retention::Period(period) => {
                // A retention period has `steps` steps, so `steps + 1` samples span it. The oldest of them is the
                // revision of one period ago, which is the compaction target.
                let interval = self.interval();
                let steps = (period.as_nanos() / interval.as_nanos().max(1)).max(1);
                let steps = usize::try_from(steps).unwrap_or(usize::MAX);
                self.samples.push_back(revision);
                while self.samples.len() > steps.saturating_add(1) {
                    self.samples.pop_front();
                }
                // `compacted` is 0 until the first compaction, which waits for a whole retention period.
                let pause =
                    if self.compacted == 0 { period } else { period.min(PERIODIC_INTERVAL_MAX) };
                let is_too_early = now.saturating_sub(self.last_compacted_at) < pause;
                if is_too_early || self.samples.len() <= steps {
                    return None;
                }
                *self.samples.front()?
            }
        };
        if target > 0 && target > self.compacted { Some(target) } else { None }
    }

    /// Records a successful compaction to `revision` at `now`.
    pub(crate) fn compacted(&mut self, now: Duration, revision: i64) {
        self.last_compacted_at = now;
        self.compacted = revision;
    }
}

/// Runs a [`Schedule`]: compacts while this member leads, until the future is dropped.
pub async fn run(shared: MemberHandles, proposer: Arc<Proposer>, retention: Retention) {
    let began = Instant::now();
    let mut schedule = Schedule::new(retention, Duration::ZERO);
    let interval = schedule.interval().max(Duration::from_millis(1));
    // There is no tick at the start. With tokio's paused clock, it could fire only when a test advances the time, and
    // would then postpone the first step by a whole interval.
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let newest = shared.state.outline().revision;
        let Some(revision) = schedule.step(began.elapsed(), newest) else { continue };
        let role = *shared.published.role.borrow();
        if !role.is_leader {
            continue;
        }
        // The command has an effect only if it is appended in this term, so a deposed leader's retry does nothing.
        let request = Request::AutoCompact(AutoCompact { term: role.term, revision });
        match proposer.propose(request).await {
            // `Compacted` means that the history is already compacted at least this far.
            Ok(_) | Err(Error::Compacted) => {
                tracing::info!(revision, "completed auto compaction");
                schedule.compacted(began.elapsed(), revision);
            }
            Err(error) => tracing::warn!(revision, %error, "failed auto compaction"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Steps through `minutes`, with one new revision per minute from 1. Returns the compactions
    /// with their times.
    fn run(retention: Retention, minutes: u32) -> Vec<(u32, i64)> {
        let mut schedule = Schedule::new(retention, Duration::ZERO);
        let mut compactions = Vec::new();
        let mut now = Duration::ZERO;
        while now < minutes * MINUTE {
            now += schedule.interval();
            let minute = (now.as_secs() / 60) as u32;
            if let Some(target) = schedule.step(now, 1 + i64::from(minute)) {
                schedule.compacted(now, target);
                compactions.push((minute, target));
            }
        }
        compactions
    }

    #[test]
    fn periodic_keeps_the_history_of_its_period() {
        let compactions = run(Retention::Period(10 * MINUTE), 60);
        let first = *compactions.first().expect("it compacts");
        assert!((10..=11).contains(&first.0), "not before one whole period: {compactions:?}");
        for pair in compactions.windows(2) {
            assert!(pair[1].0 - pair[0].0 >= 10, "once an interval: {compactions:?}");
        }
        for (minute, target) in compactions {
            let kept = 1 + i64::from(minute) - target;
            assert!((10..=11).contains(&kept), "at {minute} min it kept {kept} min");
        }
    }

    #[test]
    fn a_long_period_compacts_every_hour() {
        let compactions = run(Retention::Period(180 * MINUTE), 600);
        assert!(compactions[0].0 >= 180);
        assert!(compactions.windows(2).all(|pair| (60..=66).contains(&(pair[1].0 - pair[0].0))));
    }

    #[test]
    fn revision_keeps_as_many_as_it_says() {
        let compactions = run(Retention::Revisions(20), 60);
        assert!(!compactions.is_empty());
        for (minute, target) in compactions {
            assert_eq!(1 + i64::from(minute) - target, 20);
            assert_eq!(minute % 5, 0);
        }
    }

    #[test]
    fn a_failed_compaction_is_asked_for_again() {
        let mut schedule = Schedule::new(Retention::Revisions(1), Duration::ZERO);
        assert_eq!(schedule.step(5 * MINUTE, 10), Some(9));
        assert_eq!(schedule.step(10 * MINUTE, 12), Some(11));
        schedule.compacted(10 * MINUTE, 11);
        assert_eq!(schedule.step(15 * MINUTE, 12), None, "nothing new to give up");
    }
}
