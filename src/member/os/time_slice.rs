//! Lets other threads run during long background work, such as checkpoint rewrites, hashes and snapshot files.
//!
//! Linux may queue a thread that wakes up behind a busy one, even if another processor becomes idle a
//! moment later. The thread then waits for the next timer tick, up to 4 ms, and a put wakes several
//! threads. So background work yields the processor often, which costs almost nothing if nobody waits.
//!
//! A lower priority would also do that, but it lets the scheduler interrupt the work while it holds the
//! state's lock, and on a busy machine the work would hardly continue.

use std::thread;
use std::time::{Duration, Instant};

/// How long background work runs before it yields.
const SLICE: Duration = Duration::from_micros(100);

/// When one piece of background work yields next.
#[derive(Debug)]
pub(crate) struct TimeSlice {
    ends: Instant,
    yielded: Duration,
}

impl TimeSlice {
    pub(crate) fn begin() -> TimeSlice {
        TimeSlice { ends: Instant::now() + SLICE, yielded: Duration::ZERO }
    }

    /// Yields the processor if the slice is over. Call it often, and without holding a lock.
    pub(crate) fn yield_if_over(&mut self) {
        self.yield_with(Instant::now(), || {
            thread::yield_now();
            Instant::now()
        });
    }

    /// How long other threads have run because of the yields.
    pub(crate) fn yielded(&self) -> Duration {
        self.yielded
    }

    /// `yield_now` yields, and returns the time after that.
    fn yield_with(&mut self, now: Instant, yield_now: impl FnOnce() -> Instant) {
        if now < self.ends {
            return;
        }
        let resumed = yield_now();
        let waited = resumed.saturating_duration_since(now);
        self.yielded += waited;
        // On a busy machine, each yield takes milliseconds. The work must still end, because it keeps
        // compacted data in memory. So the yields take at most half of its time.
        self.ends = resumed + waited.max(SLICE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Does a second of work in steps of 10 µs, where each yield takes `wait`. Returns the number of
    /// yields and their total time.
    fn work(wait: Duration) -> (u32, Duration) {
        let mut slice = TimeSlice::begin();
        let (mut now, mut yields) = (slice.ends.checked_sub(SLICE).unwrap(), 0);
        for _ in 0..100_000 {
            now += Duration::from_micros(10);
            slice.yield_with(now, || {
                (now, yields) = (now + wait, yields + 1);
                now
            });
        }
        (yields, slice.yielded())
    }

    #[test]
    fn work_yields_after_each_slice() {
        assert_eq!(work(Duration::ZERO), (10_000, Duration::ZERO));
    }

    #[test]
    fn on_a_busy_machine_the_work_keeps_half_of_the_time() {
        assert_eq!(work(Duration::from_millis(4)), (250, Duration::from_secs(1)));
    }
}
