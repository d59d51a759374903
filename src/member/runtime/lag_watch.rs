//! Measures each follower's replication lag on the leader, and warns if the lag is too long.
//!
//! A follower is compared with the member that has the highest match index. Its lag in entries is the difference
//! between the two, and its lag in seconds is the age of the oldest entry that it lacks.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::shared::MemberHandles;
use crate::pb::kvorumpb::FollowerLag;

/// The lag that causes a warning. Half the election timeout is used instead if that is longer.
const WARNED_LAG_MIN: Duration = Duration::from_millis(500);
/// Time between two warnings about one member.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How long the peak lag is reported. Without a peak, scrapes would miss a member that pauses often.
const PEAK_KEPT_FOR: Duration = Duration::from_secs(10);
/// Maximum length of [`Follower::missing`]. Only the oldest index matters while a member stays behind.
const MISSING_INDEXES_MAX: usize = 4096;

#[derive(Default)]
struct Follower {
    /// Indexes that the follower has not reached, each with the time at which the fastest member reached it.
    missing: VecDeque<(u64, Instant)>,
    /// The longest recent lag, and when it was measured.
    peak: Option<(Duration, Instant)>,
    warned_at: Option<Instant>,
}

impl Follower {
    /// Updates the peak, and returns the age of the oldest entry that the follower lacks. `matched` is the follower's
    /// match index, and `last` is the highest match index of all members.
    fn update_lag(&mut self, matched: u64, last: u64, now: Instant) -> Duration {
        // Entries have no timestamps, so the age of an index counts from the first call that sees it as `last`.
        if self.missing.len() < MISSING_INDEXES_MAX
            && self.missing.back().is_none_or(|(index, _)| *index < last)
        {
            self.missing.push_back((last, now));
        }
        let reached = self.missing.partition_point(|(index, _)| *index <= matched);
        self.missing.drain(..reached);
        let lag = self.missing.front().map_or(Duration::ZERO, |(_, since)| now - *since);
        // The current lag becomes the peak if it is at least as long, or if the peak has expired.
        if self.peak.is_none_or(|(peak, at)| lag >= peak || now - at > PEAK_KEPT_FOR) {
            self.peak = Some((lag, now));
        }
        lag
    }
}

/// Measures the lag of each follower at each raft tick, until the future is dropped. The lags go to the metrics and to
/// `published.lags`, and a long lag causes a rate-limited warning.
pub async fn run(shared: MemberHandles, election_timeout: Duration) {
    let MemberHandles { published, metrics, identity, .. } = &shared;
    let entries_gauge = &metrics.kvorum_follower_lag_entries;
    let seconds_gauge = &metrics.kvorum_follower_lag_seconds;
    // The raft thread publishes the progress of all members at each tick. The list is empty unless this member leads.
    let mut ticks = published.progress.subscribe();
    let mut followers: BTreeMap<u64, Follower> = BTreeMap::new();
    while ticks.changed().await.is_ok() {
        let progress = ticks.borrow_and_update().clone();
        let now = Instant::now();
        // A removed member loses its metric series. So do all followers once this member no longer leads.
        followers.retain(|id, _| {
            let is_member = progress.iter().any(|member| member.id == *id);
            if !is_member {
                // Both series exist, so their removal cannot fail.
                let label = [format!("{id:x}")];
                let _ = entries_gauge.remove_label_values(&label);
                let _ = seconds_gauge.remove_label_values(&label);
            }
            is_member
        });
        let last = progress.iter().map(|member| member.matched).max().unwrap_or_default();
        let others = progress.iter().filter(|member| member.id != identity.member_id);
        let lags = others.map(|member| {
            let follower = followers.entry(member.id).or_default();
            let lag = follower.update_lag(member.matched, last, now);
            // A new leader has the match index 0 for a follower until its first acknowledgement, so the whole log would
            // count as lag. `presumed` equals the match index, except that such a follower is assumed to have the
            // entries from before the election until it rejects them.
            let entries = last.saturating_sub(member.presumed);
            // The recent peak is reported instead of the current lag, so that a scrape does not miss a short pause.
            let seconds = follower.peak.map_or(0.0, |(peak, _)| peak.as_secs_f64());
            let id = format!("{:x}", member.id);
            entries_gauge.with_label_values(&[&id]).set(i64::try_from(entries).unwrap_or(i64::MAX));
            seconds_gauge.with_label_values(&[&id]).set(seconds);
            if lag >= WARNED_LAG_MIN.max(election_timeout / 2)
                && follower.warned_at.is_none_or(|at| now - at >= WARNING_INTERVAL)
            {
                follower.warned_at = Some(now);
                tracing::warn!(
                    "remote-peer-id" = id,
                    lag_ms = lag.as_millis() as u64,
                    lag_entries = entries,
                    "a follower is behind the leader; check that it runs, and its disk, CPU and \
                     network"
                );
            }
            FollowerLag { member_id: member.id, entries, seconds }
        });
        published.lags.send_replace(lags.collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_missing_entry() {
        let (mut follower, began) = (Follower::default(), Instant::now());
        // The second, what the follower has, what the leader has, the lag and its peak.
        for (at, matched, last, lag, peak) in [
            (0, 5, 5, 0, 0),
            (9, 5, 5, 0, 0),
            (10, 5, 6, 0, 0),
            (11, 5, 7, 1, 1),
            (14, 5, 7, 4, 4),
            (14, 6, 9, 3, 4),
            (15, 9, 9, 0, 4),
            (25, 9, 9, 0, 0),
        ] {
            let found = follower.update_lag(matched, last, began + Duration::from_secs(at));
            assert_eq!(
                (found.as_secs(), follower.peak.unwrap().0.as_secs()),
                (lag, peak),
                "at {at}"
            );
        }
    }
}
