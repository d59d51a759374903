//! Pauses long work of the checkpoint thread, so that client requests have the disk and a processor to themselves for
//! a part of the time.

use std::thread;
use std::time::{Duration, Instant};

/// The work pauses after this many bytes of records.
const PACE_BYTES: usize = 512 << 10;
/// Maximum length of such a pause.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The share of the time that the work takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DutyCycle {
    Half,
    /// For the move from sled to the version file. All members make it at the same moment, and the limit for sled keeps
    /// it short.
    Quarter,
}

impl DutyCycle {
    /// The pause that follows work which took `elapsed`, of which it has `yielded` the processor to other threads.
    fn pause(self, elapsed: Duration, yielded: Duration) -> Duration {
        let worked = elapsed.saturating_sub(yielded);
        let pause = match self {
            DutyCycle::Half => worked,
            DutyCycle::Quarter => 3 * worked,
        };
        pause.saturating_sub(yielded).min(PAUSE_MAX)
    }
}

pub(super) struct Throttle {
    duty_cycle: DutyCycle,
    bytes: usize,
    since: Instant,
    /// The total time for which the work had yielded the processor at `since`.
    yielded: Duration,
}

impl Throttle {
    pub(super) fn begin(duty_cycle: DutyCycle, yielded: Duration) -> Throttle {
        Throttle { duty_cycle, bytes: 0, since: Instant::now(), yielded }
    }

    /// Counts processed bytes, and sleeps after every [`PACE_BYTES`]. `yielded` is the total time for which the work has
    /// yielded the processor so far.
    pub(super) fn add_and_pause(
        &mut self,
        bytes: usize,
        yielded: Duration,
        skips_pause: impl Fn() -> bool,
    ) {
        self.bytes += bytes;
        if self.bytes < PACE_BYTES {
            return;
        }
        if !skips_pause() {
            let yielded_since = yielded.saturating_sub(self.yielded);
            thread::sleep(self.duty_cycle.pause(self.since.elapsed(), yielded_since));
        }
        *self = Throttle::begin(self.duty_cycle, yielded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yields_count_as_a_part_of_the_pause() {
        let pauses_ms = |elapsed_ms, yielded_ms| {
            let [elapsed, yielded] = [elapsed_ms, yielded_ms].map(Duration::from_millis);
            [DutyCycle::Half, DutyCycle::Quarter].map(|it| it.pause(elapsed, yielded).as_millis())
        };
        assert_eq!(pauses_ms(10, 0), [10, 30]);
        assert_eq!(pauses_ms(10, 2), [6, 22]);
        assert_eq!(pauses_ms(10, 8), [0, 0]);
        assert_eq!(pauses_ms(500, 0), [100, 100]);
    }
}
