//! The results of `--invariant`, a check of the user that must hold at all times.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Unchecked`, `Held` | the check succeeds | `Held` |
//! | `Unchecked`, `Held` | the check times out | `Incomplete` |
//! | any | the check fails | `Violated`, which is final |

use std::time::Duration;

use crate::trace::{CheckResult, Event};

#[derive(Debug, Default)]
pub(crate) enum Invariant {
    #[default]
    Unchecked,
    /// With the beginning of the last check.
    Held(Duration),
    /// Nothing is known about the time in which a check has hung.
    Incomplete,
    /// With the output of the first check that has failed.
    Violated(String),
}

impl Invariant {
    pub(super) fn read(&mut self, now: Duration, event: &Event) {
        let Event::Invariant { took, result } = event else { return };
        *self = match (&*self, result) {
            (Invariant::Violated(_), _) => return,
            (_, CheckResult::Failed(output)) => Invariant::Violated(output.clone()),
            (Invariant::Incomplete, _) | (_, CheckResult::TimedOut) => Invariant::Incomplete,
            (_, CheckResult::Succeeded) => Invariant::Held(now.saturating_sub(*took)),
        };
    }

    /// Whether all checks have succeeded, and one of them began at this time or later.
    pub(crate) fn has_held_until(&self, time: Duration) -> bool {
        matches!(*self, Invariant::Held(last) if last >= time)
    }
}
