//! The verdict of one scenario of `failover`.
//!
//! A scenario fails by one of the rules in `failure`. It passes by those in `pass`, when all that the service holds has
//! been seen to work again in time. Otherwise it is undecided.
//!
//! The evidence has this order: the user's checks, then facts, then the guesses that `guess` lists. A guess is a warning
//! if the probe passes. Without a probe, it leaves the scenario undecided.

mod failure;
mod guess;
mod pass;
mod recovery;
#[cfg(test)]
mod saved_traces;
#[cfg(test)]
mod tests;
mod verdict;

use std::time::Duration;

pub(crate) use self::pass::EVIDENCE_WAIT_MAX;
use self::recovery::Recovery;
pub(crate) use self::verdict::{Cause, Checked, ScenarioVerdict};
use crate::model::ServiceModel;

/// The machine was too busy if it has delayed kvorum itself by more than this part of the time to recover.
const STALLED_PART: u32 = 5;

/// `None` until it is known.
pub(crate) fn verdict(service: &ServiceModel, now: Duration) -> Option<ScenarioVerdict> {
    // There is no verdict before the first fault.
    service.model.faults.first_action?;
    if let Some(cause) = failure::at_any_time(service) {
        return Some(ScenarioVerdict::Failed(cause));
    }
    let recovery = Recovery::of(service, now)?;
    let verdict = match failure::after_faults(&recovery) {
        Some(cause) => ScenarioVerdict::Failed(cause),
        None => pass::verdict(&recovery)?,
    };
    if let ScenarioVerdict::Failed(cause) = &verdict
        && cause.depends_on_timing()
        && let Some(reason) = busy_machine(service)
    {
        return Some(ScenarioVerdict::Untested(reason));
    }
    Some(verdict)
}

/// A machine that holds kvorum up also holds the service up. Returns the text that says so.
pub(crate) fn busy_machine(service: &ServiceModel) -> Option<String> {
    if service.stalled <= service.expected.within / STALLED_PART {
        return None;
    }
    Some(format!(
        "a busy machine delayed kvorum by {:.1?}; stop other work and run it again",
        service.stalled
    ))
}
