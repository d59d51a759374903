//! Tables in Markdown, with columns for etcd and kvorum.

use std::time::Duration;

use crate::load::meter::Outcome;
use crate::report::SIDES;
use crate::report::figures::{self, Aspect, Figures, Sample, cell, median_of};
use crate::report::numbers::{median, micros, milliseconds, number};
use crate::report::outcome::saturated;

/// The medians of etcd's and kvorum's rounds. A side without rounds has no column.
pub fn render(sides: &[Vec<Figures>; 2]) -> String {
    let mut rows: Vec<&(&str, Sample)> = Vec::new();
    for row in sides.iter().flatten().flat_map(|round| &round.samples) {
        if rows.iter().all(|known| known.0 != row.0) {
            rows.push(row);
        }
    }
    let both = sides.iter().all(|rounds| !rounds.is_empty());
    let (mut runs, mut amounts) = (String::new(), String::new());
    for (name, sample) in rows {
        let complete = || sides.iter().all(|rounds| median_of(rounds, name, Aspect::Rate).is_ok());
        let (legend, aspects): (_, &[Aspect]) = match sample {
            Sample::Run(_) if complete() => {
                let [etcd, kvorum] =
                    sides.each_ref().map(|rounds| Summary::of(figures::runs(rounds, name)));
                runs += &throughput_row(name, &etcd, &kvorum);
                continue;
            }
            Sample::Run(_) => {
                (": rate, p50, p99, CPU", &[Aspect::Rate, Aspect::P50, Aspect::P99, Aspect::Cpu])
            }
            Sample::Paced(_) => (": p50, p99, max", &[Aspect::P50, Aspect::P99, Aspect::Max]),
            Sample::Amount(..) => ("", &[Aspect::Amount]),
        };
        amounts += &format!("| {name}{legend} |");
        for rounds in sides.iter().filter(|rounds| !rounds.is_empty()) {
            let values: Vec<_> =
                aspects.iter().map(|aspect| median_of(rounds, name, *aspect)).collect();
            let shown = if values[0].is_ok() { values.len() } else { 1 };
            amounts +=
                &format!(" {} |", values[..shown].iter().map(cell).collect::<Vec<_>>().join(", "));
        }
        match sides.each_ref().map(|rounds| median_of(rounds, name, Aspect::Amount)) {
            [Ok(etcd), Ok(kvorum)] => amounts += &format!(" {:.2} |\n", kvorum.0 / etcd.0),
            _ => amounts += if both { " |\n" } else { "\n" },
        }
    }
    let head = if both {
        "| | etcd | kvorum | ratio |\n|---|---|---|---|\n"
    } else {
        "| | measured |\n|---|---|\n"
    };
    let mut text = String::new();
    for (head, rows) in [(THROUGHPUT_HEADER, runs), (head, amounts)] {
        if !rows.is_empty() {
            text += &format!("{head}{rows}\n");
        }
    }
    for (side, rounds) in SIDES.iter().zip(sides) {
        for (number, round) in (1..).zip(rounds) {
            if let Some(failure) = &round.failure {
                text += &format!("Round {number} of {side} {failure}\n\n");
            }
        }
    }
    text
}

/// The rounds of one measurement on one side.
pub struct Summary {
    pub rate: f64,
    /// The rate with the lowest and the highest, marked if the generator was the limit.
    pub rates: String,
    pub latencies: String,
    /// Processor time per operation, in microseconds.
    pub cpu_us: f64,
}

impl Summary {
    /// Medians of `runs`.
    pub fn of<'a>(runs: impl Iterator<Item = &'a Outcome>) -> Summary {
        let runs: Vec<&Outcome> = runs.collect();
        let rates: Vec<f64> = runs.iter().map(|run| run.rate()).collect();
        let rate = median(&rates);
        let [low, high] =
            [f64::min, f64::max].map(|choose| rates.iter().copied().reduce(choose).unwrap_or(0.0));
        let mark = if runs.iter().any(|run| saturated(run)) { " *" } else { "" };
        let [p50, p99] = [50.0, 99.0].map(|percent| {
            let all: Vec<f64> =
                runs.iter().map(|run| run.latencies.percentile(percent).as_secs_f64()).collect();
            milliseconds(Duration::from_secs_f64(median(&all)))
        });
        let cpu: Vec<f64> = runs
            .iter()
            .filter_map(|run| Some(micros(run.server_cpu?, run.latencies.count())))
            .collect();
        Summary {
            rate,
            rates: format!("{} ({}–{}){mark}", number(rate), number(low), number(high)),
            latencies: format!("{p50}, {p99}"),
            cpu_us: median(&cpu),
        }
    }
}

/// The head of a table of [`throughput_row`]s.
const THROUGHPUT_HEADER: &str = "\
| | etcd /s | kvorum /s | ratio | etcd p50, p99 ms | kvorum p50, p99 ms | etcd CPU µs | kvorum CPU µs |
|---|---|---|---|---|---|---|---|
";

/// One measurement on both sides.
fn throughput_row(name: &str, etcd: &Summary, kvorum: &Summary) -> String {
    format!(
        "| {name} | {} | {} | {:.2} | {} | {} | {} | {} |\n",
        etcd.rates,
        kvorum.rates,
        kvorum.rate / etcd.rate,
        etcd.latencies,
        kvorum.latencies,
        number(etcd.cpu_us),
        number(kvorum.cpu_us)
    )
}

/// A table, as it is printed, with a column for each side that was measured.
pub struct Columns<'a, T>(&'a [(&'static str, T)]);

impl<'a, T> Columns<'a, T> {
    /// Prints its head.
    pub fn head(sides: &'a [(&'static str, T)]) -> Columns<'a, T> {
        let names: Vec<&str> = sides.iter().map(|(name, _)| *name).collect();
        println!("| | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
        Columns(sides)
    }

    /// Prints a row.
    pub fn row(&self, name: &str, value: impl Fn(&T) -> String) {
        let values: Vec<String> = self.0.iter().map(|(_, side)| value(side)).collect();
        println!("| {name} | {} |", values.join(" | "));
    }

    /// What was measured of a side, if it was.
    pub fn side(&self, name: &str) -> Option<&'a T> {
        self.0.iter().find(|(side, _)| *side == name).map(|(_, side)| side)
    }
}
