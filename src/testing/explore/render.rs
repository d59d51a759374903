//! An exploration as text, HTML, JSON and JUnit XML.

use std::fmt;

use serde_json::{Value, json};

use super::judge::{HANG, LATE_FAILURE, OTHER_DATA};
use super::outcome::{Exploration, Report, Symptom, Verdict};
use crate::testing::report::junit;
use crate::testing::report::{document, escaped, table};

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;
/// The most symptoms and other plans that a report shows, except in JSON.
const SHOWN_MAX: usize = 5;

impl Verdict {
    /// Its name in JSON, and its text.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Verdict::Passed => ("passed", "passed"),
            Verdict::PassedOn => ("passed-on", "passed the error on"),
            Verdict::Accepted => ("accepted", "accepted"),
            Verdict::NotRepeated => ("not-repeated", "not repeated"),
            Verdict::Reported(_) => ("reported", "reported"),
            Verdict::MetNothing => ("met-nothing", "met nothing"),
            Verdict::Trouble => ("trouble", "could not run"),
            Verdict::Left => ("left", "left"),
        }
    }
}

impl Symptom {
    pub(super) fn title(&self) -> String {
        format!("{} {}", self.kind, self.subject)
    }
}

impl Report {
    pub(super) fn title(&self) -> String {
        self.symptoms.first().map(Symptom::title).unwrap_or_default()
    }
}

/// The first lines, and how many more there are.
fn some(lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines: Vec<String> = lines.collect();
    let more = lines.drain(SHOWN_MAX.min(lines.len())..).count();
    lines.extend((more > 0).then(|| format!("and {more} more")));
    lines
}

impl Exploration {
    /// The other plans that belong to a report.
    fn others<'a>(&'a self, index: usize, report: &'a Report) -> impl Iterator<Item = String> + 'a {
        let others = self.plans.iter().filter(move |(schedule, verdict)| {
            *verdict == Verdict::Reported(index) && *schedule != report.schedule
        });
        others.map(|(schedule, _)| schedule.clone())
    }

    /// The parts of a report that have lines, with their labels.
    fn parts(&self, index: usize, report: &Report) -> Vec<(&'static str, Vec<String>)> {
        let hangs = report.symptoms.iter().any(|symptom| symptom.kind == HANG);
        let timeout = hangs.then(|| format!(" --timeout={}s", report.length.as_secs().max(1)));
        let is_finding = |it: &Symptom| ![HANG, LATE_FAILURE, OTHER_DATA].contains(&it.kind);
        let repeat = format!(
            "{}{}{} --schedule '{}'",
            self.repeat,
            if report.symptoms.iter().any(is_finding) { " --strict" } else { "" },
            timeout.unwrap_or_default(),
            report.schedule
        );
        let repeat = if self.command.is_empty() {
            report.schedule.clone()
        } else {
            format!("{repeat} -- {}", self.command)
        };
        let next = if report.next.is_empty() {
            vec!["no request".to_owned()]
        } else {
            report.next.clone()
        };
        let is_silent = !self.command.is_empty()
            && report.symptoms.iter().all(|symptom| symptom.kind == OTHER_DATA);
        let unchecked = is_silent.then(|| {
            "# This compares no data. It fails only if the test checks its result.".to_owned()
        });
        let mut parts = vec![
            ("request", vec![report.request.clone()]),
            ("fault", vec![report.fault.to_owned()]),
            ("then", next),
            ("result", some(report.symptoms.iter().map(|symptom| symptom.text.clone()))),
            ("output", report.output.lines().map(str::to_owned).collect()),
            ("repeat", [repeat].into_iter().chain(unchecked).collect()),
            ("also with", some(self.others(index, report))),
            (
                "to accept",
                report
                    .symptoms
                    .iter()
                    .map(|symptom| format!("accept {}", symptom.title()))
                    .collect(),
            ),
        ];
        parts.retain(|(_, lines)| !lines.is_empty());
        parts
    }

    fn text_of(&self, index: usize, report: &Report) -> String {
        let parts = self.parts(index, report).into_iter().map(|(label, lines)| {
            format!("  {:11}{}\n", format!("{label}:"), lines.join("\n             "))
        });
        format!("report {}: {}\n{}", index + 1, report.title(), parts.collect::<String>())
    }

    /// How many reports there are, and how many plans were tried and left.
    pub fn summary(&self) -> String {
        let found = match self.reports.len() {
            0 if self.tried() == 0 => "nothing was tested".to_owned(),
            0 => "nothing was found".to_owned(),
            1 => "1 report".to_owned(),
            count => format!("{count} reports"),
        };
        let count = |like: Verdict| self.count(|verdict| verdict.names() == like.names());
        let kinds = [
            Verdict::Reported(0),
            Verdict::Passed,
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
            "{found}. Plans: {} tried{}, {} met nothing, {}{} left. Runs: {} in {:.1} s",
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
                "schedule": report.schedule, "other_schedules": self.others(index, report).collect::<Value>(),
            })
        };
        let plan = |(schedule, verdict): &(String, Verdict)| json!({ "schedule": schedule, "verdict": verdict.names().0 });
        let all = json!({
            "version": JSON_VERSION, "has_passed": self.has_passed(), "summary": self.summary(),
            "command": self.command, "program": self.program, "requests": self.requests, "runs": self.runs,
            "length_ms": self.length.as_millis() as u64, "tried": self.tried(),
            "met_nothing": self.count(|verdict| verdict == Verdict::MetNothing),
            "left": self.count(|verdict| verdict == Verdict::Left),
            "reports": self.reports.iter().enumerate().map(report).collect::<Value>(),
            "plans": self.plans.iter().map(plan).collect::<Value>(),
        });
        format!("{all:#}\n")
    }

    /// The result as JUnit XML, with a test case for each plan.
    pub fn to_junit(&self) -> String {
        let case = |(schedule, verdict): &(String, Verdict)| {
            let result = match *verdict {
                Verdict::Reported(index) => self.reports.get(index).map(|report| {
                    junit::Result::Failure(report.title(), self.text_of(index, report))
                }),
                _ => (!verdict.is_tried())
                    .then(|| junit::Result::Skipped(verdict.names().1.to_owned())),
            };
            junit::Case {
                name: schedule.clone(),
                result: result.unwrap_or_default(),
                ..junit::Case::default()
            }
        };
        junit::suite("explore", &self.command, self.length, self.plans.iter().map(case).collect())
    }

    /// The result as one HTML page that needs no other file.
    pub fn to_html(&self) -> String {
        let (class, word) = if self.has_passed() { ("good", "Passed") } else { ("bad", "Failed") };
        let mut body =
            format!("<p class=\"verdict {class}\">{word}: {}.</p>\n", escaped(&self.summary()));
        if !self.command.is_empty() {
            body += &format!("<pre><b>$ {}</b></pre>\n", escaped(&self.command));
        }
        body += &format!(
            "<p>Each run had a new cluster of {}. Requests in a clean run: {}.</p>\n",
            escaped(&self.program),
            self.requests
        );
        for (index, report) in self.reports.iter().enumerate() {
            let parts = self.parts(index, report).into_iter().map(|(label, lines)| {
                let lines = escaped(&lines.join("\n"));
                match label {
                    "fault" => format!("<dt>{label}</dt><dd>{lines}</dd>\n"),
                    "result" => format!("<dt>{label}</dt><dd class=\"bad\">{lines}</dd>\n"),
                    _ => format!("<dt>{label}</dt><dd><code>{lines}</code></dd>\n"),
                }
            });
            let (number, title, parts) =
                (index + 1, escaped(&report.title()), parts.collect::<String>());
            body += &format!(
                "<h2 id=\"report-{number}\">Report {number}: {title}</h2>\n<dl>\n{parts}</dl>\n"
            );
        }
        let row = |(schedule, verdict): &(String, Verdict)| {
            let result = match verdict {
                Verdict::Reported(index) => {
                    format!("<a class=\"bad\" href=\"#report-{0}\">report {0}</a>", index + 1)
                }
                _ if !verdict.is_tried() => {
                    format!("<span class=\"quiet\">{}</span>", verdict.names().1)
                }
                _ => verdict.names().1.to_owned(),
            };
            vec![escaped(schedule), result]
        };
        body += &format!(
            "<h2>Plans</h2>\n{}",
            table(&["Schedule", "Result"], self.plans.iter().map(row).collect())
        );
        document("Test cluster: exploration", &body)
    }
}

/// The reports and the summary.
impl fmt::Display for Exploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, report) in self.reports.iter().enumerate() {
            writeln!(f, "{}", self.text_of(index, report))?;
        }
        writeln!(f, "{}.", self.summary())
    }
}
