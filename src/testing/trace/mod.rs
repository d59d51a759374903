//! The trace of a test cluster: all that happens, as typed events with their times.
//!
//! ```text
//! layer, endpoints, observer, actions, the program ─▶ Journal ─┬─▶ Timeline: reports and findings
//!                                                              ├─▶ Trial: a run of `explore`
//!                                                              ├─▶ ServiceModel: a scenario of `failover`
//!                                                              └─▶ a file
//! ```
//!
//! A [`Reader`] has no clock and no other input, so a saved trace gives it the same result as the run. Readers keep
//! only what they need, so a run can have any length. Texts in events are for reports; no reader decides by them.

pub mod download;
pub(super) mod file;
pub mod journal;
pub(super) mod seen;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::download::DownloadEvent;
use self::seen::{Library, Request, Seen, stem};
use crate::actions::Action;
use crate::state::State;

/// What reports call all clients without a name.
pub(crate) const UNNAMED: &str = "unnamed";

/// Computes something from the events of a trace, in the order of their times.
pub(crate) trait Reader: Send {
    fn read(&mut self, now: Duration, event: &Event);
}

/// Something that has happened. Members are identified by their indexes.
#[derive(Serialize, Deserialize)]
pub(crate) enum Event {
    /// A client has done something at a member.
    Client {
        name: Arc<str>,
        member: usize,
        library: Option<Library>,
        seen: Seen,
    },
    /// A port has refused a connection of the user with this ID.
    UserRefused(u32),
    /// A lease has ended, and no client has asked for that.
    Expired(i64),
    /// The store has gone back to a snapshot.
    Restored,
    /// It lasts until the next one.
    Situation(Situation),
    /// An action begins. `member` is the one that `leader` or `follower` means.
    Action {
        number: u64,
        action: Action,
        member: Option<usize>,
        is_scheduled: bool,
    },
    /// The action with this number has had its effect, or has failed.
    Effect {
        number: u64,
        error: Option<String>,
    },
    /// The fault of the last such action has met something. A fault of requests has the point of its request.
    Met {
        action: Action,
        what: String,
        point: Option<String>,
    },
    /// A schedule begins. These steps wait for a request.
    Schedule {
        awaiting: Vec<String>,
    },
    /// The request of such a step has come. `repeat` has the step and its actions, unless it has only a fault of requests.
    Reached {
        step: String,
        repeat: Option<(String, Vec<Action>)>,
    },
    /// A request with which a schedule measures the cluster has ended.
    Measured {
        kind: String,
        member: Option<String>,
        took: Duration,
        error: Option<String>,
    },
    /// The program under test has started.
    Started,
    /// Its control plane downloads Kubernetes.
    Download(DownloadEvent),
    /// Its control plane of Kubernetes starts, or is ready.
    ControlPlane {
        is_ready: bool,
    },
    /// What `failover` expects of it.
    Expected(Expected),
    /// It has become ready.
    Ready,
    /// The faults of a scenario are complete, so its time to recover begins. It gets so much more than usual.
    Recovering {
        allowance: Duration,
    },
    /// A script that uses it has ended. A failure has the end of its output.
    Probe {
        took: Duration,
        failure: Option<String>,
    },
    /// The check of `--invariant` has ended.
    Invariant {
        took: Duration,
        result: CheckResult,
    },
    /// The machine has held this process up for so long.
    Stalled(Duration),
    /// It has printed this to standard error, or to standard output.
    Output(String),
    Answer(String),
    /// Its test framework says that the test has ended, before its clean-up.
    TestEnded(Option<Exception>),
    /// A script that checks its result has failed, with this last line.
    CheckFailed(String),
    /// It has ended with this exit code, or hangs. `output` is the end of what it has printed.
    Ended {
        code: Option<u8>,
        output: String,
        /// See [`InstanceExit::name`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        instance: Option<String>,
    },
    /// These keys are in the store afterwards.
    Stored(Vec<Entry>),
}

/// The exit of one instance of a service.
#[derive(Debug, Clone, PartialEq)]
pub struct InstanceExit {
    /// Its name in `--clients`, if the user has given it one.
    pub name: Option<String>,
    /// Its exit code.
    pub code: u8,
}

/// How a check of the user has ended.
#[derive(Serialize, Deserialize)]
pub(crate) enum CheckResult {
    Succeeded,
    /// With the end of its output.
    Failed(String),
    TimedOut,
}

/// What the members do, and which faults there are.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Situation {
    pub(crate) members: Vec<Member>,
    pub(crate) faults: Vec<(Lane, String)>,
    /// Whether a member or a connection has a fault, or a member does not follow the leader.
    pub(crate) has_fault: bool,
    /// The named clients that have an open connection.
    pub(crate) connected: Vec<Arc<str>>,
    /// The named clients that are cut off.
    #[serde(default)]
    pub(crate) isolated: Vec<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) state: State,
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    /// Whether it does not run, or cannot reach the others.
    pub(crate) is_lost: bool,
    /// Whether it has no fault, and belongs to a majority of such members with a leader.
    pub(crate) is_steady: bool,
}

/// The settings of `failover` that its verdicts depend on.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Expected {
    pub(crate) within: Duration,
    pub(crate) start_max: Duration,
    pub(crate) is_supervised: bool,
    pub(crate) has_probe: bool,
    #[serde(default)]
    pub(crate) has_invariant: bool,
    #[serde(rename = "usual")]
    pub(crate) profile: Profile,
}

/// What a service does without faults.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Profile {
    /// The time until it is ready, and that of the slowest probe.
    pub(crate) start: Duration,
    pub(crate) probe: Duration,
    /// The requests that it sends regularly, with their longest intervals.
    #[serde(rename = "routines")]
    pub(crate) intervals: Vec<(RequestGroup, Duration)>,
    /// The stems of the keys whose leases it renews, with the TTLs.
    pub(crate) registered: Vec<(Bytes, Duration)>,
    /// The numbers of its instances that send requests, of its watched ranges, and of its keys with such a lease.
    pub(crate) clients: usize,
    pub(crate) watches: usize,
    pub(crate) keys: usize,
    /// Whether an instance holds a lock.
    pub(crate) has_lock: bool,
    /// How long its start goes on after it is ready.
    pub(crate) settling: Duration,
    /// The most requests and new watchers in one second.
    pub(crate) per_second: u64,
    pub(crate) has_login: bool,
    /// Whether it runs on a control plane of Kubernetes.
    pub(crate) is_operator: bool,
    /// The number of such control planes, and whether an instance holds a Lease object.
    pub(crate) control_planes: usize,
    pub(crate) has_lease_object: bool,
}

impl Profile {
    /// The longest interval between its requests, if it sends them regularly.
    pub(crate) fn request_interval(&self) -> Option<Duration> {
        self.interval(&RequestGroup::Any)
    }

    /// The longest interval between the requests of a group, if it sends them regularly.
    pub(crate) fn interval(&self, group: &RequestGroup) -> Option<Duration> {
        let found = self.intervals.iter().find(|(known, _)| known == group);
        found.map(|(_, interval)| *interval)
    }

    /// Whether it renews a key with this stem and this TTL.
    pub(crate) fn registers(&self, stem: &[u8], ttl: Duration) -> bool {
        self.registered.iter().any(|(known, known_ttl)| known == stem && *known_ttl == ttl)
    }
}

/// All requests of a service, or its reads or writes of the keys with one stem.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RequestGroup {
    Any,
    Reads(Bytes),
    Writes(Bytes),
}

impl RequestGroup {
    /// The groups of a request, the narrowest last.
    pub(crate) fn of(request: &Request) -> Vec<RequestGroup> {
        let Some(key) = request.key() else { return vec![RequestGroup::Any] };
        let stem = Bytes::copy_from_slice(stem(key));
        let group =
            if request.is_write { RequestGroup::Writes(stem) } else { RequestGroup::Reads(stem) };
        vec![RequestGroup::Any, group]
    }
}

/// Whom a fault concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Lane {
    /// The member with this name.
    Member(String),
    /// The client with this name.
    Client(String),
}

/// A key without a lease, with its value.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

/// What has ended a test.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Exception {
    /// Its kind.
    pub raised: Raised,
    /// Its place and its message.
    pub text: String,
}

/// The kinds of [`Exception`].
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Raised {
    /// The test has found a wrong result.
    Assertion,
    /// A mistake that the runtime detects, or an exception that has ended a thread.
    Crash,
    /// A panic of a test in Rust that passes no error on. It is a failed assertion, unless it is a crash.
    Panic,
    /// Any other one, which may only pass an error on.
    Error,
}
