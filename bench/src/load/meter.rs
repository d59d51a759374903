//! Measures the duration of a run, and the processor time of the servers and the generator.

use std::time::{Duration, Instant};

use crate::error::Failure;
use crate::load::histogram::Histogram;
use crate::load::usage;

/// The result of a run.
#[derive(Clone)]
pub struct Outcome {
    pub latencies: Histogram,
    pub elapsed: Duration,
    pub errors: u64,
    pub first_error: Option<String>,
    /// Processor time of the servers, if it is known.
    pub server_cpu: Option<Duration>,
    /// Processor time of this generator.
    pub own_cpu: Duration,
    /// Memory of the servers at the end.
    pub server_resident_bytes: Option<u64>,
}

impl Outcome {
    /// Returns an error if a request has failed.
    pub fn without_errors(self) -> Result<Outcome, Failure> {
        match &self.first_error {
            Some(first) => Err(format!("{} errors, the first: {first}", self.errors).into()),
            None => Ok(self),
        }
    }

    /// Operations per second.
    pub fn rate(&self) -> f64 {
        self.latencies.count() as f64 / self.elapsed.as_secs_f64()
    }
}

/// The counters at the start of a run.
pub struct Meter {
    pids: Vec<u32>,
    cpu: Option<Duration>,
    own_cpu: Duration,
    pub start: Instant,
}

impl Meter {
    /// Begins now; `pids` are the servers.
    pub fn start(pids: &[u32]) -> Meter {
        let own_cpu = usage::cpu(std::process::id()).unwrap_or_default();
        Meter { pids: pids.to_vec(), cpu: usage::cpu_of_all(pids), own_cpu, start: Instant::now() }
    }

    /// Ends a run whose operations took `latencies`.
    pub fn finish(self, latencies: Histogram) -> Outcome {
        let elapsed = self.start.elapsed();
        let cpu = self.cpu.zip(usage::cpu_of_all(&self.pids));
        Outcome {
            latencies,
            elapsed,
            errors: 0,
            first_error: None,
            server_cpu: cpu.map(|(before, after)| after - before),
            own_cpu: usage::cpu(std::process::id()).unwrap_or_default() - self.own_cpu,
            server_resident_bytes: usage::resident_bytes_of_all(&self.pids),
        }
    }
}
