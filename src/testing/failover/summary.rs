//! The result of all scenarios: as a table for a terminal, and as HTML, JSON and JUnit XML.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use super::judge::{Cause, Verdict};
use super::scenario::Scenario;
use crate::config::wrapped;
use crate::testing::recovery::Dependence;
use crate::testing::report::{document, escaped, junit, table};
use crate::testing::timeline::Timeline;
use crate::testing::trace::UNNAMED;
use crate::testing::trace::seen::Library;

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// A terminal shows so many lines of a service that has exited.
const OUTPUT_LINES_MAX: usize = 5;

const TITLES: [&str; 5] = ["Scenario", "Fault", "#Recovery", "#Failed requests", "Verdict"];

/// The result of a [`Failover`](super::Failover). Its text is a report for a terminal.
pub struct Summary {
    pub(super) outcomes: Vec<Outcome>,
    pub(super) program: String,
    pub(super) within: Duration,
    pub(super) length: Duration,
    /// The command line of the service.
    pub command: String,
    /// What comes before `--faults` in a command that repeats a scenario.
    pub repeat: String,
}

/// The result of one scenario.
pub(super) struct Outcome {
    pub(super) scenario: Scenario,
    pub(super) verdict: Verdict,
    /// Why the attempt before this one has failed.
    pub(super) earlier: Option<Cause>,
    pub(super) dependence: Dependence,
    pub(super) failed_requests: u64,
    pub(super) library: Library,
    pub(super) output: String,
    pub(super) timeline: Timeline,
}

impl Outcome {
    /// That of a scenario whose service has not run.
    pub(super) fn undecided(scenario: Scenario, reason: String) -> Outcome {
        let (verdict, dependence) = (Verdict::Undecided(reason), Dependence::Watch);
        let (earlier, failed_requests, library, output, timeline) = Default::default();
        Outcome {
            scenario,
            verdict,
            earlier,
            dependence,
            failed_requests,
            library,
            output,
            timeline,
        }
    }

    pub(super) fn is_failed(&self) -> bool {
        matches!(self.verdict, Verdict::Failed(_))
    }

    fn is_passed(&self) -> bool {
        matches!(self.verdict, Verdict::Recovered(_))
    }

    fn is_undecided(&self) -> bool {
        matches!(self.verdict, Verdict::Undecided(_))
    }

    fn word(&self) -> &'static str {
        match self.verdict {
            Verdict::Recovered(_) => "passed",
            Verdict::Failed(_) => "failed",
            Verdict::Undecided(_) => "undecided",
        }
    }

    pub(super) fn progress(&self) -> String {
        match &self.verdict {
            Verdict::Recovered(time) => format!("recovered after {}", seconds(*time)),
            Verdict::Failed(cause) => format!("did not recover ({})", cause.name()),
            Verdict::Undecided(reason) => format!("undecided: {reason}"),
        }
    }

    fn cells(&self) -> [String; 5] {
        let time = if let Verdict::Recovered(time) = self.verdict {
            seconds(time)
        } else {
            "-".to_owned()
        };
        let (name, title) = (self.scenario.name.to_owned(), self.scenario.title().to_owned());
        [name, title, time, self.failed_requests.to_string(), self.word().to_owned()]
    }
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

impl Summary {
    /// Whether the service has failed to recover in a scenario.
    pub fn has_failed(&self) -> bool {
        self.outcomes.iter().any(Outcome::is_failed)
    }

    /// Whether it has recovered in all of them.
    pub fn has_passed(&self) -> bool {
        self.outcomes.iter().all(Outcome::is_passed)
    }

    fn count(&self, counts: fn(&Outcome) -> bool) -> usize {
        self.outcomes.iter().filter(|one| counts(one)).count()
    }

    fn conclusion(&self) -> String {
        let (passed, all) = (self.count(Outcome::is_passed), self.outcomes.len());
        let undecided = match self.count(Outcome::is_undecided) {
            0 => String::new(),
            count => format!(", and {count} could not be judged"),
        };
        format!(
            "The service recovered within {:?} in {passed} of {all} scenarios{undecided}.",
            self.within
        )
    }

    /// The sentences about a scenario, and last the command that repeats it, with their labels.
    fn parts(&self, outcome: &Outcome) -> Vec<(&'static str, String)> {
        let named = outcome.timeline.clients().iter().filter(|one| one.name != UNNAMED).count();
        let text = |cause: &Cause| cause.text(self.within, named > 1, outcome.library);
        let mut parts = match (&outcome.verdict, &outcome.earlier) {
            (Verdict::Recovered(_), None) => return Vec::new(),
            (Verdict::Recovered(_), Some(cause)) => {
                vec![(
                    "note",
                    format!("It failed once, and passed when it was repeated. {}", text(cause)),
                )]
            }
            (Verdict::Failed(cause), _) => {
                vec![("cause", text(cause)), ("fix", cause.fix(outcome.scenario, outcome.library))]
            }
            (Verdict::Undecided(reason), _) => vec![("reason", reason.clone())],
        };
        parts.push((
            "repeat",
            format!("{} --faults={} -- {}", self.repeat, outcome.scenario.name, self.command),
        ));
        parts
    }

    /// The result as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let scenario = |one: &Outcome| {
            let (time, kind) = match &one.verdict {
                Verdict::Recovered(time) => (Some(time.as_millis() as u64), None),
                Verdict::Failed(cause) => (None, Some(cause.name())),
                Verdict::Undecided(_) => (None, None),
            };
            let mut all = json!({
                "name": one.scenario.name, "verdict": one.word(), "recovery_ms": time, "kind": kind,
                "failed_requests": one.failed_requests, "output": one.output,
            });
            let parts =
                self.parts(one).into_iter().map(|(label, text)| (label.to_owned(), text.into()));
            if let Some(all) = all.as_object_mut() {
                all.extend(parts);
            }
            all
        };
        let all = json!({
            "version": JSON_VERSION, "has_passed": self.has_passed(), "summary": self.conclusion(),
            "command": self.command, "program": self.program, "within_ms": self.within.as_millis() as u64,
            "length_ms": self.length.as_millis() as u64,
            "scenarios": self.outcomes.iter().map(scenario).collect::<Value>(),
        });
        format!("{all:#}\n")
    }

    /// The result as JUnit XML, with a test case for each scenario.
    pub fn to_junit(&self) -> String {
        let case = |one: &Outcome| {
            let parts = self.parts(one);
            let text = parts.iter().map(|(label, text)| format!("{label}: {text}\n")).collect();
            let first = parts.into_iter().next().map(|(_, text)| text).unwrap_or_default();
            let result = match one.verdict {
                Verdict::Recovered(_) => junit::Result::Passed,
                Verdict::Failed(_) => junit::Result::Failure(first, text),
                Verdict::Undecided(_) => junit::Result::Error(first, text),
            };
            let (name, output) = (one.scenario.name.to_owned(), one.output.clone());
            junit::Case { name, length: one.timeline.length(), result, output }
        };
        junit::suite(
            "failover",
            &self.command,
            self.length,
            self.outcomes.iter().map(case).collect(),
        )
    }

    /// The result as one HTML page that needs no other file, with the timeline of each scenario.
    pub fn to_html(&self) -> String {
        let class = |is_good| if is_good { "good" } else { "bad" };
        let row = |one: &Outcome| {
            let [name, title, time, failed, word] = one.cells();
            let word = format!(
                "<span class=\"{}\">{word}</span>",
                class(matches!(one.verdict, Verdict::Recovered(_)))
            );
            vec![format!("<a href=\"#{name}\">{name}</a>"), title, time, failed, word]
        };
        let mut body = format!(
            "<p class=\"verdict {}\">{}</p>\n<pre><b>$ {}</b></pre>\n{}<p>Each scenario had a new cluster of {}. \
             The time to recover counts from the moment at which a majority had a leader again.</p>\n",
            class(self.has_passed()),
            self.conclusion(),
            escaped(&self.command),
            table(&TITLES, self.outcomes.iter().map(row).collect()),
            escaped(&self.program),
        );
        let mut outcomes = Vec::from_iter(&self.outcomes);
        outcomes.sort_by_key(|one| !one.is_failed());
        for one in outcomes {
            let part = |(label, text): (&str, String)| {
                format!("<dt>{label}</dt><dd>{}</dd>\n", escaped(&text))
            };
            body += &format!(
                "<h2 id=\"{name}\">{name}: {}</h2>\n<dl>\n{}</dl>\n<div class=\"wide\">{}</div>\n\
                 <details><summary>The end of the output</summary><pre>{}</pre></details>\n",
                one.word(),
                self.parts(one).into_iter().map(part).collect::<String>(),
                one.timeline.to_svg(),
                escaped(&one.output.replace('\r', "")),
                name = one.scenario.name,
            );
        }
        document("Test cluster: failover", &body)
    }
}

/// The table, and the sentences about each scenario that has not passed.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let titles = TITLES.map(|title| title.trim_start_matches('#').to_owned());
        for [name, title, time, failed, word] in
            [titles].into_iter().chain(self.outcomes.iter().map(Outcome::cells))
        {
            writeln!(f, "{name:16}  {title:25}  {time:>8}  {failed:>15}  {word}")?;
        }
        for outcome in &self.outcomes {
            let parts = self.parts(outcome);
            if let Some(((_, command), sentences)) = parts.split_last() {
                writeln!(f, "\n{}: {}", outcome.scenario.name, outcome.word())?;
                for (label, text) in sentences {
                    // As in the output of `run`. JSON has the released name.
                    let label = if *label == "fix" { "hint" } else { label };
                    let first = format!("  {:8}", format!("{label}:"));
                    f.write_str(&wrapped(&first, first.len(), text))?;
                }
                // A command must stay on one line.
                writeln!(f, "  repeat: {command}")?;
            }
            if matches!(
                outcome.verdict,
                Verdict::Failed(Cause::Exit(_) | Cause::Silent | Cause::Probe { .. })
            ) {
                let lines = Vec::from_iter(outcome.output.lines().rev().take(OUTPUT_LINES_MAX));
                lines.iter().rev().try_for_each(|line| {
                    writeln!(f, "  | {}", line.replace(char::is_control, " "))
                })?;
            }
        }
        writeln!(f, "\n{}", self.conclusion())
    }
}
