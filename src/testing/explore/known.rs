//! The file with accepted symptoms and earlier failures. `kvorum run` uses its `accept` lines for its findings.
//!
//! ```text
//! # `*` stands for any text.
//! accept other-data jobs/* .attempts
//! accept exactly other-data jobs/*
//! accept exactly hang put a in test test_shop.py::test_order
//! failed at the 1st put below jobs/: lose-response
//! ```

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::Path;

use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_file};
use kvorum_server::config::decode_text;

use super::outcome::Report;
use super::plan::Plan;
use crate::actions::selector::unknown;
use crate::error::Error;
use crate::rules::Kind;
use crate::rules::explore::TestSymptom;
use crate::timeline::Timeline;

const HEAD: &str = "# For `kvorum explore`. It tries each `failed` plan first, and reports no bug after `accept`.\n";

/// A line that ends with this and a name applies only to that test.
const IN_TEST: &str = " in test ";

/// The lines of the file that apply to one test.
#[derive(Debug, Default)]
pub struct Known {
    test: String,
    text: String,
    /// The kinds and subjects, and whether a `*` in the subject stands only for itself.
    accepted: Vec<(String, String, bool)>,
    pub(super) failed: Vec<Plan>,
}

impl Known {
    /// A file that is missing is empty, but its directory must exist.
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn read(path: &Path, test: &str) -> Result<Known, Error> {
        let invalid =
            |reason: String| Error::Invalid(format!("cannot read {}: {reason}", path.display()));
        let bytes = match read_file(path, SETTINGS_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && path.with_file_name(".").exists() =>
            {
                Vec::new()
            }
            Err(error) => return Err(invalid(format!("{error}; check the path"))),
        };
        let text =
            decode_text(&bytes).map_err(|error| invalid(format!("{error}; save it as UTF-8")))?;
        Known::parse(text, test).map_err(invalid)
    }

    /// Keeps the lines that apply to the test with this name.
    pub(super) fn parse(text: String, test: &str) -> Result<Known, String> {
        let mut known = Known::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let (word, rest) = first_word(line);
            let is_exact = first_word(rest).0.eq_ignore_ascii_case("exactly");
            let rest = if is_exact { first_word(rest).1 } else { rest };
            let (rest, applies) = without_test(rest, test, is_exact);
            let wrong = |expected| format!("line {number}, `{line}`: write {expected}");
            match (&*word.to_lowercase(), first_word(rest)) {
                _ if line.is_empty() || line.starts_with('#') => {}
                ("accept", (kind, subject)) if !subject.is_empty() => {
                    let kind = kind.to_lowercase();
                    let kinds = Kind::OF_EXPLORE.into_iter().chain(Kind::OF_LASTING_LOSS);
                    let kinds: Vec<&str> = kinds.map(Kind::name).collect();
                    if !kinds.iter().any(|known| matches(&kind, known)) {
                        return Err(format!(
                            "line {number}: {}",
                            unknown("kind of bug", &kind, &kinds)
                        ));
                    }
                    if applies {
                        known.accepted.push((kind, unquoted(subject).to_owned(), is_exact));
                    }
                }
                ("accept", _) => {
                    return Err(wrong("a kind and a subject, as in `accept other-data jobs/*`"));
                }
                ("failed", _) => {
                    let plan = Plan::read(unquoted(rest))
                        .ok_or_else(|| wrong("the schedule of a report"))?;
                    if applies {
                        known.failed.push(plan);
                    }
                }
                _ => return Err(wrong("`accept`, `failed` or `#` at its beginning")),
            }
        }
        Ok(Known { text, test: test.to_owned(), ..known })
    }

    pub(super) fn accepts(&self, symptom: &TestSymptom) -> bool {
        self.has_line_for(symptom.kind, &symptom.subject)
    }

    /// Removes the accepted findings from the timeline of a run, and returns their number.
    pub fn remove_accepted(&self, timeline: &mut Timeline) -> usize {
        let before = timeline.findings().len();
        timeline.retain_findings(|finding| !self.has_line_for(finding.kind, &finding.subject));
        before - timeline.findings().len()
    }

    /// The lines that would accept the findings of a run.
    pub fn lines_that_accept(timeline: &Timeline) -> BTreeSet<String> {
        let findings = timeline.findings().into_iter();
        findings.map(|one| format!("accept exactly {} {}", one.kind, one.subject)).collect()
    }

    fn has_line_for(&self, kind: &str, subject: &str) -> bool {
        self.accepted.iter().any(|(kind_pattern, pattern, is_exact)| {
            matches(kind_pattern, kind)
                && (pattern == subject || !is_exact && matches(pattern, subject))
        })
    }

    /// Adds the plans that the file lacks.
    pub(super) fn add(&self, path: &Path, reports: &[Report]) -> io::Result<()> {
        let end = if self.text.contains("\r\n") { "\r\n" } else { "\n" };
        let is_new = |plan: &String| !self.text.lines().any(|line| line.trim_end().ends_with(plan));
        let plans = reports.iter().map(|report| for_test(&report.schedule, &self.test));
        let lines: String =
            plans.filter(is_new).map(|plan| format!("failed {plan}{end}")).collect();
        if lines.is_empty() {
            return Ok(());
        }
        let before = match &*self.text {
            "" => HEAD,
            text if text.ends_with('\n') => "",
            _ => end,
        };
        if std::fs::read(path).is_ok_and(|bytes| str::from_utf8(&bytes).is_err()) {
            return Err(io::Error::other("it is not UTF-8"));
        }
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)?
            .write_all([before, &lines].concat().as_bytes())
    }
}

/// Restricts a line to the test with this name, unless that is empty.
pub(super) fn for_test(line: &str, test: &str) -> String {
    if test.is_empty() { line.to_owned() } else { format!("{line}{IN_TEST}{test}") }
}

/// Returns a line without the name of its test, and whether it applies to this one. `name` also stands for `name[parameters]`.
fn without_test<'a>(line: &'a str, test: &str, is_exact: bool) -> (&'a str, bool) {
    let Some(at) = line.to_ascii_lowercase().find(IN_TEST) else { return (line, true) };
    let (rest, end) = line.split_at(at);
    let name = unquoted(end.split_at(IN_TEST.len()).1.trim());
    let function = test.split_once('[').map_or(test, |(function, _)| function);
    (rest.trim_end(), [test, function].contains(&name) || !is_exact && matches(name, test))
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace)
        .map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn unquoted(text: &str) -> &str {
    ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
        .unwrap_or(text)
}

/// Whether the text is the pattern, with any text for each `*`.
fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = text.strip_prefix(parts.next().unwrap_or_default());
    let Some(last) = parts.next_back() else { return rest == Some("") };
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some_and(|rest| rest.ends_with(last))
}
