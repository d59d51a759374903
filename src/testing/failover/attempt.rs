//! One run of the service on a new cluster: it starts the service, repeats the probe, and waits for a verdict.

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::control_plane::LOSS;
use super::judge::{Judge, PROBES_MIN, Verdict};
use super::scenario::{Fault, MEMBERS, Scenario};
use super::survey::Survey;
use super::{Failover, Service};
use crate::testing::actions::{Action, Target};
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::recovery::Dependence;
use crate::testing::state::State;
use crate::testing::trace::journal::Recording;
use crate::testing::trace::{Event, Expected, Usual};

/// The time between two looks at the service and at the verdict. A look that is so much later was held up by the machine.
const INTERVAL: Duration = Duration::from_millis(50);
const STALL_MIN: Duration = Duration::from_millis(200);
/// The pause between two probes, and the time after which one fails, unless probes are usually slow.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
const PROBE_MAX: Duration = Duration::from_secs(10);
/// How long a service runs before its fault. It gets more time to create its usual watchers. A careful attempt lets
/// a service finish its start, and shows whether the probe is reliable now.
const WARM_UP: Duration = Duration::from_millis(500);
const WATCHERS_MAX: Duration = Duration::from_secs(5);
const CAREFUL_WARM_UP: Duration = Duration::from_secs(10);
/// A supervisor starts the service again after this time.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// A scenario without a verdict ends so long after twice its limit.
const VERDICT_MAX: Duration = Duration::from_secs(120);

/// See the module documentation.
pub(super) struct Attempt<'a, S> {
    settings: &'a Failover,
    cluster: &'a Cluster,
    service: &'a S,
    usual: Usual,
    pub(super) judge: Arc<Recording<Judge>>,
    /// A member that the probe must not use, because it is about to be lost.
    avoided: Cell<Option<usize>>,
}

impl<'a, S: Service> Attempt<'a, S> {
    pub(super) fn new(
        settings: &'a Failover,
        cluster: &'a Cluster,
        service: &'a S,
        usual: Usual,
    ) -> Self {
        let judge = cluster.journal.record(Judge::default());
        let Failover { within, start_max, is_supervised, .. } = *settings;
        let has_probe = settings.probe.is_some();
        cluster.journal.write(&Event::Expected(Expected {
            within,
            start_max,
            is_supervised,
            has_probe,
            usual,
        }));
        Attempt { settings, cluster, service, usual, judge, avoided: Cell::new(None) }
    }

    /// Runs the service without faults.
    pub(super) async fn survey(&self) -> Result<Usual, Error> {
        let survey = self.cluster.journal.record(Survey::default());
        let usual =
            |judge: &Judge, _| survey.reader().usual(survey.elapsed(), judge.recovery.watchers());
        self.with_service(self.until_without_fault(usual)).await
    }

    /// Runs the scenario that `choose` returns when it knows how much the service needs each member.
    pub(super) async fn run(
        &self,
        first: Scenario,
        is_careful: bool,
        choose: impl FnOnce(&dyn Fn(usize) -> Dependence) -> Option<Scenario>,
    ) -> Result<Option<Verdict>, Error> {
        if first.fault == Fault::Start {
            choose(&|_| Dependence::None);
            first.cause(self.cluster).await?;
            return self.with_service(self.verdict()).await.map(Some);
        }
        self.with_service(async {
            self.until_without_fault(|judge, now| {
                self.is_warm(judge, now, is_careful).then_some(())
            })
            .await?;
            let Some(scenario) = choose(&|member| self.judge.reader().recovery.dependence(member))
            else {
                return Ok(None);
            };
            if scenario.loses_leader() {
                self.avoided.set(Some(scenario.member));
                let probes = self.judge.reader().probes.all;
                let is_avoided =
                    |judge: &Judge| self.settings.probe.is_none() || judge.probes.all > probes;
                self.until_without_fault(|judge, _| is_avoided(judge).then_some(())).await?;
                if self.cluster.leader().await? != scenario.member {
                    self.cluster
                        .apply(&Action::MoveLeader(Target::Member(scenario.member)))
                        .await?;
                }
            }
            scenario.cause(self.cluster).await?;
            if self.usual.is_operator && matches!(scenario.fault, Fault::Pause | Fault::Isolate) {
                sleep(LOSS).await;
                self.cluster.apply(&Action::Kill(Target::Member(scenario.member))).await?;
            }
            self.verdict().await.map(Some)
        })
        .await
    }

    fn is_warm(&self, judge: &Judge, now: Duration, is_careful: bool) -> bool {
        let Some(time) = judge.ready.map(|ready| now.saturating_sub(ready)) else { return false };
        match is_careful {
            true => {
                time >= CAREFUL_WARM_UP
                    && (self.settings.probe.is_none() || judge.probes.all >= PROBES_MIN)
            }
            false => {
                // A client that takes the members in turn has used all after a few probes.
                let is_probed =
                    self.settings.probe.is_none() || judge.probes.all as usize >= MEMBERS;
                time >= WARM_UP && is_probed && judge.recovery.watchers() >= self.usual.watchers
                    || time >= WATCHERS_MAX
            }
        }
    }

    /// Waits until `check` returns a value. The error says why the service cannot be judged.
    async fn until_without_fault<T>(
        &self,
        check: impl Fn(&Judge, Duration) -> Option<T>,
    ) -> Result<T, Error> {
        loop {
            sleep(INTERVAL).await;
            let (judge, now) = (self.judge.reader(), self.judge.elapsed());
            if let Some(reason) = judge.without_fault(now) {
                return Err(Error::Untested(reason));
            } else if let Some(found) = check(&judge, now) {
                return Ok(found);
            }
        }
    }

    async fn verdict(&self) -> Result<Verdict, Error> {
        let verdict = async {
            loop {
                sleep(INTERVAL).await;
                if let Some(verdict) = self.judge.reader().verdict(self.judge.elapsed()) {
                    return verdict;
                }
            }
        };
        let limit =
            self.settings.within.saturating_mul(2).saturating_add(VERDICT_MAX + self.usual.start);
        let unsteady = |_| {
            Error::Untested(format!(
                "there was no verdict within {limit:.0?}; stop other work on the machine"
            ))
        };
        timeout(limit, verdict).await.map_err(unsteady)
    }

    /// Starts the service, and accompanies it during some work.
    async fn with_service<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            Err(error) = self.supervise() => Err(error),
            never = self.probe() => match never {},
            done = work => done,
        }
    }

    /// Starts the service, and records its exits, and when the machine holds this process up.
    async fn supervise(&self) -> Result<Infallible, Error> {
        let journal = &self.cluster.journal;
        loop {
            journal.started();
            self.service.start()?;
            let code = loop {
                let began = Instant::now();
                sleep(INTERVAL).await;
                let late = began.elapsed().saturating_sub(INTERVAL);
                if late >= STALL_MIN {
                    journal.write(&Event::Stalled(late));
                }
                if let Some(code) = self.service.exit_code() {
                    break code;
                }
            };
            journal.ended(Some(code), String::new());
            match self.settings.is_supervised {
                true => sleep(RESTART_PAUSE).await,
                false => std::future::pending().await,
            }
        }
    }

    /// Waits until the service is ready, and then repeats the probe.
    async fn probe(&self) -> Infallible {
        for script in [&self.settings.ready, &self.settings.probe].into_iter().flatten() {
            while !self.passes(script).await {}
        }
        while self.judge.reader().answered.is_none() {
            // A service may send requests only when it is used.
            match &self.settings.probe {
                Some(script) => drop(self.passes(script).await),
                None => sleep(INTERVAL).await,
            }
        }
        self.cluster.journal.write(&Event::Ready);
        let Some(script) = &self.settings.probe else { return std::future::pending().await };
        loop {
            self.passes(script).await;
        }
    }

    /// Runs a script with the endpoints of the members that work, and records its result.
    async fn passes(&self, script: &str) -> bool {
        let mut members = self.cluster.members();
        members.retain(|one| {
            one.state == State::Running
                && one.faults.is_empty()
                && Some(one.index) != self.avoided.get()
        });
        let endpoints = members.into_iter().map(|one| one.client_url).collect();
        let (began, limit) = (Instant::now(), PROBE_MAX.max(5 * self.usual.probe));
        let limit = if self.usual.probe.is_zero() { self.settings.start_max } else { limit };
        let result = timeout(limit, self.service.shell(script, endpoints)).await;
        let failure =
            result.unwrap_or_else(|_| Err(format!("it did not end within {limit:.0?}"))).err();
        let has_passed = failure.is_none();
        self.cluster.journal.write(&Event::Probe { took: began.elapsed(), failure });
        sleep(PROBE_PAUSE).await;
        has_passed
    }
}
