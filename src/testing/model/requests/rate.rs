//! Finds a client that sends far more requests after a fault than before it.

use std::time::Duration;

use crate::model::context::Context;
use crate::model::symptom::Symptom;

/// A storm has more requests in a second than this, and this many times more than any second before the fault.
const STORM_MIN: u64 = 100;
const STORM_FACTOR: u64 = 10;

/// Counts requests and new watchers.
#[derive(Debug, Clone, Default)]
pub(super) struct Rate {
    /// The second of the last request, its count, and that of the second before it.
    second: u64,
    count: u64,
    previous_count: u64,
    /// The highest count without a fault.
    pub(super) usual_max: u64,
    storm_since: Option<Duration>,
}

impl Rate {
    pub(super) fn count(&mut self, context: Context<'_>) {
        let second = context.now.as_secs();
        if second != self.second {
            self.previous_count = if second == self.second + 1 { self.count } else { 0 };
            self.second = second;
            self.count = 0;
        }
        self.count += 1;
        if context.faults.first_action.is_none() {
            self.usual_max = self.usual_max.max(self.count);
            return;
        }
        let limit = STORM_MIN.max(STORM_FACTOR * self.usual_max.max(context.profile.per_second));
        if self.count > limit {
            self.storm_since.get_or_insert(context.now);
        } else if self.previous_count <= limit {
            // The current second is not over, so only the previous one can end a storm.
            self.storm_since = None;
        }
    }

    /// The beginning of a storm that still goes on, and its symptom.
    pub(super) fn storm(&self, now: Duration) -> Option<(Duration, Symptom)> {
        if now.as_secs() > self.second + 1 {
            return None;
        }
        Some((
            self.storm_since?,
            Symptom::Storm { per_second: self.count.max(self.previous_count) },
        ))
    }

    pub(super) fn forget_faults(&mut self) {
        self.storm_since = None;
    }
}
