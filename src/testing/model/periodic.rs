//! The requests that a service sends again and again. Any of its instances may send them, because their roles can change.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::two_intervals;
use super::faults::Faults;
use super::process::Process;
use crate::trace::seen::Seen;
use crate::trace::{Event, Expected, RequestGroup};

/// Requests this soon after the service is ready belong to its start.
pub(crate) const START_TIME: Duration = Duration::from_secs(1);
/// A group has stopped if it has no request for this time, and for three of its intervals.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// An operator renews its Lease at least this often, also if the run without faults was too short to show that.
const OPERATOR_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// At the end of the run without faults, a group still goes on if it is at most this much later than two intervals.
const ONGOING_TOLERANCE: Duration = Duration::from_secs(1);
/// The most groups that are followed.
const GROUPS_MAX: usize = 100;

#[derive(Debug, Clone, Default)]
pub(crate) struct PeriodicRequests {
    observed: BTreeMap<RequestGroup, Series>,
    /// The groups that must go on after the faults, with their longest intervals without faults.
    pub(crate) expected: BTreeMap<RequestGroup, Duration>,
    /// The end of the last interval that was much longer than usual.
    pub(crate) last_resumption: Duration,
}

/// The successful requests of one group.
#[derive(Debug, Clone, Default)]
struct Series {
    last: Duration,
    /// The number of different seconds with a request, after the start.
    active_seconds: u32,
    /// The longest time between two requests, after the start.
    longest_interval: Duration,
}

impl PeriodicRequests {
    pub(super) fn read(
        &mut self,
        now: Duration,
        event: &Event,
        faults: &Faults,
        process: &Process,
    ) {
        match event {
            Event::Expected(expected) => self.expect(expected),
            Event::Action { .. } if faults.first_action == Some(now) => self.drop_stopped(now),
            _ => {
                if let Some((member, Seen::Call { request, error: None, .. })) =
                    process.own_action(event)
                    && !faults.is_lost(member)
                {
                    let is_after_start =
                        process.ready.is_some_and(|ready| ready + START_TIME < now);
                    for group in RequestGroup::of(request) {
                        self.note_resumption(&group, now, faults);
                        self.add(group, now, is_after_start);
                    }
                }
            }
        }
    }

    fn expect(&mut self, expected: &Expected) {
        self.expected = expected.profile.intervals.iter().cloned().collect();
        // Without a probe, only its Lease shows that an operator works.
        if expected.profile.is_operator && !expected.has_probe {
            self.expected.entry(RequestGroup::Any).or_insert(OPERATOR_INTERVAL_MAX);
        }
    }

    /// A group that has stopped before the faults need not come back.
    fn drop_stopped(&mut self, now: Duration) {
        self.expected.retain(|group, interval| match self.observed.get(group) {
            Some(series) => now < series.last + two_intervals(*interval),
            None => true,
        });
    }

    fn add(&mut self, group: RequestGroup, now: Duration, is_after_start: bool) {
        let is_known = self.observed.contains_key(&group) || self.expected.contains_key(&group);
        if !is_known && self.observed.len() >= GROUPS_MAX {
            return;
        }
        let series = self.observed.entry(group).or_default();
        if series.active_seconds > 0 {
            series.longest_interval = series.longest_interval.max(now - series.last);
        }
        if is_after_start && series.last.as_secs() < now.as_secs() {
            series.active_seconds += 1;
        }
        series.last = now;
    }

    fn note_resumption(&mut self, group: &RequestGroup, now: Duration, faults: &Faults) {
        let Some(recovery_start) = faults.recovery_start else { return };
        let Some(&interval) = self.expected.get(group) else { return };
        // A request within its usual interval after the faults is not delayed.
        if now <= recovery_start + 2 * interval {
            return;
        }
        if self.has_stopped(group, interval, recovery_start, now) {
            self.last_resumption = now;
        }
    }

    fn has_stopped(
        &self,
        group: &RequestGroup,
        interval: Duration,
        since: Duration,
        now: Duration,
    ) -> bool {
        let last = self.observed.get(group).map_or(Duration::ZERO, |series| series.last);
        last < since || last + SILENCE_MIN.max(3 * interval) < now
    }

    /// The expected groups that have had no request `since` the faults, or have stopped again, with their intervals.
    pub(crate) fn stopped(
        &self,
        since: Duration,
        now: Duration,
    ) -> BTreeMap<RequestGroup, Duration> {
        let mut stopped = self.expected.clone();
        stopped.retain(|group, interval| self.has_stopped(group, *interval, since, now));
        stopped
    }

    /// The groups that still go on, and have had requests in at least this many seconds, with their longest intervals.
    pub(crate) fn ongoing(&self, now: Duration, seconds_min: u32) -> Vec<(RequestGroup, Duration)> {
        let mut ongoing = Vec::new();
        for (group, series) in &self.observed {
            let is_recent = now <= series.last + 2 * series.longest_interval + ONGOING_TOLERANCE;
            if is_recent && series.active_seconds >= seconds_min {
                ongoing.push((group.clone(), series.longest_interval));
            }
        }
        ongoing
    }

    /// Whether a group has had requests after the start in fewer seconds than this, and the next one may still come.
    pub(crate) fn awaits_sample(&self, ready: Duration, now: Duration, seconds_min: u32) -> bool {
        self.observed.values().any(|series| {
            let interval = match series.active_seconds {
                0 => return false,
                // Its interval can be as long as the wait for its first request.
                1 => series.last.saturating_sub(ready),
                _ => series.longest_interval,
            };
            series.active_seconds < seconds_min
                && now <= series.last + 2 * interval + ONGOING_TOLERANCE
        })
    }
}
