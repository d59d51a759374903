//! All figures of a group, as tables in Markdown.

use crate::figures::{self, Aspect, Figures, Sample, cell, middle};
use crate::plan::SIDES;
use crate::report::{self, Summary};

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
        let complete = || sides.iter().all(|rounds| middle(rounds, name, Aspect::Rate).is_ok());
        let (legend, aspects): (_, &[Aspect]) = match sample {
            Sample::Run(_) if complete() => {
                let [etcd, kvorum] =
                    sides.each_ref().map(|rounds| Summary::of(figures::runs(rounds, name)));
                runs += &report::throughput_row(name, &etcd, &kvorum);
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
                aspects.iter().map(|aspect| middle(rounds, name, *aspect)).collect();
            let shown = if values[0].is_ok() { values.len() } else { 1 };
            amounts +=
                &format!(" {} |", values[..shown].iter().map(cell).collect::<Vec<_>>().join(", "));
        }
        match sides.each_ref().map(|rounds| middle(rounds, name, Aspect::Amount)) {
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
    for (head, rows) in [(report::THROUGHPUT_HEADER, runs), (head, amounts)] {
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
