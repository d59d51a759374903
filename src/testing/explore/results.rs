//! Collects the verdicts of the plans, and groups them by their causes. This module has no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::outcome::{Exploration, Group, PlanVerdict, Report};
use super::plan::Plan;
use crate::comparison::test_run::TestRun;
use crate::rules::explore::{Note, TestSymptom, ordered};

/// A budget that is enough has this factor for what cannot be known in advance.
const MARGIN: f64 = 1.5;

/// The number of a plan, and whether this one was added after it.
pub(super) type Place = (usize, bool);

#[derive(Default)]
pub(super) struct Results {
    pub(super) all: Exploration,
    /// Each with the least budget that it needs.
    plans: BTreeMap<Place, (String, PlanVerdict, Duration)>,
    /// The plan that each report shows.
    shown: Vec<Place>,
    /// How the runs of each group of undecided ones have ended.
    endings: Vec<Vec<String>>,
    /// How much of the budget the clean runs have taken, and the plans.
    pub(super) clean_time: Duration,
    plan_time: Duration,
}

impl Results {
    pub(super) fn add(&mut self, place: Place, plan: &Plan, least: Duration) {
        self.plans.insert(place, (plan.schedule.to_string(), PlanVerdict::Left, least));
    }

    pub(super) fn remove(&mut self, place: Place) {
        self.plans.remove(&place);
    }

    pub(super) fn set(&mut self, place: Place, verdict: PlanVerdict, took: Duration) {
        self.plans.entry(place).and_modify(|(_, own, _)| *own = verdict);
        self.plan_time += took;
    }

    pub(super) fn has_met_nothing(&self) -> bool {
        self.plans.values().all(|(_, verdict, _)| *verdict == PlanVerdict::MetNothing)
    }

    fn left(&self) -> impl Iterator<Item = Duration> {
        self.plans
            .values()
            .filter(|(_, verdict, _)| *verdict == PlanVerdict::Left)
            .map(|(.., least)| *least)
    }

    pub(super) fn progress(&self) -> String {
        match self.plans.len() {
            0 => "recording clean runs".to_owned(),
            all => format!(
                "{} of {all} plans, bugs: {}",
                all - self.left().count(),
                self.all.reports.len()
            ),
        }
    }

    pub(super) fn note(&mut self, Note { reason, example }: Note, schedule: &str) {
        match self.all.notes.iter_mut().find(|note| note.text == reason) {
            Some(note) => note.schedules.push(schedule.to_owned()),
            None => self.all.notes.push(Group {
                text: reason.to_owned(),
                schedules: vec![schedule.to_owned()],
                example,
                symptoms: Vec::new(),
            }),
        }
    }

    /// Adds a plan to the undecided ones that have ended in this way. Returns whether there are any.
    pub(super) fn add_to_undecided(&mut self, ending: &[String], schedule: &str) -> bool {
        let index = self.endings.iter().position(|known| known == ending);
        let group = index.and_then(|index| self.all.undecided.get_mut(index));
        group.map(|group| group.schedules.push(schedule.to_owned())).is_some()
    }

    /// The run has failed, or has these symptoms, of which none is certain.
    pub(super) fn undecided(
        &mut self,
        ending: Vec<String>,
        run: &TestRun,
        schedule: &str,
        symptoms: Vec<TestSymptom>,
    ) {
        if self.add_to_undecided(&ending, schedule) {
            return;
        }
        let text = match (symptoms.first(), &run.exception) {
            (Some(symptom), _) => format!("{}: {}", symptom.title(), symptom.text),
            (_, Some(exception)) => format!("The test failed at {}", exception.text),
            _ => format!("The test failed with the exit code {}.", run.code.unwrap_or_default()),
        };
        self.endings.push(ending);
        let (schedules, example) = (vec![schedule.to_owned()], run.output.shown());
        self.all.undecided.push(Group { text, schedules, example, symptoms });
    }

    /// The report that has one of these symptoms.
    fn report_of(&self, symptoms: &[TestSymptom]) -> Option<usize> {
        let is_it = |one: &TestSymptom| {
            symptoms.iter().any(|other| one.is_like(other) || one.has_origin_of(other))
        };
        self.all.reports.iter().position(|report| report.symptoms.iter().any(is_it))
    }

    /// The report of an earlier plan, if all these symptoms are reported. A report shows its first plan, whichever ends first.
    pub(super) fn known_report(&self, place: Place, symptoms: &[TestSymptom]) -> Option<usize> {
        let known = || self.all.reports.iter().flat_map(|report| &report.symptoms);
        let are_known = symptoms.iter().all(|one| known().any(|other| other.is_like(one)));
        self.report_of(symptoms).filter(|index| are_known && self.shown.get(*index) < Some(&place))
    }

    /// Returns the index of the report with this cause, and whether it is new.
    pub(super) fn report(&mut self, place: Place, mut report: Report) -> (usize, bool) {
        let index = self.report_of(&report.symptoms).unwrap_or(self.shown.len());
        let Some((kept, shown)) = self.all.reports.get_mut(index).zip(self.shown.get_mut(index))
        else {
            self.all.reports.push(report);
            self.shown.push(place);
            return (index, true);
        };
        if (rank(&report), place) < (rank(kept), *shown) {
            std::mem::swap(kept, &mut report);
            *shown = place;
        }
        let elsewhere = |one: TestSymptom| TestSymptom {
            text: format!("With `{}`: {}", report.schedule, one.text),
            ..one
        };
        kept.symptoms.extend(report.symptoms.iter().cloned().map(elsewhere));
        kept.symptoms = ordered(std::mem::take(&mut kept.symptoms));
        (index, false)
    }

    pub(super) fn finish(self, length: Duration, is_strict: bool) -> Exploration {
        let (count, left) = (self.plans.len(), self.left().count());
        let each = match count - left {
            0 => self.clean_time,
            done => self.plan_time.div_f64(done as f64),
        };
        let enough = (self.clean_time + each.mul_f64(count as f64)).mul_f64(MARGIN);
        let enough_budget = self.left().max().map(|least| least.max(enough));
        let Results { mut all, plans, shown, .. } = self;
        let mut reports = Vec::from_iter(std::mem::take(&mut all.reports).into_iter().enumerate());
        reports.sort_by_key(|(index, report)| (rank(report), shown.get(*index)));
        let plan = |(schedule, verdict, _)| match verdict {
            PlanVerdict::Reported(old) => (
                schedule,
                PlanVerdict::Reported(
                    reports.iter().take_while(|(index, _)| *index != old).count(),
                ),
            ),
            verdict => (schedule, verdict),
        };
        let plans = plans.into_values().map(plan).collect();
        all.undecided.sort_by_key(|group| {
            (group.symptoms.is_empty(), std::cmp::Reverse(group.schedules.len()))
        });
        let reports = reports.into_iter().map(|(_, report)| report).collect();
        Exploration { reports, plans, length, enough_budget, is_strict, ..all }
    }
}

fn rank(report: &Report) -> Option<usize> {
    report.symptoms.first()?.rank()
}
