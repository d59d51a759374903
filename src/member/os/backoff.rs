//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with each retry.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The delay before the first retry.
    pub first: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// The delay that follows this many earlier retries.
    pub fn delay(self, retries: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(retries)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_limit() {
        let backoff = Backoff { first: Duration::from_millis(5), max: Duration::from_millis(30) };
        let delays_ms = [0, 1, 2, 3, u32::MAX].map(|retries| backoff.delay(retries).as_millis());
        assert_eq!(delays_ms, [5, 10, 20, 30, 30]);
    }
}
