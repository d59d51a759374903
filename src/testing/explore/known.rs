//! The file with accepted symptoms and earlier failures.
//!
//! ```text
//! # `*` stands for any text.
//! accept other-data jobs/* .attempts
//! accept exactly other-data jobs/*
//! failed at the 1st put below jobs/: lose-response
//! ```

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use super::judge::kinds;
use super::outcome::{Report, Symptom};
use super::plan::Plan;
use crate::config::decode_text;
use crate::testing::actions::selector::unknown;
use crate::testing::error::Error;

const FILE_BYTES_MAX: u64 = 1 << 20;

const HEAD: &str = "# For `kvorum test-cluster explore`. It tries each `failed` plan first, and reports no bug after `accept`.\n";

#[derive(Default)]
pub(super) struct Known {
    text: String,
    /// The kinds and subjects, and whether a `*` in the subject stands only for itself.
    accepted: Vec<(String, String, bool)>,
    pub(super) failed: Vec<Plan>,
}

impl Known {
    /// A file that is missing is empty, but its directory must exist.
    pub(super) fn read(path: &Path) -> Result<Known, Error> {
        let invalid =
            |reason: String| Error::Invalid(format!("cannot read {}: {reason}", path.display()));
        let mut bytes = Vec::new();
        match File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        {
            Ok(len) if len as u64 > FILE_BYTES_MAX => {
                return Err(invalid(format!(
                    "it has more than {FILE_BYTES_MAX} bytes; check the path"
                )));
            }
            Err(error)
                if error.kind() != io::ErrorKind::NotFound
                    || !path.with_file_name(".").exists() =>
            {
                return Err(invalid(format!("{error}; check the path")));
            }
            _ => {}
        }
        let text =
            decode_text(&bytes).map_err(|error| invalid(format!("{error}; save it as UTF-8")))?;
        Known::parse(text).map_err(invalid)
    }

    pub(super) fn parse(text: String) -> Result<Known, String> {
        let mut known = Known::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let (word, rest) = first_word(line);
            let is_exact = first_word(rest).0.eq_ignore_ascii_case("exactly");
            let rest = if is_exact { first_word(rest).1 } else { rest };
            let wrong = |expected| format!("line {number}, `{line}`: write {expected}");
            match (&*word.to_lowercase(), first_word(rest)) {
                _ if line.is_empty() || line.starts_with('#') => {}
                ("accept", (kind, subject)) if !subject.is_empty() => {
                    let (kind, kinds) = (kind.to_lowercase(), kinds());
                    if !kinds.iter().any(|known| matches(&kind, known)) {
                        return Err(format!(
                            "line {number}: {}",
                            unknown("kind of bug", &kind, &kinds)
                        ));
                    }
                    known.accepted.push((kind, unquoted(subject).to_owned(), is_exact));
                }
                ("accept", _) => {
                    return Err(wrong("a kind and a subject, as in `accept other-data jobs/*`"));
                }
                ("failed", _) => known.failed.push(
                    Plan::read(unquoted(rest)).ok_or_else(|| wrong("the schedule of a report"))?,
                ),
                _ => return Err(wrong("`accept`, `failed` or `#` at its beginning")),
            }
        }
        Ok(Known { text, ..known })
    }

    pub(super) fn accepts(&self, symptom: &Symptom) -> bool {
        self.accepted.iter().any(|(kind, subject, is_exact)| {
            matches(kind, symptom.kind)
                && (*subject == symptom.subject || !is_exact && matches(subject, &symptom.subject))
        })
    }

    /// Adds the plans that the file lacks.
    pub(super) fn add(&self, path: &Path, reports: &[Report]) -> io::Result<()> {
        let end = if self.text.contains("\r\n") { "\r\n" } else { "\n" };
        let is_new = |report: &&Report| {
            !self.text.lines().any(|line| line.trim_end().ends_with(&report.schedule))
        };
        let lines: String = reports
            .iter()
            .filter(is_new)
            .map(|report| format!("failed {}{end}", report.schedule))
            .collect();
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
