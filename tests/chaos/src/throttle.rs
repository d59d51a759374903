//! The bandwidth of a thin link, which its connections use in the order of their requests.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// An idle link saves up this much of its time. That lets a small message pass without a timer, and
/// makes up for timers that fire late.
const BURST: Duration = Duration::from_millis(10);

/// A limit of bandwidth.
#[derive(Debug)]
pub struct Throttle {
    mbit_per_sec: u64,
    /// When the bytes of all earlier reservations have passed.
    free_at: Mutex<Instant>,
}

impl Throttle {
    /// A link of this bandwidth, which is more than 0.
    pub fn new(mbit_per_sec: u64) -> Throttle {
        Throttle { mbit_per_sec, free_at: Mutex::new(Instant::now()) }
    }

    /// Reserves the link for some bytes, and returns when they will have passed.
    pub fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let start = (*free_at).max(now - BURST);
        *free_at = start + Duration::from_micros(8 * bytes as u64 / self.mbit_per_sec);
        *free_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_share_the_bandwidth_and_idle_time_is_not_saved_up() {
        let throttle = Throttle::new(8);
        let second = Duration::from_secs(1);
        let now = Instant::now() + 60 * second;
        assert!(throttle.reserve(0, now) < now);
        assert_eq!(throttle.reserve(1_000_000, now), now + second - BURST);
        assert_eq!(throttle.reserve(1_000_000, now), now + 2 * second - BURST);
    }
}
