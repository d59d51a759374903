//! The result of an exploration.

use std::time::Duration;

/// What an [`Explorer`](super::Explorer) has tried and found. Its text is a report for a terminal.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
#[must_use = "a test should check `has_passed`"]
pub struct Exploration {
    /// One for each cause.
    pub reports: Vec<Report>,
    /// The schedule of each plan, with its verdict.
    pub plans: Vec<(String, Verdict)>,
    /// The number of requests in a clean run.
    pub requests: usize,
    /// The number of runs, with the clean and the repeated ones.
    pub runs: usize,
    /// How long it took.
    pub length: Duration,
    /// The program that the members ran, with its version.
    pub program: String,
    /// The command line of the test, if it has one.
    pub command: String,
    /// What comes before `--schedule` in a command that repeats a report.
    pub repeat: String,
}

/// What a plan has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The test succeeded as in the clean runs.
    Passed,
    /// The test failed, as it may after this fault.
    PassedOn,
    /// It has only accepted symptoms.
    Accepted,
    /// Its symptoms did not repeat, or also appeared without the fault.
    NotRepeated,
    /// It belongs to the report with this index.
    Reported(usize),
    /// Its fault met nothing, so it does not count as tried.
    MetNothing,
    /// Its cluster or its command could not run.
    Trouble,
    /// The budget was too small for it, or the exploration was stopped.
    Left,
}

/// A fault with which the test has shown the same symptom twice.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Report {
    /// What differs from the clean runs. There is at least one.
    pub symptoms: Vec<Symptom>,
    /// The request, with its result.
    pub request: String,
    /// What happened to it.
    pub fault: &'static str,
    /// The next requests, with their results.
    pub next: Vec<String>,
    /// The end of the test's output.
    pub output: String,
    /// The [schedule](crate::testing::schedule) that repeats it.
    pub schedule: String,
    /// How long the run took.
    pub length: Duration,
}

/// What a run with a fault shows, and the clean runs do not.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Symptom {
    /// `other-data`, `hang`, `late-failure`, or the kind of a [finding](crate::testing::timeline::Finding).
    pub kind: &'static str,
    /// The keys and the field, or the request, without what varies: `jobs/* .owner`, `put jobs/*`.
    pub subject: String,
    /// What it is, in sentences.
    pub text: String,
}

impl Symptom {
    pub(super) fn is_like(&self, other: &Symptom) -> bool {
        (self.kind, &self.subject) == (other.kind, &other.subject)
    }
}

impl Verdict {
    pub(super) fn is_tried(self) -> bool {
        !matches!(self, Verdict::MetNothing | Verdict::Trouble | Verdict::Left)
    }
}

impl Exploration {
    /// The number of plans whose faults have met the test.
    pub fn tried(&self) -> usize {
        self.count(Verdict::is_tried)
    }

    /// Whether a plan was tried, all could run, and nothing was found.
    pub fn has_passed(&self) -> bool {
        self.reports.is_empty()
            && self.tried() > 0
            && self.count(|verdict| verdict == Verdict::Trouble) == 0
    }

    pub(super) fn count(&self, counts: impl Fn(Verdict) -> bool) -> usize {
        self.plans.iter().filter(|(_, verdict)| counts(*verdict)).count()
    }
}
