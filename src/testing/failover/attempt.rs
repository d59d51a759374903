//! One run of the service on a new cluster: it starts the service, repeats the probe, and waits for a verdict.

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::scenario::{ScenarioFault, Victim};
use super::texts::quote_last_lines;
use super::{Exit, Failover, Service, election, survey};
use crate::actions::{Action, Target};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::model::{Invariant, Model, ServiceModel};
use crate::rules::failover::{self as rules, EVIDENCE_WAIT_MAX, ScenarioVerdict};
use crate::state::State;
use crate::text::Line;
use crate::trace::journal::Recording;
use crate::trace::{CheckResult, Event, Expected, Profile};

/// The time between two looks at the service and at the verdict. A look that is this much later was held up by the machine.
const INTERVAL: Duration = Duration::from_millis(50);
const STALL_MIN: Duration = Duration::from_millis(200);
/// The pause between two probes, and the time after which one fails, unless probes are usually slow.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
const PROBE_MAX: Duration = Duration::from_secs(10);
/// The time for one check of `--invariant`.
const INVARIANT_MAX: Duration = Duration::from_secs(10);
/// A supervisor starts the service again after this time.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// A scenario without a verdict ends this long after twice its limit. The rules need a cluster with a leader.
const VERDICT_MAX: Duration = Duration::from_secs(180);
/// A script that has not succeeded after this time is shown with its output.
const NOTE_AFTER: Duration = Duration::from_secs(10);

/// See the module documentation.
pub(super) struct Attempt<'a, S> {
    settings: &'a Failover,
    cluster: &'a Cluster,
    service: &'a S,
    profile: Profile,
    pub(super) observed: Arc<Recording<ServiceModel>>,
    /// A member that the probe must not use, because it is about to be lost.
    avoided: Cell<Option<usize>>,
}

impl<'a, S: Service> Attempt<'a, S> {
    pub(super) fn new(
        settings: &'a Failover,
        cluster: &'a Cluster,
        service: &'a S,
        profile: Profile,
    ) -> Self {
        let observed = cluster.journal.record(ServiceModel::default());
        let Failover { within, start_max, is_supervised, .. } = *settings;
        let has_probe = settings.probe.is_some();
        cluster.journal.write(&Event::Expected(Expected {
            within,
            start_max,
            is_supervised,
            has_probe,
            has_invariant: settings.invariant.is_some(),
            profile: profile.clone(),
        }));
        Attempt { settings, cluster, service, profile, observed, avoided: Cell::new(None) }
    }

    /// Runs the service without faults.
    pub(super) async fn survey(&self) -> Result<Profile, Error> {
        self.set_up().await?;
        let result = |observed: &ServiceModel, now| match &observed.invariant {
            Invariant::Violated(output) => Some(Err(Error::Untested(format!(
                "--invariant has failed without a fault{}; fix the service or the check first",
                quote_last_lines(output)
            )))),
            _ => survey::profile(observed, now).map(Ok),
        };
        self.with_service(self.until_without_fault(result)).await?
    }

    /// Runs the service with a fault. `choose` returns the member to lose, or `None` to give up before the fault.
    pub(super) async fn run(
        &self,
        fault: ScenarioFault,
        is_careful: bool,
        choose: impl FnOnce(&Model) -> Option<usize>,
    ) -> Result<Option<ScenarioVerdict>, Error> {
        self.set_up().await?;
        fault.prepare(self.cluster).await?;
        if fault == ScenarioFault::Start {
            fault.cause(self.cluster, Victim::default(), false).await?;
            return self.with_service(self.verdict(async { Ok(()) })).await.map(Some);
        }
        self.with_service(async {
            self.until_without_fault(|observed, now| survey::is_warm(observed, now, is_careful).then_some(())).await?;
            let Some(member) = choose(&self.observed.reader().model) else { return Ok(None) };
            if fault == ScenarioFault::CutOff && self.profile.is_operator {
                return self.cut_off_leading_operator().await.map(Some);
            }
            if fault.loses_leader() {
                self.let_lead(member).await?;
            }
            let victim = self.victim(member);
            if fault == ScenarioFault::CutOff && victim.ttl > EVIDENCE_WAIT_MAX.max(self.settings.within) {
                let ttl = victim.ttl;
                return Err(Error::Untested(format!(
                    "a lease of the service has the TTL {ttl:?}, which is too long to wait for; shorten it for this test, or set --within={ttl:?}"
                )));
            }
            self.verdict(fault.cause(self.cluster, victim, self.profile.is_operator)).await.map(Some)
        })
        .await
    }

    async fn cut_off_leading_operator(&self) -> Result<ScenarioVerdict, Error> {
        let limit = self.settings.start_max;
        let Ok(leader) = timeout(limit, self.until_without_fault(election::settled_leader)).await
        else {
            return Err(Error::Untested(format!(
                "the instances did not elect a leader within {limit:?}; check their output, or raise --timeout"
            )));
        };
        let leader = leader?;
        election::check_duration(&leader, self.settings.within)?;
        // A correct leader may exit when it loses its Lease, as those of client-go and controller-runtime do.
        self.service.prepare_cut_off(&leader.instance)?;
        self.until_scripts_have_restarted().await?;
        self.verdict(election::cut_off(self.cluster, &self.observed, &leader)).await
    }

    /// Waits for the end of the probe and of the check of the invariant that are running now.
    async fn until_scripts_have_restarted(&self) -> Result<(), Error> {
        let began = self.observed.elapsed();
        let probes = self.observed.reader().probes.count;
        self.until_without_fault(|observed, _| {
            if self.settings.probe.is_some() && observed.probes.count == probes {
                return None;
            }
            match observed.invariant {
                Invariant::Unchecked if self.settings.invariant.is_some() => None,
                Invariant::Held(last_check) if last_check < began => None,
                _ => Some(()),
            }
        })
        .await
    }

    async fn set_up(&self) -> Result<(), Error> {
        let Some(script) = &self.settings.setup else { return Ok(()) };
        self.shell(script, self.settings.start_max).await.map_err(|exit| {
            Error::Untested(exit.cannot_run("--setup").unwrap_or_else(|| {
                format!("--setup has failed{}; fix it first", quote_last_lines(&exit.output))
            }))
        })
    }

    /// Makes a member the leader, after the probe has stopped using it.
    async fn let_lead(&self, member: usize) -> Result<(), Error> {
        self.avoided.set(Some(member));
        let probes = self.observed.reader().probes.count;
        let is_avoided = |observed: &ServiceModel| {
            self.settings.probe.is_none() || observed.probes.count > probes
        };
        self.until_without_fault(|observed, _| is_avoided(observed).then_some(())).await?;
        if self.cluster.leader().await? != member {
            self.cluster.apply(&Action::MoveLeader(Target::Member(member))).await?;
        }
        Ok(())
    }

    /// Its instance is the holder of a lock, or else the one with the longest lease.
    fn victim(&self, member: usize) -> Victim {
        let model = &self.observed.reader().model;
        let instances = model.named().map(|(name, client)| {
            (model.locks.is_holder(name), client.leases.longest_ttl(), name.to_string())
        });
        let (_, ttl, client) = instances.max().unwrap_or_default();
        Victim { member, client, ttl: ttl.unwrap_or_default() }
    }

    /// Waits until `check` returns a value. The error says why the service cannot be judged.
    async fn until_without_fault<T>(
        &self,
        check: impl Fn(&ServiceModel, Duration) -> Option<T>,
    ) -> Result<T, Error> {
        loop {
            sleep(INTERVAL).await;
            let (observed, now) = (self.observed.reader(), self.observed.elapsed());
            if let Some(reason) = survey::obstacle(&observed, now) {
                return Err(Error::Untested(reason));
            } else if let Some(found) = check(&observed, now) {
                return Ok(found);
            }
        }
    }

    /// Causes the faults, and waits for the verdict. A failure can end the faults early.
    async fn verdict(
        &self,
        faults: impl Future<Output = Result<(), Error>>,
    ) -> Result<ScenarioVerdict, Error> {
        let are_complete = Cell::new(false);
        let verdict = async {
            loop {
                sleep(INTERVAL).await;
                let verdict = rules::verdict(&self.observed.reader(), self.observed.elapsed());
                if let Some(verdict) =
                    verdict.filter(|verdict| are_complete.get() || verdict.cause().is_some())
                {
                    return Ok(verdict);
                }
            }
        };
        let no_verdict = async {
            faults.await?;
            are_complete.set(true);
            let limit = 2 * self.settings.within + 3 * self.profile.start + VERDICT_MAX;
            sleep(limit).await;
            Err(Error::Untested(format!(
                "the cluster or the service did not settle within {limit:.0?}; add --report=FILE.html, and read the timeline"
            )))
        };
        tokio::select! {
            verdict = verdict => verdict,
            error = no_verdict => error,
        }
    }

    /// Starts the service, and accompanies it during some work.
    async fn with_service<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            Err(error) = self.supervise() => Err(error),
            Err(error) = self.probe() => Err(error),
            Err(error) = self.check_invariant() => Err(error),
            never = self.explain_wait() => match never {},
            done = work => done,
        }
    }

    /// Starts the service, and records its exits, and when the machine holds this process up.
    async fn supervise(&self) -> Result<Infallible, Error> {
        let journal = &self.cluster.journal;
        loop {
            journal.started();
            self.service.start()?;
            let exit = loop {
                let began = Instant::now();
                sleep(INTERVAL).await;
                let late = began.elapsed().saturating_sub(INTERVAL);
                if late >= STALL_MIN {
                    journal.write(&Event::Stalled(late));
                }
                if let Some(exit) = self.service.exited() {
                    break exit;
                }
            };
            journal.exited(exit);
            match self.settings.is_supervised {
                true => sleep(RESTART_PAUSE).await,
                false => std::future::pending().await,
            }
        }
    }

    /// Waits until the service is ready, and then repeats the probe.
    async fn probe(&self) -> Result<Infallible, Error> {
        let scripts = [("--ready", &self.settings.ready), ("--probe", &self.settings.probe)];
        for (flag, script) in scripts {
            if let Some(script) = script {
                self.until_it_passes(flag, script).await?;
            }
        }
        while self.observed.reader().model.process.first_answer.is_none() {
            // A service may send requests only when it is used.
            match &self.settings.probe {
                Some(script) => drop(self.try_once(script).await),
                None => sleep(INTERVAL).await,
            }
        }
        self.cluster.journal.write(&Event::Ready);
        let Some(script) = &self.settings.probe else { return std::future::pending().await };
        loop {
            // The trace has the result.
            let _ = self.try_once(script).await;
        }
    }

    /// Repeats the check of `--invariant` from the time at which the service is ready.
    async fn check_invariant(&self) -> Result<Infallible, Error> {
        let Some(script) = &self.settings.invariant else { return std::future::pending().await };
        while self.observed.reader().model.process.ready.is_none() {
            sleep(INTERVAL).await;
        }
        loop {
            let mut endpoints = self.working_endpoints();
            // The check must also run while no member works.
            if endpoints.is_empty() {
                endpoints = self.cluster.endpoints();
            }
            let began = Instant::now();
            let result = match timeout(INVARIANT_MAX, self.service.shell(script, endpoints)).await {
                Ok(Ok(())) => CheckResult::Succeeded,
                Ok(Err(Exit { code: None, output })) => {
                    return Err(Error::Untested(format!("--invariant cannot run: {output}")));
                }
                Ok(Err(exit)) => match exit.cannot_run("--invariant") {
                    Some(reason) => return Err(Error::Untested(reason)),
                    None => CheckResult::Failed(exit.output),
                },
                Err(_) => CheckResult::TimedOut,
            };
            self.cluster.journal.write(&Event::Invariant { took: began.elapsed(), result });
            sleep(PROBE_PAUSE).await;
        }
    }

    async fn until_it_passes(&self, flag: &str, script: &str) -> Result<(), Error> {
        // Only the run without faults, which has no profile yet, writes the note.
        let mut is_note_due = self.profile.start.is_zero();
        while let Err(exit) = self.try_once(script).await {
            if let Some(reason) = exit.cannot_run(flag) {
                return Err(Error::Untested(reason));
            }
            if is_note_due && self.is_start_slow() {
                is_note_due = false;
                (self.settings.say)(Line::caution(
                    "note",
                    format!("{flag} still fails{}", quote_last_lines(&exit.output)),
                ));
            }
        }
        Ok(())
    }

    fn is_start_slow(&self) -> bool {
        let now = self.observed.elapsed();
        let started = self.observed.reader().model.process.started(now);
        started.is_some_and(|started| now >= started + NOTE_AFTER)
    }

    fn is_downloading(&self) -> bool {
        self.observed.reader().model.process.downloads.is_running()
    }

    /// Explains a long wait, because the output of the service is hidden.
    async fn explain_wait(&self) -> Infallible {
        while !self.is_downloading() {
            sleep(INTERVAL).await;
        }
        (self.settings.say)(Line::prose("waiting for the download of Kubernetes"));
        std::future::pending().await
    }

    /// Runs `--ready` or the probe, and records its result.
    async fn try_once(&self, script: &str) -> Result<(), Exit> {
        let (began, limit) = (Instant::now(), PROBE_MAX.max(5 * self.profile.probe));
        let limit = if self.profile.probe.is_zero() { self.settings.start_max } else { limit };
        let result = self.shell(script, limit).await;
        let failure = result.as_ref().err().map(|exit| exit.output.clone());
        self.cluster.journal.write(&Event::Probe { took: began.elapsed(), failure });
        sleep(PROBE_PAUSE).await;
        result
    }

    fn working_endpoints(&self) -> Vec<String> {
        let mut members = self.cluster.members();
        members.retain(|member| member.state == State::Running && member.faults.is_empty());
        members.retain(|member| Some(member.index) != self.avoided.get());
        members.into_iter().map(|member| member.client_url).collect()
    }

    /// Runs a script with the endpoints of the members that work.
    async fn shell(&self, script: &str, limit: Duration) -> Result<(), Exit> {
        let endpoints = self.working_endpoints();
        if endpoints.is_empty() {
            // Without endpoints, its etcdctl would use the default one, which is not of this cluster.
            return Err(Exit { code: None, output: "no member works".to_owned() });
        }
        let result = timeout(limit, self.service.shell(script, endpoints)).await;
        result.unwrap_or_else(|_| {
            Err(Exit { code: None, output: format!("it did not exit within {limit:.0?}") })
        })
    }
}
