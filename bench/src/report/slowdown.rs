//! How much another activity of the server slows puts at a steady rate.
//!
//! One stall of the disk decides the p99 of a whole run, so the ratio of two such p99s varies widely. The
//! *typical p99* is the median of the p99s of each second. A few slow seconds do not move it, and a lasting
//! slowdown does.

use crate::load::paced::{Latencies, RATE};
use crate::report::figures::Figures;
use crate::report::numbers::{median, percentile};

pub const MEANWHILE: &str = "puts meanwhile";
pub const SLOWDOWN: &str = "typical p99 of puts, meanwhile against before";

/// Records the puts before and during the activity, and the ratio of their typical p99s.
pub fn record(figures: &mut Figures, before: Latencies, meanwhile: Latencies) {
    let [before_ms, meanwhile_ms] = [&before, &meanwhile].map(typical_p99_ms);
    figures.paced("puts before", before);
    figures.paced(MEANWHILE, meanwhile);
    figures.amount("typical p99 of puts before", before_ms, "ms");
    figures.amount("typical p99 of puts meanwhile", meanwhile_ms, "ms");
    figures.amount(SLOWDOWN, meanwhile_ms / before_ms, "");
}

/// NaN if there were no puts.
fn typical_p99_ms(puts: &Latencies) -> f64 {
    let all_ms: Vec<f64> = puts.in_order.iter().map(|put| put.as_secs_f64() * 1e3).collect();
    let p99s: Vec<f64> = all_ms.chunks(RATE).map(|second| percentile(second, 99.0)).collect();
    median(&p99s)
}
