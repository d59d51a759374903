//! The sentences about each verdict, and the hints for the service's client library.

use std::fmt;
use std::time::Duration;

use super::scenario::Fault;
use crate::testing::model::MissingEvidence;
use crate::testing::model::hints::{ALL_ENDPOINTS, LOG_IN, notice};
use crate::testing::rules::failover::{Cause, Checked, ScenarioVerdict};
use crate::testing::state::State;
use crate::testing::text::Tone;
use crate::testing::trace::seen::Library;

const SUPERVISED: &str = "If a supervisor restarts the service in production, add --supervised.";

const LOST_LEASE: &str = "An operator stops leading if it cannot renew its Lease within RenewDeadline, by default 10 s. Longer times outlast \
    the loss of a member, such as LeaseDuration 137 s, RenewDeadline 107 s and RetryPeriod 26 s.";
const RESTARTED_POD: &str = "If a restart of its pod is acceptable, add --supervised.";

impl ScenarioVerdict {
    pub(super) fn word(&self) -> (Tone, &'static str) {
        match self {
            ScenarioVerdict::Passed(..) => (Tone::Good, "passed"),
            ScenarioVerdict::Failed(_) => (Tone::Bad, "failed"),
            ScenarioVerdict::Unproved(_)
            | ScenarioVerdict::Untested(_)
            | ScenarioVerdict::Interrupted => (Tone::Caution, "undecided"),
        }
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.has_answers {
            parts.push("answers".to_owned());
        }
        if self.has_periodic_requests {
            parts.push("regular requests".to_owned());
        }
        parts.extend(counted(self.watches, "watch", "watches"));
        parts.extend(counted(self.keys, "registered key", "registered keys"));
        parts.extend(counted(self.locks, "lock", "locks"));
        if self.has_former_holder {
            parts.push("its former holder".to_owned());
        }
        if self.has_probe {
            parts.push("the probe".to_owned());
        }
        if self.has_invariant {
            parts.push("the invariant".to_owned());
        }
        f.write_str(&parts.join(", "))
    }
}

fn counted(count: usize, singular: &str, plural: &str) -> Option<String> {
    match count {
        0 => None,
        1 => Some(format!("1 {singular}")),
        _ => Some(format!("{count} {plural}")),
    }
}

/// The last line of an output, in parentheses.
pub(super) fn last_words(output: &str) -> String {
    output.trim().lines().last().map(|line| format!(" (last output: {line:?})")).unwrap_or_default()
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
pub(super) fn hint_for(missing: &MissingEvidence) -> &'static str {
    match missing {
        MissingEvidence::Answer => {
            "Check that the service has all endpoints. If it is idle by design, give a --probe that makes it use the store."
        }
        MissingEvidence::Renewal(..) => {
            "Give the lease a shorter TTL for this test, or raise --within."
        }
        MissingEvidence::Invariant => {
            "Let the check end within 10 seconds, also while a member is lost."
        }
        MissingEvidence::StepDown(_) => {
            "Let a holder that has lost its lock exit, or wait for the lock again."
        }
        _ => {
            "If the service only needs more time, raise --within. If it does this only while it starts, give --ready. Otherwise it is a bug."
        }
    }
}

impl Cause {
    /// The sentence names the client if the service has several.
    pub(super) fn text(&self, within: Duration, has_several: bool, library: Library) -> String {
        match self {
            Cause::Client(problem) => sentence(has_several.then_some(&problem.client), problem),
            Cause::Invariant(output) => {
                format!("The check of --invariant failed{}.", last_words(output))
            }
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
            Cause::Invariant(_) => [
                "Look for an instance that keeps its role while it cannot reach the store.",
                "If the check has failed only because it could not reach the store or the service, let it exit with 0 then.",
            ],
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
