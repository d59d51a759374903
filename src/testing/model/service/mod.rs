//! All that is known about a service in one run of `failover`.

mod invariant;
mod probes;
mod start;

use std::time::Duration;

pub(crate) use self::invariant::Invariant;
use self::probes::Probes;
pub(crate) use self::probes::{FailedProbes, PROBES_MIN};
use self::start::Start;
use super::Model;
use crate::trace::seen::Seen;
use crate::trace::{Event, Expected, Reader};

/// See the module documentation.
#[derive(Default)]
pub(crate) struct ServiceModel {
    pub(crate) expected: Expected,
    pub(crate) model: Model,
    pub(crate) probes: Probes,
    pub(crate) invariant: Invariant,
    pub(crate) start: Start,
    /// The number of its requests that have failed since the faults began.
    pub(crate) failed_requests: u64,
    /// What this scenario adds to its time to recover.
    pub(crate) allowance: Duration,
    /// For how long a busy machine has held kvorum up.
    pub(crate) stalled: Duration,
}

impl Reader for ServiceModel {
    fn read(&mut self, now: Duration, event: &Event) {
        self.model.read(now, event);
        self.start.read(now, event, &self.model);
        let faults = &self.model.faults;
        self.probes.read(now, event, faults, self.expected.profile.probe);
        self.invariant.read(now, event);
        match event {
            Event::Expected(expected) => self.expected = expected.clone(),
            Event::Recovering { allowance } => self.allowance = *allowance,
            Event::Stalled(time) => self.stalled += *time,
            _ => {}
        }
        if faults.first_action.is_some()
            && let Some((_, Seen::Call { error: Some(_), .. })) =
                self.model.process.own_action(event)
        {
            self.failed_requests += 1;
        }
    }
}
