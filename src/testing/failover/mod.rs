//! `kvorum test-cluster failover`: tells whether a service survives the lasting loss of a member.
//!
//! A run without faults shows what the service usually does. Then each scenario gets a new cluster and a new start of
//! the service. A stream is on one member, often a random one, so a scenario chooses its member after that start.
//!
//! | Module | Job |
//! |---|---|
//! | `scenario` | the scenarios, and their faults |
//! | `attempt` | one run of the service |
//! | `survey`, `judge` | read its trace: what is usual, and the verdict |
//! | `control_plane` | what differs for an operator of Kubernetes |
//! | `advice`, `summary` | the causes and fixes in words; the result, and its formats |

mod advice;
mod attempt;
mod control_plane;
mod judge;
mod scenario;
mod summary;
mod survey;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};

use self::attempt::Attempt;
pub use self::attempt::RESTART_PAUSE;
use self::judge::{Cause, Verdict};
use self::scenario::Fault;
pub use self::scenario::{MEMBERS, Scenario};
use self::summary::Outcome;
pub use self::summary::Summary;
use crate::os::task;
use crate::testing::cluster::Cluster;
use crate::testing::cluster::builder::Builder;
use crate::testing::error::Error;
use crate::testing::recovery::Dependence;

use crate::testing::trace::Usual;

/// If a scenario is for one member, the service is started at most so often until it uses that member.
const STARTS_MAX: usize = 10;

/// The settings. See the [module](self).
pub struct Failover {
    /// For a cluster of [`MEMBERS`].
    pub builder: Builder,
    /// What to try.
    pub scenarios: Vec<Scenario>,
    /// The number of scenarios at a time.
    pub parallel: usize,
    /// The time that the service has to recover.
    pub within: Duration,
    /// The time that it has to become ready without a fault.
    pub start_max: Duration,
    /// Whether it is started again after an exit.
    pub is_supervised: bool,
    /// A shell command that succeeds when it is ready.
    pub ready: Option<String>,
    /// A shell command that uses it.
    pub probe: Option<String>,
    /// Gets each line about the progress.
    pub say: fn(&str),
}

/// The processes of a service on one cluster. They end when this is dropped.
pub trait Service {
    /// Starts those that do not run.
    ///
    /// # Errors
    /// [`Error::Io`].
    fn start(&self) -> Result<(), Error>;

    /// The exit code of one that has ended.
    fn exit_code(&self) -> Option<u8>;

    /// Runs a shell command with these endpoints. The error is the end of its output.
    fn shell(
        &self,
        script: &str,
        endpoints: Vec<String>,
    ) -> impl Future<Output = Result<(), String>>;

    /// Ends them, and returns the end of their output.
    fn stop(self) -> impl Future<Output = String>;
}

/// A [`Failover`] in progress. `prepare` returns a service that has not started.
struct Runner<'a, P> {
    settings: &'a Failover,
    prepare: P,
    usual: Cell<Usual>,
}

impl Failover {
    /// Runs all scenarios.
    ///
    /// # Errors
    /// [`Error::Untested`] if the service does not work without faults; those of [`Builder::start`].
    pub async fn run<S: Service>(
        &self,
        prepare: impl AsyncFn(&Arc<Cluster>) -> Result<S, Error>,
    ) -> Result<Summary, Error> {
        let (began, runner) =
            (Instant::now(), Runner { settings: self, prepare, usual: Cell::default() });
        let (usual, program) = Box::pin(runner.survey()).await?;
        runner.usual.set(usual);
        let mut scenarios = self.scenarios.clone();
        scenarios.retain(|one| !usual.is_operator || one.fault != Fault::Start);
        if scenarios.len() < self.scenarios.len() {
            let reason =
                "start-without-m1 is left out, because it would test the start of the API server";
            if scenarios.is_empty() {
                return Err(Error::Untested(format!("{reason}; choose other --faults")));
            }
            (self.say)(&format!("note: {reason}"));
        }
        let left = RefCell::new(BTreeSet::from_iter(scenarios.iter().copied()));
        let outcomes = stream::iter((1..).zip(&scenarios)).map(|(number, like)| {
            (self.say)(&format!("scenario {number} of {}: {}", scenarios.len(), like.title()));
            Box::pin(runner.next(*like, &left))
        });
        let outcomes: Vec<_> = outcomes.buffer_unordered(self.parallel).collect().await;
        let mut outcomes = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
        outcomes.sort_by_key(|outcome| outcome.scenario);
        Box::pin(runner.confirm(&mut outcomes)).await?;
        let (within, length) = (self.within, began.elapsed());
        Ok(Summary {
            outcomes,
            program,
            within,
            length,
            command: String::new(),
            repeat: String::new(),
        })
    }
}

impl<S: Service, P: AsyncFn(&Arc<Cluster>) -> Result<S, Error>> Runner<'_, P> {
    /// Runs the service without faults. Also returns the program of the members.
    async fn survey(&self) -> Result<(Usual, String), Error> {
        (self.settings.say)("starting the service without faults");
        let cluster = Arc::new(self.settings.builder.clone().start().await?);
        let service = (self.prepare)(&cluster).await?;
        let usual =
            Attempt::new(self.settings, &cluster, &service, Usual::default()).survey().await;
        let output: String =
            service.stop().await.lines().map(|line| format!("\n| {line}")).collect();
        let usual = usual.map_err(|error| Error::Untested(format!("{error}{output}")))?;
        Ok((usual, cluster.program().to_owned()))
    }

    /// Runs one of the scenarios that are left, with the fault of this one: that whose member the service needs most.
    async fn next(
        &self,
        like: Scenario,
        left: &RefCell<BTreeSet<Scenario>>,
    ) -> Result<Outcome, Error> {
        let is_like = |one: &&Scenario| one.fault == like.fault;
        if self.settings.scenarios.iter().filter(is_like).count() == 1 {
            return self.only(like, None).await;
        }
        let take = |dependence: &dyn Fn(usize) -> Dependence| {
            let next = left
                .borrow()
                .iter()
                .filter(is_like)
                .copied()
                .min_by_key(|one| Reverse(dependence(one.member)));
            next.and_then(|next| left.borrow_mut().take(&next))
        };
        let outcome = self.attempt(like, false, take).await?;
        outcome.ok_or(Error::Nobody("no scenario is left; please report this bug"))
    }

    /// Runs this scenario. A repetition needs its member as much as the first attempt did.
    async fn only(
        &self,
        scenario: Scenario,
        repeated: Option<Dependence>,
    ) -> Result<Outcome, Error> {
        let mut starts = 0;
        loop {
            starts += 1;
            let choose = |dependence: &dyn Fn(usize) -> Dependence| {
                let wanted = (0..MEMBERS)
                    .map(dependence)
                    .max()
                    .min(repeated.or(Some(Dependence::Watch)))
                    .filter(|_| scenario.loses_leader());
                (Some(dependence(scenario.member)) >= wanted || starts >= STARTS_MAX)
                    .then_some(scenario)
            };
            if let Some(outcome) = self.attempt(scenario, repeated.is_some(), choose).await? {
                return Ok(outcome);
            }
            (self.settings.say)(&format!(
                "{}: the service uses another member, so it starts again",
                scenario.name
            ));
        }
    }

    /// Repeats the scenarios that are undecided, and those that have failed, until their cause has occurred twice. Two
    /// scenarios that share a [sure](Cause::is_sure) cause need no repetition.
    async fn confirm(&self, outcomes: &mut [Outcome]) -> Result<(), Error> {
        let mut sure = Vec::from_iter(outcomes.iter().filter_map(|one| match &one.verdict {
            Verdict::Failed(cause) if cause.is_sure() => Some(cause.kind()),
            _ => None,
        }));
        // A repetition may not meet such a bug, for example because its lease survives.
        let mut confirmed = Vec::new();
        while let Some(kind) = sure.pop() {
            confirmed.extend(sure.contains(&kind).then_some(kind));
        }
        for outcome in outcomes {
            match &outcome.verdict {
                Verdict::Recovered(_) => continue,
                Verdict::Failed(cause) if confirmed.contains(&cause.kind()) => continue,
                _ => (self.settings.say)(&format!("{}: repeating it", outcome.scenario.name)),
            }
            // The machine may be slower now than at the first start.
            if matches!(outcome.verdict, Verdict::Failed(Cause::NotReady(_))) {
                let (usual, now) = (self.usual.get(), Box::pin(self.survey()).await);
                let start =
                    now.map_or(self.settings.start_max, |(now, _)| now.start).max(usual.start);
                self.usual.set(Usual { start, ..usual });
            }
            let mut repeats = 0;
            // A failure counts only after another one.
            while repeats == 0 || repeats == 1 && outcome.is_failed() && outcome.earlier.is_none() {
                let again = self.only(outcome.scenario, Some(outcome.dependence)).await?;
                let first = std::mem::replace(outcome, again);
                outcome.earlier =
                    if let Verdict::Failed(cause) = first.verdict { Some(cause) } else { None };
                repeats += 1;
            }
            if let Verdict::Failed(cause) = &outcome.verdict {
                confirmed.push(cause.kind());
            }
        }
        Ok(())
    }

    /// `None` if `choose` returns no scenario.
    async fn attempt(
        &self,
        like: Scenario,
        is_careful: bool,
        choose: impl Fn(&dyn Fn(usize) -> Dependence) -> Option<Scenario>,
    ) -> Result<Option<Outcome>, Error> {
        let cluster = match self.settings.builder.clone().start().await {
            Ok(cluster) => Arc::new(cluster),
            // The verdicts of the other scenarios still count.
            Err(error) => {
                let reason = format!("the cluster did not start: {error}");
                return Ok(choose(&|_| Dependence::Watch)
                    .map(|scenario| Outcome::undecided(scenario, reason)));
            }
        };
        let (service, chosen) = ((self.prepare)(&cluster).await?, Cell::new(None));
        let choose = |dependence: &dyn Fn(usize) -> Dependence| {
            chosen.set(choose(dependence).map(|scenario| (scenario, dependence(scenario.member))));
            chosen.get().map(|(scenario, _)| scenario)
        };
        let attempt = Attempt::new(self.settings, &cluster, &service, self.usual.get());
        let verdict = Box::pin(attempt.run(like, is_careful, choose)).await;
        let verdict = cluster.failure().map_or(verdict, Err);
        let verdict = verdict.unwrap_or_else(|error| Some(Verdict::Undecided(error.to_string())));
        if verdict.is_some() && chosen.get().is_none() {
            // It has ended before its fault. Any member will do now, and a repetition wants the one that matters most.
            choose(&|_| Dependence::Watch);
        }
        let (judge, timeline) = (attempt.judge, cluster.report());
        let (failed_requests, library) = {
            let judge = judge.reader();
            (judge.failed_requests, judge.library())
        };
        let output = service.stop().await;
        // Its end takes time, in which other scenarios must go on.
        let _ = task::spawn_blocking(move || drop(cluster)).await;
        Ok(verdict.zip(chosen.get()).map(|(verdict, (scenario, dependence))| {
            let outcome = Outcome {
                scenario,
                verdict,
                earlier: None,
                dependence,
                failed_requests,
                library,
                output,
                timeline,
            };
            (self.settings.say)(&format!("{}: {}", scenario.name, outcome.progress()));
            outcome
        }))
    }
}
