//! An exploration as text, HTML, JSON and JUnit XML.

use std::fmt;

use serde_json::{Value, json};

use super::outcome::{Exploration, Group, Report, Symptom, Verdict};
use super::output::{at_most, shortened};
use crate::testing::report::junit;
use crate::testing::report::{document, escaped, table};

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// The most symptoms and other plans that a report shows, except in JSON.
const SHOWN_MAX: usize = 5;
/// A terminal shows so many groups of undecided runs, each with so many of its first and of its last lines.
const UNDECIDED_MAX: usize = 10;
const UNDECIDED_LINES_MAX: usize = 8;

/// Lines with their label.
type Parts = Vec<(&'static str, Vec<String>)>;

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
            command => format!("{} --schedule '{schedule}' -- {command}", self.repeat),
        }]
    }

    fn parts(&self, index: usize, report: &Report) -> Parts {
        let none = report.next.is_empty().then(|| "no request".to_owned());
        let accept = |symptom: &Symptom| format!("accept exactly {}", symptom.title());
        vec![
            ("request", vec![report.request.clone()]),
            ("fault", vec![report.fault.to_owned()]),
            ("then", report.next.iter().cloned().chain(none).collect()),
            (
                "result",
                at_most(SHOWN_MAX, report.symptoms.iter().map(|symptom| symptom.text.clone())),
            ),
            ("output", report.output.lines().map(str::to_owned).collect()),
            ("repeat", self.repeating(&report.schedule)),
            ("also with", at_most(SHOWN_MAX, self.others(index, report))),
            ("to accept", report.symptoms.iter().map(accept).collect()),
        ]
    }

    /// The notes and the undecided runs, each with its title. Of an output, they have so many first and last lines.
    fn groups(&self, lines: usize) -> impl Iterator<Item = (String, Parts)> {
        let parts = move |group: &Group, label| {
            vec![
                (
                    label,
                    shortened(group.example.lines().map(str::to_owned).collect(), lines, lines),
                ),
                ("plans", at_most(SHOWN_MAX, group.schedules.iter().cloned())),
            ]
        };
        let notes = self
            .notes
            .iter()
            .map(move |note| (format!("note: {}", note.text), parts(note, "example")));
        notes.chain(self.undecided.iter().map(move |group| {
            (
                format!("undecided, in {}: {}", plans(group.schedules.len()), group.text),
                parts(group, "output"),
            )
        }))
    }

    fn text_of(&self, index: usize, report: &Report) -> String {
        text(&format!("bug {}: {}", index + 1, report.title()), self.parts(index, report))
    }

    /// Says that plans are left.
    fn incomplete(&self) -> Option<String> {
        let minutes = self.enough_budget?.as_secs().div_ceil(60).max(1);
        let (left, all) = (self.count(|verdict| verdict == Verdict::Left), plans(self.plans.len()));
        Some(format!(
            "incomplete: {left} of {all} not tried; --budget={minutes}m is probably enough"
        ))
    }

    /// How many reports there are, and how many plans were tried and left.
    pub fn summary(&self) -> String {
        let found = match self.reports.len() {
            0 if self.tried() == 0 => "nothing was tested".to_owned(),
            0 if self.has_failed() => {
                "no bug was found, but --strict allows no plan that is undecided or not tried"
                    .to_owned()
            }
            0 if self.undecided.is_empty() => "no bug was found".to_owned(),
            0 => "no bug was found, but read how the undecided runs have failed".to_owned(),
            1 => "1 bug was found".to_owned(),
            count => format!("{count} bugs were found"),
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
        format!(
            "{found}. Plans: {} tried{}, {} without effect, {}{} not tried. Runs: {} in {:.1} s",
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
        )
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
                    junit::Result::Failure(report.title(), self.text_of(index, report))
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
        for warning in self.incomplete().iter().chain(&self.warnings) {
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
            body += &format!("<h2>{}</h2>\n{}", escaped(&title), list(parts));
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

fn text(title: &str, parts: Parts) -> String {
    let parts = parts.into_iter().filter(|(_, lines)| !lines.is_empty()).map(|(label, lines)| {
        format!("  {:11}{}\n", format!("{label}:"), lines.join("\n             "))
    });
    format!("{title}\n{}", parts.collect::<String>())
}

fn list(parts: impl IntoIterator<Item = (&'static str, Vec<String>)>) -> String {
    let parts = parts.into_iter().filter(|(_, lines)| !lines.is_empty()).map(|(label, lines)| {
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
        self.incomplete().iter().try_for_each(|line| writeln!(f, "{line}.\n"))?;
        for (index, report) in self.reports.iter().enumerate() {
            writeln!(f, "{}", self.text_of(index, report))?;
        }
        for (title, parts) in
            self.groups(UNDECIDED_LINES_MAX).take(self.notes.len() + UNDECIDED_MAX)
        {
            writeln!(f, "{}", text(&title, parts))?;
        }
        if let Some(more @ 1..) = self.undecided.len().checked_sub(UNDECIDED_MAX) {
            writeln!(
                f,
                "Groups of undecided runs that are not shown: {more}. Add --report=FILE.html to see them."
            )?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}."))?;
        writeln!(f, "{}.", self.summary())
    }
}
