//! Slows large writes while the checkpoint is far behind.
//!
//! A write stays in memory until the checkpoint has it. A bulk load can be faster than the checkpoint, and would then
//! fill the memory up to the limit at which writes fail. So while the backlog is large, large writes take turns at a
//! fixed rate.
//!
//! No write must fail because of the throttle, so its delay has a limit. Clients that together have more than a second
//! of that rate in flight therefore exceed it. The hard limit of the backlog still holds for them.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The rate that throttled writes share.
const BYTES_PER_SEC: u32 = 16 << 20;
/// Smaller writes are not throttled. They are too slow to outrun the checkpoint, and must not queue behind a load.
const THROTTLED_BYTES_MIN: u64 = 4 << 10;
/// The longest delay of a write. It is well below the timeouts of clients.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Throttle {
    /// When the earlier writes will have used up their share of the rate.
    next_turn: Mutex<Option<Instant>>,
}

impl Throttle {
    /// Counts a write of this size, and returns when it may begin.
    pub(super) fn take_turn(&self, bytes: u64, now: Instant) -> Instant {
        if bytes < THROTTLED_BYTES_MIN {
            return now;
        }
        let mut next_turn = self.next_turn.lock();
        // The write begins when the earlier ones have used their share, but waits at most `DELAY_MAX`.
        let turn = next_turn.unwrap_or(now).clamp(now, now + DELAY_MAX);
        // This write uses up `bytes / BYTES_PER_SEC` seconds of the shared rate.
        *next_turn = Some(turn + Duration::from_secs(bytes) / BYTES_PER_SEC);
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays, in milliseconds, of writes that arrive at these milliseconds and have these KiB.
    fn delays<const COUNT: usize>(writes: [(u64, u64); COUNT]) -> [u128; COUNT] {
        let (throttle, start) = (Throttle::default(), Instant::now());
        writes.map(|(ms, kib)| {
            let now = start + Duration::from_millis(ms);
            (throttle.take_turn(kib << 10, now) - now).as_millis()
        })
    }

    #[test]
    fn large_writes_share_the_rate_and_small_ones_pass() {
        assert_eq!(delays([(0, 2048), (0, 2048), (0, 3), (50, 4)]), [0, 125, 0, 200]);
    }

    #[test]
    fn a_load_below_the_rate_is_not_delayed() {
        assert_eq!(delays([(0, 1024), (63, 1024), (126, 1024)]), [0, 0, 0]);
    }

    #[test]
    fn a_delay_has_a_limit() {
        assert_eq!(delays([(0, 100 << 10), (0, 1024), (0, 1024)]), [0, 1000, 1000]);
    }
}
