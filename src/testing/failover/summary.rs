//! The result of all scenarios, and the sentences about each one.

use std::time::Duration;

use super::advice::{Advisor, GivenFlags};
use super::diagnosis::{check_output, time_of_failure};
use super::scenario::Scenario;
use super::texts::{CHECK_LINES_MAX, last_lines, quote_last_line, seconds, sentence};
use crate::model::hints::Circumstances;
use crate::model::{FailedProbes, Problem, Symptom};
use crate::rules::failover::{Cause, ScenarioVerdict};
use crate::text::{Line, Tone};
use crate::timeline::Timeline;
use crate::timeline::clients::Held;
use crate::trace::UNNAMED;
use crate::trace::seen::quoted;

/// A result names this many things that were not seen, or that may be harmless.
const REASONS_MAX: usize = 3;

/// The result of a [`Failover`](super::Failover). Its text is a report for a terminal.
pub struct Summary {
    pub(super) outcomes: Vec<Outcome>,
    pub(super) program: String,
    pub(super) within: Duration,
    pub(super) given: GivenFlags,
    pub(super) length: Duration,
    /// The command line of the service.
    pub command: String,
    /// What comes before `--faults` in a command that repeats a scenario.
    pub repeat: String,
}

impl std::fmt::Debug for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Summary").field("program", &self.program).finish_non_exhaustive()
    }
}

/// The result of one scenario.
pub(super) struct Outcome {
    pub(super) scenario: Scenario,
    pub(super) verdict: ScenarioVerdict,
    /// Why the attempt before this one has failed.
    pub(super) earlier: Option<Cause>,
    pub(super) failed_requests: u64,
    pub(super) probes_during_fault: Option<FailedProbes>,
    /// Those of the client that the verdict concerns.
    pub(super) circumstances: Circumstances,
    pub(super) output: String,
    pub(super) timeline: Timeline,
}

/// What a sentence about a scenario tells.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Label {
    Checked,
    Cause,
    When,
    /// The last lines of a failed probe or invariant.
    Printed,
    Reason,
    Warning,
    Hint,
    Note,
    Probe,
    Repeat,
}

impl Label {
    pub(super) fn word(self) -> &'static str {
        match self {
            Label::Checked => "checked",
            Label::Cause => "cause",
            Label::When => "when",
            Label::Printed => "printed",
            Label::Reason => "reason",
            Label::Warning => "warning",
            Label::Hint => "hint",
            Label::Note => "note",
            Label::Probe => "probe",
            Label::Repeat => "repeat",
        }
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
            circumstances: Circumstances::default(),
            output: String::new(),
            timeline: Timeline::default(),
        }
    }

    pub(super) fn progress(&self) -> Line {
        self.title(match &self.verdict {
            ScenarioVerdict::Passed(pass) => format!(", recovered after {}", seconds(pass.time)),
            ScenarioVerdict::Failed(cause) => format!(" ({})", cause.kind().name()),
            ScenarioVerdict::Untested(reason) => format!(": {reason}"),
            ScenarioVerdict::Unproved(_)
            | ScenarioVerdict::NeedsProbe(_)
            | ScenarioVerdict::Interrupted => String::new(),
        })
    }

    pub(super) fn title(&self, rest: String) -> Line {
        Line::verdict(format!("{}: ", self.scenario.name), self.verdict.word(), rest)
    }

    pub(super) fn has_warning(&self) -> bool {
        !self.warnings().is_empty()
    }

    fn has_passed_takeover(&self) -> bool {
        matches!(&self.verdict, ScenarioVerdict::Passed(pass) if pass.checked.has_takeover)
    }

    fn warnings(&self) -> &[Problem] {
        match &self.verdict {
            ScenarioVerdict::Passed(pass) => &pass.warnings,
            _ => &[],
        }
    }

    /// The sentence that says why the probe has not noticed a gap in a watch.
    fn probe_hides_gap(&self) -> Option<String> {
        self.warnings().iter().find_map(|warning| match &warning.symptom {
            Symptom::WatchGap { rewritten_key: Some(key), .. } => Some(format!(
                "The probe rewrites {}, which repairs the stale value that it should show.",
                quoted(key)
            )),
            _ => None,
        })
    }

    fn has_lock(&self) -> bool {
        let mut spans = self.timeline.clients().iter().flat_map(|client| &client.spans);
        spans.any(|span| span.kind == Held::Lock)
    }

    /// Sentences name a client only if the service has several.
    fn has_several_clients(&self) -> bool {
        self.timeline.clients().iter().filter(|client| client.name != UNNAMED).count() > 1
    }

    fn sentence(&self, client: Option<&str>, rest: &dyn std::fmt::Display) -> String {
        sentence(if self.has_several_clients() { client } else { None }, rest)
    }

    fn sentences(&self, problems: &[Problem]) -> String {
        let first = problems.iter().take(REASONS_MAX);
        let all: Vec<_> =
            first.map(|problem| self.sentence(Some(&problem.client), problem)).collect();
        all.join(" ")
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

    pub(super) fn conclusion(&self) -> String {
        let passed = self.count(Tone::Good);
        let mut text = format!(
            "The service recovered {} in {passed} of {} scenarios",
            self.time_limit(),
            self.outcomes.len()
        );
        if let count @ 1.. = self.count(Tone::Caution) {
            text += &format!(", and {count} could not be judged");
        }
        text.push('.');
        if let count @ 1.. = self.outcomes.iter().filter(|outcome| outcome.has_warning()).count() {
            text += &format!(" {count} passed with a warning.");
        }
        let mut warnings = self.outcomes.iter().flat_map(Outcome::warnings);
        if warnings.any(|warning| matches!(warning.symptom, Symptom::WatchGap { .. })) {
            text += " The service can miss events, and may keep stale data.";
        }
        if let Some(sentence) = self.outcomes.iter().find_map(Outcome::probe_hides_gap) {
            text += &format!(" {sentence}");
        }
        if !self.given.invariant && self.outcomes.iter().any(Outcome::has_passed_takeover) {
            text +=
                " Without --invariant, kvorum has not checked that a former leader stops its work.";
        }
        if passed > 0 && !self.given.probe {
            text +=
                " Without --probe, kvorum has not checked that the service gives right answers.";
        }
        text
    }

    /// A start and an operator get more time than `--within`.
    fn time_limit(&self) -> String {
        let mut verdicts = self.outcomes.iter().map(|outcome| &outcome.verdict);
        if verdicts.any(|it| matches!(it, ScenarioVerdict::Passed(pass) if pass.time > self.within))
        {
            return "in time".to_owned();
        }
        format!("within {:?}", self.within)
    }

    /// The sentences about a scenario. Unless it has simply passed, the last one is the command that repeats it.
    pub(super) fn parts(&self, outcome: &Outcome) -> Vec<(Label, String)> {
        let mut parts = self.verdict_parts(outcome);
        if outcome.verdict == ScenarioVerdict::Interrupted {
            return parts;
        }
        if outcome.verdict.cause().is_none()
            && let Some(note) = self.note(outcome)
        {
            parts.push((Label::Note, note));
        }
        if let Some(FailedProbes { count, first_after, last_output }) = &outcome.probes_during_fault
        {
            let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
            let mut text = format!(
                "The probe failed {times} during the fault, first {} after the fault began{}.",
                seconds(*first_after),
                quote_last_line(last_output)
            );
            if !self.given.invariant {
                text += " If that must never happen, check it with --invariant.";
            }
            parts.push((Label::Probe, text));
            // The output of the check that has failed the scenario matters more.
            let has_output = parts.iter().any(|(label, _)| *label == Label::Printed);
            if !has_output && last_output.lines().count() > 1 {
                parts.extend(printed(last_output));
            }
        }
        if parts.iter().any(|(label, _)| *label != Label::Checked) {
            let name = outcome.scenario.name;
            parts.push((
                Label::Repeat,
                format!("{} --faults={name} -- {}", self.repeat, self.command),
            ));
        }
        parts
    }

    fn verdict_parts(&self, outcome: &Outcome) -> Vec<(Label, String)> {
        let advisor = Advisor {
            fault: outcome.scenario.fault,
            client: outcome.circumstances,
            given: self.given,
            has_lock: outcome.has_lock(),
        };
        let mut parts = Vec::new();
        match &outcome.verdict {
            ScenarioVerdict::Passed(pass) => {
                parts.push((Label::Checked, pass.checked.to_string()));
                if let Some(first) = pass.warnings.first() {
                    let mut sentences = vec![outcome.sentences(&pass.warnings)];
                    sentences.extend(outcome.probe_hides_gap());
                    parts.push((Label::Warning, sentences.join(" ")));
                    parts.push((Label::Hint, advisor.for_warning(first)));
                }
            }
            ScenarioVerdict::Failed(cause) => {
                parts.push((Label::Cause, self.cause_text(outcome, cause)));
                parts.extend(
                    time_of_failure(cause, &outcome.timeline).map(|text| (Label::When, text)),
                );
                parts.extend(check_output(cause, &outcome.timeline).and_then(printed));
                if let Cause::Probe { suspects, .. } = cause
                    && !suspects.is_empty()
                {
                    parts.push((Label::Warning, outcome.sentences(suspects)));
                }
                parts.push((Label::Hint, advisor.for_cause(cause)));
            }
            ScenarioVerdict::NeedsProbe(guesses) => {
                parts.push((Label::Reason, outcome.sentences(guesses)));
                parts.extend(guesses.first().map(|first| (Label::Hint, advisor.for_guess(first))));
            }
            ScenarioVerdict::Unproved(missing) => {
                let first = missing.iter().take(REASONS_MAX);
                let sentences: Vec<_> = first
                    .map(|(client, evidence)| outcome.sentence(client.as_deref(), evidence))
                    .collect();
                parts.push((Label::Reason, sentences.join(" ")));
                if let Some((_, evidence)) = missing.first() {
                    parts.push((Label::Hint, advisor.for_missing(evidence)));
                }
            }
            ScenarioVerdict::Untested(reason) => parts.push((Label::Reason, reason.clone())),
            ScenarioVerdict::Interrupted => {
                parts.push((Label::Reason, "A signal has interrupted the test.".to_owned()));
            }
        }
        parts
    }

    fn cause_text(&self, outcome: &Outcome, cause: &Cause) -> String {
        cause.text(self.within, outcome.has_several_clients(), outcome.circumstances.library)
    }

    /// What has gone wrong in a scenario that has not failed.
    fn note(&self, outcome: &Outcome) -> Option<String> {
        if let Some(cause) = &outcome.earlier {
            let text = self.cause_text(outcome, cause);
            return Some(format!("It failed once, but not when it was repeated. {text}"));
        }
        // For example, the one write that a former holder of a lock still had under way. The verdict has judged the watches.
        let mut findings = outcome.timeline.findings().into_iter();
        let finding = findings.find(|one| one.client != UNNAMED && !one.symptom.is_of_watch())?;
        Some(format!("{} {}.", outcome.sentence(Some(&finding.client), &finding.text), finding.fix))
    }
}

/// The last lines of a check.
fn printed(output: &str) -> Option<(Label, String)> {
    let lines = last_lines(output, CHECK_LINES_MAX);
    if lines.is_empty() { None } else { Some((Label::Printed, lines.join("\n"))) }
}
