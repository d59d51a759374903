//! An exploration as a document, for a terminal, HTML and JUnit XML.

use std::fmt;
use std::mem::discriminant;

use kvorum_member::os::shell::quoted;

use super::known::for_test;
use super::outcome::{Exploration, Group, PlanVerdict, Report};
use crate::comparison::output::at_most;
use crate::report::document::{
    Block, Cell, Column, Document, Field, Row, Section, Status, Style, Table, TestCase,
};
use crate::report::terminal;
use crate::rules::explore::TestSymptom;
use crate::text::{Layout, Line, Tone, plain};

/// The most symptoms and other plans that a report shows, except in JSON.
const SHOWN_MAX: usize = 5;
/// The most groups of undecided runs on a terminal.
const UNDECIDED_MAX: usize = 10;

/// The verdicts of plans that were tried, in the order of the summary.
const TRIED: [PlanVerdict; 6] = [
    PlanVerdict::Reported(0),
    PlanVerdict::Passed,
    PlanVerdict::Noted,
    PlanVerdict::PassedOn,
    PlanVerdict::Accepted,
    PlanVerdict::NotRepeated,
];

impl PlanVerdict {
    fn words(self) -> &'static str {
        match self {
            PlanVerdict::Passed => "passed",
            PlanVerdict::PassedOn => "undecided",
            PlanVerdict::Accepted => "accepted",
            PlanVerdict::NotRepeated => "not repeated",
            PlanVerdict::Reported(_) => "with a bug",
            PlanVerdict::MetNothing => "without effect",
            PlanVerdict::Trouble => "could not run",
            PlanVerdict::Left => "not tried",
            PlanVerdict::Noted => "with a note",
        }
    }
}

/// The reports, the notes, the undecided runs and the summary.
impl fmt::Display for Exploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plain(&self.lines()))
    }
}

impl Exploration {
    /// How many reports there are, and how many plans were tried and left.
    pub fn summary(&self) -> String {
        self.conclusion().to_string()
    }

    /// Its text for a terminal.
    #[doc(hidden)]
    pub fn lines(&self) -> Vec<Line> {
        terminal::lines(&self.blocks())
    }

    /// The result as JUnit XML, with a test case for each plan.
    pub fn to_junit(&self) -> String {
        self.document().to_junit()
    }

    /// The result as one HTML page that needs no other file.
    pub fn to_html(&self) -> String {
        self.document().to_html()
    }

    fn document(&self) -> Document {
        let plans = self.plans.iter();
        let mut cases: Vec<_> = plans.map(|(plan, verdict)| self.case(plan, *verdict)).collect();
        if self.tried() == 0 || self.is_incomplete() {
            cases.push(TestCase::new("exploration", Status::Error, self.summary()));
        }
        let command = self.command.clone();
        Document { tool: "explore", command, length: self.length, blocks: self.blocks(), cases }
    }

    pub(super) fn blocks(&self) -> Vec<Block> {
        let mut blocks = Vec::new();
        if let Some(budget) = self.enough_budget {
            let minutes = budget.as_secs().div_ceil(60).max(1);
            let text = format!(
                "{} of {} not tried; --budget={minutes}m is probably enough.",
                self.left(),
                plans(self.plans.len() + self.beyond_limit)
            );
            blocks.push(Block::Line(Line::caution("incomplete", text)));
        }
        blocks.extend(self.reports.iter().enumerate().map(|(index, one)| self.bug(index, one)));
        for note in &self.notes {
            blocks.push(self.group(Line::caution("note", &note.text), "example", note));
        }
        blocks.extend(self.undecided.iter().take(UNDECIDED_MAX).map(|one| self.undecided(one)));
        if let Some(more @ [_, ..]) = self.undecided.get(UNDECIDED_MAX..) {
            blocks.push(Block::OnPage(more.iter().map(|one| self.undecided(one)).collect()));
            blocks.push(Block::OnTerminal(vec![Block::prose(format!(
                "Groups of undecided runs that are not shown: {}. Add --report=FILE.html to see them.",
                more.len()
            ))]));
        }
        for warning in &self.warnings {
            blocks.push(Block::Line(Line::caution("warning", format!("{warning}."))));
        }
        let mut conclusion = self.conclusion();
        conclusion.text.push('.');
        blocks.push(Block::Conclusion(self.tone(), conclusion));
        blocks.push(Block::OnPage(vec![self.all_plans()]));
        blocks
    }

    fn tone(&self) -> Tone {
        if !self.has_passed() {
            Tone::Bad
        } else if self.left() > 0 || !self.undecided.is_empty() {
            Tone::Caution
        } else {
            Tone::Good
        }
    }

    fn conclusion(&self) -> Line {
        let mut line = self.what_was_found();
        line.text += &format!(". Plans: {} tried", self.tried());
        let mut parts = Vec::new();
        for verdict in TRIED.into_iter().filter(|verdict| self.count_like(*verdict) > 0) {
            parts.push(format!("{} {}", self.count_like(verdict), verdict.words()));
        }
        if !parts.is_empty() {
            line.text += &format!(" ({})", parts.join(", "));
        }
        line.text += &format!(", {} without effect", self.count_like(PlanVerdict::MetNothing));
        if let count @ 1.. = self.count_like(PlanVerdict::Trouble) {
            line.text += &format!(", {count} could not run");
        }
        if self.not_sampled > 0 {
            line.text += &format!(", {} left out of the sample", self.not_sampled);
        }
        line.text += &format!(
            ", {} not tried. Runs: {} in {:.1} s",
            self.left(),
            self.runs,
            self.length.as_secs_f64()
        );
        line
    }

    fn what_was_found(&self) -> Line {
        const NO_BUG: &str = "no bug was found";
        let (tone, words, rest) = match self.reports.len() {
            0 if self.tried() == 0 => (Tone::Caution, "nothing was tested", ""),
            0 if self.has_failed() => (
                Tone::Caution,
                NO_BUG,
                ", but --strict allows no plan that is undecided or not tried",
            ),
            0 if self.is_incomplete() => (Tone::Caution, "the exploration is incomplete", ""),
            0 if self.left() > 0 => (Tone::Caution, NO_BUG, " in the plans that were tried"),
            0 if self.undecided.is_empty() => (Tone::Good, NO_BUG, ""),
            0 => (Tone::Caution, NO_BUG, ", but check the results of the undecided runs"),
            1 => return Line::prose("1 bug was found"),
            count => return Line::prose(format!("{count} bugs were found")),
        };
        Line::verdict("", (tone, words), rest)
    }

    /// The number of plans with this verdict. All reports count as one verdict.
    fn count_like(&self, like: PlanVerdict) -> usize {
        self.count(|verdict| discriminant(&verdict) == discriminant(&like))
    }

    fn bug(&self, index: usize, report: &Report) -> Block {
        let mut next = report.next.clone();
        if next.is_empty() {
            next.push("no request".to_owned());
        }
        let results = report.symptoms.iter().map(|symptom| symptom.text.clone());
        let fields = vec![
            Field::prose("request", &report.request),
            Field::prose("fault", report.fault),
            Field::new("then", Layout::Prose, next),
            Field::new("result", Layout::Prose, at_most(SHOWN_MAX, results)),
            Field::new("output", Layout::Prose, report.output.lines().map(str::to_owned).collect()),
            Field::new("repeat", Layout::Command, vec![self.command_for(&report.schedule)]),
            Field::new(
                "also with",
                Layout::Prose,
                at_most(SHOWN_MAX, self.other_schedules(index, report)),
            ),
            self.how_to_accept(&report.symptoms),
        ];
        Block::Section(Section {
            title: Line::verdict(
                "",
                (Tone::Bad, "bug"),
                format!(" {}: {}", index + 1, report.title()),
            ),
            anchor: Some(anchor(index)),
            fields,
            blocks: vec![Block::OnPage(vec![Block::Table(side_by_side(report))])],
        })
    }

    /// The command that tries only this plan.
    fn command_for(&self, schedule: &str) -> String {
        match &*self.command {
            "" => schedule.to_owned(),
            command => format!("{} --schedule {} -- {command}", self.repeat, quoted(schedule)),
        }
    }

    fn how_to_accept(&self, symptoms: &[TestSymptom]) -> Field {
        let titles = symptoms.iter().map(|symptom| for_test(&symptom.title(), &self.test_name));
        let lines = titles.map(|title| format!("accept exactly {title}"));
        Field::new("to accept", Layout::Fixed, lines.collect())
    }

    fn undecided(&self, group: &Group) -> Block {
        let rest = format!(", in {}: {}", plans(group.schedules.len()), group.text);
        self.group(Line::verdict("", (Tone::Caution, "undecided"), rest), "output", group)
    }

    /// `label` is that of the example.
    fn group(&self, title: Line, label: &'static str, group: &Group) -> Block {
        let example = group.example.lines().map(str::to_owned).collect();
        let fields = vec![
            Field { may_be_shortened: true, ..Field::new(label, Layout::Prose, example) },
            Field::new("plans", Layout::Prose, at_most(SHOWN_MAX, group.schedules.iter().cloned())),
            self.how_to_accept(&group.symptoms),
        ];
        Block::Section(Section { title, fields, ..Section::default() })
    }

    /// The table of plans begins with those that found a bug.
    fn all_plans(&self) -> Block {
        let mut sorted = Vec::from_iter(&self.plans);
        sorted.sort_by_key(|(_, verdict)| match verdict {
            PlanVerdict::Reported(index) => (0, *index),
            PlanVerdict::PassedOn | PlanVerdict::Trouble => (1, 0),
            _ if verdict.is_tried() => (2, 0),
            _ => (3, 0),
        });
        let mut rows = Vec::new();
        for (schedule, verdict) in sorted {
            let result = match *verdict {
                PlanVerdict::Reported(index) => Cell {
                    link: Some(anchor(index)),
                    ..Cell::styled(Style::Bad, format!("bug {}", index + 1))
                },
                _ if verdict.is_tried() => Cell::styled(Style::Plain, verdict.words()),
                _ => Cell::styled(Style::Quiet, verdict.words()),
            };
            rows.push(Row::of([schedule.clone().into(), result]));
        }
        let test = match &*self.command {
            "" => "the test".to_owned(),
            command => format!("`{command}`"),
        };
        let text = format!(
            "Each run of {test} had a new cluster of {}. Requests in a clean run: {}.",
            self.program, self.requests
        );
        let table = Table { columns: ["Schedule", "Result"].map(Column::text).into(), rows };
        let title = format!("{}, with the results", plans(self.plans.len()));
        Block::section(
            "Plans",
            vec![Block::prose(text), Block::Folded(title, vec![Block::Table(table)])],
        )
    }

    fn case(&self, schedule: &str, verdict: PlanVerdict) -> TestCase {
        let open = if self.is_strict { Status::Failed } else { Status::Skipped };
        let status = match verdict {
            PlanVerdict::Reported(_) => Status::Failed,
            PlanVerdict::PassedOn | PlanVerdict::Left => open,
            PlanVerdict::Trouble => Status::Error,
            PlanVerdict::MetNothing => Status::Skipped,
            PlanVerdict::Passed
            | PlanVerdict::Accepted
            | PlanVerdict::NotRepeated
            | PlanVerdict::Noted => Status::Passed,
        };
        let mut case = TestCase::new(schedule, status, verdict.words().to_owned());
        if let PlanVerdict::Reported(index) = verdict
            && let Some(report) = self.reports.get(index)
        {
            case.message = report.title();
            case.details.push(self.bug(index, report));
        }
        let mut groups = self.undecided.iter();
        if let Some(group) = groups.find(|group| group.schedules.iter().any(|own| own == schedule))
        {
            case.message += &format!(": {}", group.text);
            case.details.push(Block::Output(group.example.clone()));
        }
        case
    }
}

fn anchor(index: usize) -> String {
    format!("report-{}", index + 1)
}

fn plans(count: usize) -> String {
    format!("{count} plan{}", if count == 1 { "" } else { "s" })
}

/// The requests from that of the fault on. Those that the clean run lacks are marked.
fn side_by_side(Report { clean, request, next, .. }: &Report) -> Table {
    let with_fault: Vec<&String> = [request].into_iter().chain(next).collect();
    let mut rows = Vec::new();
    for index in 0..clean.len().max(with_fault.len()) {
        let usual = Cell::from(clean.get(index).cloned().unwrap_or_default());
        let found = match with_fault.get(index).copied() {
            Some(call) if clean.contains(call) => Cell::styled(Style::Plain, call),
            Some(call) => Cell::styled(Style::Bad, call),
            None => Cell::default(),
        };
        rows.push(Row::of([usual, found]));
    }
    Table { columns: ["A clean run", "The run with the fault"].map(Column::text).into(), rows }
}
