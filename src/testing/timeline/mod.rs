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
mod recording;
mod series;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use self::clients::{Client, Clients};
pub use self::findings::Finding;
pub use self::met::Met;
pub(crate) use self::series::Series;
use crate::actions::Action;
use crate::state::State;
pub use crate::trace::Lane;
use crate::trace::Situation;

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

    /// The verdict at the top of the report. A [run](crate::Cluster::run) has passed if no action of its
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

    pub(crate) fn retain_findings(&mut self, is_kept: impl Fn(&Finding) -> bool) {
        for client in &mut self.clients.all {
            client.hints.retain(&is_kept);
        }
    }

    /// What clients did that is nearly always a bug, in the order of time.
    pub fn findings(&self) -> Vec<&Finding> {
        let mut all: Vec<_> = self.clients().iter().flat_map(|client| &client.hints).collect();
        all.sort_by_key(|finding| finding.at);
        all
    }

    /// The ID of the first user whose connection was refused.
    #[doc(hidden)]
    pub fn refused_user(&self) -> Option<u32> {
        self.clients.findings.model.process.refused_user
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
