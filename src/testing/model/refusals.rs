//! Counts how often a client gets the same refusal, such as "lease not found".

use std::time::Duration;

use super::context::Context;
use super::faults::Moment;

/// A client ignores a refusal if it gets it this often, and for this long. Fewer can be requests that were under way.
const COUNT_MIN: u32 = 4;
const DURATION_MIN: Duration = Duration::from_secs(3);

/// A series of at least one refusal.
#[derive(Debug, Clone)]
pub(super) struct Refusals {
    pub(super) first: Moment,
    pub(super) last: Duration,
    count: u32,
}

impl Refusals {
    /// Adds a refusal to a series, or begins one.
    pub(super) fn add<'a>(series: &'a mut Option<Refusals>, context: Context<'_>) -> &'a Refusals {
        let series = series.get_or_insert_with(|| Refusals {
            first: context.moment(),
            last: context.now,
            count: 0,
        });
        series.last = context.now;
        series.count = series.count.saturating_add(1);
        series
    }

    pub(super) fn are_ignored(&self) -> bool {
        self.count >= COUNT_MIN && self.first.at + DURATION_MIN <= self.last
    }
}
