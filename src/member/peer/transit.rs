//! Measures how long the batches on a stream of messages have been on their way.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of batches whose times are kept. An older batch counts as sent with the oldest of these.
const TIMES_MAX: usize = 1024;

/// The batches that one stream has sent.
#[derive(Default)]
pub(super) struct Transit {
    sent: u64,
    /// When the last batches were sent, the oldest first.
    times: VecDeque<Instant>,
}

impl Transit {
    pub(super) fn note_sent(&mut self, now: Instant) {
        if self.times.len() == TIMES_MAX {
            self.times.pop_front();
        }
        self.times.push_back(now);
        self.sent += 1;
    }

    /// The age of the oldest batch that a peer with `arrived` batches lacks. Zero if it lacks none.
    pub(super) fn delay(&self, arrived: u64, now: Instant) -> Duration {
        let missing = usize::try_from(self.sent.saturating_sub(arrived)).unwrap_or(usize::MAX);
        let oldest = self.times.get(self.times.len().saturating_sub(missing));
        oldest.map_or(Duration::ZERO, |sent_at| now.saturating_duration_since(*sent_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_the_age_of_the_oldest_batch_that_has_not_arrived() {
        let (mut transit, began) = (Transit::default(), Instant::now());
        let at = |secs| began + Duration::from_secs(secs);
        assert_eq!(transit.delay(0, at(1)), Duration::ZERO);
        for secs in 0..2000 {
            transit.note_sent(at(secs));
        }
        for (arrived, secs) in [(2001, 0), (2000, 0), (1999, 1), (1500, 500), (0, TIMES_MAX as u64)]
        {
            assert_eq!(transit.delay(arrived, at(2000)).as_secs(), secs, "{arrived}");
        }
    }
}
