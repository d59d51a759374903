//! The requests that a service sends again and again. Any of its instances may send them, because their roles can change.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::process::Process;
use super::{CALM, Cluster};
use crate::testing::trace::seen::{Seen, stem};
use crate::testing::trace::{Event, Routine};

/// Requests so soon after the service is ready belong to its start.
pub(crate) const START_TIME: Duration = Duration::from_secs(1);
/// Requests have stopped if there is none for this time, and for three of their usual pauses.
const SILENCE: Duration = Duration::from_secs(10);
/// An operator renews its Lease at least so often, also if the run without faults was too short to show that.
const RENEWAL_MAX: Duration = Duration::from_secs(30);
/// The most routines that are followed.
const ROUTINES_MAX: usize = 100;

#[derive(Debug, Clone, Default)]
pub(crate) struct Regular {
    series: BTreeMap<Routine, Series>,
    /// The routines that must go on after the faults, with their longest usual pauses.
    pub(crate) expected: BTreeMap<Routine, Duration>,
    /// The end of the last pause that was much longer than usual.
    pub(crate) resumed: Duration,
}

/// The successful requests of one routine.
#[derive(Debug, Clone, Default)]
struct Series {
    last: Duration,
    /// After the start: the number of different seconds with a request, and the longest time between two requests.
    seconds: u32,
    pause: Duration,
}

impl Regular {
    pub(super) fn read(
        &mut self,
        now: Duration,
        event: &Event,
        cluster: &Cluster,
        process: &Process,
    ) {
        match (event, process.own(event)) {
            (Event::Expected(expected), _) => {
                self.expected = expected.usual.routines.iter().cloned().collect();
                if expected.usual.is_operator && !expected.has_probe {
                    self.expected.entry(Routine::Any).or_insert(RENEWAL_MAX);
                }
            }
            // What has stopped before the faults need not come back.
            (Event::Action { .. }, _) if cluster.began == Some(now) => {
                self.expected.retain(|routine, pause| {
                    self.series
                        .get(routine)
                        .is_none_or(|series| now < series.last + 2 * *pause + CALM)
                })
            }
            (_, Some((member, Seen::Call { request, error: None, .. })))
                if !cluster.is_lost(member) =>
            {
                let kind = if request.is_write { Routine::Writes } else { Routine::Reads };
                let own = request.key().map(|key| kind(Bytes::copy_from_slice(stem(key))));
                let has_started = process.ready.is_some_and(|ready| ready + START_TIME < now);
                for routine in [Routine::Any].into_iter().chain(own) {
                    self.note_resumption(&routine, now, cluster);
                    self.add(routine, now, has_started);
                }
            }
            _ => {}
        }
    }

    fn add(&mut self, routine: Routine, now: Duration, has_started: bool) {
        let is_known = self.series.contains_key(&routine) || self.expected.contains_key(&routine);
        if !is_known && self.series.len() >= ROUTINES_MAX {
            return;
        }
        let series = self.series.entry(routine).or_default();
        if series.seconds > 0 {
            series.pause = series.pause.max(now - series.last);
        }
        series.seconds += u32::from(has_started && series.last.as_secs() < now.as_secs());
        series.last = now;
    }

    fn note_resumption(&mut self, routine: &Routine, now: Duration, cluster: &Cluster) {
        let Some((since, pause)) = cluster.recovery.zip(self.expected.get(routine).copied()) else {
            return;
        };
        // A usual pause after the faults is no delay.
        if self.has_stopped(routine, pause, since, now) && since + 2 * pause < now {
            self.resumed = now;
        }
    }

    fn has_stopped(
        &self,
        routine: &Routine,
        pause: Duration,
        since: Duration,
        now: Duration,
    ) -> bool {
        let last = self.series.get(routine).map_or(Duration::ZERO, |series| series.last);
        last < since || last + SILENCE.max(3 * pause) < now
    }

    /// The expected routines that have not come back `since` the faults, or have stopped again.
    pub(crate) fn stopped(
        &self,
        since: Duration,
        now: Duration,
    ) -> impl Iterator<Item = (&Routine, &Duration)> {
        self.expected
            .iter()
            .filter(move |(routine, pause)| self.has_stopped(routine, **pause, since, now))
    }

    /// The routines that still go on, and have had requests in at least so many seconds, with their longest pauses.
    pub(crate) fn routines(
        &self,
        now: Duration,
        seconds_min: u32,
    ) -> impl Iterator<Item = (Routine, Duration)> {
        let going_on = self
            .series
            .iter()
            .filter(move |(_, series)| now <= series.last + 2 * series.pause + START_TIME);
        going_on
            .filter(move |(_, series)| series.seconds >= seconds_min)
            .map(|(routine, series)| (routine.clone(), series.pause))
    }
}
