//! The file of `--report`.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use kvorum::testing::Timeline;

use super::write_line;

/// A file for the report of a schedule, and its format.
pub(crate) struct Report {
    path: PathBuf,
    render: fn(&Timeline) -> String,
}

impl Report {
    /// The format follows from the end of the name.
    ///
    /// # Errors
    /// The text says what to change.
    pub(crate) fn new(path: PathBuf, has_schedule: bool) -> Result<Report, String> {
        if !has_schedule {
            return Err("--report needs a --schedule".to_owned());
        }
        let extension = path.extension().map(|end| end.to_string_lossy().to_ascii_lowercase());
        let render = match extension.as_deref() {
            Some("html" | "htm") => Timeline::to_html,
            Some("json") => Timeline::to_json,
            Some("svg") => Timeline::to_svg,
            _ => {
                let path = path.display();
                return Err(format!(
                    "--report={path}: give a file name that ends with .html, .json or .svg"
                ));
            }
        };
        Ok(Report { path, render })
    }

    /// Checks before a run that its report can be written. An earlier report stays as it is.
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

    /// Writes the report. If that fails, the table goes to standard output, so that the run was not
    /// in vain.
    pub(super) fn write(&self, timeline: &Timeline) -> Result<(), String> {
        fs::write(&self.path, (self.render)(timeline)).map_err(|error| {
            write_line(timeline.to_string().trim_end());
            format!("{}; standard output has its table", self.cannot(&error))
        })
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
