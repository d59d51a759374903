//! The order of the runs: the clean ones, the plans, and for each suspicious plan a control and a repetition.
//!
//! A fault also costs time, and a repeated write adds a revision. The *control* has only these effects: it delays the
//! same request, and begins at a later revision. It then counts as a clean run, so what it changes is masked.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};

use super::Explorer;
use super::calls::{BYTES_MAX, CALLS_MAX};
use super::judge::{self, Baseline, HANG, LATE_FAILURE, Met, OTHER_DATA};
use super::known::Known;
use super::outcome::{Exploration, Report, Symptom, Verdict};
use super::plan::{self, Fault, Plan};
use super::trial::{self, Subject, Trial};
use crate::testing::actions::Action;
use crate::testing::actions::method::Methods;
use crate::testing::actions::selector::Selector;
use crate::testing::error::Error;
use crate::testing::faults::layer::Point;
use crate::testing::schedule::Schedule;

/// The number of clean runs without a delay, and the most with the controls.
const CLEAN_RUNS: usize = 3;
const CLEAN_RUNS_MAX: usize = 10;
/// One more clean run has this delay of its first write, so that what depends on the time varies.
const SLOW: Duration = Duration::from_millis(250);
/// A control takes so much more time than the fault did, and at most so much.
const CONTROL_MARGIN: Duration = Duration::from_millis(300);
const CONTROL_MAX: Duration = Duration::from_secs(5);

/// A run hangs if it takes so much longer than two clean runs. Its repetition also outlasts usual timeouts of 30 seconds.
const HANG_AFTER: Duration = Duration::from_secs(10);
const HANG_AGAIN_AFTER: Duration = Duration::from_secs(35);
/// A second run may wait for a lock of the first one, if its TTL is at most so long.
const LOCK_MAX: Duration = Duration::from_secs(60);
/// The budget has at least so many TTLs of a lease that expires.
const TTLS_IN_BUDGET: u32 = 10;

/// How much a report shows of the next requests and of the output.
const NEXT_MAX: usize = 6;
const OUTPUT_LINES_MAX: usize = 12;
const LINE_CHARS_MAX: usize = 300;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

struct Search<'a, S> {
    explorer: &'a Explorer,
    subject: S,
    known: Known,
    began: Instant,
    parallel: Cell<usize>,
    baseline: RefCell<Baseline>,
    result: RefCell<Exploration>,
}

pub(super) async fn explore(
    explorer: &Explorer,
    subject: impl Subject,
    stop: impl Future<Output = ()>,
) -> Result<Exploration, Error> {
    let mut known = explorer.known.as_deref().map(Known::read).transpose()?.unwrap_or_default();
    let earlier = std::mem::take(&mut known.failed);
    let search = Search {
        explorer,
        subject,
        known,
        began: Instant::now(),
        parallel: explorer.parallel.into(),
        baseline: Baseline::new(Vec::new()).into(),
        result: RefCell::default(),
    };
    tokio::select! {
        ended = search.all(earlier) => ended?,
        () = search.tell_progress() => {}
        () = stop => {}
    }
    let result = Exploration { length: search.began.elapsed(), ..search.result.take() };
    if let Some(path) = &explorer.known
        && let Err(error) = search.known.add(path, &result.reports)
    {
        search.say(&format!("cannot add the failures to {}: {error}", path.display()));
    }
    Ok(result)
}

impl<S: Subject> Search<'_, S> {
    async fn all(&self, earlier: Vec<Plan>) -> Result<(), Error> {
        self.record().await?;
        let plans = self.plans(earlier);
        let tries = stream::iter(plans.iter().enumerate()).for_each_concurrent(
            self.parallel.get(),
            async |(index, plan)| {
                let Explorer { budget, .. } = self.explorer;
                if self.began.elapsed() < *budget && plan.ttl() <= *budget / TTLS_IN_BUDGET {
                    let verdict = match self.verdict(index, plan).await {
                        Err(_) => self.verdict(index, plan).await,
                        verdict => verdict,
                    };
                    let verdict = verdict.unwrap_or_else(|error| {
                        self.say(&format!("`{}` could not be tried: {error}", plan.schedule));
                        Verdict::Trouble
                    });
                    self.result
                        .borrow_mut()
                        .plans
                        .get_mut(index)
                        .into_iter()
                        .for_each(|(_, own)| *own = verdict);
                }
            },
        );
        tries.await;
        Ok(())
    }

    async fn record(&self) -> Result<(), Error> {
        let limit = self.explorer.timeout.unwrap_or(self.explorer.budget.max(HANG_AGAIN_AFTER));
        let mut runs = vec![clean(self.run(None, false, limit).await?, 0)?];
        let slow =
            delay(&Point { requests: Selector::default().of(Methods::Write), number: 1 }, SLOW);
        let more = [Some(&slow)].into_iter().chain([None; CLEAN_RUNS - 1]);
        let more = stream::iter(more).map(|slow| self.run(slow, slow.is_some(), limit));
        let mut more = more.buffered(self.parallel.get()).collect::<Vec<_>>().await.into_iter();
        let slow =
            more.next().transpose()?.filter(|run| run.end.code == Some(0) && !run.is_too_long);
        for run in more {
            match clean(run?, runs.len()) {
                Err(_) if self.parallel.get() > 1 || self.explorer.parallel > 1 => {
                    runs.push(clean(self.run(None, false, limit).await?, runs.len())?);
                    if self.parallel.replace(1) > 1 {
                        self.say("the test failed beside other runs of it, so they run one after the other");
                    }
                }
                run => runs.push(run?),
            }
        }
        let usual = runs.iter().map(given_up).max();
        runs.extend(slow.filter(|run| Some(given_up(run)) <= usual));
        self.baseline.replace(Baseline::new(runs));
        Ok(())
    }

    fn plans(&self, earlier: Vec<Plan>) -> Vec<Plan> {
        let (baseline, mut result) = (self.baseline.borrow(), self.result.borrow_mut());
        // The other runs probably have its requests too.
        let Some(shortest) = baseline.runs.iter().min_by_key(|run| run.calls.len()) else {
            return earlier;
        };
        let mut plans = plan::plans(&shortest.calls, &baseline.mask);
        plans.retain(|plan| self.explorer.faults.contains(plan.fault.kind()));
        plans.splice(..0, earlier);
        let mut texts = BTreeSet::new();
        plans.retain(|plan| texts.insert(plan.schedule.to_string()));
        result.plans =
            plans.iter().map(|plan| (plan.schedule.to_string(), Verdict::Left)).collect();
        result.requests = shortest.calls.iter().filter(|call| !call.is_watch()).count();
        result.program = shortest.timeline.program().to_owned();
        let seconds = shortest.length.as_secs_f64();
        self.say(&format!(
            "a clean run takes {seconds:.2} s; requests: {}, plans: {}",
            result.requests,
            plans.len()
        ));
        let ttl = plans.iter().map(Plan::ttl).max().unwrap_or_default().as_secs();
        let needed = ttl.saturating_mul(TTLS_IN_BUDGET.into());
        if needed > self.explorer.budget.as_secs() {
            self.say(&format!(
                "a lease with a TTL of {ttl} s expires only with a budget of {needed}s"
            ));
        }
        plans
    }

    async fn verdict(&self, index: usize, plan: &Plan) -> Result<Verdict, Error> {
        let first = self.run(Some(&plan.schedule), false, self.limit(plan, HANG_AFTER)).await?;
        let Some(met) = judge::met(plan, &first) else { return Ok(Verdict::MetNothing) };
        let mut symptoms = self.baseline.borrow().symptoms(plan.fault, &first, met);
        if symptoms.is_empty() {
            return Ok(if first.end.code == Some(0) { Verdict::Passed } else { Verdict::PassedOn });
        }
        symptoms.retain(|symptom| !self.known.accepts(symptom));
        if symptoms.is_empty() {
            return Ok(Verdict::Accepted);
        }
        // The report of a cause shows its first plan, whichever ends first.
        if let Some((report, _)) = self.report_of(&symptoms).filter(|(_, shown)| *shown < index)
            && symptoms.iter().all(|one| self.report_of(std::slice::from_ref(one)).is_some())
        {
            return Ok(Verdict::Reported(report));
        }
        if let Some(hang) = symptoms.iter().find(|symptom| symptom.kind == HANG) {
            let (seconds, again) =
                (first.length.as_secs(), self.limit(plan, HANG_AGAIN_AFTER).as_secs());
            self.say(&format!(
                "suspect {} after {seconds} s with `{}`; repeating it for {again} s",
                hang.title(),
                plan.schedule
            ));
        }
        if symptoms.iter().any(|symptom| [OTHER_DATA, HANG, LATE_FAILURE].contains(&symptom.kind)) {
            let without_fault = self.control(plan, met).await?;
            symptoms = self.baseline.borrow().symptoms(plan.fault, &first, met);
            symptoms.retain(|symptom| {
                Some(symptom.kind) != without_fault && !self.known.accepts(symptom)
            });
        }
        if !symptoms.is_empty() {
            let again =
                self.run(Some(&plan.schedule), false, self.limit(plan, HANG_AGAIN_AFTER)).await?;
            let judged = judge::met(plan, &again)
                .map(|met| self.baseline.borrow().symptoms(plan.fault, &again, met));
            symptoms.retain(|symptom| judged.iter().flatten().any(|other| other.is_like(symptom)));
        }
        if symptoms.is_empty() {
            return Ok(Verdict::NotRepeated);
        }
        let report = Report {
            symptoms,
            request: met.call.to_string(),
            fault: plan.fault.explanation(),
            next: met.later.iter().take(NEXT_MAX).map(ToString::to_string).collect(),
            output: last_lines(&first.end.output),
            schedule: plan.schedule.to_string(),
            length: first.length,
        };
        Ok(Verdict::Reported(self.add(index, report)))
    }

    /// The index of the report that has one of these symptoms, and that of the plan that it shows.
    fn report_of(&self, symptoms: &[Symptom]) -> Option<(usize, usize)> {
        let Exploration { reports, plans, .. } = &*self.result.borrow();
        let is_like = |report: &Report| {
            report.symptoms.iter().any(|one| symptoms.iter().any(|other| one.is_like(other)))
        };
        let (index, report) = reports.iter().enumerate().find(|(_, report)| is_like(report))?;
        Some((index, plans.iter().position(|(schedule, _)| *schedule == report.schedule)?))
    }

    /// Returns the index of the report with this cause.
    fn add(&self, plan: usize, mut report: Report) -> usize {
        let same = self.report_of(&report.symptoms);
        let reports = &mut self.result.borrow_mut().reports;
        let Some((index, shown)) = same else {
            self.say(&format!("found {} with `{}`", report.title(), report.schedule));
            reports.push(report);
            return reports.len() - 1;
        };
        if let Some(kept) = reports.get_mut(index) {
            if plan < shown {
                std::mem::swap(kept, &mut report);
            }
            report.symptoms.retain(|one| !kept.symptoms.iter().any(|known| known.is_like(one)));
            let elsewhere = |one: Symptom| Symptom {
                text: format!("With `{}`: {}", report.schedule, one.text),
                ..one
            };
            kept.symptoms.extend(report.symptoms.iter().cloned().map(elsewhere));
        }
        index
    }

    /// Adds a control to the clean runs. If it does not succeed, returns the kind of symptom that needs no fault.
    async fn control(
        &self,
        plan: &Plan,
        Met { call, later }: Met<'_>,
    ) -> Result<Option<&'static str>, Error> {
        let next = later.iter().find(|one| one.method == call.method && one.error.is_none());
        let lost =
            next.map_or(call.ended, |next| next.sent.max(call.ended)).saturating_sub(call.sent);
        for time in [(lost + CONTROL_MARGIN).min(CONTROL_MAX), CONTROL_MARGIN] {
            let schedule = delay(&plan.point, time);
            let run = self.run(Some(&schedule), true, self.limit(plan, HANG_AFTER)).await?;
            // A delay that is longer than the client's timeout is a fault.
            let usual = self.baseline.borrow().runs.iter().map(given_up).max();
            match run.end.code {
                _ if Some(given_up(&run)) > usual => continue,
                None => return Ok(Some(HANG)),
                Some(1..) => return Ok(Some(LATE_FAILURE)),
                Some(0) if run.is_too_long => break,
                Some(0) => {}
            }
            let mut runs = std::mem::take(&mut self.baseline.borrow_mut().runs);
            runs.truncate(CLEAN_RUNS_MAX - 1);
            runs.push(run);
            self.baseline.replace(Baseline::new(runs));
            break;
        }
        Ok(None)
    }

    /// The time after which a run of this plan hangs.
    fn limit(&self, plan: &Plan, patience: Duration) -> Duration {
        let runs = &self.baseline.borrow().runs;
        let clean = runs.iter().take(CLEAN_RUNS).map(|run| run.length).max().unwrap_or_default();
        let limit = self.explorer.timeout.unwrap_or(2 * clean + patience).saturating_add(plan.wait);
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
        self.result.borrow_mut().runs += 1;
        Box::pin(trial::run(&self.explorer.builder, &self.subject, schedule, advances, limit)).await
    }

    /// Never ends.
    async fn tell_progress(&self) {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let (result, seconds) = (self.result.borrow(), self.began.elapsed().as_secs());
            self.say(
                &match (result.count(|verdict| verdict != Verdict::Left), result.plans.len()) {
                    (_, 0) => format!("{seconds} s: recording clean runs"),
                    _ if self.began.elapsed() > self.explorer.budget => {
                        format!("{seconds} s: the budget is over; plans that have begun go on")
                    }
                    (done, all) => format!(
                        "{seconds} s: {done} of {all} plans, reports: {}",
                        result.reports.len()
                    ),
                },
            );
        }
    }

    fn say(&self, line: &str) {
        (self.explorer.progress)(line);
    }
}

/// Delays the request at a point.
fn delay(point: &Point, time: Duration) -> Schedule {
    let requests = Selector { methods: point.requests.methods.clone(), ..Selector::default() };
    Schedule::at_request(point, false, vec![(Duration::ZERO, Action::DelayRequest(time, requests))])
}

fn given_up(run: &Trial) -> usize {
    run.calls.iter().filter(|call| call.has_given_up()).count()
}

/// Checks that a run without faults can be compared with others. So many have passed before it.
fn clean(run: Trial, passed: usize) -> Result<Trial, Error> {
    let why = match run.end.code {
        None => format!(
            "the test did not end within {:.1?} without faults; it must exit, or needs a longer --timeout",
            run.length
        ),
        Some(127) => "the command, or one that it calls, was not found".to_owned(),
        Some(code @ 1..) if passed > 0 => format!(
            "the test sometimes fails without faults, with the exit code {code}; fix that first"
        ),
        Some(code @ 1..) => {
            format!("the test fails without faults, with the exit code {code}; fix that first")
        }
        Some(0) if run.calls.is_empty() => {
            "the test sent no request; let it use $ETCDCTL_ENDPOINTS or give --client-ports. \
            The packages for Python, Node.js and Go need the option attach. A closure in Rust can use `Cluster::connect`"
                .to_owned()
        }
        Some(0) if run.is_too_long => {
            format!(
                "the test sends more than {CALLS_MAX} requests or {} MiB; explore a part of it",
                BYTES_MAX >> 20
            )
        }
        Some(0) => return Ok(run),
    };
    let output: String =
        last_lines(&run.end.output).lines().map(|line| format!("\n| {line}")).collect();
    Err(Error::Untested(why + &output))
}

fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.trim_end().lines().rev().take(OUTPUT_LINES_MAX).collect();
    let lines =
        lines.iter().rev().map(|line| line.chars().take(LINE_CHARS_MAX).collect::<String>());
    lines.collect::<Vec<_>>().join("\n")
}
