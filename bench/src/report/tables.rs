//! Tables in Markdown, with columns for kvorum, and for the baseline if it was measured.

use std::time::Duration;

use crate::load::meter::Outcome;
use crate::report::figures::{self, Aspect, Figures, Sample, cell, median_of};
use crate::report::numbers::{median, micros, milliseconds, number};
use crate::report::outcome::saturated;

/// Follows a rate that the load generator has limited.
const SATURATED_MARK: &str = " *";

/// The name of a program, and its rounds.
pub type Column<'a> = (&'a str, &'a [Figures]);

/// The medians of each column's rounds. With two columns, the ratio is the second divided by the first.
pub fn render(columns: &[Column]) -> String {
    let mut rows: Vec<&(String, Sample)> = Vec::new();
    for row in columns.iter().flat_map(|(_, rounds)| *rounds).flat_map(|round| &round.samples) {
        if rows.iter().all(|known| known.0 != row.0) {
            rows.push(row);
        }
    }
    let mut runs = String::new();
    let mut amounts = String::new();
    for (name, sample) in rows {
        let has_rate = |(_, rounds): &Column| median_of(rounds, name, Aspect::Rate).is_ok();
        if matches!(sample, Sample::Run(_)) && columns.iter().all(has_rate) {
            runs += &run_row(name, columns);
        } else {
            amounts += &amount_row(name, sample, columns);
        }
    }

    let mut text = String::new();
    if !runs.is_empty() {
        text += &format!("{}{runs}\n", head(columns, &[" /s", " p50, p99 ms", " CPU µs"]));
    }
    if runs.contains(SATURATED_MARK) {
        text += "\\* The load generator limited this rate.\n\n";
    }
    if !amounts.is_empty() {
        text += &format!("{}{amounts}\n", head(columns, &[""]));
    }
    for (program, rounds) in columns {
        for (number, round) in (1..).zip(*rounds) {
            if let Some(failure) = &round.failure {
                text += &format!("Round {number} of {program} {failure}\n\n");
            }
        }
    }
    text
}

/// A head with each column once for each of `units`. The ratio follows the first unit.
fn head(columns: &[Column], units: &[&str]) -> String {
    let mut cells = Vec::new();
    for unit in units {
        cells.extend(columns.iter().map(|(program, _)| format!("{program}{unit}")));
    }
    if columns.len() == 2 {
        cells.insert(2, "ratio".to_owned());
    }
    format!("| | {} |\n|---|{}\n", cells.join(" | "), "---|".repeat(cells.len()))
}

fn run_row(name: &str, columns: &[Column]) -> String {
    let summaries: Vec<Summary> =
        columns.iter().map(|(_, rounds)| Summary::of(figures::runs(rounds, name))).collect();
    let mut cells: Vec<String> = summaries.iter().map(|summary| summary.rates.clone()).collect();
    if let [baseline, kvorum] = &summaries[..] {
        cells.push(ratio(baseline.rate, kvorum.rate));
    }
    cells.extend(summaries.iter().map(|summary| summary.latencies.clone()));
    cells.extend(summaries.iter().map(|summary| number(summary.cpu_us)));
    format!("| {name} | {} |\n", cells.join(" | "))
}

fn amount_row(name: &str, sample: &Sample, columns: &[Column]) -> String {
    use Aspect::{Amount, Cpu, Max, P50, P99, Rate};
    let (legend, aspects): (_, &[Aspect]) = match sample {
        Sample::Run(_) => (": rate, p50, p99, CPU", &[Rate, P50, P99, Cpu]),
        Sample::Paced(_) => (": p50, p99, max", &[P50, P99, Max]),
        Sample::Amount(..) => ("", &[Amount]),
    };
    let mut cells = Vec::new();
    for (_, rounds) in columns {
        let values: Vec<_> =
            aspects.iter().map(|aspect| median_of(rounds, name, *aspect)).collect();
        // A failure would be the same text for each aspect.
        let shown = if values[0].is_ok() { values.len() } else { 1 };
        cells.push(values[..shown].iter().map(cell).collect::<Vec<_>>().join(", "));
    }
    if let [(_, baseline), (_, kvorum)] = columns {
        cells.push(match [baseline, kvorum].map(|rounds| median_of(rounds, name, Amount)) {
            [Ok(baseline), Ok(kvorum)] => ratio(baseline.0, kvorum.0),
            _ => String::new(),
        });
    }
    format!("| {name}{legend} | {} |\n", cells.join(" | "))
}

/// kvorum's figure divided by the baseline's. It is empty if the baseline's is 0.
pub fn ratio(baseline: f64, kvorum: f64) -> String {
    let ratio = kvorum / baseline;
    if ratio.is_finite() { format!("{ratio:.2}") } else { String::new() }
}

/// The rounds of one measurement on one program.
struct Summary {
    rate: f64,
    /// The rate with the lowest and the highest, marked if the generator was the limit.
    rates: String,
    latencies: String,
    /// Processor time per operation, in microseconds.
    cpu_us: f64,
}

impl Summary {
    /// Medians of `runs`.
    fn of<'a>(runs: impl Iterator<Item = &'a Outcome>) -> Summary {
        let runs: Vec<&Outcome> = runs.collect();
        let rates: Vec<f64> = runs.iter().map(|run| run.rate()).collect();
        let rate = median(&rates);
        let [low, high] =
            [f64::min, f64::max].map(|choose| rates.iter().copied().reduce(choose).unwrap_or(0.0));
        let mark = if runs.iter().any(|run| saturated(run)) { SATURATED_MARK } else { "" };
        let [p50, p99] = [50.0, 99.0].map(|percent| {
            let all: Vec<f64> =
                runs.iter().map(|run| run.latencies.percentile(percent).as_secs_f64()).collect();
            milliseconds(Duration::from_secs_f64(median(&all)))
        });
        let cpu: Vec<f64> = runs
            .iter()
            .filter_map(|run| Some(micros(run.server_cpu?, run.latencies.count())))
            .collect();
        let range = if runs.len() > 1 {
            format!(" ({}–{})", number(low), number(high))
        } else {
            String::new()
        };
        Summary {
            rate,
            rates: format!("{}{range}{mark}", number(rate)),
            latencies: format!("{p50}, {p99}"),
            cpu_us: median(&cpu),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_ratio_only_with_a_baseline() {
        let [etcd, kvorum] = [40, 10].map(|mib| {
            let mut figures = Figures::default();
            figures.size("memory", mib << 20);
            [figures]
        });
        assert_eq!(
            render(&[("etcd", &etcd), ("kvorum", &kvorum)]),
            "| | etcd | kvorum | ratio |\n|---|---|---|---|\n| memory | 40.0 MiB | 10.0 MiB | 0.25 |\n\n"
        );
        assert_eq!(
            render(&[("kvorum", &kvorum)]),
            "| | kvorum |\n|---|---|\n| memory | 10.0 MiB |\n\n"
        );
    }
}
