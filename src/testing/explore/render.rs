//! An exploration as text, HTML, JSON and JUnit XML.

use std::fmt;

use serde_json::{Value, json};

use super::known::for_test;
use super::outcome::{Exploration, Group, Report, Symptom, Verdict};
use super::output::{at_most, shortened};
use crate::shell::quoted;
use crate::testing::report::junit;
use crate::testing::report::{document, escaped, table};
use crate::testing::text::{Layout, Line, Tone, plain};

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// The most symptoms and other plans that a report shows, except in JSON.
const SHOWN_MAX: usize = 5;
/// A terminal shows so many groups of undecided runs, each with so many of its first and of its last lines.
const UNDECIDED_MAX: usize = 10;
const UNDECIDED_LINES_MAX: usize = 8;

/// The width of the labels on a terminal.
const LABEL_WIDTH: usize = 11;

/// Lines with their label.
type Parts = Vec<(&'static str, Layout, Vec<String>)>;

impl Verdict {
    /// Its name in JSON, and its text.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Verdict::Passed => ("passed", "passed"),
            Verdict::PassedOn => ("passed-on", "undecided"),
            Verdict::Accepted => ("accepted", "accepted"),
            Verdict::NotRepeated => ("not-repeated", "not repeated"),
            Verdict::Reported(_) => ("reported", "with a bug"),
            Verdict::MetNothing => ("met-nothing", "without effect"),
            Verdict::Trouble => ("trouble", "could not run"),
            Verdict::Left => ("left", "not tried"),
            Verdict::Noted => ("noted", "with a note"),
        }
    }
}

impl Exploration {
    /// The other plans that belong to a report.
    fn others<'a>(&'a self, index: usize, report: &'a Report) -> impl Iterator<Item = String> + 'a {
        let others = self.plans.iter().filter(move |(schedule, verdict)| {
            *verdict == Verdict::Reported(index) && *schedule != report.schedule
        });
        others.map(|(schedule, _)| schedule.clone())
    }

    /// The command that tries only this plan.
    fn repeating(&self, schedule: &str) -> Vec<String> {
        vec![match &*self.command {
            "" => schedule.to_owned(),
            command => format!("{} --schedule {} -- {command}", self.repeat, quoted(schedule)),
        }]
    }

    fn accepting(&self, symptoms: &[Symptom]) -> Vec<String> {
        let line = |symptom: &Symptom| {
            format!("accept exactly {}", for_test(&symptom.title(), &self.test_name))
        };
        symptoms.iter().map(line).collect()
    }

    fn parts(&self, index: usize, report: &Report) -> Parts {
        let none = report.next.is_empty().then(|| "no request".to_owned());
        vec![
            ("request", Layout::Prose, vec![report.request.clone()]),
            ("fault", Layout::Prose, vec![report.fault.to_owned()]),
            ("then", Layout::Prose, report.next.iter().cloned().chain(none).collect()),
            (
                "result",
                Layout::Prose,
                at_most(SHOWN_MAX, report.symptoms.iter().map(|symptom| symptom.text.clone())),
            ),
            ("output", Layout::Prose, report.output.lines().map(str::to_owned).collect()),
            ("repeat", Layout::Command, self.repeating(&report.schedule)),
            ("also with", Layout::Prose, at_most(SHOWN_MAX, self.others(index, report))),
            ("to accept", Layout::Fixed, self.accepting(&report.symptoms)),
        ]
    }

    /// The notes and the undecided runs, each with its title. Of an output, they have so many first and last lines.
    fn groups(&self, lines: usize) -> impl Iterator<Item = (Line, Parts)> {
        let parts = move |group: &Group, label| {
            vec![
                (
                    label,
                    Layout::Prose,
                    shortened(group.example.lines().map(str::to_owned).collect(), lines, lines),
                ),
                ("plans", Layout::Prose, at_most(SHOWN_MAX, group.schedules.iter().cloned())),
                ("to accept", Layout::Fixed, self.accepting(&group.symptoms)),
            ]
        };
        let notes = self
            .notes
            .iter()
            .map(move |note| (Line::caution("note", &note.text), parts(note, "example")));
        notes.chain(self.undecided.iter().map(move |group| {
            (
                Line::verdict(
                    "",
                    (Tone::Caution, "undecided"),
                    format!(", in {}: {}", plans(group.schedules.len()), group.text),
                ),
                parts(group, "output"),
            )
        }))
    }

    fn lines_of(&self, index: usize, report: &Report) -> Vec<Line> {
        let title =
            Line::verdict("", (Tone::Bad, "bug"), format!(" {}: {}", index + 1, report.title()));
        section(title, self.parts(index, report))
    }

    /// Says that plans are left.
    fn incomplete(&self) -> Option<Line> {
        let minutes = self.enough_budget?.as_secs().div_ceil(60).max(1);
        let (left, all) = (self.count(|verdict| verdict == Verdict::Left), plans(self.plans.len()));
        Some(Line::caution(
            "incomplete",
            format!("{left} of {all} not tried; --budget={minutes}m is probably enough"),
        ))
    }

    /// How many reports there are, and how many plans were tried and left.
    pub fn summary(&self) -> String {
        self.conclusion().to_string()
    }

    fn conclusion(&self) -> Line {
        let no_bug = |tone, rest| Line::verdict("", (tone, "no bug was found"), rest);
        let mut found = match self.reports.len() {
            0 if self.tried() == 0 => Line::verdict("", (Tone::Caution, "nothing was tested"), ""),
            0 if self.has_failed() => no_bug(
                Tone::Caution,
                ", but --strict allows no plan that is undecided or not tried",
            ),
            0 if self.undecided.is_empty() => no_bug(Tone::Good, ""),
            0 => no_bug(Tone::Caution, ", but read how the undecided runs have ended"),
            1 => Line::prose("1 bug was found"),
            count => Line::prose(format!("{count} bugs were found")),
        };
        let count = |like: Verdict| self.count(|verdict| verdict.names() == like.names());
        let kinds = [
            Verdict::Reported(0),
            Verdict::Passed,
            Verdict::Noted,
            Verdict::PassedOn,
            Verdict::Accepted,
            Verdict::NotRepeated,
        ];
        let kinds = kinds
            .into_iter()
            .filter(|kind| count(*kind) > 0)
            .map(|kind| format!("{} {}", count(kind), kind.names().1));
        let kinds = kinds.collect::<Vec<_>>().join(", ");
        found.text += &format!(
            ". Plans: {} tried{}, {} without effect, {}{} not tried. Runs: {} in {:.1} s",
            self.tried(),
            if kinds.is_empty() { kinds } else { format!(" ({kinds})") },
            count(Verdict::MetNothing),
            match count(Verdict::Trouble) {
                0 => String::new(),
                count => format!("{count} could not run, "),
            },
            count(Verdict::Left),
            self.runs,
            self.length.as_secs_f64()
        );
        found
    }

    /// The result as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let report = |(index, report): (usize, &Report)| {
            let symptom = |one: &Symptom| json!({ "kind": one.kind, "subject": one.subject, "text": one.text });
            json!({
                "symptoms": report.symptoms.iter().map(symptom).collect::<Value>(),
                "request": report.request, "fault": report.fault, "next": report.next, "output": report.output,
                "clean": report.clean, "schedule": report.schedule, "other_schedules": self.others(index, report).collect::<Value>(),
            })
        };
        let plan = |(schedule, verdict): &(String, Verdict)| json!({ "schedule": schedule, "verdict": verdict.names().0 });
        let group = |one: &Group| json!({ "text": one.text, "schedules": one.schedules, "example": one.example });
        let all = json!({
            "version": JSON_VERSION, "has_passed": self.has_passed(), "summary": self.summary(),
            "command": self.command, "program": self.program, "requests": self.requests, "runs": self.runs,
            "length_ms": self.length.as_millis() as u64, "tried": self.tried(),
            "met_nothing": self.count(|verdict| verdict == Verdict::MetNothing),
            "left": self.count(|verdict| verdict == Verdict::Left),
            "reports": self.reports.iter().enumerate().map(report).collect::<Value>(),
            "undecided": self.undecided.iter().map(group).collect::<Value>(),
            "notes": self.notes.iter().map(group).collect::<Value>(), "warnings": self.warnings,
            "enough_budget_ms": self.enough_budget.map(|time| time.as_millis() as u64),
            "plans": self.plans.iter().map(plan).collect::<Value>(),
        });
        format!("{all:#}\n")
    }

    /// The result as JUnit XML, with a test case for each plan.
    pub fn to_junit(&self) -> String {
        let case = |(schedule, verdict): &(String, Verdict)| {
            let group = || self.undecided.iter().find(|group| group.schedules.contains(schedule));
            let open = |message: String, details: &str| match self.is_strict {
                true => junit::Result::Failure(message, details.to_owned()),
                false => junit::Result::Skipped(message, details.to_owned()),
            };
            let word = verdict.names().1.to_owned();
            let result = match *verdict {
                Verdict::Reported(index) => self.reports.get(index).map(|report| {
                    junit::Result::Failure(report.title(), plain(&self.lines_of(index, report)))
                }),
                Verdict::PassedOn => {
                    group().map(|group| open(format!("{word}: {}", group.text), &group.example))
                }
                Verdict::Left => Some(open(word, "")),
                Verdict::Trouble => Some(junit::Result::Error(word, String::new())),
                Verdict::MetNothing => Some(junit::Result::Skipped(word, String::new())),
                _ => None,
            };
            junit::Case {
                name: schedule.clone(),
                result: result.unwrap_or_default(),
                ..junit::Case::default()
            }
        };
        let mut cases = Vec::from_iter(self.plans.iter().map(case));
        if self.tried() == 0 {
            let result = junit::Result::Error(self.summary(), String::new());
            cases.push(junit::Case {
                name: "exploration".to_owned(),
                result,
                ..junit::Case::default()
            });
        }
        junit::suite("explore", &self.command, self.length, cases)
    }

    /// The result as one HTML page that needs no other file.
    pub fn to_html(&self) -> String {
        let (class, word) = match self.has_passed() {
            false => ("bad", "Failed"),
            true if self.enough_budget.is_some() => ("", "Incomplete"),
            true if !self.undecided.is_empty() => ("", "Undecided"),
            true => ("good", "Passed"),
        };
        let mut body =
            format!("<p class=\"verdict {class}\">{word}: {}.</p>\n", escaped(&self.summary()));
        for warning in self.incomplete().map(|line| line.to_string()).iter().chain(&self.warnings) {
            body += &format!("<p class=\"bad\">{}.</p>\n", escaped(warning));
        }
        for (index, report) in self.reports.iter().enumerate() {
            let mut parts = self.parts(index, report);
            // The table has the request and the next ones.
            let rest = parts.split_off(3);
            let parts = parts.into_iter().skip(1).take(1).chain(rest);
            let (number, title) = (index + 1, escaped(&report.title()));
            body += &format!(
                "<h2 id=\"report-{number}\">Bug {number}: {title}</h2>\n{}{}",
                side_by_side(report),
                list(parts)
            );
        }
        for (title, parts) in self.groups(usize::MAX) {
            body += &format!("<h2>{}</h2>\n{}", escaped(&title.to_string()), list(parts));
        }
        let row = |(schedule, verdict): &(String, Verdict)| {
            let result = match verdict {
                Verdict::Reported(index) => {
                    format!("<a class=\"bad\" href=\"#report-{0}\">bug {0}</a>", index + 1)
                }
                _ if !verdict.is_tried() => {
                    format!("<span class=\"quiet\">{}</span>", verdict.names().1)
                }
                _ => verdict.names().1.to_owned(),
            };
            vec![escaped(schedule), result]
        };
        body += &format!(
            "<h2>Plans</h2>\n<p>Each run of <code>{}</code> had a new cluster of {}. Requests in a clean run: {}.</p>\n\
             <details><summary>{}, with the results</summary>\n{}</details>\n",
            escaped(if self.command.is_empty() { "the test" } else { &self.command }),
            escaped(&self.program),
            self.requests,
            plans(self.plans.len()),
            table(&["Schedule", "Result"], self.plans.iter().map(row).collect())
        );
        document("Test cluster: exploration", &body)
    }
}

fn plans(count: usize) -> String {
    format!("{count} plan{}", if count == 1 { "" } else { "s" })
}

fn section(title: Line, parts: Parts) -> Vec<Line> {
    let mut section = vec![title];
    for (mut label, layout, lines) in parts {
        let lines = lines.into_iter().map(|text| Line::new(layout, text));
        section.extend(lines.map(|line| line.labelled(std::mem::take(&mut label), LABEL_WIDTH)));
    }
    section
}

fn list(parts: impl IntoIterator<Item = (&'static str, Layout, Vec<String>)>) -> String {
    let parts =
        parts.into_iter().filter(|(.., lines)| !lines.is_empty()).map(|(label, _, lines)| {
            format!("<dt>{label}</dt><dd><code>{}</code></dd>\n", escaped(&lines.join("\n")))
        });
    format!("<dl>\n{}</dl>\n", parts.collect::<String>())
}

/// The requests from that of the fault on. Those that the clean run lacks are marked.
fn side_by_side(Report { clean, request, next, .. }: &Report) -> String {
    let faulty = Vec::from_iter([request].into_iter().chain(next));
    let row = |at| {
        let cell = |call: Option<&String>| {
            let class = if call.is_some_and(|call| !clean.contains(call)) { "bad" } else { "" };
            format!("<code class=\"{class}\">{}</code>", escaped(call.map_or("", |call| call)))
        };
        vec![cell(clean.get(at)), cell(faulty.get(at).copied())]
    };
    table(
        &["A clean run", "The run with the fault"],
        (0..clean.len().max(faulty.len())).map(row).collect(),
    )
}

/// The reports, the notes, the undecided runs and the summary.
impl fmt::Display for Exploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plain(&self.lines()))
    }
}

impl Exploration {
    /// Its text for a terminal.
    #[doc(hidden)]
    pub fn lines(&self) -> Vec<Line> {
        let sentence = |line: Line| Line { text: line.text + ".", ..line };
        let incomplete = self.incomplete().map(|line| vec![sentence(line)]);
        let reports =
            self.reports.iter().enumerate().map(|(index, report)| self.lines_of(index, report));
        let groups = self.groups(UNDECIDED_LINES_MAX).take(self.notes.len() + UNDECIDED_MAX);
        let sections = incomplete
            .into_iter()
            .chain(reports)
            .chain(groups.map(|(title, parts)| section(title, parts)));
        let mut lines = Vec::from_iter(
            sections.flat_map(|section| section.into_iter().chain([Line::default()])),
        );
        if let Some(more @ 1..) = self.undecided.len().checked_sub(UNDECIDED_MAX) {
            lines.push(Line::prose(format!("Groups of undecided runs that are not shown: {more}. Add --report=FILE.html to see them.")));
        }
        lines.extend(
            self.warnings.iter().map(|warning| sentence(Line::caution("warning", warning))),
        );
        lines.push(sentence(self.conclusion()));
        lines
    }
}
