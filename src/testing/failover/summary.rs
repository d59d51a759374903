//! The result of all scenarios: as a table for a terminal, and as HTML, JSON and JUnit XML.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use super::scenario::Scenario;
use super::texts::{hint_for, last_words, seconds, sentence};
use crate::testing::model::FailedProbes;
use crate::testing::report::{document, escaped, junit, table};
use crate::testing::rules::failover::{Cause, ScenarioVerdict};
use crate::testing::text::{Layout, Line, Tone, plain};
use crate::testing::timeline::Timeline;
use crate::testing::trace::UNNAMED;
use crate::testing::trace::seen::Library;

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// A terminal shows so many lines of a service that has exited.
const OUTPUT_LINES_MAX: usize = 5;
/// A result names so many things that were not seen.
const MISSING_EVIDENCE_MAX: usize = 3;
/// The width of the labels on a terminal.
const LABEL_WIDTH: usize = 8;

const TITLES: [&str; 5] = ["Scenario", "Fault", "#Recovery", "#Failed requests", "Verdict"];

/// The result of a [`Failover`](super::Failover). Its text is a report for a terminal.
pub struct Summary {
    pub(super) outcomes: Vec<Outcome>,
    pub(super) program: String,
    pub(super) within: Duration,
    pub(super) has_probe: bool,
    pub(super) length: Duration,
    /// The command line of the service.
    pub command: String,
    /// What comes before `--faults` in a command that repeats a scenario.
    pub repeat: String,
}

/// The result of one scenario.
pub(super) struct Outcome {
    pub(super) scenario: Scenario,
    pub(super) verdict: ScenarioVerdict,
    /// Why the attempt before this one has failed.
    pub(super) earlier: Option<Cause>,
    pub(super) failed_requests: u64,
    pub(super) probes_during_fault: Option<FailedProbes>,
    pub(super) library: Library,
    pub(super) output: String,
    pub(super) timeline: Timeline,
}

/// What a sentence about a scenario tells.
#[derive(Clone, Copy, PartialEq)]
enum Label {
    Checked,
    Cause,
    Reason,
    Hint,
    Note,
    Probe,
    Repeat,
}

impl Label {
    fn word(self) -> &'static str {
        match self {
            Label::Checked => "checked",
            Label::Cause => "cause",
            Label::Reason => "reason",
            Label::Hint => "hint",
            Label::Note => "note",
            Label::Probe => "probe",
            Label::Repeat => "repeat",
        }
    }

    /// Its released name in JSON.
    fn field(self) -> &'static str {
        if self == Label::Hint { "fix" } else { self.word() }
    }
}

impl Outcome {
    /// That of a scenario whose service has not run.
    pub(super) fn of(scenario: Scenario, verdict: ScenarioVerdict) -> Outcome {
        Outcome {
            scenario,
            verdict,
            earlier: None,
            failed_requests: 0,
            probes_during_fault: None,
            library: Library::default(),
            output: String::new(),
            timeline: Timeline::default(),
        }
    }

    pub(super) fn progress(&self) -> Line {
        self.title(match &self.verdict {
            ScenarioVerdict::Passed(time, _) => format!(", recovered after {}", seconds(*time)),
            ScenarioVerdict::Failed(cause) => format!(" ({})", cause.kind().name_in_failover()),
            ScenarioVerdict::Untested(reason) => format!(": {reason}"),
            ScenarioVerdict::Unproved(_) | ScenarioVerdict::Interrupted => String::new(),
        })
    }

    fn title(&self, rest: String) -> Line {
        Line::verdict(format!("{}: ", self.scenario.name), self.verdict.word(), rest)
    }

    /// Its row of the table, without the verdict.
    fn cells(&self) -> [String; 4] {
        let time = self.verdict.time().map_or("-".to_owned(), seconds);
        [
            self.scenario.name.to_owned(),
            self.scenario.fault.texts().1.to_owned(),
            time,
            self.failed_requests.to_string(),
        ]
    }
}

impl Summary {
    /// Whether the service has failed to recover in a scenario.
    pub fn has_failed(&self) -> bool {
        self.count(Tone::Bad) > 0
    }

    /// Whether it has recovered in all of them.
    pub fn has_passed(&self) -> bool {
        self.count(Tone::Good) == self.outcomes.len()
    }

    fn count(&self, tone: Tone) -> usize {
        self.outcomes.iter().filter(|outcome| outcome.verdict.word().0 == tone).count()
    }

    fn conclusion(&self) -> String {
        let (passed, all) = (self.count(Tone::Good), self.outcomes.len());
        let undecided = match self.count(Tone::Caution) {
            0 => String::new(),
            count => format!(", and {count} could not be judged"),
        };
        // A start and an operator get more time.
        let is_longer = |outcome: &Outcome| matches!(outcome.verdict, ScenarioVerdict::Passed(time, _) if time > self.within);
        let limit = if self.outcomes.iter().any(is_longer) {
            "in time".to_owned()
        } else {
            format!("within {:?}", self.within)
        };
        let mut text =
            format!("The service recovered {limit} in {passed} of {all} scenarios{undecided}.");
        if passed > 0 && !self.has_probe {
            text +=
                " Without --probe, kvorum has not checked that the service gives right answers.";
        }
        text
    }

    /// The sentences about a scenario. Unless it has simply passed, the last one is the command that repeats it.
    fn parts(&self, outcome: &Outcome) -> Vec<(Label, String)> {
        let has_several =
            outcome.timeline.clients().iter().filter(|client| client.name != UNNAMED).count() > 1;
        let text = |cause: &Cause| cause.text(self.within, has_several, outcome.library);
        let mut parts = match &outcome.verdict {
            ScenarioVerdict::Passed(_, checked) => vec![(Label::Checked, checked.to_string())],
            ScenarioVerdict::Failed(cause) => vec![
                (Label::Cause, text(cause)),
                (Label::Hint, cause.hint(outcome.scenario.fault, outcome.library)),
            ],
            ScenarioVerdict::Unproved(missing) => {
                let sentences =
                    missing.iter().take(MISSING_EVIDENCE_MAX).map(|(client, missing)| {
                        sentence(client.as_deref().filter(|_| has_several), missing)
                    });
                let hint =
                    missing.first().map(|(_, missing)| (Label::Hint, hint_for(missing).to_owned()));
                [(Label::Reason, Vec::from_iter(sentences).join(" "))]
                    .into_iter()
                    .chain(hint)
                    .collect()
            }
            ScenarioVerdict::Untested(reason) => vec![(Label::Reason, reason.clone())],
            ScenarioVerdict::Interrupted => {
                return vec![(Label::Reason, "A signal has ended the test.".to_owned())];
            }
        };
        if outcome.verdict.cause().is_none() {
            let earlier = outcome.earlier.as_ref().map(|cause| {
                format!("It failed once, but not when it was repeated. {}", text(cause))
            });
            // For example, the one write that a former holder of a lock still had under way.
            let finding =
                outcome.timeline.findings().into_iter().find(|finding| finding.client != UNNAMED);
            let finding = finding.map(|finding| {
                format!(
                    "{} {}.",
                    sentence(has_several.then_some(&finding.client), &finding.text),
                    finding.fix
                )
            });
            parts.extend(earlier.or(finding).map(|note| (Label::Note, note)));
        }
        if let Some(FailedProbes { count, last_output }) = &outcome.probes_during_fault {
            let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
            let text = format!(
                "The probe failed {times} during the fault{}. If that must never happen, check it with --invariant.",
                last_words(last_output)
            );
            parts.push((Label::Probe, text));
        }
        if parts.iter().any(|(label, _)| *label != Label::Checked) {
            parts.push((
                Label::Repeat,
                format!("{} --faults={} -- {}", self.repeat, outcome.scenario.name, self.command),
            ));
        }
        parts
    }

    /// The result as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let scenario = |outcome: &Outcome| {
            let time = outcome.verdict.time().map(|time| time.as_millis() as u64);
            let kind = outcome.verdict.cause().map(|cause| cause.kind().name_in_failover());
            let mut all = json!({
                "name": outcome.scenario.name, "verdict": outcome.verdict.word().1, "recovery_ms": time, "kind": kind,
                "failed_requests": outcome.failed_requests, "output": outcome.output,
            });
            let parts = self
                .parts(outcome)
                .into_iter()
                .map(|(label, text)| (label.field().to_owned(), text.into()));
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
        let case = |outcome: &Outcome| {
            let parts = self.parts(outcome);
            let text =
                parts.iter().map(|(label, text)| format!("{}: {text}\n", label.word())).collect();
            let first = parts.into_iter().next().map(|(_, text)| text).unwrap_or_default();
            let result = match outcome.verdict.word().0 {
                Tone::Good => junit::Result::Passed,
                Tone::Bad => junit::Result::Failure(first, text),
                Tone::Caution => junit::Result::Error(first, text),
            };
            let (name, output) = (outcome.scenario.name.to_owned(), outcome.output.clone());
            junit::Case { name, length: outcome.timeline.length(), result, output }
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
        let row = |outcome: &Outcome| {
            let ([name, title, time, failed], (tone, word)) =
                (outcome.cells(), outcome.verdict.word());
            let word = format!("<span class=\"{}\">{word}</span>", class(tone == Tone::Good));
            vec![format!("<a href=\"#{name}\">{name}</a>"), title, time, failed, word]
        };
        let mut body = format!(
            "<p class=\"verdict {}\">{}</p>\n<pre><b>$ {}</b></pre>\n{}<p>Each scenario had a new cluster of {}. \
             The time to recover counts from the moment at which the service could reach a majority with a leader again.</p>\n",
            class(self.has_passed()),
            self.conclusion(),
            escaped(&self.command),
            table(&TITLES, self.outcomes.iter().map(row).collect()),
            escaped(&self.program),
        );
        let mut outcomes = Vec::from_iter(&self.outcomes);
        outcomes.sort_by_key(|outcome| outcome.verdict.cause().is_none());
        for outcome in outcomes {
            let part = |(label, text): (Label, String)| {
                format!("<dt>{}</dt><dd>{}</dd>\n", label.word(), escaped(&text))
            };
            body += &format!(
                "<h2 id=\"{name}\">{name}: {}</h2>\n<dl>\n{}</dl>\n<div class=\"wide\">{}</div>\n\
                 <details><summary>The end of the output</summary><pre>{}</pre></details>\n",
                outcome.verdict.word().1,
                self.parts(outcome).into_iter().map(part).collect::<String>(),
                outcome.timeline.to_svg(),
                escaped(&outcome.output.replace('\r', "")),
                name = outcome.scenario.name,
            );
        }
        document("Test cluster: failover", &body)
    }

    /// The table with what each pass has checked, and the sentences about the other scenarios.
    pub fn lines(&self) -> Vec<Line> {
        let row = |[name, title, time, failed]: [String; 4]| {
            format!("{name:16}  {title:25}  {time:>8}  {failed:>15}  ")
        };
        let [titles @ .., last] = TITLES.map(|title| title.trim_start_matches('#').to_owned());
        let (mut table, mut details) =
            (vec![Line::new(Layout::Fixed, row(titles) + &last)], Vec::new());
        for outcome in &self.outcomes {
            table.push(Line {
                layout: Layout::Fixed,
                ..Line::verdict(row(outcome.cells()), outcome.verdict.word(), "")
            });
            let mut sentences = Vec::new();
            for (label, text) in self.parts(outcome) {
                match label {
                    Label::Checked => {
                        table.push(Line::prose(text).labelled(label.word(), LABEL_WIDTH + 1))
                    }
                    Label::Repeat => sentences
                        .push(Line::new(Layout::Command, text).labelled(label.word(), LABEL_WIDTH)),
                    _ => sentences.push(Line::prose(text).labelled(label.word(), LABEL_WIDTH)),
                }
            }
            if let Some(Cause::Exit(_) | Cause::Silent | Cause::Probe { .. }) =
                outcome.verdict.cause()
            {
                let last = Vec::from_iter(outcome.output.lines().rev().take(OUTPUT_LINES_MAX));
                sentences.extend(
                    last.iter().rev().map(|line| Line::new(Layout::Fixed, format!("  | {line}"))),
                );
            }
            if !sentences.is_empty() && outcome.verdict != ScenarioVerdict::Interrupted {
                details.extend(
                    [Line::default(), outcome.title(String::new())].into_iter().chain(sentences),
                );
            }
        }
        [table, details, vec![Line::default(), Line::prose(self.conclusion())]].concat()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plain(&self.lines()))
    }
}
