//! Latencies of puts at a steady rate: their text in a table, and their target.

use crate::load::puts::Latencies;
use crate::report::numbers::milliseconds;

/// How many times its normal value kvorum's p99 may be while it does something else.
const PROMISED_TIMES: f64 = 2.0;

/// The p50, the p99 and the maximum, in milliseconds.
pub fn render(latencies: &Latencies) -> String {
    let [p50, p99] = [50.0, 99.0].map(|percent| milliseconds(latencies.all.percentile(percent)));
    format!("{p50}, {p99}, {}", milliseconds(latencies.all.max()))
}

/// What kvorum promised of puts and did not keep: that none fails, and that they take about as
/// long as usual meanwhile.
pub fn broken(usual: &Latencies, meanwhile: &Latencies) -> Vec<String> {
    let mut broken: Vec<String> =
        [usual, meanwhile].iter().filter_map(|latencies| latencies.failures("puts")).collect();
    let [usual, meanwhile] = [usual, meanwhile].map(|latencies| latencies.all.percentile(99.0));
    if meanwhile.as_secs_f64() >= PROMISED_TIMES * usual.as_secs_f64() {
        let [meanwhile, usual] = [meanwhile, usual].map(milliseconds);
        broken.push(format!("the p99 of puts was {meanwhile} ms meanwhile, {usual} ms before"));
    }
    broken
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
    fn slow_or_failed_puts_are_a_broken_promise() {
        assert_eq!(broken(&latencies(10), &latencies(19)).len(), 0);
        assert_eq!(broken(&latencies(10), &latencies(21)).len(), 1);
        let mut failing = latencies(10);
        failing.count(Instant::now(), Err("timed out".into()));
        assert_eq!(broken(&latencies(10), &failing), ["1 puts failed, the first: timed out"]);
    }
}
