//! Runs a schedule on a cluster, and measures what its clients notice.
//!
//! Each member gets a write and a linearizable read every [`INTERVAL`]. A request that waits does
//! not hold up the next one for longer than [`RETRY`], so that one lost answer is no outage.
//! Everything happens in one future: when it is dropped, nothing goes on.

mod pending;

use std::fmt::Display;
use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tonic::transport::Channel;

use self::pending::Pending;
use super::schedule::{InvalidSchedule, Schedule, targets};
use super::timeline::{MAX_REQUESTS, MemberState, READS, SLOW, Timeline, WRITES};
use super::{Action, Cluster, MemberStatus, State, Target};
use crate::pb::etcdserverpb::kv_client::KvClient;
use crate::pb::etcdserverpb::{PutRequest, RangeRequest};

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

/// The keys that the requests write. The name of the member follows.
const KEY_PREFIX: &str = "kvorum-test-cluster/";

type Work<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A run of a [`Schedule`], which begins when it is awaited. See [`Cluster::run`].
#[must_use = "a run does nothing until it is awaited"]
pub struct Run<'a> {
    cluster: &'a Cluster,
    schedule: &'a Schedule,
    own: Vec<(String, Request<'a>)>,
    until: Work<'a, ()>,
}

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
    /// use kvorum::testing::{Cluster, Schedule, WRITES};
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
        Run { cluster: self, schedule, own: Vec::new(), until: Box::pin(pending()) }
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

    async fn run(self) -> Result<Timeline, InvalidSchedule> {
        let Run { cluster, schedule, own, mut until } = self;
        let count = cluster.members().len();
        let mut pending = Pending::new(schedule.plan(count)?);
        let mut timeline = Timeline::new(cluster.program(), schedule.to_string(), schedule.seed());
        let mut actions = FuturesUnordered::new();
        let mut last_effect = Duration::ZERO;
        let mut probes = Probes::new(cluster, own);

        let begin = Instant::now();
        let mut ticks = interval(interval_of(schedule.end(), 2 * count + probes.all.len()));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = &mut until => break,
                Some((number, action, result)) = actions.next() => {
                    let now = begin.elapsed();
                    pending.end(number, now);
                    last_effect = last_effect.max(now);
                    timeline.record_effect(action, now, result);
                }
                Some(answer) = probes.requests.next() => {
                    probes.record(answer, begin.elapsed(), &mut timeline);
                }
                _ = ticks.tick() => {
                    let members = cluster.members();
                    let now = begin.elapsed();
                    record_members(&members, now, &mut timeline);
                    while let Some(planned) = pending.next(now) {
                        let event = planned.event;
                        let member = meant(&event.action, &members, cluster.followed_leader());
                        let index = timeline.record_action(now, event.action.to_string(), member);
                        actions.push(async move {
                            let result = cluster.apply(&event.action).await;
                            (planned.number, index, result.map_err(|error| error.to_string()))
                        });
                    }
                    probes.send(&members, now);
                    let end = last_effect.max(schedule.end());
                    if pending.is_over(now) && now >= end && now >= last_effect + SETTLE {
                        // Without a majority, nothing gets better.
                        let is_settled = probes.work_since(end) || !cluster.can_have_leader();
                        if is_settled || now >= end + RECOVER {
                            break;
                        }
                    }
                }
            }
        }
        let length = begin.elapsed();
        probes.finish(length, &mut timeline);
        timeline.finish(length);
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

fn record_members(members: &[MemberStatus], at: Duration, timeline: &mut Timeline) {
    for member in members {
        let is_leader = member.is_leader && member.state == State::Running;
        let state = MemberState { at, state: member.state, is_leader, term: member.term };
        timeline.record_member(&member.name, state);
    }
}

/// The member that `leader` or `follower` means now. Without a leader, the action waits for one.
fn meant(action: &Action, members: &[MemberStatus], leader: Option<usize>) -> Option<String> {
    let leader = leader?;
    let follows = |member: &&MemberStatus| member.state == State::Running && member.index != leader;
    let member = match targets(action).as_slice() {
        [Target::Leader] => members.get(leader),
        [Target::Follower] => members.iter().find(follows),
        _ => None,
    };
    member.map(|member| member.name.clone())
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
    all: Vec<Probe<'a>>,
    requests: FuturesUnordered<Work<'a, Answer>>,
}

/// Requests of one kind, to one member if it has one.
struct Probe<'a> {
    kind: String,
    member: Option<String>,
    /// Sends a request of the program.
    own: Option<Request<'a>>,
    /// The connection to the member.
    channel: Option<Channel>,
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
    fn new(cluster: &'a Cluster, own: Vec<(String, Request<'a>)>) -> Probes<'a> {
        let probe = |(kind, own)| Probe {
            kind,
            member: None,
            own: Some(own),
            channel: None,
            waiting: Vec::new(),
            succeeded: None,
        };
        let all = own.into_iter().map(probe).collect();
        Probes { cluster, all, requests: FuturesUnordered::new() }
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
                channel: None,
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
        let channel = probe.channel.get_or_insert_with(|| self.cluster.channel(member.index));
        let mut client = KvClient::new(channel.clone());
        let key = Bytes::from(format!("{KEY_PREFIX}{}", member.name));
        self.requests.push(Box::pin(async move {
            let request = async {
                match kind {
                    WRITES => {
                        client.put(PutRequest { key, ..PutRequest::default() }).await.map(drop)
                    }
                    _ => client
                        .range(RangeRequest { key, ..RangeRequest::default() })
                        .await
                        .map(drop),
                }
            };
            let result = match timeout(REQUEST_TIMEOUT, request).await {
                Ok(result) => result.map_err(|status| text(&status)),
                Err(_) => Err(format!("no answer within {REQUEST_TIMEOUT:?}")),
            };
            Answer { probe: index, sent: now, result }
        }));
    }

    fn record(&mut self, answer: Answer, now: Duration, timeline: &mut Timeline) {
        let Some(probe) = self.all.get_mut(answer.probe) else { return };
        probe.waiting.retain(|sent| *sent != answer.sent);
        if answer.result.is_ok() {
            probe.succeeded = probe.succeeded.max(Some(answer.sent));
        }
        let member = probe.member.as_deref();
        timeline.record_request(&probe.kind, member, answer.sent, now, answer.result);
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
    fn finish(self, now: Duration, timeline: &mut Timeline) {
        for probe in &self.all {
            for sent in probe.waiting.iter().filter(|sent| now.saturating_sub(**sent) > SLOW) {
                let error = "no answer before the end of the run".to_owned();
                timeline.record_request(
                    &probe.kind,
                    probe.member.as_deref(),
                    *sent,
                    now,
                    Err(error),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests;
