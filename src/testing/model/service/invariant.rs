//! The results of `--invariant`, a check of the user that must hold at all times.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Unchecked`, `Held` | the check succeeds | `Held` |
//! | `Unchecked`, `Held` | the check fails | `Violated`, which is final |

use std::time::Duration;

use crate::testing::trace::Event;

#[derive(Debug, Default)]
pub(crate) enum Invariant {
    #[default]
    Unchecked,
    /// With the end of the last check.
    Held(Duration),
    /// With the output of the first check that has failed.
    Violated(String),
}

impl Invariant {
    pub(super) fn read(&mut self, now: Duration, event: &Event) {
        let Event::Invariant { violation } = event else { return };
        if matches!(self, Invariant::Violated(_)) {
            return;
        }
        *self = match violation {
            Some(output) => Invariant::Violated(output.clone()),
            None => Invariant::Held(now),
        };
    }

    pub(crate) fn has_held_since(&self, time: Duration) -> bool {
        matches!(*self, Invariant::Held(last) if last >= time)
    }
}
