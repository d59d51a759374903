//! Learns from the trace of a run without faults what the service usually does. This module has no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::control_plane::is_of_api_server;
use crate::testing::recovery::Rate;
use crate::testing::trace::seen::Seen;
use crate::testing::trace::{Event, Reader, UNNAMED, Usual};

/// Requests so soon after the service is ready belong to its start.
const START_TIME: Duration = Duration::from_secs(1);
/// The run lasts at least so long, and at most so long. Most clients renew a lease of 30 seconds after 10.
const LENGTH: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(12));
/// So many requests or probes end the run early.
const SAMPLES: u32 = 4;
/// The most leases that it follows.
const LEASES_MAX: usize = 10_000;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Survey {
    usual: Usual,
    started: Duration,
    ready: Option<Duration>,
    /// The number of requests after the start, the time of the last one, and the longest time between two.
    requests: u32,
    last: Duration,
    gap: Duration,
    probes: u32,
    rate: Rate,
    /// The leases that are not revoked, with their grants, their TTLs, and whether they were renewed.
    leases: BTreeMap<i64, (Duration, Duration, bool)>,
}

impl Reader for Survey {
    fn read(&mut self, now: Duration, event: &Event) {
        match event {
            Event::ControlPlane { .. } => self.usual.is_operator = true,
            _ if self.usual.is_operator && is_of_api_server(event) => {}
            Event::Started => self.started = now,
            Event::Ready => self.ready = Some(now),
            Event::Probe { took, failure: None } if self.ready.is_some() => {
                (self.probes, self.usual.probe) = (self.probes + 1, self.usual.probe.max(*took));
            }
            Event::Client { name, seen, .. } if **name != *UNNAMED => match *seen {
                Seen::Call { .. } if self.ready.is_some_and(|ready| ready + START_TIME < now) => {
                    self.gap = if self.requests > 0 {
                        self.gap.max(now - self.last)
                    } else {
                        Duration::ZERO
                    };
                    (self.requests, self.last) = (self.requests + 1, now);
                }
                Seen::Sent(_) | Seen::Watching { .. } => {
                    self.usual.per_second = self.usual.per_second.max(self.rate.add(now));
                }
                Seen::Granted { lease, ttl } if self.leases.len() < LEASES_MAX => {
                    self.leases.insert(lease, (now, ttl, false));
                }
                Seen::Renewed { lease, .. } => {
                    if let Some((_, ttl, is_renewed)) = self.leases.get_mut(&lease) {
                        (self.usual.renewed_ttl, *is_renewed) = (Some(*ttl), true);
                    }
                }
                Seen::Revoked(lease) => drop(self.leases.remove(&lease)),
                _ => {}
            },
            _ => {}
        }
    }
}

impl Survey {
    /// `None` until the run has been long enough.
    pub(super) fn usual(&self, now: Duration, watchers: usize) -> Option<Usual> {
        let ready = self.ready?;
        let is_regular = self.requests > 1 && now <= self.last + 2 * self.gap + START_TIME;
        let may_be_renewed = |(at, ttl, is_renewed): &(Duration, Duration, bool)| {
            !is_renewed && now < *at + *ttl / 2
        };
        let is_known = (is_regular && self.requests >= SAMPLES || self.probes >= SAMPLES)
            && (self.usual.renewed_ttl.is_some() || !self.leases.values().any(may_be_renewed));
        let (start, gap) = (ready.saturating_sub(self.started), is_regular.then_some(self.gap));
        (now >= ready + if is_known { LENGTH.0 } else { LENGTH.1 }).then_some(Usual {
            start,
            gap,
            watchers,
            ..self.usual
        })
    }
}
