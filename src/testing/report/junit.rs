//! JUnit XML, which most CI systems show.

use std::time::Duration;

use super::escaped;

/// One test.
#[derive(Default)]
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) length: Duration,
    pub(crate) result: Result,
    pub(crate) output: String,
}

/// How a test has ended, with one line about it, and the details.
#[derive(Default)]
pub(crate) enum Result {
    #[default]
    Passed,
    Failure(String, String),
    /// It could not be judged.
    Error(String, String),
    Skipped(String, String),
}

/// A file with the tests of this command of kvorum, which has run the user's `command`.
pub(crate) fn suite(class: &str, command: &str, length: Duration, cases: Vec<Case>) -> String {
    let (mut body, mut failures, mut errors, mut skipped) = (String::new(), 0, 0, 0);
    for Case { name, length, result, output } in &cases {
        let element = |tag, count: &mut usize, message: &str, text: &str| {
            *count += 1;
            format!("<{tag} message=\"{}\">{}</{tag}>", escaped(message), escaped(text))
        };
        let mut inner = match result {
            Result::Passed => String::new(),
            Result::Failure(message, text) => element("failure", &mut failures, message, text),
            Result::Error(message, text) => element("error", &mut errors, message, text),
            Result::Skipped(message, text) => element("skipped", &mut skipped, message, text),
        };
        if !output.is_empty() {
            inner += &format!("<system-out>{}</system-out>", escaped(output));
        }
        body += &format!(
            "<testcase classname=\"{class}\" name=\"{}\" time=\"{:.3}\">{inner}</testcase>\n",
            escaped(name),
            length.as_secs_f64()
        );
    }
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n<testsuite name=\"{}\" tests=\"{}\" \
         failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\" time=\"{:.3}\">\n{body}</testsuite>\n</testsuites>\n",
        escaped(format!("{class} {command}").trim_end()),
        cases.len(),
        length.as_secs_f64(),
    )
}
