//! The result of one run, as text.

use std::fmt::Write as _;

use crate::load::meter::Outcome;
use crate::load::workload::Load;
use crate::report::numbers::{micros, milliseconds};

/// Above this share of one processor, the generator limits the rate.
const SATURATED: f64 = 0.9;

/// One run.
pub fn render(load: &Load, outcome: &Outcome) -> String {
    let mut text = String::new();
    let count = outcome.latencies.count();
    let elapsed = outcome.elapsed.as_secs_f64();
    let _ = writeln!(
        text,
        "{:?}: {count} operations in {elapsed:.2} s by {} clients over {} connections: {:.0} per second",
        load.kind,
        load.clients,
        load.conns,
        outcome.rate()
    );
    let [p50, p90, p99, p999] =
        [50.0, 90.0, 99.0, 99.9].map(|percent| milliseconds(outcome.latencies.percentile(percent)));
    let max = milliseconds(outcome.latencies.max());
    let _ =
        writeln!(text, "latency  p50 {p50}  p90 {p90}  p99 {p99}  p99.9 {p999}  max {max}  (ms)");
    if let Some(cpu) = outcome.server_cpu {
        let _ = write!(text, "server   {:.1} us of processor per operation", micros(cpu, count));
        if let Some(bytes) = outcome.server_resident_bytes {
            let _ = write!(text, ", {} MiB resident", bytes >> 20);
        }
        let _ = writeln!(text);
    }
    let _ = write!(
        text,
        "client   {:.1} us of processor per operation{}",
        micros(outcome.own_cpu, count),
        if saturated(outcome) { ": the generator was the limit" } else { "" }
    );
    if outcome.errors > 0 {
        let first = outcome.first_error.as_deref().unwrap_or_default();
        let _ = write!(text, "\nerrors   {}, the first: {first}", outcome.errors);
    }
    text
}

/// Whether the generator limited the rate.
pub fn saturated(outcome: &Outcome) -> bool {
    outcome.own_cpu.as_secs_f64() > SATURATED * outcome.elapsed.as_secs_f64()
}
