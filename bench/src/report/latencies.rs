//! Latencies of puts at a steady rate: their text in a table, and their target.

use crate::load::puts::Latencies;
use crate::report::numbers::milliseconds;

/// The p99 of puts during another activity must be below this multiple of the normal p99.
const TARGET_TIMES: f64 = 2.0;

/// The p50, the p99 and the maximum, in milliseconds.
pub fn render(latencies: &Latencies) -> String {
    let [p50, p99] = [50.0, 99.0].map(|percent| milliseconds(latencies.all.percentile(percent)));
    format!("{p50}, {p99}, {}", milliseconds(latencies.all.max()))
}

/// The missed targets for puts: none may fail, and the p99 must stay below [`TARGET_TIMES`] the
/// normal one.
pub fn missed(usual: &Latencies, meanwhile: &Latencies) -> Vec<String> {
    let mut missed: Vec<String> =
        [usual, meanwhile].iter().filter_map(|latencies| latencies.failures("puts")).collect();
    let [usual, meanwhile] = [usual, meanwhile].map(|latencies| latencies.all.percentile(99.0));
    if meanwhile.as_secs_f64() >= TARGET_TIMES * usual.as_secs_f64() {
        let [meanwhile, usual] = [meanwhile, usual].map(milliseconds);
        missed.push(format!("the p99 of puts was {meanwhile} ms meanwhile, {usual} ms before"));
    }
    missed
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn latencies(p99_ms: u64) -> Latencies {
        let mut latencies = Latencies::default();
        latencies.all.record(Duration::from_millis(p99_ms));
        latencies
    }

    #[test]
    fn slow_or_failed_puts_miss_a_target() {
        assert_eq!(missed(&latencies(10), &latencies(19)).len(), 0);
        assert_eq!(missed(&latencies(10), &latencies(21)).len(), 1);
        let mut failing = latencies(10);
        failing.count(Instant::now(), Err("timed out".into()));
        assert_eq!(missed(&latencies(10), &failing), ["1 puts failed, the first: timed out"]);
    }
}
