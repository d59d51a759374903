//! The verdicts, with their sentences and their hints for the service's client library.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::probes::last_words;
use super::scenario::Fault;
use crate::testing::model::hints::{ALL_ENDPOINTS, LOG_IN, notice};
use crate::testing::model::{Kind, Problem, Unseen};
use crate::testing::state::State;
use crate::testing::text::Tone;
use crate::testing::trace::seen::Library;

const SUPERVISED: &str = "If a supervisor restarts the service in production, add --supervised.";

const LOST_LEASE: &str = "An operator stops leading if it cannot renew its Lease within RenewDeadline, by default 10 s. Longer times outlast \
    the loss of a member, such as LeaseDuration 137 s, RenewDeadline 107 s and RetryPeriod 26 s.";
const RESTARTED_POD: &str = "If a restart of its pod is acceptable, add --supervised.";

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Verdict {
    /// With the time to recover.
    Passed(Duration, Checked),
    Failed(Cause),
    /// Nothing was wrong, but this was not seen to work, of one client or of the whole service.
    Unproved(Vec<(Option<Arc<str>>, Unseen)>),
    /// The scenario says nothing about the service, for this reason.
    Untested(String),
    Interrupted,
}

/// What a pass has seen to work.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Checked {
    pub(super) has_answers: bool,
    pub(super) has_routines: bool,
    pub(super) watches: usize,
    pub(super) keys: usize,
    pub(super) locks: usize,
    pub(super) has_former_holder: bool,
    pub(super) has_probe: bool,
}

/// Why a service has not recovered.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Cause {
    Client(Problem),
    Exit(u8),
    /// With the last output of `--ready` or of the probe.
    NotReady(String),
    Silent,
    Probe {
        failed: u32,
        all: u32,
        output: String,
    },
    /// It has recovered, but only after this time.
    Late(Duration),
}

impl Verdict {
    pub(super) fn word(&self) -> (Tone, &'static str) {
        match self {
            Verdict::Passed(..) => (Tone::Good, "passed"),
            Verdict::Failed(_) => (Tone::Bad, "failed"),
            Verdict::Unproved(_) | Verdict::Untested(_) | Verdict::Interrupted => {
                (Tone::Caution, "undecided")
            }
        }
    }

    /// The time that the service needed, if it has recovered.
    pub(super) fn time(&self) -> Option<Duration> {
        match self {
            Verdict::Passed(time, _) | Verdict::Failed(Cause::Late(time)) => Some(*time),
            _ => None,
        }
    }

    pub(super) fn cause(&self) -> Option<&Cause> {
        if let Verdict::Failed(cause) = self { Some(cause) } else { None }
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |count, one, more| {
            (count > 0).then(|| format!("{count} {}", if count == 1 { one } else { more }))
        };
        let parts = [
            self.has_answers.then(|| "answers".to_owned()),
            self.has_routines.then(|| "regular requests".to_owned()),
            counted(self.watches, "watch", "watches"),
            counted(self.keys, "registered key", "registered keys"),
            counted(self.locks, "lock", "locks"),
            self.has_former_holder.then(|| "its former holder".to_owned()),
            self.has_probe.then(|| "the probe".to_owned()),
        ];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(", "))
    }
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// A sentence about one client, or about the service.
pub(super) fn sentence(client: Option<&str>, rest: &dyn fmt::Display) -> String {
    client.map_or_else(
        || format!("The service {rest}."),
        |client| format!("The client {client} {rest}."),
    )
}

/// How the user gets a verdict.
pub(super) fn hint_for(unseen: &Unseen) -> &'static str {
    match unseen {
        Unseen::Answer => {
            "Check that the service has all endpoints. If it is idle by design, give a --probe that makes it use the store."
        }
        Unseen::Renewal(..) => "Give the lease a shorter TTL for this test, or raise --within.",
        Unseen::Resignation(_) => {
            "Let a holder that has lost its lock exit, or wait for the lock again."
        }
        _ => {
            "If the service only needs more time, raise --within. If it does this only while it starts, give --ready. Otherwise it is a bug."
        }
    }
}

impl Cause {
    /// Whether a busy machine does not explain it, so that no repetition can forgive it.
    pub(super) fn is_sure(&self) -> bool {
        match self {
            Cause::Client(problem) => !matches!(problem.kind(), Kind::Requests | Kind::Storm),
            Cause::Exit(_) => true,
            Cause::NotReady(_) | Cause::Silent | Cause::Probe { .. } | Cause::Late(_) => false,
        }
    }

    /// Whether the two differ only in their details.
    pub(super) fn is_like(&self, other: &Cause) -> bool {
        match (self, other) {
            (Cause::Client(own), Cause::Client(other)) => own.kind() == other.kind(),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Its name in JSON.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Cause::Client(problem) => match problem.kind() {
                Kind::WatchEnded => "watch-not-resumed",
                Kind::KeyMissing => "lease-not-replaced",
                kind => kind.name(),
            },
            Cause::Exit(_) => "exit",
            Cause::NotReady(_) => "not-ready",
            Cause::Silent => Kind::NoRequests.name(),
            Cause::Probe { .. } => "probe",
            Cause::Late(_) => "late",
        }
    }

    /// The sentence names the client if the service has several.
    pub(super) fn text(&self, within: Duration, has_several: bool, library: Library) -> String {
        match self {
            Cause::Client(problem) => sentence(has_several.then_some(&problem.client), problem),
            Cause::Late(time) => {
                format!("The service needed {} to recover, and had {within:?}.", seconds(*time))
            }
            Cause::Exit(code) => format!("The service exited with {code}."),
            Cause::NotReady(output) => {
                format!(
                    "The service was not ready after three times its normal start time plus {within:?}{}.",
                    last_words(output)
                )
            }
            Cause::Silent if library == Library::Operator => {
                "The operator no longer renewed its Lease.".to_owned()
            }
            Cause::Silent => {
                "The members that work no longer got the regular requests of the service."
                    .to_owned()
            }
            Cause::Probe { failed, all, output } => {
                format!(
                    "The probe still failed after {within:?} ({failed} of {all} runs failed){}.",
                    last_words(output)
                )
            }
        }
    }

    pub(super) fn hint(&self, fault: Fault, library: Library) -> String {
        let lost = match fault {
            Fault::Pause => State::Paused,
            Fault::Isolate | Fault::Stale => State::Running,
            _ => State::Down,
        };
        let notice = notice(lost, library);
        let sentences = match self {
            Cause::Late(_) => {
                ["Shorten its timeouts and its pauses after an error, or raise --within.", ""]
            }
            _ if fault == Fault::Tokens => {
                [LOG_IN, "A watch that is created again needs the new token too."]
            }
            Cause::Exit(_) if library == Library::Operator => [LOST_LEASE, RESTARTED_POD],
            Cause::Silent if library == Library::Operator => {
                ["After it has lost its Lease, let it exit or campaign again.", LOST_LEASE]
            }
            _ if library == Library::Operator => [
                "Look for a write that is not repeated after an error, and for a watch that is not started again.",
                "",
            ],
            Cause::Client(problem) => problem.hints(lost, library),
            Cause::Exit(_) if fault == Fault::Start => [ALL_ENDPOINTS, ""],
            Cause::Exit(_) => {
                ["Repeat requests and watches that fail, instead of ending.", SUPERVISED]
            }
            Cause::NotReady(_) => [ALL_ENDPOINTS, ""],
            Cause::Silent if !fault.loses_leader() && fault != Fault::Start => [
                "Look for a loop that ends at an error.",
                "If the service waits behind its own old lock, revoke the old lease or shorten its TTL.",
            ],
            Cause::Silent => [ALL_ENDPOINTS, notice],
            Cause::Probe { .. } => [
                "Look for a cache that is not updated, and for a request that is not repeated.",
                notice,
            ],
        };
        sentences.join(" ").trim().to_owned()
    }
}
