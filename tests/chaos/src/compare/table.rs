//! The results of a comparison as text.

use std::fmt::{self, Display};
use std::time::Duration;

use super::probe::Probe;
use super::verdict::{Metric, Outcome, Phase, Sample, median, values};
use crate::faults::Fault;

/// One scenario with its medians, and the complaints of all its runs.
pub(super) struct Line<'a>(pub(super) &'a Outcome);

impl Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = self.0;
        write!(f, "{}\n ", outcome.scenario)?;
        for (probe, phase) in outcome.metrics() {
            if phase == Phase::During {
                write!(f, "   {}", probe.name())?;
            }
            let (server, reference) = outcome.medians((probe, phase));
            write!(f, " {:.1}/{:.1}", server.as_secs_f64(), reference.as_secs_f64())?;
        }
        if outcome.server.len() > 1 {
            write!(f, "   ({} runs)", outcome.server.len())?;
        }
        if outcome.is_behind() {
            write!(f, "   BEHIND")?;
        }
        write_complaints(f, "server", &outcome.server)?;
        write_complaints(f, "reference", &outcome.reference)
    }
}

fn write_complaints(f: &mut fmt::Formatter<'_>, program: &str, samples: &[Sample]) -> fmt::Result {
    for (index, sample) in samples.iter().enumerate() {
        for complaint in &sample.complaints {
            write!(f, "\n    {program}, run {}: {complaint}", index + 1)?;
        }
    }
    Ok(())
}

/// A table for each kind of request, and the scenarios in which the server is behind.
pub(super) struct Summary<'a>(pub(super) &'a [Outcome]);

impl Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for probe in Probe::ALL {
            write_table(f, self.0, probe)?;
        }
        let behind: Vec<&Outcome> = self.0.iter().filter(|outcome| outcome.is_behind()).collect();
        for outcome in &behind {
            writeln!(f, "\n{}", Line(outcome))?;
            for metric in outcome.metrics().filter(|metric| outcome.is_behind_in(*metric)) {
                write_runs(f, outcome, metric)?;
            }
        }
        let ahead = self.0.iter().filter(|outcome| outcome.is_ahead()).count();
        write!(
            f,
            "\n{} schedules: the server is more than two election timeouts behind in {}, and the reference in {ahead}",
            self.0.len(),
            behind.len()
        )
    }
}

/// Writes a row for each kind of fault alone, and one for the pairs that contain it.
fn write_table(f: &mut fmt::Formatter<'_>, outcomes: &[Outcome], probe: Probe) -> fmt::Result {
    let outcomes: Vec<&Outcome> =
        outcomes.iter().filter(|outcome| outcome.metrics().any(|(of, _)| of == probe)).collect();
    if outcomes.is_empty() {
        return Ok(());
    }
    let title = format!("longest wait for a {}", probe.name());
    writeln!(f, "\n{title:<38}{:>28}{:>28}", "during the fault", "after the repair")?;
    writeln!(f, "{:<38}{}", "", format!("{:>14}{:>14}", "server", "reference").repeat(2))?;
    writeln!(f, "{:<28}{:>10}{}{:>8}", "fault", "schedules", "  median   max".repeat(4), "behind")?;
    for (faults, suffix) in [(1, ""), (2, " + another")] {
        for fault in Fault::ALL {
            let mut row = outcomes.clone();
            row.retain(|outcome| outcome.scenario.schedule.injections.len() == faults);
            row.retain(|outcome| outcome.scenario.schedule.faults().any(|of| of == fault));
            if !row.is_empty() {
                write_row(f, &(fault.name() + suffix), &row, probe)?;
            }
        }
    }
    write_row(f, "all", &outcomes, probe)
}

fn write_row(
    f: &mut fmt::Formatter<'_>,
    name: &str,
    outcomes: &[&Outcome],
    probe: Probe,
) -> fmt::Result {
    write!(f, "{name:<28}{:>10}", outcomes.len())?;
    let metrics = [(probe, Phase::During), (probe, Phase::After)];
    for metric in metrics {
        let (server, reference): (Vec<_>, Vec<_>) =
            outcomes.iter().map(|outcome| outcome.medians(metric)).unzip();
        for waits in [server, reference] {
            let max = waits.iter().max().copied().unwrap_or_default();
            write!(f, "{:>8.1}{:>6.1}", median(waits).as_secs_f64(), max.as_secs_f64())?;
        }
    }
    let behind = outcomes
        .iter()
        .filter(|outcome| metrics.iter().any(|metric| outcome.is_behind_in(*metric)));
    writeln!(f, "{:>8}", behind.count())
}

/// Writes the value of each run.
fn write_runs(f: &mut fmt::Formatter<'_>, outcome: &Outcome, metric: Metric) -> fmt::Result {
    let (probe, phase) = metric;
    let phase = match phase {
        Phase::During => "during the fault",
        Phase::After => "after the repair",
    };
    let server = seconds(values(&outcome.server, metric));
    let reference = seconds(values(&outcome.reference, metric));
    writeln!(f, "    {} {phase}: server {server}, reference {reference}", probe.name())
}

fn seconds(values: Vec<Duration>) -> String {
    let all: Vec<String> =
        values.iter().map(|value| format!("{:.1}", value.as_secs_f64())).collect();
    format!("{:.1} ({})", median(values).as_secs_f64(), all.join(" "))
}
