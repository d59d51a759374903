//! Runs the scenarios: chooses their members, and repeats those whose failure a busy machine could explain.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use kvorum_member::os::task;
use tokio::sync::watch;

use super::advice::GivenFlags;
use super::attempt::Attempt;
use super::scenario::{MEMBERS, Scenario, ScenarioFault};
use super::summary::{Outcome, Summary};
use super::{Exit, Failover, Service};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::model::hints::Circumstances;
use crate::model::{Invariant, Model};
use crate::rules::Kind;
use crate::rules::failover::{Cause, ScenarioVerdict};
use crate::text::{Layout, Line};
use crate::trace::Profile;

/// If a scenario is for one member, the service is started at most this often until it uses that member.
const STARTS_MAX: usize = 10;
/// The time between SIGTERM and SIGKILL. After an interruption, the reports must be written before kvorum is killed.
const GRACE: Duration = Duration::from_secs(10);
const GRACE_IF_INTERRUPTED: Duration = Duration::from_secs(3);

/// A [`Failover`] in progress. `prepare` returns a service that has not started.
struct Runner<'a, P> {
    settings: &'a Failover,
    prepare: P,
    profile: RefCell<Profile>,
    program: RefCell<String>,
    is_interrupted: watch::Receiver<bool>,
}

impl Failover {
    /// Runs all scenarios. Those that have not ended when it `is_interrupted` are undecided.
    ///
    /// # Errors
    /// [`Error::Untested`] if the service does not work without faults; those of a cluster that does not start.
    pub async fn run<S: Service>(
        &self,
        prepare: impl AsyncFn(&Arc<Cluster>) -> Result<S, Error>,
        is_interrupted: watch::Receiver<bool>,
    ) -> Result<Summary, Error> {
        let (began, (profile, program)) = (Instant::now(), Default::default());
        let runner = &Runner { settings: self, prepare, profile, program, is_interrupted };
        let profile = Box::pin(runner.survey()).await?;
        let scenarios = profile
            .as_ref()
            .map_or_else(|| Ok(self.scenarios.clone()), |profile| self.useful(profile))?;
        runner.profile.replace(profile.unwrap_or_default());
        let outcomes = stream::iter((1..).zip(&scenarios)).map(|(number, scenario)| {
            let title =
                format!("scenario {number} of {}: {}", scenarios.len(), scenario.fault.texts().1);
            runner.say(Line::new(Layout::Progress, title));
            Box::pin(runner.scenario(*scenario, false))
        });
        let mut outcomes: Vec<_> = outcomes.buffer_unordered(self.parallel).collect().await;
        outcomes.sort_by_key(|outcome| outcome.scenario);
        Box::pin(runner.confirm(&mut outcomes)).await;
        let (command, repeat) = Default::default();
        Ok(Summary {
            outcomes,
            program: runner.program.take(),
            within: self.within,
            given: GivenFlags {
                probe: self.probe.is_some(),
                ready: self.ready.is_some(),
                invariant: self.invariant.is_some(),
                supervised: self.is_supervised,
            },
            length: began.elapsed(),
            command,
            repeat,
        })
    }

    /// The scenarios that test something of this service.
    fn useful(&self, profile: &Profile) -> Result<Vec<Scenario>, Error> {
        let mut useful = Vec::new();
        for scenario in &self.scenarios {
            match scenario.fault.pointless(profile) {
                Some(reason) => (self.say)(Line::caution(
                    "note",
                    format!("{} is left out, because {reason}", scenario.name),
                )),
                None => useful.push(*scenario),
            }
        }
        if useful.is_empty() {
            Err(Error::Untested("no scenario is left; choose other --faults".to_owned()))
        } else {
            Ok(useful)
        }
    }
}

impl<S: Service, P: AsyncFn(&Arc<Cluster>) -> Result<S, Error>> Runner<'_, P> {
    fn say(&self, line: Line) {
        if !*self.is_interrupted.borrow() {
            (self.settings.say)(line);
        }
    }

    /// `None` after an interruption.
    async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_interrupted = self.is_interrupted.clone();
        tokio::select! {
            biased;
            Ok(_) = is_interrupted.wait_for(|is_interrupted| *is_interrupted) => None,
            done = Box::pin(work) => Some(done),
        }
    }

    async fn start(&self) -> Result<(Arc<Cluster>, S), Error> {
        let cluster = Arc::new(self.settings.builder.clone().start().await?);
        self.program.replace(cluster.program().to_owned());
        let service = (self.prepare)(&cluster).await?;
        Ok((cluster, service))
    }

    /// Returns the end of the service's output.
    async fn stop(&self, cluster: Arc<Cluster>, service: S) -> String {
        // The clean-up of the service must not wait for a member that hangs. After an error, it is killed in time.
        let _ = cluster.heal().await;
        let grace = if *self.is_interrupted.borrow() { GRACE_IF_INTERRUPTED } else { GRACE };
        let output = service.stop(grace).await;
        // Its end takes time, in which other scenarios must go on.
        let _ = task::spawn_blocking(move || drop(cluster)).await;
        output
    }

    /// Runs the service without faults. `None` after an interruption.
    async fn survey(&self) -> Result<Option<Profile>, Error> {
        self.say(Line::prose("starting the service without faults"));
        let (cluster, service) = self.start().await?;
        let profile = self
            .unless_interrupted(
                Attempt::new(self.settings, &cluster, &service, Profile::default()).survey(),
            )
            .await;
        let exit = Exit {
            code: service.exited().map(|exit| exit.code),
            output: self.stop(cluster, service).await,
        };
        profile.transpose().map_err(|error| {
            let output: String = exit.output.lines().map(|line| format!("\n| {line}")).collect();
            Error::Untested(exit.cannot_run("the service").unwrap_or(format!("{error}{output}")))
        })
    }

    async fn scenario(&self, scenario: Scenario, is_careful: bool) -> Outcome {
        let outcome = match scenario.member {
            Some(member) => self.lose_member(scenario, member, is_careful).await,
            None => self.lose_used_members(scenario, is_careful).await,
        };
        self.say(outcome.progress());
        outcome
    }

    /// Starts the service until it needs this member as much as any other.
    async fn lose_member(&self, scenario: Scenario, member: usize, is_careful: bool) -> Outcome {
        let mut starts = 0;
        loop {
            starts += 1;
            let choose = |model: &Model| {
                let need = |member| model.uses(member).pop_last();
                let is_needed = Some(need(member)) == (0..MEMBERS).map(need).max();
                (is_needed || model.process.is_operator() || starts >= STARTS_MAX).then_some(member)
            };
            if let Some(outcome) = self.attempt(scenario, is_careful, choose).await {
                return outcome;
            }
            self.say(Line::new(
                Layout::Progress,
                format!("{}: the service uses another member, so it starts again", scenario.name),
            ));
        }
    }

    /// Runs the scenario until each use of a member was lost once. Returns the first attempt that has not passed,
    /// or else the slowest one. One with a warning comes before the others, and gets the longest time.
    async fn lose_used_members(&self, scenario: Scenario, is_careful: bool) -> Outcome {
        let is_of_member = matches!(
            scenario.fault,
            ScenarioFault::Kill | ScenarioFault::Pause | ScenarioFault::Isolate
        );
        let attempts = if is_of_member && !self.profile.borrow().is_operator { MEMBERS } else { 1 };
        let (mut lost, mut slowest) =
            (BTreeSet::new(), Outcome::of(scenario, ScenarioVerdict::Interrupted));
        for _ in 0..attempts {
            let mut is_complete = true;
            let choose = |model: &Model| {
                let member = model.most_needed(&lost).unwrap_or_default();
                lost.extend(model.uses(member));
                is_complete = model.most_needed(&lost).is_none();
                Some(member)
            };
            if let Some(mut outcome) = self.attempt(scenario, is_careful, choose).await {
                if !matches!(outcome.verdict, ScenarioVerdict::Passed(..)) {
                    return outcome;
                }
                // The result shows the failed probes of any attempt.
                let failed_probes =
                    outcome.probes_during_fault.take().or(slowest.probes_during_fault.take());
                let longest = outcome.verdict.time().max(slowest.verdict.time());
                let rank = (outcome.has_warning(), outcome.verdict.time());
                if rank > (slowest.has_warning(), slowest.verdict.time()) {
                    slowest = outcome;
                }
                if let (ScenarioVerdict::Passed(pass), Some(longest)) =
                    (&mut slowest.verdict, longest)
                {
                    pass.time = longest;
                }
                slowest.probes_during_fault = failed_probes;
            }
            if is_complete {
                break;
            }
        }
        slowest
    }

    /// Repeats the scenarios that could not be tested. Also repeats the failures that
    /// [depend on timing](Cause::depends_on_timing), until their kind has occurred twice in a row.
    async fn confirm(&self, outcomes: &mut [Outcome]) {
        let mut confirmed: BTreeSet<Kind> = BTreeSet::new();
        for outcome in outcomes {
            if matches!(outcome.verdict, ScenarioVerdict::Untested(_)) {
                self.repeat(outcome).await;
            }
            if let Some(cause) = outcome.verdict.cause()
                && cause.depends_on_timing()
                && !confirmed.contains(&cause.kind())
            {
                self.repeat(outcome).await;
                confirmed.extend(outcome.verdict.cause().map(Cause::kind));
            }
        }
    }

    async fn repeat(&self, outcome: &mut Outcome) {
        if *self.is_interrupted.borrow() {
            return;
        }
        self.say(Line::prose(format!("{}: repeating it", outcome.scenario.name)));
        // The machine may be slower now than at the first start.
        if let ScenarioVerdict::Failed(Cause::NotReady(_)) = outcome.verdict {
            let start = Box::pin(self.survey())
                .await
                .ok()
                .flatten()
                .map_or(self.settings.start_max, |now| now.start);
            self.profile.replace_with(|profile| Profile {
                start: start.max(profile.start),
                ..profile.clone()
            });
        }
        let again = Box::pin(self.scenario(outcome.scenario, true)).await;
        let is_replaced = match (&outcome.verdict, &again.verdict) {
            (_, ScenarioVerdict::Interrupted) => false,
            // The requests that had stopped were not those of its start.
            (ScenarioVerdict::Failed(Cause::Silent), ScenarioVerdict::Passed(pass)) => {
                !pass.checked.has_periodic_requests
            }
            _ => true,
        };
        if is_replaced {
            let earlier = outcome
                .verdict
                .cause()
                .filter(|_| !matches!(again.verdict, ScenarioVerdict::Untested(_)))
                .cloned();
            *outcome = Outcome { earlier, ..again };
        }
    }

    /// `None` if `choose` returns no member.
    async fn attempt(
        &self,
        scenario: Scenario,
        is_careful: bool,
        choose: impl FnOnce(&Model) -> Option<usize>,
    ) -> Option<Outcome> {
        if *self.is_interrupted.borrow() {
            return Some(Outcome::of(scenario, ScenarioVerdict::Interrupted));
        }
        let (cluster, service) = match self.start().await {
            Ok(started) => started,
            // The verdicts of the other scenarios still count.
            Err(error) => {
                return Some(Outcome::of(
                    scenario,
                    ScenarioVerdict::Untested(format!("the cluster did not start: {error}")),
                ));
            }
        };
        let attempt =
            Attempt::new(self.settings, &cluster, &service, self.profile.borrow().clone());
        let verdict =
            self.unless_interrupted(attempt.run(scenario.fault, is_careful, choose)).await;
        let verdict = cluster
            .failure()
            .map_or(verdict.unwrap_or(Ok(Some(ScenarioVerdict::Interrupted))), Err);
        let verdict =
            verdict.unwrap_or_else(|error| Some(ScenarioVerdict::Untested(error.to_string())));
        let (observed, timeline) = (attempt.observed, cluster.report());
        // A violation also counts if this attempt is given up, or cannot be judged otherwise.
        let verdict = match &observed.reader().invariant {
            Invariant::Violated(output) => {
                Some(ScenarioVerdict::Failed(Cause::Invariant(output.clone())))
            }
            _ => verdict,
        };
        let failed_requests = observed.reader().failed_requests;
        let circumstances = circumstances(&observed.reader().model, verdict.as_ref());
        let probes_during_fault = observed.reader().probes.failed_during_fault.clone();
        let output = self.stop(cluster, service).await;
        Some(Outcome {
            failed_requests,
            probes_during_fault,
            circumstances,
            output,
            timeline,
            ..Outcome::of(scenario, verdict?)
        })
    }
}

/// Those of the client that a verdict names, or else of the first one.
fn circumstances(model: &Model, verdict: Option<&ScenarioVerdict>) -> Circumstances {
    let named =
        verdict.and_then(|verdict| verdict.problems().first()).map(|problem| &problem.client);
    let first = model.named().next().map(|(name, _)| name);
    model.circumstances(named.or(first).map_or("", |name| name))
}
