//! Runs a schedule on a cluster, and measures what its clients notice.
//!
//! Each member gets a write and a linearizable read every [`INTERVAL`]. A request that waits does
//! not hold up the next one for longer than [`RETRY`], so that one lost answer is no outage.
//! Everything happens in one future: when it is dropped, nothing goes on.

mod pending;
mod steps;

use std::fmt::Display;
use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_member::pb::etcdserverpb::{PutRequest, RangeRequest};
use kvorum_member::pb::rpc;
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::pending::Pending;
use super::mix::{Faults, Mix};
use super::{InvalidSchedule, Schedule};
use crate::cluster::Cluster;
use crate::cluster::status::MemberStatus;
use crate::state::State;
use crate::timeline::met::failed;
use crate::timeline::{MAX_REQUESTS, READS, SLOW, Timeline, WRITES};
use crate::trace::Event;

/// The time between two requests of a kind to a member. Longer runs have a longer one, so that their
/// requests fit into a timeline.
const INTERVAL: Duration = Duration::from_millis(10);

/// After this time without an answer, another request is sent to the same member.
const RETRY: Duration = Duration::from_millis(100);

/// A request without an answer fails after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// After the last action, the run goes on for this time.
const SETTLE: Duration = Duration::from_secs(1);

/// If the cluster is unavailable after the schedule, the run goes on for this time at most. An election
/// takes less than a second.
const RECOVER: Duration = Duration::from_secs(5);

/// A request that a step has waited for goes on after this time, if the action takes longer.
const HOLD_MAX: Duration = Duration::from_millis(200);

/// The keys that the requests write. The name of the member follows.
const KEY_PREFIX: &str = "kvorum-test-cluster/";

/// No lease has this ID. Revoking it takes the way of a write.
const NO_LEASE: i64 = 0;

type Work<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A run of a [`Schedule`], which begins when it is awaited. See [`Cluster::run`].
#[must_use = "a run does nothing until it is awaited"]
pub struct Run<'a> {
    cluster: &'a Cluster,
    schedule: &'a Schedule,
    own: Vec<(String, Request<'a>)>,
    until: Work<'a, ()>,
    writes_keys: bool,
    interval: Duration,
    mix: Option<Faults>,
    held: Option<HeldRequests>,
}

impl std::fmt::Debug for Run<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Run").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// The requests of clients wait until this is dropped. See [`Run::releasing`].
#[derive(Debug)]
pub struct HeldRequests(
    #[expect(dead_code, reason = "it holds the lock")] OwnedRwLockWriteGuard<()>,
);

/// Sends one request of the program.
type Request<'a> = Box<dyn Fn() -> Work<'a, Result<(), String>> + Send + Sync + 'a>;

impl Cluster {
    /// Carries out a schedule, and measures with writes and reads on each member how long the
    /// cluster was unavailable. The run ends when the cluster works again after the last action, or
    /// 5 seconds later, or at once if no majority runs and is connected. An action that takes longer
    /// than 10 seconds does not hold up the end.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// # use kvorum_testing::{Cluster, Schedule, WRITES};
    ///
    /// let cluster = Cluster::start(3).await?;
    /// let schedule: Schedule = "every 5s for 20s: kill leader, after 2s restart all".parse()?;
    /// let timeline = cluster
    ///     .run(&schedule)
    ///     .requests("orders", || async { cluster.client(0).put("order", "1").await.map(drop) })
    ///     .await?;
    /// std::fs::write("report.html", timeline.to_html())?;
    /// assert!(timeline.longest_outage(WRITES) < Duration::from_secs(1), "{timeline}");
    /// # Ok(())
    /// # }
    /// ```
    pub fn run<'a>(&'a self, schedule: &'a Schedule) -> Run<'a> {
        Run {
            cluster: self,
            schedule,
            own: Vec::new(),
            until: Box::pin(pending()),
            writes_keys: true,
            interval: INTERVAL,
            mix: None,
            held: None,
        }
    }

    /// Lets the requests of clients wait. With [`Cluster::first_request`] and [`Run::releasing`], the first fault of a
    /// run can meet the first request.
    pub async fn hold_requests(&self) -> HeldRequests {
        HeldRequests(self.layer.hold().await)
    }
}

impl Timeline {
    /// Sets the schedule that the report shows as the way to repeat the run.
    pub fn set_schedule(&mut self, schedule: &Schedule) {
        (self.schedule, self.seed) = (schedule.to_string(), schedule.seed());
    }
}

impl<'a> Run<'a> {
    /// Measures requests of the program too. `request` sends one, and is called again when it has
    /// ended, at most every 10 ms. The report shows them under this name.
    pub fn requests<F, R, E>(mut self, name: &str, request: F) -> Run<'a>
    where
        F: Fn() -> R + Send + Sync + 'a,
        R: Future<Output = Result<(), E>> + Send + 'a,
        E: Display,
    {
        let request = move || -> Work<'a, Result<(), String>> {
            let request = request();
            Box::pin(async { request.await.map_err(|error| error.to_string()) })
        };
        self.own.push((name.to_owned(), Box::new(request)));
        self
    }

    /// Ends the run when this future ends, if that is earlier. The timeline has what happened until
    /// then.
    pub fn until(mut self, end: impl Future<Output = ()> + Send + 'a) -> Run<'a> {
        self.until = Box::pin(end);
        self
    }

    /// Measures with writes that change no key and no revision. They do not notice a full disk.
    pub fn without_keys(mut self) -> Run<'a> {
        self.writes_keys = false;
        self
    }

    /// Sends the measuring requests at most so often, and not every 10 ms. That takes less processor time
    /// from the program under test. Unavailable times are then only as precise.
    pub fn every(mut self, interval: Duration) -> Run<'a> {
        self.interval = interval;
        self
    }

    /// Causes a random mix of these faults too, with the seed of the schedule. The run then lasts
    /// [until](Run::until) another future ends, or until [`Cluster::quiet`]. The cluster needs a named client.
    pub fn mix(mut self, faults: Faults) -> Run<'a> {
        self.mix = Some(faults);
        self
    }

    /// Lets the requests go on when the actions at the time 0 have had their effect.
    pub fn releasing(mut self, held: HeldRequests) -> Run<'a> {
        self.held = Some(held);
        self
    }

    async fn run(self) -> Result<Timeline, InvalidSchedule> {
        let Run { cluster, schedule, own, mut until, writes_keys, interval: least, mix, mut held } =
            self;
        let count = cluster.members().len();
        let mut pending = Pending::new(schedule.plan(count)?);
        let mut actions = FuturesUnordered::new();
        let (mut last_effect, mut first_failure) = (Duration::ZERO, None);
        let mut probes = Probes::new(cluster, own, writes_keys);

        let timeline = Timeline::new(cluster.program(), schedule.to_string(), schedule.seed());
        let recording = cluster.journal.record(timeline);
        cluster.observer().look();
        let mut quiet = cluster.layer.quiets.subscribe();
        cluster.layer.change(|rules| rules.seed = schedule.seed());
        cluster.layer.points.lock().reset();
        let awaiting = schedule.awaiting.iter().map(|step| step.text.clone()).collect();
        cluster.journal.write(&Event::Schedule { awaiting });
        let mut awaiting: FuturesUnordered<Work<'_, Option<String>>> = FuturesUnordered::new();
        for step in &schedule.awaiting {
            let request = cluster.layer.points.lock().expect(step.point.clone(), step.is_during);
            awaiting.push(Box::pin(steps::awaiting(cluster, step, request, quiet.clone())));
        }
        let waits = !schedule.has_end || mix.is_some();
        if let Some(mix) = mix
            .map(|faults| steps::mixed(cluster, Mix::new(schedule.seed(), &faults), quiet.clone()))
        {
            awaiting.push(Box::pin(async { mix.await.map(|never| match never {}) }));
        }
        let of_probes = least.max(interval_of(schedule.end(), 2 * count + probes.all.len()));
        let [mut ticks, mut probe_ticks] = [INTERVAL, of_probes].map(|period| {
            let mut ticks = interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        });
        loop {
            tokio::select! {
                biased;
                () = &mut until => break,
                _ = quiet.changed() => pending.clear(),
                Some(failure) = awaiting.next() => {
                    first_failure = first_failure.or(failure);
                    last_effect = recording.elapsed();
                }
                Some((number, failure)) = actions.next() => {
                    first_failure = first_failure.or(failure);
                    last_effect = recording.elapsed();
                    pending.end(number, last_effect);
                }
                Some(answer) = probes.requests.next() => probes.record(answer, recording.elapsed()),
                _ = probe_ticks.tick() => probes.send(&cluster.members(), recording.elapsed()),
                _ = ticks.tick() => {
                    let now = recording.elapsed();
                    while let Some(planned) = pending.next(now) {
                        actions.push(async move {
                            let action = planned.event.action;
                            let error = cluster.apply_scheduled(&action).await.err();
                            (planned.number, error.map(|error| failed(&action, &error)))
                        });
                    }
                    held.take_if(|_| pending.has_begun() || now >= HOLD_MAX);
                    let end = last_effect.max(schedule.end());
                    // A step whose request has come goes on to its end.
                    let only_waits = || recording.reader().unreached.len() >= awaiting.len();
                    let is_over = pending.is_over(now) && (awaiting.is_empty() || !waits && only_waits());
                    if is_over && now >= end && now >= last_effect + SETTLE {
                        // Without a majority, nothing gets better.
                        let is_settled = probes.work_since(end) || !cluster.can_have_leader();
                        if is_settled || now >= end + RECOVER {
                            let hangs = || "an action of the schedule had no effect before the end".to_owned();
                            first_failure = first_failure.or((!actions.is_empty()).then(hangs));
                            let unmet = || "a step of the schedule still waited at the end".to_owned();
                            first_failure = first_failure.or((!awaiting.is_empty()).then(unmet));
                            break;
                        }
                    }
                }
            }
        }
        probes.finish(recording.elapsed());
        let mut timeline = recording.timeline();
        let has_passed = first_failure.is_none();
        timeline
            .set_verdict(has_passed, first_failure.as_deref().unwrap_or("all actions took effect"));
        Ok(timeline)
    }
}

impl<'a> IntoFuture for Run<'a> {
    type Output = Result<Timeline, InvalidSchedule>;
    type IntoFuture = Work<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// The interval with which the requests of a run fit into half of a timeline.
fn interval_of(length: Duration, series: usize) -> Duration {
    let per_series = MAX_REQUESTS / 2 / series.max(1);
    INTERVAL.max((length + RECOVER) / u32::try_from(per_series).unwrap_or(u32::MAX).max(1))
}

/// The message of a failed call, or its code if it has none.
fn text(status: &tonic::Status) -> String {
    match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
}

/// The requests of a run.
struct Probes<'a> {
    cluster: &'a Cluster,
    writes_keys: bool,
    all: Vec<Probe<'a>>,
    requests: FuturesUnordered<Work<'a, Answer>>,
}

/// Requests of one kind, to one member if it has one.
struct Probe<'a> {
    kind: String,
    member: Option<String>,
    /// Sends a request of the program.
    own: Option<Request<'a>>,
    /// When the requests were sent that wait for an answer.
    waiting: Vec<Duration>,
    /// When the last request was sent that succeeded.
    succeeded: Option<Duration>,
}

/// The end of a request.
struct Answer {
    probe: usize,
    sent: Duration,
    result: Result<(), String>,
}

impl<'a> Probes<'a> {
    fn new(cluster: &'a Cluster, own: Vec<(String, Request<'a>)>, writes_keys: bool) -> Probes<'a> {
        let probe = |(kind, own)| Probe {
            kind,
            member: None,
            own: Some(own),
            waiting: Vec::new(),
            succeeded: None,
        };
        let all = own.into_iter().map(probe).collect();
        Probes { cluster, writes_keys, all, requests: FuturesUnordered::new() }
    }

    /// Sends the requests that are due.
    fn send(&mut self, members: &[MemberStatus], now: Duration) {
        for (index, probe) in self.all.iter_mut().enumerate() {
            if let Some(own) = probe.own.as_ref().filter(|_| probe.waiting.is_empty()) {
                let request = own();
                probe.waiting.push(now);
                self.requests.push(Box::pin(async move {
                    Answer { probe: index, sent: now, result: request.await }
                }));
            }
        }
        for member in members.iter().filter(|member| member.state != State::Removed) {
            for kind in [WRITES, READS] {
                self.send_to(member, kind, now);
            }
        }
    }

    fn send_to(&mut self, member: &MemberStatus, kind: &'static str, now: Duration) {
        let is_same = |probe: &Probe<'_>| {
            probe.own.is_none() && probe.kind == kind && probe.member.as_ref() == Some(&member.name)
        };
        let index = self.all.iter().position(is_same).unwrap_or_else(|| {
            self.all.push(Probe {
                kind: kind.to_owned(),
                member: Some(member.name.clone()),
                own: None,
                waiting: Vec::new(),
                succeeded: None,
            });
            self.all.len() - 1
        });
        let Some(probe) = self.all.get_mut(index) else { return };
        if probe.waiting.iter().any(|sent| now.saturating_sub(*sent) < RETRY) {
            return;
        }
        probe.waiting.push(now);
        let Ok(admin) = self.cluster.member(member.index).map(|one| one.admin().clone()) else {
            return;
        };
        let key = Bytes::from(format!("{KEY_PREFIX}{}", member.name));
        let writes_keys = self.writes_keys;
        self.requests.push(Box::pin(async move {
            let request = async {
                match kind {
                    WRITES if writes_keys => admin
                        .call(rpc::PUT, PutRequest { key, ..PutRequest::default() })
                        .await
                        .map(drop),
                    WRITES => admin.revoke(NO_LEASE).await,
                    _ => {
                        admin.range(RangeRequest { key, ..RangeRequest::default() }).await.map(drop)
                    }
                }
            };
            let result = match timeout(REQUEST_TIMEOUT, request).await {
                Ok(result) => result.map_err(|status| text(&status)),
                Err(_) => Err(format!("no answer within {REQUEST_TIMEOUT:?}")),
            };
            Answer { probe: index, sent: now, result }
        }));
    }

    fn record(&mut self, answer: Answer, now: Duration) {
        let Some(probe) = self.all.get_mut(answer.probe) else { return };
        probe.waiting.retain(|sent| *sent != answer.sent);
        if answer.result.is_ok() {
            probe.succeeded = probe.succeeded.max(Some(answer.sent));
        }
        probe.record(self.cluster, now.saturating_sub(answer.sent), &answer.result);
    }

    /// Whether writes and reads that were sent after this time succeeded, on any member.
    fn work_since(&self, time: Duration) -> bool {
        [WRITES, READS].iter().all(|kind| {
            let of_kind =
                self.all.iter().filter(|probe| probe.own.is_none() && probe.kind == *kind);
            of_kind.into_iter().any(|probe| probe.succeeded.is_some_and(|sent| sent >= time))
        })
    }

    /// Records the requests that still wait and are late.
    fn finish(self, now: Duration) {
        for probe in &self.all {
            for sent in probe.waiting.iter().filter(|sent| now.saturating_sub(**sent) > SLOW) {
                let error = "no answer before the end of the run".to_owned();
                probe.record(self.cluster, now.saturating_sub(*sent), &Err(error));
            }
        }
    }
}

impl Probe<'_> {
    /// Records a request that ends now.
    fn record(&self, cluster: &Cluster, took: Duration, result: &Result<(), String>) {
        let (kind, member, error) = (self.kind.clone(), self.member.clone(), result.clone().err());
        cluster.journal.write(&Event::Measured { kind, member, took, error });
    }
}

#[cfg(test)]
mod tests;
