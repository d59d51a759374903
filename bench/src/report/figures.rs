//! What was measured, by name, and the medians over rounds.
//!
//! A measurement records each figure as soon as it has it. So a failure loses only the later ones.

use std::fmt;
use std::time::Duration;

use crate::error::{Disturbed, Failure};
use crate::load::cost::Cost;
use crate::load::meter::Outcome;
use crate::load::paced::Latencies;
use crate::load::usage;
use crate::report::numbers::{MIB, median, micros, precise};

/// Characters of an error that a table quotes.
const ERROR_CHARS: usize = 160;
/// The text of a table for a figure that a program does not have.
const NOT_MEASURED: &str = "–";

/// One figure of one round.
pub enum Sample {
    Run(Box<Outcome>),
    /// Calls whose rate is not the result.
    Paced(Latencies),
    /// A number and its unit.
    Amount(f64, &'static str),
}

/// Which number of a [`Sample`] is meant.
#[derive(Clone, Copy, PartialEq)]
pub enum Aspect {
    Amount,
    Rate,
    P50,
    P99,
    Max,
    Cpu,
}

/// A number and its unit.
#[derive(Clone, Copy)]
pub struct Value(pub f64, pub &'static str);

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", precise(self.0), self.1).trim_end())
    }
}

impl Sample {
    fn value(&self, aspect: Aspect) -> Result<Value, String> {
        let latencies = match (self, aspect) {
            (Sample::Amount(amount, unit), _) => return Ok(Value(*amount, unit)),
            (Sample::Run(run), Aspect::Rate) => return Ok(Value(run.rate(), "/s")),
            (Sample::Run(run), Aspect::Cpu) => {
                let cpu = run.server_cpu.ok_or("the processor time is not known")?;
                return Ok(Value(micros(cpu, run.latencies.count()), "µs"));
            }
            (Sample::Run(run), _) => &run.latencies,
            (Sample::Paced(calls), _) => match calls.failures() {
                Some(failures) => return Err(one_line(&failures)),
                None => &calls.all,
            },
        };
        let latency = match aspect {
            _ if latencies.count() == 0 => return Err("no requests".to_owned()),
            Aspect::P50 => latencies.percentile(50.0),
            Aspect::P99 => latencies.percentile(99.0),
            Aspect::Max => latencies.max(),
            _ => return Err(NOT_MEASURED.to_owned()),
        };
        Ok(Value(latency.as_secs_f64() * 1e3, "ms"))
    }
}

/// One round on one server.
#[derive(Default)]
pub struct Figures {
    pub samples: Vec<(String, Sample)>,
    /// Why the round ended early.
    pub failure: Option<String>,
    /// Whether that reason was no fault of the server.
    pub is_disturbed: bool,
}

impl Figures {
    /// Records a run. One with failed requests is an error.
    pub fn run(&mut self, name: &str, outcome: Outcome) -> Result<(), Failure> {
        let outcome = outcome.without_errors().map_err(|error| format!("{name}: {error}"))?;
        self.samples.push((name.to_owned(), Sample::Run(Box::new(outcome))));
        Ok(())
    }

    /// Records calls whose rate is not the result, such as puts at a steady rate.
    pub fn paced(&mut self, name: &str, latencies: Latencies) {
        self.samples.push((name.to_owned(), Sample::Paced(latencies)));
    }

    /// Records a number.
    pub fn amount(&mut self, name: &str, amount: f64, unit: &'static str) {
        self.samples.push((name.to_owned(), Sample::Amount(amount, unit)));
    }

    /// Records a time.
    pub fn time(&mut self, name: &str, time: Duration) {
        self.amount(name, time.as_secs_f64() * 1e3, "ms");
    }

    /// Records the time of an operation, and its processor time under [`cpu_of`] the name.
    pub fn cost(&mut self, name: &str, cost: Cost) {
        self.time(name, cost.time);
        self.time(&cpu_of(name), cost.cpu);
    }

    /// Records a size.
    pub fn size(&mut self, name: &str, bytes: u64) {
        self.amount(name, bytes as f64 / MIB, "MiB");
    }

    /// Records the resident memory of these processes.
    pub fn memory(&mut self, name: &str, pids: &[u32]) -> Result<(), Failure> {
        self.size(name, usage::resident_bytes_of_all(pids).ok_or("the server has ended")?);
        Ok(())
    }

    /// Records why the round ended early.
    pub fn fail(&mut self, error: &Failure) {
        eprintln!("failed: {error}");
        self.failure = Some(format!("failed: {}", one_line(&error.to_string())));
        self.is_disturbed = error.is::<Disturbed>();
    }

    /// What was recorded under `name`.
    pub fn sample(&self, name: &str) -> Option<&Sample> {
        self.samples.iter().find(|(known, _)| known == name).map(|(_, sample)| sample)
    }

    /// The first failure of the server in this round: of a call, or of the whole round.
    pub fn first_failure(&self) -> Option<String> {
        for (name, sample) in &self.samples {
            if let Sample::Paced(calls) = sample
                && let Some(failures) = calls.failures()
            {
                return Some(format!("{name}: {}", one_line(&failures)));
            }
        }
        if self.is_disturbed {
            return None;
        }
        self.failure.clone()
    }
}

/// The name of the processor time of an operation.
pub fn cpu_of(operation: &str) -> String {
    format!("{operation}: CPU")
}

/// The median of a figure. If a round failed before it had the figure, the result is that failure: a
/// median of the other rounds would hide it.
pub fn median_of(rounds: &[Figures], name: &str, aspect: Aspect) -> Result<Value, String> {
    let mut values = Vec::new();
    for round in rounds {
        match (round.sample(name), &round.failure) {
            (Some(sample), _) => values.push(sample.value(aspect)?),
            (None, Some(failure)) => return Err(failure.clone()),
            (None, None) => {}
        }
    }
    let unit = values.first().ok_or(NOT_MEASURED)?.1;
    Ok(Value(median(&values.iter().map(|value| value.0).collect::<Vec<_>>()), unit))
}

/// The runs that were recorded under `name`.
pub fn runs<'a>(rounds: &'a [Figures], name: &'a str) -> impl Iterator<Item = &'a Outcome> {
    rounds.iter().filter_map(move |round| match round.sample(name)? {
        Sample::Run(outcome) => Some(&**outcome),
        _ => None,
    })
}

/// A value for a table, or why there is none.
pub fn cell(value: &Result<Value, String>) -> String {
    value.as_ref().map_or_else(String::clone, Value::to_string)
}

fn one_line(error: &str) -> String {
    error.replace(['\n', '|'], " ").chars().take(ERROR_CHARS).collect()
}
