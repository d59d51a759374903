//! The formats of reports, the file of `--report`, and the limit of `--max-unavailable`.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum::testing::{READS, Timeline, WRITES};

use super::write_line;

/// Writes a report as text.
pub(crate) type Render<T = Timeline> = fn(&T) -> String;

/// The names of the formats, which are also the extensions of files, with their media types.
const FORMATS: [(&str, &str, Render); 6] = [
    ("xml", "application/xml", Timeline::to_junit),
    ("json", "application/json", Timeline::to_json),
    ("html", "text/html; charset=utf-8", Timeline::to_html),
    ("htm", "text/html; charset=utf-8", Timeline::to_html),
    ("svg", "image/svg+xml", Timeline::to_svg),
    ("text", "text/plain; charset=utf-8", Timeline::to_string),
];

/// The format with this name.
pub(super) fn format(name: &str) -> Option<(&'static str, &'static str, Render)> {
    FORMATS.into_iter().find(|(known, ..)| known.eq_ignore_ascii_case(name))
}

/// Lets a run that has passed so far fail if writes or reads were unavailable for longer than `limit`.
pub(super) fn check_limit(timeline: &mut Timeline, limit: Option<Duration>) {
    let Some(limit) = limit else { return };
    for kind in [WRITES, READS] {
        let longest = timeline.longest_outage(kind);
        if longest > limit && timeline.verdict().has_passed {
            let ms = longest.as_millis();
            let reason =
                format!("{kind} were unavailable for {ms} ms, and --max-unavailable is {limit:?}");
            timeline.set_verdict(false, reason);
        }
    }
}

/// A file for a report, and its format.
pub(crate) struct Report<T = Timeline> {
    path: PathBuf,
    pub(super) format: &'static str,
    pub(super) render: Render<T>,
}

impl<T: ToString> Report<T> {
    /// [`Report::new`] for a result that has these functions for JSON, HTML and JUnit.
    pub(crate) fn of(path: PathBuf, [json, html, junit]: [Render<T>; 3]) -> Result<Self, String> {
        let formats =
            [("json", json), ("html", html), ("htm", html), ("xml", junit), ("txt", T::to_string)];
        let is_it = |(known, _): &(&str, _)| {
            path.extension().is_some_and(|end| end.eq_ignore_ascii_case(known))
        };
        match formats.into_iter().find(is_it) {
            Some((format, render)) => Ok(Report { path, format, render }),
            None => Err(format!(
                "--report={}: give file names that end with .html, .json, .xml or .txt",
                path.display()
            )),
        }
    }
}

impl Report {
    /// The format follows from the end of the name.
    ///
    /// # Errors
    /// The text says what to change.
    pub(crate) fn new(path: PathBuf) -> Result<Report, String> {
        let Some((format, _, render)) = path.extension().and_then(|end| format(end.to_str()?))
        else {
            let path = path.display();
            return Err(format!(
                "--report={path}: give a file name that ends with .html, .json, .svg or .xml"
            ));
        };
        Ok(Report { path, format, render })
    }

    /// Writes the report. If that fails, the table goes to standard output, so that the run was not
    /// in vain.
    pub(super) fn write(&self, timeline: &Timeline) -> Result<(), String> {
        fs::write(&self.path, (self.render)(timeline)).map_err(|error| {
            write_line(timeline.to_string().trim_end());
            format!("{}; standard output has its table", self.cannot(&error))
        })
    }
}

impl<T> Report<T> {
    /// Checks before a run that its report can be written.
    ///
    /// # Errors
    /// The text says what to change.
    pub(crate) fn check(&self) -> Result<(), String> {
        check(&self.path).map_err(|error| {
            format!(
                "{}; give a file in a directory that exists and that you can write to",
                self.cannot(&error)
            )
        })
    }

    /// Removes an earlier report, which could be taken for one of this run. A pipe or a link stays.
    pub(crate) fn remove(&self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|found| found.is_file()) {
            // If this fails, so does the writing of the new one.
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Writes a report that is text already.
    pub(super) fn write_text(&self, text: &str) -> Result<(), String> {
        fs::write(&self.path, text).map_err(|error| self.cannot(&error))
    }

    fn cannot(&self, error: &io::Error) -> String {
        format!("cannot write the report {}: {error}", self.path.display())
    }
}

/// Whether a file can be written. Does not change it, and does not create it.
fn check(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(found) if found.is_file() => OpenOptions::new().append(true).open(path).map(drop),
        // The reader of a pipe would take the end of a test for the end of the report.
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            OpenOptions::new().create(true).append(true).open(path)?;
            // The path may be a symbolic link to a file that did not exist.
            fs::remove_file(fs::canonicalize(path)?)
        }
        Err(error) => Err(error),
    }
}
