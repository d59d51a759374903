//! The result of an exploration.

use std::time::Duration;

use crate::rules::explore::TestSymptom;

/// What an [`Explorer`](super::Explorer) has tried and found. Its text is a report for a terminal.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
#[must_use = "a test should check `has_passed`"]
pub struct Exploration {
    /// One for each cause. Crashes and wrong answers come first.
    pub reports: Vec<Report>,
    /// The runs that have failed or stored other data without showing a bug, grouped by how they have ended.
    pub undecided: Vec<Group>,
    /// Differences that nearly every client has.
    pub notes: Vec<Group>,
    /// The limits that have affected the result.
    pub warnings: Vec<String>,
    /// If plans are left, a budget that is probably enough for all.
    pub enough_budget: Option<Duration>,
    /// See [`Explorer::strict`](super::Explorer::strict).
    pub is_strict: bool,
    /// The schedule of each plan, with its verdict.
    pub plans: Vec<(String, PlanVerdict)>,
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
    /// See [`Explorer::test_name`](super::Explorer::test_name).
    pub(super) test_name: String,
    /// The number of plans that [`Exploration::plans`] lacks, because there are too many.
    pub(super) beyond_limit: usize,
    /// The number of plans that it lacks because they are like others.
    pub(super) not_sampled: usize,
    pub(super) is_budget_chosen: bool,
}

/// Plans with the same result.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Group {
    /// That result, in sentences.
    pub text: String,
    /// The schedules of the plans. There is at least one.
    pub schedules: Vec<String>,
    /// The output of the first one if it is undecided, and otherwise its difference.
    pub example: String,
    /// The differences of undecided runs, which the user can accept.
    pub(super) symptoms: Vec<TestSymptom>,
}

/// What a plan has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlanVerdict {
    /// The test succeeded as in the clean runs.
    Passed,
    /// It is undecided: the test failed or stored other data, as it may after this fault.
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
    /// The test succeeded, with a difference that is one of the notes.
    Noted,
}

/// A fault with which the test has shown the same symptom twice.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Report {
    /// What differs from the clean runs. There is at least one.
    pub symptoms: Vec<TestSymptom>,
    /// The request, with its result.
    pub request: String,
    /// What happened to it.
    pub fault: &'static str,
    /// The next requests, with their results.
    pub next: Vec<String>,
    /// The same request and the next ones in a clean run.
    pub clean: Vec<String>,
    /// The test's output from the moment of the fault, after a few earlier lines.
    pub output: String,
    /// The [schedule](crate::schedule) that repeats it.
    pub schedule: String,
    /// How long the run took.
    pub length: Duration,
}

impl Report {
    pub(super) fn title(&self) -> String {
        self.symptoms.first().map(TestSymptom::title).unwrap_or_default()
    }
}

impl PlanVerdict {
    pub(super) fn is_tried(self) -> bool {
        !matches!(self, PlanVerdict::MetNothing | PlanVerdict::Trouble | PlanVerdict::Left)
    }
}

impl Exploration {
    /// The number of plans whose faults have met the test.
    pub fn tried(&self) -> usize {
        self.count(PlanVerdict::is_tried)
    }

    /// The number of plans that were not tried.
    pub(super) fn left(&self) -> usize {
        self.count(|verdict| verdict == PlanVerdict::Left) + self.beyond_limit
    }

    /// Whether plans were not tried, although no [budget](super::Explorer::budget) allows that.
    pub fn is_incomplete(&self) -> bool {
        self.left() > 0 && !self.is_budget_chosen
    }

    /// Whether a plan was tried, all could run, no bug was found, and it is not
    /// [incomplete](Exploration::is_incomplete). A strict exploration must also have no undecided run, and no plan left.
    pub fn has_passed(&self) -> bool {
        !self.has_failed()
            && self.tried() > 0
            && !self.is_incomplete()
            && self.count(|verdict| verdict == PlanVerdict::Trouble) == 0
    }

    /// Whether there is a report, or in a strict exploration an undecided run or a plan that is left.
    pub fn has_failed(&self) -> bool {
        let is_open = !self.undecided.is_empty() || self.left() > 0;
        !self.reports.is_empty() || self.is_strict && is_open
    }

    /// The other plans that belong to the report with this index.
    pub(super) fn other_schedules(
        &self,
        index: usize,
        report: &Report,
    ) -> impl Iterator<Item = String> {
        let others = self.plans.iter().filter(move |(schedule, verdict)| {
            *verdict == PlanVerdict::Reported(index) && *schedule != report.schedule
        });
        others.map(|(schedule, _)| schedule.clone())
    }

    pub(super) fn count(&self, counts: impl Fn(PlanVerdict) -> bool) -> usize {
        self.plans.iter().filter(|(_, verdict)| counts(*verdict)).count()
    }
}
