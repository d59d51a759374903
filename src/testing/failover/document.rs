//! The result of all scenarios as a document, for a terminal, HTML and JUnit XML, and as JSON.

use std::fmt;

use serde_json::{Map, Value, json};

use super::summary::{Label, Outcome, Summary};
use super::texts::{last_lines, seconds};
use crate::report::chart::{self, BlamedWatch};
use crate::report::document::{
    Block, Cell, Column, Document, Field, Row, Section, Status, Table, TestCase,
};
use crate::report::{ms, terminal};
use crate::rules::failover::{Cause, ScenarioVerdict};
use crate::text::{Layout, Line, Tone, plain};
use crate::trace::seen::quoted;

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// A terminal shows this many lines of a service that has stopped working.
const OUTPUT_LINES_MAX: usize = 5;
/// The longest name of a scenario, and the longest text of a fault. The table is equally wide in each run.
const NAME_WIDTH: usize = 16;
const FAULT_WIDTH: usize = 25;

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plain(&self.lines()))
    }
}

impl Summary {
    /// The table with what each pass has checked, and the sentences about the other scenarios.
    pub fn lines(&self) -> Vec<Line> {
        terminal::lines(&self.document(self.outcomes.iter().collect()).blocks)
    }

    /// The result as JUnit XML, with a test case for each scenario.
    pub fn to_junit(&self) -> String {
        self.document(self.outcomes.iter().collect()).to_junit()
    }

    /// The result as one HTML page that needs no other file, with the timeline of each scenario. Failures come first.
    pub fn to_html(&self) -> String {
        let mut outcomes = Vec::from_iter(&self.outcomes);
        outcomes.sort_by_key(|outcome| match outcome.verdict.word().0 {
            Tone::Bad => 0,
            Tone::Caution => 1,
            Tone::Good => 2,
        });
        self.document(outcomes).to_html()
    }

    /// The result as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let all = json!({
            "version": JSON_VERSION,
            "has_passed": self.has_passed(),
            "summary": self.conclusion(),
            "command": self.command,
            "program": self.program,
            "within_ms": ms(self.within),
            "length_ms": ms(self.length),
            "scenarios": self.outcomes.iter().map(|one| self.scenario_json(one)).collect::<Value>(),
        });
        format!("{all:#}\n")
    }

    fn scenario_json(&self, outcome: &Outcome) -> Value {
        let kind = outcome.verdict.cause().map(|cause| cause.kind().name());
        let mut all = Map::new();
        all.insert("name".into(), outcome.scenario.name.into());
        all.insert("verdict".into(), outcome.verdict.word().1.into());
        all.insert("recovery_ms".into(), outcome.verdict.time().map(ms).into());
        all.insert("kind".into(), kind.into());
        all.insert("failed_requests".into(), outcome.failed_requests.into());
        all.insert("output".into(), outcome.output.clone().into());
        for (label, text) in self.parts(outcome) {
            // The JSON of `run` has this name for a hint too.
            let name = if label == Label::Hint { "fix" } else { label.word() };
            all.insert(name.into(), text.into());
        }
        all.into()
    }

    fn document(&self, outcomes: Vec<&Outcome>) -> Document {
        let method = format!(
            "Each scenario had a new cluster of {}. The time to recover counts from the moment at which the service \
             could reach a majority with a leader again.",
            self.program
        );
        let mut blocks = vec![
            Block::OnPage(vec![Block::Output(format!("$ {}", self.command))]),
            Block::Table(table(&outcomes)),
            Block::OnPage(vec![Block::prose(method)]),
        ];
        blocks.extend(outcomes.iter().map(|outcome| self.section(outcome)));
        blocks.push(Block::Conclusion(self.tone(), Line::prose(self.conclusion())));
        Document {
            tool: "failover",
            command: self.command.clone(),
            length: self.length,
            blocks,
            cases: outcomes.iter().map(|outcome| self.case(outcome)).collect(),
        }
    }

    fn tone(&self) -> Tone {
        if self.has_failed() {
            Tone::Bad
        } else if self.has_passed() {
            Tone::Good
        } else {
            Tone::Caution
        }
    }

    /// The sentences about a scenario, without the one that the table has.
    fn fields(&self, outcome: &Outcome) -> Vec<Field> {
        let mut fields = Vec::new();
        for (label, text) in self.parts(outcome) {
            match label {
                Label::Checked => {}
                Label::Printed => {
                    let lines = text.lines().map(str::to_owned).collect();
                    fields.push(Field::new(label.word(), Layout::Fixed, lines));
                }
                Label::Repeat => fields.push(Field::new(label.word(), Layout::Command, vec![text])),
                _ => fields.push(Field::prose(label.word(), text)),
            }
        }
        fields
    }

    fn section(&self, outcome: &Outcome) -> Block {
        let mut blocks =
            vec![Block::Picture(chart::svg(&outcome.timeline, &blamed_watches(&outcome.verdict)))];
        if !outcome.output.trim().is_empty() {
            let output = vec![Block::Output(outcome.output.clone())];
            blocks.push(Block::Folded("The end of the output".to_owned(), output));
        }
        // For these causes, only the service itself can tell what has happened.
        if let Some(Cause::Exit(_) | Cause::Silent | Cause::Invariant(_) | Cause::Probe { .. }) =
            outcome.verdict.cause()
        {
            blocks.push(Block::OnTerminal(vec![Block::Output(
                last_lines(&outcome.output, OUTPUT_LINES_MAX).join("\n"),
            )]));
        }
        let fields = self.fields(outcome);
        let is_worth_reading =
            !fields.is_empty() && outcome.verdict != ScenarioVerdict::Interrupted;
        let section = Block::Section(Section {
            title: outcome.title(String::new()),
            anchor: Some(outcome.scenario.name.to_owned()),
            fields,
            blocks,
        });
        if is_worth_reading { section } else { Block::OnPage(vec![section]) }
    }

    fn case(&self, outcome: &Outcome) -> TestCase {
        let status = match outcome.verdict.word().0 {
            Tone::Good => Status::Passed,
            Tone::Bad => Status::Failed,
            Tone::Caution => Status::Error,
        };
        let fields = self.fields(outcome);
        let message = fields.first().map(|first| first.lines.concat()).unwrap_or_default();
        let mut case = TestCase::new(outcome.scenario.name, status, message);
        if !fields.is_empty() {
            let title = outcome.title(String::new());
            case.details.push(Block::Section(Section { title, fields, ..Section::default() }));
        }
        TestCase { length: outcome.timeline.length(), output: outcome.output.clone(), ..case }
    }
}

fn table(outcomes: &[&Outcome]) -> Table {
    let columns = vec![
        Column { width_min: NAME_WIDTH, ..Column::text("Scenario") },
        Column { width_min: FAULT_WIDTH, ..Column::text("Fault") },
        Column::number("Recovery"),
        Column::number("Failed requests"),
        Column::text("Verdict"),
    ];
    Table { columns, rows: outcomes.iter().copied().map(row).collect() }
}

fn row(outcome: &Outcome) -> Row {
    let name = outcome.scenario.name.to_owned();
    let cells = vec![
        Cell { link: Some(name.clone()), ..name.into() },
        outcome.scenario.fault.texts().1.to_owned().into(),
        outcome.verdict.time().map_or("-".to_owned(), seconds).into(),
        outcome.failed_requests.to_string().into(),
        Cell::verdict(outcome.verdict.word()),
    ];
    let remark = match &outcome.verdict {
        ScenarioVerdict::Passed(pass) => {
            Some(Field::prose(Label::Checked.word(), pass.checked.to_string()))
        }
        _ => None,
    };
    Row { cells, remark }
}

fn blamed_watches(verdict: &ScenarioVerdict) -> Vec<BlamedWatch> {
    let of_watches = verdict.problems().iter().filter(|problem| problem.symptom.is_of_watch());
    of_watches
        .map(|problem| BlamedWatch {
            client: problem.client.to_string(),
            key: quoted(&problem.key),
        })
        .collect()
}
