//! Writes the test cases of a document as JUnit XML, which most CI systems show. The crate quick-junit would need as
//! many lines, and lets invalid characters into the XML.

use super::document::{Document, Status, TestCase};
use super::markup::escaped;
use super::terminal;
use crate::text::plain;

impl Document {
    pub(crate) fn to_junit(&self) -> String {
        let cases: String = self.cases.iter().map(|one| case(self.tool, one)).collect();
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n<testsuite name=\"{}\" tests=\"{}\" \
             failures=\"{}\" errors=\"{}\" skipped=\"{}\" time=\"{:.3}\">\n{cases}</testsuite>\n</testsuites>\n",
            escaped(format!("{} {}", self.tool, self.command).trim_end()),
            self.cases.len(),
            self.count(Status::Failed),
            self.count(Status::Error),
            self.count(Status::Skipped),
            self.length.as_secs_f64(),
        )
    }

    fn count(&self, status: Status) -> usize {
        self.cases.iter().filter(|case| case.status == status).count()
    }
}

fn case(class: &str, case: &TestCase) -> String {
    let details = plain(&terminal::lines(&case.details));
    let tag = match case.status {
        Status::Passed => None,
        Status::Failed => Some("failure"),
        Status::Error => Some("error"),
        Status::Skipped => Some("skipped"),
    };
    let mut inner = String::new();
    let mut output = case.output.clone();
    match tag {
        Some(tag) => {
            let message = escaped(&case.message);
            inner += &format!("<{tag} message=\"{message}\">{}</{tag}>", escaped(&details));
        }
        // JUnit has no element for the warnings of a test that has passed.
        None => output.insert_str(0, &details),
    }
    if !output.is_empty() {
        inner += &format!("<system-out>{}</system-out>", escaped(&output));
    }
    format!(
        "<testcase classname=\"{class}\" name=\"{}\" time=\"{:.3}\">{inner}</testcase>\n",
        escaped(&case.name),
        case.length.as_secs_f64()
    )
}
