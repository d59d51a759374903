//! Times as text and as numbers.

use std::time::{Duration, UNIX_EPOCH};

use crate::timeline::Timeline;

pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A time of the run: `70.25 s`.
pub(super) fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

/// A time of the run on the clock, in UTC: `13:05:09.250`.
pub(crate) fn clock(timeline: &Timeline, time: Duration) -> String {
    let began = timeline.began().and_then(|began| began.duration_since(UNIX_EPOCH).ok());
    let time = began.unwrap_or_default() + time;
    let secs = time.as_secs();
    format!(
        "{:02}:{:02}:{:02}.{:03}",
        secs / 3600 % 24,
        secs / 60 % 60,
        secs % 60,
        time.subsec_millis()
    )
}

/// How long something lasted: `180 ms`, `2.31 s`.
pub(super) fn length(time: Duration) -> String {
    match time.as_millis() {
        ms @ 0..1000 => format!("{ms} ms"),
        _ => seconds(time),
    }
}
