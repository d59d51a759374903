//! What happened during a run: members, leaders, actions and requests, each with its time.
//!
//! **Unavailable** means: a client that sent a request at that time, and sent it again until it
//! succeeded, waited longer than [`SLOW`]. The time begins when the first such request is sent, and
//! ends with the next request that succeeds. Requests of the same kind to all members count as one
//! client that knows all members: they are unavailable while this is so on every member. A member
//! answers nothing before it was added and after it was removed.
//!
//! An outage belongs to the last action before it. Requests can be on their way when an action
//! happens, so the action may also come up to [`SLOW`] after the begin of its outage.
//!
//! This module has no clock: all times are durations since the start of the run.

pub mod clients;
mod findings;
pub(super) mod met;
mod reader;

use std::collections::BTreeMap;
use std::iter::once;
use std::time::{Duration, SystemTime};

use self::clients::{Client, Clients};
pub use self::findings::Finding;
pub use self::met::Met;
use crate::testing::actions::Action;
use crate::testing::state::State;
pub use crate::testing::trace::Lane;
use crate::testing::trace::Situation;

/// The kind of requests that write a key.
pub const WRITES: &str = "writes";

/// The kind of requests that read a key, linearizably.
pub const READS: &str = "reads";

/// A request that takes longer is slow, and a client that waits longer finds the cluster
/// unavailable.
pub const SLOW: Duration = Duration::from_millis(50);

/// The most requests that a timeline records. It limits the memory, to about 50 MB.
pub const MAX_REQUESTS: usize = 1_000_000;

/// The most actions, faults, and states of a member that a timeline records.
const MAX_ENTRIES: usize = 100_000;

/// Failed requests with the same error, or slow ones, are shown as one entry if no more than this
/// time is between them.
const MERGE_WITHIN: Duration = Duration::from_millis(250);

/// What happened on a cluster during a run.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    program: String,
    pub(super) schedule: String,
    pub(super) seed: u64,
    length: Duration,
    members: Vec<Member>,
    actions: Vec<ActionRecord>,
    series: Vec<Series>,
    recorded: usize,
    not_recorded: u64,
    pub(crate) began: Option<SystemTime>,
    pub(crate) clients: Clients,
    /// The probes of a service, from the time at which it was ready.
    pub(crate) probes: Option<Vec<CheckRun>>,
    /// The checks of `--invariant` that have ended in time.
    pub(crate) invariant_checks: Vec<CheckRun>,
    faults: Vec<Fault>,
    /// The indexes of the faults that have not ended.
    open_faults: Vec<usize>,
    /// The indexes of the actions that meet all requests now, of all clients or of one.
    meeting: Vec<(usize, Option<String>)>,
    /// When the first schedule began.
    pub(crate) origin: Option<Duration>,
    /// The steps whose requests never came.
    pub(crate) unreached: Vec<String>,
    /// The other such steps, unless they have only a fault of requests: their times, texts and actions.
    pub(crate) reached: Vec<(Duration, String, Vec<Action>)>,
    situation: Situation,
    /// The indexes of the actions that have not ended, by their numbers.
    acting: BTreeMap<u64, usize>,
    /// The command under test, and the end of its output.
    pub(super) command: Option<(String, String)>,
    verdict: Option<RunVerdict>,
    // Computed when the run has ended.
    leaders: Vec<Leader>,
    kinds: Vec<RequestKind>,
}

/// One run of a probe or an invariant. A failure has the end of its output.
#[derive(Debug, Clone)]
pub(crate) struct CheckRun {
    pub(crate) from: Duration,
    pub(crate) to: Duration,
    pub(crate) failure: Option<String>,
}

/// A fault that lasted for some time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fault {
    /// Whom it concerned.
    pub lane: Lane,
    /// What it was: `isolated`, `disk full`, `hold-watch`, …
    pub text: String,
    /// When it began.
    pub from: Duration,
    /// When it was seen last.
    pub to: Duration,
}

/// Whether a run has passed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunVerdict {
    /// Whether it has.
    pub has_passed: bool,
    /// Why.
    pub reason: String,
}

impl ActionRecord {
    /// `kill leader (m2)`, with the reason if it has failed.
    pub(crate) fn text(&self) -> String {
        let mut text = self.action.clone();
        if let Some(member) = &self.member {
            text += &format!(" ({member})");
        }
        if let Some(error) = &self.error {
            text += &format!(": failed: {error}");
        }
        text
    }
}

/// Requests of one kind to all members.
#[derive(Debug, Clone)]
struct RequestKind {
    name: String,
    outages: Vec<Outage>,
}

/// The states of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its states, each from its time to that of the next.
    pub states: Vec<MemberState>,
}

/// What a member did from a time on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberState {
    /// When this began.
    pub at: Duration,
    /// Whether the member ran.
    pub state: State,
    /// Whether it took itself for the leader.
    pub is_leader: bool,
    /// Its term.
    pub term: u64,
}

/// An action that happened.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActionRecord {
    /// When it began.
    pub at: Duration,
    /// How long it took until it had its effect.
    pub took: Duration,
    /// The action, as in the schedule.
    pub action: String,
    /// The member that was meant by `leader` or `follower`.
    pub member: Option<String>,
    /// Why it failed.
    pub error: Option<String>,
    /// What it has met of the clients. `None` if it is no fault.
    pub met: Option<Met>,
    pub(crate) typed: Action,
    /// Whether a schedule has caused it, and not a request.
    pub(crate) is_scheduled: bool,
    /// Whether it has had its effect, or has failed.
    pub(crate) has_ended: bool,
}

/// A member that became the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// When it became the leader.
    pub at: Duration,
    /// Its name.
    pub member: String,
    /// Its term.
    pub term: u64,
}

/// The requests of one kind to one member, or of a kind that chooses its members itself.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    pub(crate) kind: String,
    pub(crate) member: Option<String>,
    /// In the order in which they were sent, after the end of the run.
    requests: Vec<Request>,
    /// Computed when the run has ended.
    outages: Vec<Outage>,
}

#[derive(Debug, Clone)]
struct Request {
    sent: Duration,
    took: Duration,
    error: Option<Box<str>>,
}

/// A time during which requests of a kind got no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outage {
    /// When it began.
    pub from: Duration,
    /// When it ended, or the end of the run.
    pub to: Duration,
    /// The index of the action that it belongs to.
    pub action: Option<usize>,
}

/// How long requests of one kind were unavailable because of one action.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unavailable {
    /// The kind of the requests: [`WRITES`], [`READS`], or the name of the program's own requests.
    pub requests: String,
    /// For how long no member answered them.
    pub cluster: Duration,
    /// For how long a client of only this member got no answer. Members without an outage are left
    /// out.
    pub members: Vec<(String, Duration)>,
}

/// Failed requests with the same error, or slow ones, in a row.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disturbance {
    /// The kind of the requests.
    pub requests: String,
    /// The member that they were sent to.
    pub member: Option<String>,
    /// When the first one was sent.
    pub from: Duration,
    /// When the last one ended.
    pub to: Duration,
    /// How many there were.
    pub count: u64,
    /// How long the slowest one took.
    pub slowest: Duration,
    /// Why they failed. `None`: they succeeded, but took longer than [`SLOW`].
    pub error: Option<String>,
}

/// The numbers of requests of one kind to one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counts {
    pub(crate) all: usize,
    pub(crate) failed: usize,
    pub(crate) slow: usize,
    pub(crate) slowest: Duration,
}

/// Recording.
impl Timeline {
    pub(crate) fn new(program: &str, schedule: String, seed: u64) -> Timeline {
        let began = Some(SystemTime::now());
        Timeline { program: program.to_owned(), schedule, seed, began, ..Timeline::default() }
    }

    /// Records what a member does now. States that did not change take no memory.
    fn record_member(&mut self, name: &str, now: MemberState) {
        let index = self.members.iter().position(|member| member.name == name);
        let index = index.unwrap_or_else(|| {
            self.members.push(Member { name: name.to_owned(), states: Vec::new() });
            self.members.len() - 1
        });
        let Some(member) = self.members.get_mut(index) else { return };
        let is_same = |last: &MemberState| MemberState { at: now.at, ..*last } == now;
        if !member.states.last().is_some_and(is_same) && member.states.len() < MAX_ENTRIES {
            member.states.push(now);
        }
    }

    /// Records the faults that there are now. The others have ended.
    fn record_faults(&mut self, now: Duration, present: &[(Lane, String)]) {
        let mut new: Vec<_> = present.iter().collect();
        self.open_faults.retain(|index| {
            let Some(fault) = self.faults.get_mut(*index) else { return false };
            fault.to = now;
            let count = new.len();
            new.retain(|(lane, text)| (lane, text) != (&fault.lane, &fault.text));
            new.len() < count
        });
        for (lane, text) in new.into_iter().take(MAX_ENTRIES - self.faults.len()).cloned() {
            self.open_faults.push(self.faults.len());
            self.faults.push(Fault { lane, text, from: now, to: now });
        }
    }

    /// Records that an action begins. Returns its index, for [`Timeline::record_effect`].
    fn record_action(&mut self, at: Duration, action: &Action, member: Option<String>) -> usize {
        if self.actions.len() >= MAX_ENTRIES {
            return MAX_ENTRIES;
        }
        let error = Some("it had no effect before the end of the run".to_owned());
        self.actions.push(ActionRecord {
            at,
            took: Duration::ZERO,
            action: action.to_string(),
            typed: action.clone(),
            member,
            error,
            met: None,
            is_scheduled: false,
            has_ended: false,
        });
        self.actions.len() - 1
    }

    /// Records that an action had its effect, or failed.
    fn record_effect(&mut self, action: usize, now: Duration, result: Result<(), String>) {
        if let Some(action) = self.actions.get_mut(action) {
            action.took = now.saturating_sub(action.at);
            (action.error, action.has_ended) = (result.err(), true);
        }
    }

    /// Records a request that ended. `member` is `None` if the request chooses its members itself.
    pub(crate) fn record_request(
        &mut self,
        kind: &str,
        member: Option<&str>,
        sent: Duration,
        answered: Duration,
        result: Result<(), String>,
    ) {
        if self.recorded >= MAX_REQUESTS {
            self.not_recorded += 1;
            return;
        }
        self.recorded += 1;
        let is_same = |series: &Series| series.kind == kind && series.member.as_deref() == member;
        let index = self.series.iter().position(is_same).unwrap_or_else(|| {
            let (kind, member) = (kind.to_owned(), member.map(str::to_owned));
            self.series.push(Series { kind, member, requests: Vec::new(), outages: Vec::new() });
            self.series.len() - 1
        });
        let error = result.err().map(String::into_boxed_str);
        let request = Request { sent, took: answered.saturating_sub(sent), error };
        if let Some(series) = self.series.get_mut(index) {
            series.requests.push(request);
        }
    }

    /// Ends the recording.
    pub(crate) fn finish(&mut self, length: Duration) {
        self.length = length;
        self.advance(length);
        self.clients.finish(length);
        // Writes and reads come first, then the program's own requests.
        let rank =
            |kind: &str| [WRITES, READS].iter().position(|known| *known == kind).unwrap_or(2);
        self.series.sort_by(|a, b| {
            (rank(&a.kind), &a.kind, &a.member).cmp(&(rank(&b.kind), &b.kind, &b.member))
        });
        for series in &mut self.series {
            series.requests.sort_by_key(|request| request.sent);
        }
        for of_kind in self.series.chunk_by_mut(|a, b| a.kind == b.kind) {
            let first = of_kind
                .iter()
                .filter_map(|series| series.requests.first())
                .min_by_key(|request| request.sent);
            let begin = first.map_or(Duration::ZERO, |request| request.sent);
            let mut common: Option<(String, Vec<Span>)> = None;
            for series in of_kind {
                let removed =
                    series.member.as_deref().and_then(|name| removal(&self.members, name));
                let own = spans_without_answer(&series.requests, removed.unwrap_or(length));
                series.outages = attributed(&self.actions, &own);
                // A client that knows all members gets no answer from one that does not exist.
                let (before, after) = (Request::refused(begin), removed.map(Request::refused));
                let requests = once(&before).chain(&series.requests).chain(&after);
                let spans = spans_without_answer(requests, length);
                common = Some(match common {
                    Some((kind, common)) => (kind, in_both(&common, &spans)),
                    None => (series.kind.clone(), spans),
                });
            }
            let kind = common.map(|(name, spans)| RequestKind {
                name,
                outages: attributed(&self.actions, &spans),
            });
            self.kinds.extend(kind);
        }
        self.leaders = leaders(&self.members);
    }
}

/// Reading.
impl Timeline {
    /// The program that the members ran, with its version: `etcd 3.7.4`.
    pub fn program(&self) -> &str {
        &self.program
    }

    /// The schedule of the run.
    pub fn schedule(&self) -> &str {
        &self.schedule
    }

    /// The seed of the random faults.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// How long the run took.
    pub fn length(&self) -> Duration {
        self.length
    }

    /// When the run began.
    pub fn began(&self) -> Option<SystemTime> {
        self.began
    }

    /// The clients that sent requests, and what they did.
    pub fn clients(&self) -> &[Client] {
        &self.clients.all
    }

    /// The faults of networks, disks and clients, in the order of their beginnings.
    pub fn faults(&self) -> &[Fault] {
        &self.faults
    }

    /// The verdict at the top of the report. A [run](crate::testing::Cluster::run) has passed if no action of its
    /// schedule failed.
    pub fn verdict(&self) -> RunVerdict {
        let none = || RunVerdict { has_passed: true, reason: "nothing was checked".to_owned() };
        self.verdict.clone().unwrap_or_else(none)
    }

    /// Sets the verdict, for example from the result of the program under test.
    pub fn set_verdict(&mut self, has_passed: bool, reason: impl Into<String>) {
        self.verdict = Some(RunVerdict { has_passed, reason: reason.into() });
    }

    /// Names the command under test, and gives the end of its output. Reports show both below the verdict.
    pub fn set_command(&mut self, command: impl Into<String>, output: impl Into<String>) {
        self.command = Some((command.into(), output.into()));
    }

    /// What clients did that is nearly always a bug, in the order of time.
    pub fn findings(&self) -> Vec<&Finding> {
        let mut all: Vec<_> = self.clients().iter().flat_map(|client| &client.hints).collect();
        all.sort_by_key(|finding| finding.at);
        all
    }

    /// The members and their states.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The actions in the order of time.
    pub fn actions(&self) -> &[ActionRecord] {
        &self.actions
    }

    /// The requests that were not recorded, because there were more than [`MAX_REQUESTS`].
    pub fn not_recorded(&self) -> u64 {
        self.not_recorded
    }

    pub(crate) fn series(&self) -> &[Series] {
        &self.series
    }

    /// The kinds of requests: [`WRITES`], [`READS`], and the program's own.
    pub fn kinds(&self) -> impl Iterator<Item = &str> {
        self.kinds.iter().map(|kind| &*kind.name)
    }

    /// The members that became leaders, the first one included, one for each term.
    pub fn leaders(&self) -> &[Leader] {
        &self.leaders
    }

    /// The first leader that was elected after an action and before the next one. `None` if the
    /// leader stayed.
    pub fn leader_after(&self, action: usize) -> Option<&Leader> {
        let begin = self.actions.get(action)?.at;
        let end = self.actions.get(action + 1).map_or(Duration::MAX, |next| next.at);
        self.leaders.iter().skip(1).find(|leader| (begin..end).contains(&leader.at))
    }

    /// When no member answered requests of this kind.
    pub fn outages(&self, kind: &str) -> &[Outage] {
        self.kinds.iter().find(|known| known.name == kind).map_or(&[], |kind| &kind.outages)
    }

    /// The longest time without an answer to requests of this kind from any member. A test can
    /// compare it with a limit.
    pub fn longest_outage(&self, kind: &str) -> Duration {
        self.outages(kind).iter().map(Outage::length).max().unwrap_or_default()
    }

    /// How long requests were unavailable because of an action, for each kind of requests.
    pub fn unavailable(&self, action: usize) -> Vec<Unavailable> {
        let of_action = |outages: &[Outage]| -> Duration {
            let outages = outages.iter().filter(|outage| outage.action == Some(action));
            outages.map(Outage::length).sum()
        };
        let of_kind = |kind: &RequestKind| {
            let series = self.series.iter().filter(|series| series.kind == kind.name);
            let members = series.filter_map(|series| {
                let (member, length) = (series.member.clone()?, of_action(&series.outages));
                (!length.is_zero()).then_some((member, length))
            });
            Unavailable {
                requests: kind.name.clone(),
                cluster: of_action(&kind.outages),
                members: members.collect(),
            }
        };
        self.kinds.iter().map(of_kind).collect()
    }

    /// The failed and slow requests, in the order of time.
    pub fn disturbances(&self) -> Vec<Disturbance> {
        let mut all: Vec<Disturbance> = self.series.iter().flat_map(Series::disturbances).collect();
        all.sort_by_key(|disturbance| disturbance.from);
        all
    }
}

impl Outage {
    /// How long it lasted.
    pub fn length(&self) -> Duration {
        self.to.saturating_sub(self.from)
    }
}

impl Series {
    pub(crate) fn disturbances(&self) -> Vec<Disturbance> {
        let mut found: Vec<Disturbance> = Vec::new();
        for request in self.requests.iter().filter(|request| request.is_disturbed()) {
            let end = request.sent + request.took;
            let is_near = |last: &&mut Disturbance| {
                last.error.as_deref() == request.error.as_deref()
                    && request.sent.saturating_sub(last.to) <= MERGE_WITHIN
            };
            // Others can lie between, for example when timeouts and refusals alternate.
            match found.iter_mut().rev().take(4).find(is_near) {
                Some(last) => {
                    last.to = last.to.max(end);
                    last.count += 1;
                    last.slowest = last.slowest.max(request.took);
                }
                None => found.push(Disturbance {
                    requests: self.kind.clone(),
                    member: self.member.clone(),
                    from: request.sent,
                    to: end,
                    count: 1,
                    slowest: request.took,
                    error: request.error.as_deref().map(str::to_owned),
                }),
            }
        }
        found
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts { all: self.requests.len(), ..Counts::default() };
        for request in &self.requests {
            counts.failed += usize::from(request.error.is_some());
            counts.slow += usize::from(request.error.is_none() && request.is_disturbed());
            counts.slowest = counts.slowest.max(request.took);
        }
        counts
    }
}

impl Request {
    /// A request that fails at once.
    fn refused(sent: Duration) -> Request {
        Request { sent, took: Duration::ZERO, error: Some("there is no such member".into()) }
    }

    fn is_disturbed(&self) -> bool {
        self.error.is_some() || self.took > SLOW
    }
}

/// A time, from its begin to its end.
type Span = (Duration, Duration);

/// When a client that sent such a request again until it succeeded waited longer than [`SLOW`].
/// The requests are in the order in which they were sent.
fn spans_without_answer<'a, R>(requests: R, end: Duration) -> Vec<Span>
where
    R: IntoIterator<Item = &'a Request, IntoIter: DoubleEndedIterator>,
{
    let mut spans: Vec<Span> = Vec::new();
    // The first answer to a request that was sent now or later.
    let mut answer = end;
    for request in requests.into_iter().rev() {
        if request.error.is_none() {
            answer = answer.min(request.sent + request.took);
        }
        if answer.saturating_sub(request.sent) <= SLOW {
            continue;
        }
        match spans.last_mut() {
            Some(later) if answer >= later.0 => later.0 = request.sent,
            _ => spans.push((request.sent, answer)),
        }
    }
    spans.reverse();
    spans
}

/// When a member was removed from the cluster.
fn removal(members: &[Member], name: &str) -> Option<Duration> {
    let member = members.iter().find(|member| member.name == name)?;
    member.states.iter().find(|state| state.state == State::Removed).map(|state| state.at)
}

/// The times that are in both lists, and longer than [`SLOW`]. Both are in the order of time.
fn in_both(a: &[Span], b: &[Span]) -> Vec<Span> {
    let (mut a, mut b) = (a.iter().peekable(), b.iter().peekable());
    let mut both = Vec::new();
    while let (Some(first), Some(second)) = (a.peek(), b.peek()) {
        let (from, to) = (first.0.max(second.0), first.1.min(second.1));
        if to.saturating_sub(from) > SLOW {
            both.push((from, to));
        }
        if first.1 < second.1 {
            a.next()
        } else {
            b.next()
        };
    }
    both
}

/// Adds the action to which each outage belongs, see the documentation of the module. The actions
/// are in the order of time.
fn attributed(actions: &[ActionRecord], spans: &[Span]) -> Vec<Outage> {
    let outage = |&(from, to): &Span| {
        let next = actions.partition_point(|action| action.at < from);
        let is_cause =
            actions.get(next).is_some_and(|action| action.at <= from + SLOW && action.at < to);
        Outage { from, to, action: if is_cause { Some(next) } else { next.checked_sub(1) } }
    };
    spans.iter().map(outage).collect()
}

/// The first leader of each term. A member that is cut off can take itself for the leader for
/// longer than it is.
fn leaders(members: &[Member]) -> Vec<Leader> {
    let mut terms: BTreeMap<u64, Leader> = BTreeMap::new();
    for member in members {
        for state in member.states.iter().filter(|state| state.is_leader) {
            let leader = Leader { at: state.at, member: member.name.clone(), term: state.term };
            let known = terms.entry(state.term).or_insert_with(|| leader.clone());
            if leader.at < known.at {
                *known = leader;
            }
        }
    }
    terms.into_values().collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn act(timeline: &mut Timeline, at: u64, action: &str, member: Option<&str>) {
        let index =
            timeline.record_action(ms(at), &action.parse().unwrap(), member.map(str::to_owned));
        timeline.record_effect(index, ms(at + 1), Ok(()));
    }

    fn state(at: u64, state: State, is_leader: bool, term: u64) -> MemberState {
        MemberState { at: ms(at), state, is_leader, term }
    }

    /// Three members for five seconds. The leader m1 is killed after one second and restarted after
    /// three. The others have a leader after 300 ms.
    pub(crate) fn leader_is_killed() -> Timeline {
        let mut timeline =
            Timeline::new("etcd 3.7.4", "at 1s: kill leader, after 2s restart all".to_owned(), 1);
        act(&mut timeline, 1000, "kill leader", Some("m1"));
        act(&mut timeline, 3000, "restart all", None);
        for at in (0..5000).step_by(10) {
            let is_down = (1000..3000).contains(&at);
            let run = |is_down| if is_down { State::Down } else { State::Running };
            let term = if at < 1300 { 2 } else { 3 };
            let of_m1 = if at < 3000 { 2 } else { 3 };
            timeline.record_member("m1", state(at, run(is_down), at < 1000, of_m1));
            timeline.record_member("m2", state(at, State::Running, at >= 1300, term));
            timeline.record_member("m3", state(at, State::Running, false, term));
            for member in ["m1", "m2", "m3"] {
                let result = if is_down && member == "m1" {
                    Err("the member <m1> is down".to_owned())
                } else {
                    Ok(())
                };
                let waits = member != "m1" && (1000..1300).contains(&at);
                let answered = ms(if waits { 1300 } else { at + 1 });
                timeline.record_request(WRITES, Some(member), ms(at), answered, result.clone());
                timeline.record_request(READS, Some(member), ms(at), answered, result);
            }
        }
        timeline.finish(ms(5000));
        timeline
    }

    #[test]
    fn each_action_has_the_time_without_answers() {
        let timeline = leader_is_killed();
        let expected = |kind: &str| Unavailable {
            requests: kind.to_owned(),
            cluster: ms(300),
            members: vec![
                ("m1".to_owned(), ms(2001)),
                ("m2".to_owned(), ms(300)),
                ("m3".to_owned(), ms(300)),
            ],
        };
        assert_eq!(timeline.unavailable(0), [expected(WRITES), expected(READS)]);
        for unavailable in timeline.unavailable(1) {
            assert_eq!((unavailable.cluster, unavailable.members.len()), (ms(0), 0));
        }
        assert_eq!(timeline.longest_outage(WRITES), ms(300));
        assert_eq!(timeline.longest_outage("unknown"), ms(0));
    }

    #[test]
    fn leaders_are_listed_once_for_each_term() {
        let timeline = leader_is_killed();
        let first = Leader { at: ms(0), member: "m1".to_owned(), term: 2 };
        let second = Leader { at: ms(1300), member: "m2".to_owned(), term: 3 };
        assert_eq!(timeline.leaders(), [first, second.clone()]);
        assert_eq!(timeline.leader_after(0), Some(&second));
        assert_eq!(timeline.leader_after(1), None);
        // States are stored when they change.
        assert_eq!(timeline.members()[0].states.len(), 3);
        assert_eq!(timeline.members()[2].states.len(), 2);
    }

    #[test]
    fn failed_and_slow_requests_in_a_row_are_one_disturbance() {
        let found = leader_is_killed().disturbances();
        assert_eq!(found.len(), 6, "{found:?}");
        let of_m1 = found.iter().find(|one| one.member.as_deref() == Some("m1")).unwrap();
        assert_eq!((of_m1.from, of_m1.to, of_m1.count), (ms(1000), ms(2991), 200));
        assert_eq!(of_m1.error.as_deref(), Some("the member <m1> is down"));
        let of_m2 = found.iter().find(|one| one.member.as_deref() == Some("m2")).unwrap();
        // The last requests of the outage are answered within the limit.
        assert_eq!((of_m2.count, of_m2.slowest, of_m2.error.as_deref()), (25, ms(300), None));
    }

    /// The outages of requests with these times: sent, answered, success.
    fn outages(requests: &[(u64, u64, bool)]) -> Vec<(u64, u64)> {
        let mut timeline = Timeline::default();
        for (sent, answered, succeeds) in requests {
            let result = if *succeeds { Ok(()) } else { Err("timeout".to_owned()) };
            timeline.record_request("own", None, ms(*sent), ms(*answered), result);
        }
        timeline.finish(ms(10_000));
        let millis = |time: Duration| time.as_millis() as u64;
        let outages = timeline.outages("own");
        outages.iter().map(|outage| (millis(outage.from), millis(outage.to))).collect()
    }

    #[test]
    fn unavailable_is_how_long_a_client_waits_for_success() {
        // Rare requests are no outage.
        assert_eq!(outages(&[(0, 1, true), (5000, 5001, true), (9999, 10_000, true)]), []);
        // A slow request.
        assert_eq!(outages(&[(0, 1, true), (100, 400, true), (500, 501, true)]), [(100, 400)]);
        // Failures, until the next success.
        let failures = [(100, 101, false), (200, 201, false), (300, 301, true)];
        assert_eq!(outages(&failures), [(100, 301)]);
        // One request gets stuck, and the next one succeeds at once.
        assert_eq!(outages(&[(100, 2100, false), (120, 121, true)]), []);
        // Two outages, and one that lasts until the end.
        let several = [(0, 100, true), (100, 101, true), (200, 300, true), (9000, 9001, false)];
        assert_eq!(outages(&several), [(0, 100), (200, 300), (9000, 10_000)]);
        // Overlapping requests are one outage.
        assert_eq!(outages(&[(0, 100, true), (40, 200, true), (60, 200, true)]), [(0, 200)]);
    }

    /// The outages of a cluster with m1 and m2, without answers from 1000 to 1500 ms and from 4000 to
    /// 4500 ms. `m3` exists from `added` to `removed`.
    fn outages_with_m3(added: u64, removed: u64) -> Vec<(u64, u64)> {
        let mut timeline = Timeline::default();
        for at in (0..6000).step_by(10) {
            let now = if at < removed { State::Running } else { State::Removed };
            if at >= added {
                timeline.record_member("m3", state(at, now, false, 2));
            }
            let exists = (added..removed).contains(&at);
            for member in ["m1", "m2", "m3"].into_iter().take(if exists { 3 } else { 2 }) {
                let answered = match at {
                    1000..1500 => 1500,
                    4000..4500 => 4500,
                    _ => at + 1,
                };
                timeline.record_request(WRITES, Some(member), ms(at), ms(answered), Ok(()));
            }
        }
        timeline.finish(ms(6000));
        let millis = |time: Duration| time.as_millis() as u64;
        let outages = timeline.outages(WRITES);
        outages.iter().map(|outage| (millis(outage.from), millis(outage.to))).collect()
    }

    #[test]
    fn outages_stay_when_members_are_added_or_removed() {
        let expected = [(1000, 1500), (4000, 4500)];
        assert_eq!(outages_with_m3(0, 6000), expected);
        assert_eq!(outages_with_m3(2000, 6000), expected, "added after an outage");
        assert_eq!(outages_with_m3(0, 3000), expected, "removed before an outage");
        assert_eq!(outages_with_m3(1200, 4200), expected, "added and removed during outages");
    }

    #[test]
    fn an_outage_of_a_removed_member_ends_with_its_removal() {
        let mut timeline = Timeline::default();
        timeline.record_member("m1", state(0, State::Running, false, 2));
        timeline.record_member("m1", state(500, State::Removed, false, 2));
        timeline.record_request(WRITES, Some("m1"), ms(100), ms(101), Err("down".to_owned()));
        timeline.record_request(WRITES, Some("m2"), ms(100), ms(101), Ok(()));
        timeline.finish(ms(2000));
        let outage = Outage { from: ms(100), to: ms(500), action: None };
        assert_eq!(timeline.series()[0].outages, [outage]);
        assert_eq!(timeline.outages(WRITES), []);
    }

    #[test]
    fn an_outage_belongs_to_the_last_action_before_it() {
        let mut timeline = Timeline::default();
        for (at, text) in [(100, "partition m1 m2 m3"), (500, "heal"), (900, "isolate m1")] {
            act(&mut timeline, at, text, None);
        }
        act(&mut timeline, 1100, "heal", None);
        // The second one was sent before the action, the last one after it. Both end after `heal`.
        for (sent, answered) in [(20, 80), (95, 600), (700, 800), (905, 1200)] {
            timeline.record_request(WRITES, Some("m1"), ms(sent), ms(answered), Ok(()));
        }
        timeline.finish(ms(2000));
        let actions =
            timeline.outages(WRITES).iter().map(|outage| outage.action).collect::<Vec<_>>();
        assert_eq!(actions, [None, Some(0), Some(1), Some(2)]);
    }

    #[test]
    fn an_action_without_an_effect_has_an_error() {
        let mut timeline = Timeline::default();
        timeline.record_action(ms(1), &"kill leader".parse().unwrap(), None);
        timeline.finish(ms(2));
        assert!(timeline.actions()[0].error.as_ref().unwrap().contains("no effect"));
    }

    #[test]
    fn requests_beyond_the_limit_are_counted() {
        let mut timeline = Timeline { recorded: MAX_REQUESTS - 1, ..Timeline::default() };
        for _ in 0..3 {
            timeline.record_request("own", None, ms(0), ms(1), Ok(()));
        }
        assert_eq!((timeline.series[0].counts().all, timeline.not_recorded()), (1, 2));
    }
}
