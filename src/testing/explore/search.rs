//! The order of the runs: the clean ones, the plans, and for each suspicious plan a control and a repetition.
//!
//! A fault also costs time, and a repeated write adds a revision. The *control* has only these effects: it delays the
//! same request, and begins at a later revision. It then counts as a clean run, so what it changes is masked.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};

use super::Explorer;
use super::baseline::Baseline;
use super::calls::{BYTES_MAX, CALLS_MAX};
use super::clean::{self, CleanRuns, FOR_SERVICES, Pace};
use super::data::FIELDS_MAX;
use super::judge::{ASSERTION, CHECK, CRASH, HANG, LATE_FAILURE, OTHER_DATA, WRONG_ANSWER, judge};
use super::known::Known;
use super::outcome::{Exploration, Report, Symptom, Verdict};
use super::output;
use super::plan::{self, Fault, PLANS_MAX, Plan, Plans, SIMILAR_MAX};
use super::results::{Place, Results};
use super::trial::{self, Met, Settings, Test, Trial};
use crate::testing::actions::Action;
use crate::testing::actions::method::Methods;
use crate::testing::actions::selector::Selector;
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::faults::layer::Point;
use crate::testing::schedule::Schedule;
use crate::testing::text::{Layout, Line};

/// The most clean runs, with the controls.
const CLEAN_RUNS_MAX: usize = 8;
/// The slow clean run has this delay of its first write.
const SLOW: Duration = Duration::from_millis(250);
/// A control takes so much more time than the fault did, and at most so much.
const CONTROL_MARGIN: Duration = Duration::from_millis(300);
const CONTROL_MAX: Duration = Duration::from_secs(8);

/// A run hangs if it takes so much longer than two clean runs. Its repetition also outlasts usual timeouts of 30 seconds.
const HANG_AFTER: Duration = Duration::from_secs(10);
const HANG_AGAIN_AFTER: Duration = Duration::from_secs(35);
/// A second run may wait for a lock of the first one, if its TTL is at most so long.
const LOCK_MAX: Duration = Duration::from_secs(60);
/// The budget has at least so many TTLs of a lease that expires.
const TTLS_IN_BUDGET: u32 = 10;

/// A report shows so many requests after that of its fault.
const NEXT_MAX: usize = 6;
/// A first run that takes so long may be a service.
const LIKE_A_SERVICE: Duration = Duration::from_secs(15);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

struct Search<'a, S> {
    explorer: &'a Explorer,
    set_up: S,
    known: Known,
    began: Instant,
    parallel: Cell<usize>,
    has_fields: Cell<bool>,
    /// Whether the client tells no deadline, and has waited for etcd's own timeout. Then silence is the same fault as a lost response.
    is_patient: Cell<bool>,
    baseline: RefCell<Baseline>,
    /// The length of the longest clean run, without the controls.
    length: Cell<Duration>,
    results: RefCell<Results>,
}

pub(super) async fn explore<T: Test>(
    explorer: &Explorer,
    set_up: impl AsyncFn(&Arc<Cluster>) -> Result<T, Error>,
    stop: impl Future<Output = ()>,
) -> Result<Exploration, Error> {
    let mut known = explorer
        .known
        .as_deref()
        .map(|path| Known::read(path, &explorer.test_name))
        .transpose()?
        .unwrap_or_default();
    let earlier = std::mem::take(&mut known.failed);
    let search = Search {
        explorer,
        set_up,
        known,
        began: Instant::now(),
        parallel: explorer.parallel.into(),
        has_fields: true.into(),
        is_patient: false.into(),
        baseline: RefCell::default(),
        length: Cell::default(),
        results: RefCell::default(),
    };
    tokio::select! {
        ended = search.all(earlier) => ended?,
        () = search.tell_progress() => {}
        () = stop => {}
    }
    let result = search.results.take().finish(search.began.elapsed(), explorer.is_strict);
    if let Some(path) = &explorer.known
        && let Err(error) = search.known.add(path, &result.reports)
    {
        search.note(&format!("cannot add the failures to {}: {error}", path.display()));
    }
    Ok(Exploration { test_name: explorer.test_name.clone(), ..result })
}

impl<T: Test, S: AsyncFn(&Arc<Cluster>) -> Result<T, Error>> Search<'_, S> {
    async fn all(&self, earlier: Vec<Plan>) -> Result<(), Error> {
        self.record().await?;
        let (known, mut kinds) = (earlier.len(), self.explorer.faults.clone());
        if let Some(plan) = &self.explorer.only {
            self.plans(vec![plan.clone()], &BTreeSet::new());
            self.attempt((0, false), plan, true).await;
            if !self.results.borrow().has_met_nothing() {
                return Ok(());
            }
            // A fix often changes the requests of a program.
            kinds = [plan.fault.kind()].into();
            self.warn(format!(
                "`{}` affected no request, so all plans with {} were tried instead",
                plan.schedule,
                plan.fault.kind()
            ));
            self.results.borrow_mut().remove((0, false));
        }
        let plans = self.plans(earlier, &kinds);
        let tries = stream::iter(plans.iter().enumerate());
        let tries = tries.for_each_concurrent(self.parallel.get(), async |(index, plan)| {
            if plan.fault == Fault::Silence && self.is_patient.get() && index >= known {
                self.results.borrow_mut().remove((index, false));
            } else if let Some(next) = self.attempt((index, false), plan, false).await {
                self.attempt((index, true), &next, false).await;
            }
        });
        tries.await;
        Ok(())
    }

    /// Records the verdict of a plan. One that the user has asked for needs no budget. Returns a plan that must follow it.
    async fn attempt(&self, place: Place, plan: &Plan, is_asked: bool) -> Option<Plan> {
        let (Explorer { budget, .. }, began) = (self.explorer, Instant::now());
        let least = plan.ttl().saturating_mul(TTLS_IN_BUDGET);
        self.results.borrow_mut().add(place, plan, least);
        if !is_asked && (self.began.elapsed() >= *budget || least > *budget) {
            return None;
        }
        let next = Cell::new(None);
        let verdict = match self.verdict(place, plan, &next).await {
            Err(_) => self.verdict(place, plan, &next).await,
            verdict => verdict,
        };
        let verdict = verdict.unwrap_or_else(|error| {
            self.note(&format!("`{}` could not be tried: {error}", plan.schedule));
            Verdict::Trouble
        });
        self.results.borrow_mut().set(place, verdict, began.elapsed() / self.parallel.get() as u32);
        next.take()
    }

    /// Makes the clean runs.
    async fn record(&self) -> Result<(), Error> {
        let limit = self.explorer.timeout.unwrap_or(self.explorer.budget.max(HANG_AGAIN_AFTER));
        let mut first = self.run(None, false, limit).await?;
        let counts = [
            first.written.len() + first.leased.len(),
            first.data.as_ref().map_or(0, |it| it.len()),
        ];
        if first.code == Some(0) && counts.iter().any(|count| *count > FIELDS_MAX) {
            self.has_fields.set(false);
            self.warn(format!("the test writes more than {FIELDS_MAX} keys and fields of JSON, so each value is compared as a whole"));
            first = self.run(None, false, limit).await?;
        }
        let slow =
            delay(&Point { requests: Selector::default().of(Methods::Write), number: 1 }, SLOW);
        let run = async |pace| match pace {
            Pace::Usual => self.run(None, false, limit).await,
            Pace::Slow => self.run(Some(&slow), true, limit).await,
        };
        let CleanRuns { baseline, are_disturbed, warning } =
            clean::record(first, self.parallel.get(), run).await?;
        if are_disturbed && self.parallel.replace(1) > 1 {
            self.note("the test fails or has another result while a copy of it runs, so the runs happen one after the other");
        }
        warning.into_iter().for_each(|text| self.warn(text));
        if baseline.runs.iter().any(|run| run.data.is_none()) {
            self.warn("the keys at the end cannot be read, so only the writes are compared; with authentication, give --root-password".to_owned());
        }
        self.length.set(baseline.runs.iter().map(|run| run.length).max().unwrap_or_default());
        self.baseline.replace(baseline);
        Ok(())
    }

    /// Returns these plans, and then those of these kinds.
    fn plans(&self, earlier: Vec<Plan>, kinds: &BTreeSet<&str>) -> Vec<Plan> {
        let baseline = self.baseline.borrow();
        // The other runs probably have its requests too.
        let Some(shortest) = baseline.runs.iter().min_by_key(|run| run.calls.len()) else {
            return earlier;
        };
        let Plans { all: own, beyond_limit: more, not_sampled } =
            plan::plans(&shortest.calls, &baseline.mask, kinds, !self.explorer.is_strict);
        if not_sampled > 0 {
            self.warn(format!("the test sends more than {SIMILAR_MAX} similar requests, so only a sample of them got faults; --strict adds the other {not_sampled} plans"));
        }
        let mut texts = BTreeSet::new();
        let plans = Vec::from_iter(
            earlier.into_iter().chain(own).filter(|it| texts.insert(it.schedule.to_string())),
        );
        if more > 0 {
            self.warn(format!(
                "there are {more} plans beyond the limit of {PLANS_MAX}; explore a part of the test"
            ));
        }
        let ttl = plans.iter().map(Plan::ttl).max().unwrap_or_default();
        if !kinds.is_empty() && ttl.saturating_mul(TTLS_IN_BUDGET) > self.explorer.budget {
            let least = ttl.saturating_mul(TTLS_IN_BUDGET);
            self.warn(format!(
                "a lease with a TTL of {ttl:?} expires only with a budget of at least {least:?}"
            ));
        }
        let mut results = self.results.borrow_mut();
        for (index, plan) in plans.iter().enumerate() {
            results.add((index, false), plan, plan.ttl().saturating_mul(TTLS_IN_BUDGET));
        }
        let requests = shortest.calls.iter().filter(|call| !call.is_watch()).count();
        (results.all.requests, results.all.program) =
            (requests, shortest.timeline.program().to_owned());
        results.clean_time = self.began.elapsed();
        let seconds = shortest.length.as_secs_f64();
        self.say(&format!(
            "a clean run takes {seconds:.2} s; requests: {requests}, plans: {}",
            plans.len()
        ));
        plans
    }

    async fn verdict(
        &self,
        place: Place,
        plan: &Plan,
        next: &Cell<Option<Plan>>,
    ) -> Result<Verdict, Error> {
        let mut first = self.run(Some(&plan.schedule), false, self.limit(plan, HANG_AFTER)).await?;
        let (schedule, patience) = (plan.schedule.to_string(), self.limit(plan, HANG_AGAIN_AFTER));
        // A test that seems to hang may only wait for a timeout. What it does then counts.
        let mut again = None;
        if first.code.is_none() && !self.is_known_hang(place, plan, &first) {
            let (seconds, more) = (first.length.as_secs(), patience.as_secs());
            self.say(&format!(
                "the test still ran after {seconds} s with `{schedule}`; repeating it for {more} s"
            ));
            again = Some(self.run(Some(&plan.schedule), false, patience).await?);
            first = again.take_if(|run| run.code.is_some()).unwrap_or(first);
        }
        if first.code != Some(0)
            && !first.timeline.actions().iter().any(|action| action.is_scheduled)
        {
            return Err(Error::Untested(
                "the test failed before its fault; check whether an earlier run has left a file"
                    .to_owned(),
            ));
        }
        let Some(met) = first.met(plan) else { return Ok(Verdict::MetNothing) };
        next.set(plan.until_given_up(met.call, met.later));
        let is_patient =
            !met.call.has_given_up() && first.calls.iter().all(|call| call.deadline.is_none());
        if plan.fault == Fault::Silence && is_patient && !self.is_patient.replace(true) {
            self.note("the client has no deadline below 7 s, so the other plans with hold-response are left out");
        }
        let judged = |run: &Trial, met| judge(&self.baseline.borrow(), plan.fault, run, met);
        let judgement = judged(&first, met);
        let mut symptoms = judgement.symptoms;
        let has_note =
            judgement.note.map(|note| self.results.borrow_mut().note(note, &schedule)).is_some();
        // A failure that is no bug stays undecided.
        let otherwise = |verdict| {
            if first.code.is_some_and(|code| code != 0) {
                let ending = self.baseline.borrow().ending(&first);
                self.results.borrow_mut().undecided(ending, &first, &schedule, Vec::new());
                return Ok(Verdict::PassedOn);
            }
            Ok(verdict)
        };
        if symptoms.is_empty() {
            return otherwise(if has_note { Verdict::Noted } else { Verdict::Passed });
        }
        symptoms.retain(|symptom| !self.known.accepts(symptom));
        if symptoms.is_empty() {
            return Ok(Verdict::Accepted);
        }
        if let Some(titles) = doubts(&symptoms) {
            if self.results.borrow_mut().add_to_undecided(&titles, &schedule) {
                return Ok(Verdict::PassedOn);
            }
        } else if let Some(report) = self.results.borrow().known_report(place, &symptoms) {
            return Ok(Verdict::Reported(report));
        }
        let has = |kinds: &[&str]| symptoms.iter().any(|symptom| kinds.contains(&symptom.kind));
        if has(&[ASSERTION, WRONG_ANSWER, HANG, CHECK, LATE_FAILURE, OTHER_DATA])
            || has(&[CRASH]) && met.delay().is_some() && plan.fault != Fault::Expire
        {
            let without_fault = self.control(plan, met).await?;
            symptoms = judged(&first, met).symptoms;
            symptoms.retain(|one| !without_fault.contains(&one.kind) && !self.known.accepts(one));
        }
        if !symptoms.is_empty() {
            let again = match again {
                Some(run) => run,
                None => self.run(Some(&plan.schedule), false, patience).await?,
            };
            let found = again
                .met(plan)
                .map(|met| judge(&self.baseline.borrow(), plan.fault, &again, met).symptoms);
            symptoms.retain_mut(|symptom| {
                let same = found.iter().flatten().find(|other| other.is_like(symptom));
                same.inspect(|other| symptom.is_certain &= other.is_certain).is_some()
            });
        }
        if symptoms.is_empty() {
            return otherwise(Verdict::NotRepeated);
        }
        if let Some(titles) = doubts(&symptoms) {
            self.results.borrow_mut().undecided(titles, &first, &schedule, symptoms);
            return Ok(Verdict::PassedOn);
        }
        let baseline = self.baseline.borrow();
        let clean = baseline.runs.iter().take(1).flat_map(|run| plan.calls_from(&run.calls));
        let report = Report {
            symptoms,
            request: met.call.to_string(),
            fault: plan.fault.explanation(),
            next: met.later.iter().take(NEXT_MAX).map(ToString::to_string).collect(),
            clean: clean.take(1 + NEXT_MAX).map(ToString::to_string).collect(),
            output: first.output.shown(),
            schedule: schedule.clone(),
            length: first.length,
        };
        let title = report.title();
        let (index, is_new) = self.results.borrow_mut().report(place, report);
        if is_new {
            self.say(&format!("found {title} with `{schedule}`"));
        }
        Ok(Verdict::Reported(index))
    }

    /// Whether all symptoms of a run that hangs are accepted or reported.
    fn is_known_hang(&self, place: Place, plan: &Plan, run: &Trial) -> bool {
        let Some(met) = run.met(plan) else { return true };
        let mut symptoms = judge(&self.baseline.borrow(), plan.fault, run, met).symptoms;
        symptoms.retain(|symptom| !self.known.accepts(symptom));
        symptoms.is_empty() || self.results.borrow().known_report(place, &symptoms).is_some()
    }

    /// Adds a control to the clean runs. If it does not succeed, returns the kinds of symptoms that need no fault.
    async fn control(
        &self,
        plan: &Plan,
        Met { call, later }: Met<'_>,
    ) -> Result<&'static [&'static str], Error> {
        let next = later.iter().find(|one| one.method == call.method && one.error.is_none());
        let lost =
            next.map_or(call.ended, |next| next.sent.max(call.ended)).saturating_sub(call.sent);
        // A delay that is longer than the client's timeout is a fault.
        let lost = match call.has_given_up() {
            true => call.ended.saturating_sub(call.sent).saturating_sub(CONTROL_MARGIN),
            false => lost + CONTROL_MARGIN,
        };
        for time in [lost.clamp(CONTROL_MARGIN, CONTROL_MAX), CONTROL_MARGIN] {
            let schedule = delay(&plan.point, time);
            let run = self.run(Some(&schedule), true, self.limit(plan, HANG_AFTER) + time).await?;
            let mut baseline = self.baseline.borrow_mut();
            match run.code {
                _ if Some(run.given_up()) > baseline.runs.iter().map(Trial::given_up).max() => {
                    continue;
                }
                None => return Ok(&[HANG]),
                Some(1..) if run.has_crashed() => return Ok(&[LATE_FAILURE, ASSERTION, CRASH]),
                Some(1..) => return Ok(&[LATE_FAILURE, ASSERTION]),
                Some(0) if run.check.is_some() => return Ok(&[CHECK]),
                Some(0) if run.is_too_long => {}
                Some(0) => {
                    baseline.runs.truncate(CLEAN_RUNS_MAX - 1);
                    baseline.add(run);
                }
            }
            break;
        }
        Ok(&[])
    }

    /// The time after which a run of this plan hangs.
    fn limit(&self, plan: &Plan, patience: Duration) -> Duration {
        let runs = &self.baseline.borrow().runs;
        let limit = self
            .explorer
            .timeout
            .unwrap_or(2 * self.length.get() + patience)
            .saturating_add(plan.wait);
        let ttl = runs.iter().flat_map(|run| &run.calls).filter_map(|call| call.ttl).max();
        limit.saturating_add(
            ttl.filter(|_| plan.fault == Fault::Restart).unwrap_or_default().min(LOCK_MAX),
        )
    }

    async fn run(
        &self,
        schedule: Option<&Schedule>,
        advances: bool,
        limit: Duration,
    ) -> Result<Trial, Error> {
        self.results.borrow_mut().all.runs += 1;
        let (builder, has_fields) = (&self.explorer.builder, self.has_fields.get());
        let run = Box::pin(trial::run(
            &self.set_up,
            Settings { builder, schedule, advances, has_fields, limit },
        ))
        .await?;
        if run.is_too_long && schedule.is_some() {
            self.warn(format!("a run with a fault sent more than {CALLS_MAX} requests or {} MiB, so its data was not compared", BYTES_MAX >> 20));
        }
        if run.output.is_cut {
            self.warn(format!("a run printed more than {} MiB, so its answer was not compared, and a dead thread can be missed", output::BYTES_MAX >> 20));
        }
        Ok(run)
    }

    /// Never ends.
    async fn tell_progress(&self) {
        let mut hint = Some(FOR_SERVICES);
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let (progress, time) = (self.results.borrow().progress(), self.began.elapsed());
            if let Some(hint) =
                hint.take_if(|_| time >= LIKE_A_SERVICE && self.results.borrow().all.runs == 1)
            {
                self.note(&format!("the first run has not ended yet. {hint}"));
            }
            let is_over = time > self.explorer.budget;
            let end = if is_over {
                "; the budget is used up; waiting for the plans that have started"
            } else {
                ""
            };
            self.say(&format!("{} s: {progress}{end}", time.as_secs()));
        }
    }

    /// Adds a limit that has affected the result.
    fn warn(&self, text: String) {
        let warnings = &mut self.results.borrow_mut().all.warnings;
        warnings.extend((!warnings.contains(&text)).then_some(text));
    }

    fn say(&self, line: &str) {
        (self.explorer.progress)(Line::new(Layout::Progress, line));
    }

    fn note(&self, text: &str) {
        (self.explorer.progress)(Line::caution("note", text));
    }
}

/// The titles of these symptoms, if none is certain.
fn doubts(symptoms: &[Symptom]) -> Option<Vec<String>> {
    symptoms.iter().map(|one| (!one.is_certain).then(|| one.title())).collect()
}

/// Delays the request at a point.
fn delay(point: &Point, time: Duration) -> Schedule {
    let requests = Selector { methods: point.requests.methods.clone(), ..Selector::default() };
    Schedule::at_request(point, false, vec![(Duration::ZERO, Action::DelayRequest(time, requests))])
}
