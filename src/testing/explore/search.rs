//! The order of the runs: the clean ones, the plans, and for each suspicious plan a control and a repetition.
//!
//! A fault also costs time, and a retried write adds a revision. The *control* has only these effects: it delays the
//! same request, and begins at a later revision. It then counts as a clean run, so what it changes is masked.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};

use super::clean::{self, CleanRuns, FOR_SERVICES, Pace};
use super::known::Known;
use super::outcome::{Exploration, PlanVerdict, Report};
use super::plan::{self, PLANS_MAX, Plan, Plans, SIMILAR_MAX};
use super::results::{Place, Results};
use super::trial::{self, Settings, Test, Trial};
use super::{Explorer, TTLS_IN_BUDGET};
use crate::actions::Action;
use crate::actions::method::Methods;
use crate::actions::selector::Selector;
use crate::cluster::Cluster;
use crate::comparison::baseline::Baseline;
use crate::comparison::calls::{BYTES_MAX, CALLS_MAX};
use crate::comparison::facts::FIELDS_MAX;
use crate::comparison::fault::PlannedFault;
use crate::comparison::output;
use crate::comparison::test_run::{FaultSite, TestRun};
use crate::error::Error;
use crate::faults::layer::Point;
use crate::rules::Kind;
use crate::rules::explore::{Case, Judgement, TestSymptom, judge};
use crate::schedule::Schedule;
use crate::text::{Layout, Line};

/// The most clean runs, with the controls.
const CLEAN_RUNS_MAX: usize = 8;
/// The slow clean run has this delay of its first write.
const SLOW: Duration = Duration::from_millis(250);
/// A control takes this much more time than the fault did, and at most this much.
const CONTROL_MARGIN: Duration = Duration::from_millis(300);
const CONTROL_MAX: Duration = Duration::from_secs(8);

/// A run hangs if it takes this much longer than two clean runs. Its repetition also outlasts usual timeouts of 30 seconds.
const HANG_AFTER: Duration = Duration::from_secs(10);
const HANG_AGAIN_AFTER: Duration = Duration::from_secs(35);
/// A second run may wait for a lock of the first one, if its TTL is at most so long.
const LOCK_MAX: Duration = Duration::from_secs(60);

/// A report shows this many requests after that of its fault.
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
            if plan.fault == PlannedFault::HoldResponse && self.is_patient.get() && index >= known {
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
        if !is_asked && (self.began.elapsed() >= *budget || plan.ttl() > self.explorer.ttl_max()) {
            return None;
        }
        let next = Cell::new(None);
        let verdict = match self.verdict(place, plan, &next).await {
            Err(_) => self.verdict(place, plan, &next).await,
            verdict => verdict,
        };
        let verdict = verdict.unwrap_or_else(|error| {
            self.note(&format!("`{}` could not be tried: {error}", plan.schedule));
            PlanVerdict::Trouble
        });
        self.results.borrow_mut().set(place, verdict, began.elapsed() / self.parallel.get() as u32);
        next.take()
    }

    /// Makes the clean runs.
    async fn record(&self) -> Result<(), Error> {
        let limit = self.explorer.timeout.unwrap_or(self.explorer.budget.max(HANG_AGAIN_AFTER));
        let Trial { run: mut first, timeline } = self.run(None, false, limit).await?;
        self.results.borrow_mut().all.program = timeline.program().to_owned();
        let counts = [
            first.written.len() + first.leased.len(),
            first.data.as_ref().map_or(0, |it| it.len()),
        ];
        if first.code == Some(0) && counts.iter().any(|count| *count > FIELDS_MAX) {
            self.has_fields.set(false);
            self.warn(format!("the test writes more than {FIELDS_MAX} keys and fields of JSON, so each value is compared as a whole"));
            first = self.run(None, false, limit).await?.run;
        }
        let slow =
            delay(&Point { requests: Selector::default().of(Methods::Write), number: 1 }, SLOW);
        let run = async |pace| match pace {
            Pace::Usual => Ok(self.run(None, false, limit).await?.run),
            Pace::Slow => Ok(self.run(Some(&slow), true, limit).await?.run),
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
        if !kinds.is_empty() && ttl > self.explorer.ttl_max() {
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
        results.all.requests = requests;
        results.all.beyond_limit = more;
        results.all.not_sampled = not_sampled;
        results.all.is_budget_chosen = self.explorer.is_budget_chosen;
        results.clean_time = self.began.elapsed();
        let seconds = shortest.length.as_secs_f64();
        self.say(&format!(
            "a clean run takes {seconds:.2} s; requests: {requests}, plans: {}",
            plans.len()
        ));
        plans
    }

    /// Tries a plan. `next` gets a plan that must follow it.
    async fn verdict(
        &self,
        place: Place,
        plan: &Plan,
        next: &Cell<Option<Plan>>,
    ) -> Result<PlanVerdict, Error> {
        let (first, second) = self.first_runs(place, plan).await?;
        let had_fault = first.timeline.actions().iter().any(|action| action.is_scheduled);
        if !had_fault && !first.run.has_succeeded() {
            return Err(Error::Untested(
                "the test failed before its fault; check whether an earlier run has left a file"
                    .to_owned(),
            ));
        }
        let Some(site) = first.fault_site(plan) else { return Ok(PlanVerdict::MetNothing) };
        let run = &first.run;
        let schedule = plan.schedule.to_string();
        next.set(plan.until_given_up(site.call, site.later));
        self.note_if_patient(plan, run, site);

        let Judgement { mut symptoms, note } = self.judge(plan, run, site);
        let has_note = note.is_some();
        if let Some(note) = note {
            self.results.borrow_mut().note(note, &schedule);
        }
        if symptoms.is_empty() {
            let verdict = if has_note { PlanVerdict::Noted } else { PlanVerdict::Passed };
            return Ok(self.unless_failed(verdict, run, &schedule));
        }
        symptoms.retain(|symptom| !self.known.accepts(symptom));
        if symptoms.is_empty() {
            return Ok(PlanVerdict::Accepted);
        }
        if let Some(verdict) = self.verdict_of_same_symptoms(place, &symptoms, &schedule) {
            return Ok(verdict);
        }

        if needs_control(plan, site, &symptoms) {
            let without_fault = self.control(plan, site).await?;
            symptoms = self.judge(plan, run, site).symptoms;
            symptoms
                .retain(|one| !without_fault.contains(&one.typed_kind) && !self.known.accepts(one));
        }
        let symptoms = self.repeated_symptoms(plan, symptoms, second).await?;
        if symptoms.is_empty() {
            return Ok(self.unless_failed(PlanVerdict::NotRepeated, run, &schedule));
        }
        if let Some(titles) = doubts(&symptoms) {
            self.results.borrow_mut().undecided(titles, run, &schedule, symptoms);
            return Ok(PlanVerdict::PassedOn);
        }
        Ok(self.report(place, plan, run, site, symptoms))
    }

    /// The run to judge, and its repetition if that was needed already.
    async fn first_runs(&self, place: Place, plan: &Plan) -> Result<(Trial, Option<Trial>), Error> {
        let first = self.run(Some(&plan.schedule), false, self.limit(plan, HANG_AFTER)).await?;
        if first.run.code.is_some() || self.is_known_hang(place, plan, &first) {
            return Ok((first, None));
        }
        let limit = self.limit(plan, HANG_AGAIN_AFTER);
        self.say(&format!(
            "the test still ran after {} s with `{}`; repeating it for {} s",
            first.run.length.as_secs(),
            plan.schedule,
            limit.as_secs()
        ));
        let second = self.run(Some(&plan.schedule), false, limit).await?;
        // A test that seems to hang may only wait for a timeout. What it does then counts.
        Ok(if second.run.code.is_some() { (second, None) } else { (first, Some(second)) })
    }

    fn judge(&self, plan: &Plan, run: &TestRun, site: FaultSite<'_>) -> Judgement {
        judge(Case { clean: &self.baseline.borrow(), fault: plan.fault, run, site })
    }

    fn note_if_patient(&self, plan: &Plan, run: &TestRun, site: FaultSite<'_>) {
        if plan.fault != PlannedFault::HoldResponse || site.call.has_given_up() {
            return;
        }
        if run.calls.iter().all(|call| call.deadline.is_none()) && !self.is_patient.replace(true) {
            self.note("the client has no deadline below 7 s, so the other plans with hold-response are left out");
        }
    }

    /// A failure that is no bug stays undecided. Other runs get this verdict.
    fn unless_failed(&self, verdict: PlanVerdict, run: &TestRun, schedule: &str) -> PlanVerdict {
        if matches!(run.code, None | Some(0)) {
            return verdict;
        }
        let ending = self.baseline.borrow().ending(run);
        self.results.borrow_mut().undecided(ending, run, schedule, Vec::new());
        PlanVerdict::PassedOn
    }

    /// Symptoms that an earlier plan has confirmed need no further runs.
    fn verdict_of_same_symptoms(
        &self,
        place: Place,
        symptoms: &[TestSymptom],
        schedule: &str,
    ) -> Option<PlanVerdict> {
        let mut results = self.results.borrow_mut();
        match doubts(symptoms) {
            Some(titles) if results.add_to_undecided(&titles, schedule) => {
                Some(PlanVerdict::PassedOn)
            }
            Some(_) => None,
            None => results.known_report(place, symptoms).map(PlanVerdict::Reported),
        }
    }

    /// Keeps the symptoms that a second run has too. They are certain only if they are in both runs.
    async fn repeated_symptoms(
        &self,
        plan: &Plan,
        symptoms: Vec<TestSymptom>,
        second: Option<Trial>,
    ) -> Result<Vec<TestSymptom>, Error> {
        if symptoms.is_empty() {
            return Ok(symptoms);
        }
        let limit = self.limit(plan, HANG_AGAIN_AFTER);
        let second = match second {
            Some(trial) => trial,
            None => self.run(Some(&plan.schedule), false, limit).await?,
        };
        let Some(site) = second.fault_site(plan) else { return Ok(Vec::new()) };
        let found = self.judge(plan, &second.run, site).symptoms;
        let mut repeated = Vec::new();
        for mut symptom in symptoms {
            if let Some(same) = found.iter().find(|other| other.is_like(&symptom)) {
                symptom.is_certain &= same.is_certain;
                repeated.push(symptom);
            }
        }
        Ok(repeated)
    }

    fn report(
        &self,
        place: Place,
        plan: &Plan,
        run: &TestRun,
        site: FaultSite<'_>,
        symptoms: Vec<TestSymptom>,
    ) -> PlanVerdict {
        let baseline = self.baseline.borrow();
        let clean = plan.calls_from(baseline.usual_calls());
        let report = Report {
            symptoms,
            request: site.call.to_string(),
            fault: plan.fault.explanation(),
            next: site.later.iter().take(NEXT_MAX).map(ToString::to_string).collect(),
            clean: clean.take(1 + NEXT_MAX).map(ToString::to_string).collect(),
            output: run.output.shown(),
            schedule: plan.schedule.to_string(),
            length: run.length,
        };
        let title = report.title();
        let (index, is_new) = self.results.borrow_mut().report(place, report);
        if is_new {
            self.say(&format!("found {title} with `{}`", plan.schedule));
        }
        PlanVerdict::Reported(index)
    }

    /// Whether all symptoms of a run that hangs are accepted or reported.
    fn is_known_hang(&self, place: Place, plan: &Plan, trial: &Trial) -> bool {
        let Some(site) = trial.fault_site(plan) else { return true };
        let mut symptoms = self.judge(plan, &trial.run, site).symptoms;
        symptoms.retain(|symptom| !self.known.accepts(symptom));
        symptoms.is_empty() || self.results.borrow().known_report(place, &symptoms).is_some()
    }

    /// Adds a control to the clean runs. If it does not succeed, returns the kinds of symptoms that need no fault.
    async fn control(
        &self,
        plan: &Plan,
        FaultSite { call, later }: FaultSite<'_>,
    ) -> Result<&'static [Kind], Error> {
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
            let run =
                self.run(Some(&schedule), true, self.limit(plan, HANG_AFTER) + time).await?.run;
            let mut baseline = self.baseline.borrow_mut();
            match run.code {
                _ if Some(run.given_up()) > baseline.runs.iter().map(TestRun::given_up).max() => {
                    continue;
                }
                None => return Ok(&[Kind::Hang]),
                Some(1..) if run.has_crashed() => {
                    return Ok(&[Kind::LateFailure, Kind::Assertion, Kind::Crash]);
                }
                Some(1..) => return Ok(&[Kind::LateFailure, Kind::Assertion]),
                Some(0) if run.failed_check.is_some() => return Ok(&[Kind::Check]),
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
    fn limit(&self, plan: &Plan, margin: Duration) -> Duration {
        let usual = self.explorer.timeout.unwrap_or(2 * self.length.get() + margin);
        let limit = usual.saturating_add(plan.wait);
        if plan.fault != PlannedFault::RestartCommand {
            return limit;
        }
        // The second start may wait for a lock until the lease of the first one has expired.
        let runs = &self.baseline.borrow().runs;
        let longest_ttl = runs.iter().flat_map(|run| &run.calls).filter_map(|call| call.ttl).max();
        limit.saturating_add(longest_ttl.unwrap_or_default().min(LOCK_MAX))
    }

    async fn run(
        &self,
        schedule: Option<&Schedule>,
        advances: bool,
        limit: Duration,
    ) -> Result<Trial, Error> {
        self.results.borrow_mut().all.runs += 1;
        let (builder, has_fields) = (&self.explorer.builder, self.has_fields.get());
        let trial = Box::pin(trial::run(
            &self.set_up,
            Settings { builder, schedule, advances, has_fields, limit },
        ))
        .await?;
        if trial.run.is_too_long && schedule.is_some() {
            self.warn(format!("a run with a fault sent more than {CALLS_MAX} requests or {} MiB, so its data was not compared", BYTES_MAX >> 20));
        }
        if trial.run.output.is_cut {
            self.warn(format!("a run printed more than {} MiB, so its answer was not compared, and a dead thread can be missed", output::BYTES_MAX >> 20));
        }
        Ok(trial)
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
                self.note(&format!("the first run has not finished yet. {hint}"));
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
        if !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    fn say(&self, line: &str) {
        (self.explorer.progress)(Line::new(Layout::Progress, line));
    }

    fn note(&self, text: &str) {
        (self.explorer.progress)(Line::caution("note", text));
    }
}

/// Whether the delay or the additional revision of the fault could cause one of these symptoms by itself.
fn needs_control(plan: &Plan, site: FaultSite<'_>, symptoms: &[TestSymptom]) -> bool {
    symptoms.iter().any(|symptom| match symptom.typed_kind {
        Kind::Hang => true,
        Kind::Crash => site.delay().is_some() && plan.fault != PlannedFault::ExpireLease,
        kind => kind.is_wrong_result(),
    })
}

/// The titles of these symptoms, if none is certain.
fn doubts(symptoms: &[TestSymptom]) -> Option<Vec<String>> {
    if symptoms.iter().any(|symptom| symptom.is_certain) {
        return None;
    }
    Some(symptoms.iter().map(TestSymptom::title).collect())
}

/// Delays the request at a point.
fn delay(point: &Point, time: Duration) -> Schedule {
    let requests = Selector { methods: point.requests.methods.clone(), ..Selector::default() };
    Schedule::at_request(point, false, vec![(Duration::ZERO, Action::DelayRequest(time, requests))])
}
