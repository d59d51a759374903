//! The cause of a failure in one sentence, and its usual fix for the service's client library.

use std::time::Duration;

use super::judge::{Cause, last_words};
use super::scenario::{Fault, Scenario};
use crate::testing::recovery::SILENT;
use crate::testing::recovery::advice::{ALL_ENDPOINTS, notice};
use crate::testing::state::State;
use crate::testing::trace::seen::Library;

const SUPERVISED: &str = "If a supervisor restarts the service in production, add --supervised.";

const LOST_LEASE: &str = "An operator stops leading if it cannot renew its Lease within RenewDeadline, by default 10 s. Longer times outlast \
    the loss of a member, such as LeaseDuration 137 s, RenewDeadline 107 s and RetryPeriod 26 s.";
const RESTARTED_POD: &str = "If a restart of its pod is acceptable, add --supervised.";

impl Cause {
    /// Its name in JSON.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Cause::Client(problem) => problem.symptom.name(),
            Cause::Exit(_) => "exit",
            Cause::NotReady(_) => "not-ready",
            Cause::Silent => SILENT,
            Cause::Probe { .. } => "probe",
        }
    }

    /// The sentence names the client if the service has several.
    pub(super) fn text(&self, within: Duration, has_several: bool, library: Library) -> String {
        match self {
            Cause::Client(problem) if !has_several => {
                format!("The service {}.", problem.symptom)
            }
            Cause::Client(problem) => format!("The client {} {}.", problem.client, problem.symptom),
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
                "The members that work got no more requests from the service.".to_owned()
            }
            Cause::Probe { failed, all, output } => {
                format!(
                    "The probe still failed after {within:?} ({failed} of {all} runs failed){}.",
                    last_words(output)
                )
            }
        }
    }

    pub(super) fn fix(&self, scenario: Scenario, library: Library) -> String {
        let lost = match scenario.fault {
            Fault::Pause => State::Paused,
            Fault::Isolate => State::Running,
            _ => State::Down,
        };
        let notice = notice(lost, library);
        let sentences = match self {
            Cause::Exit(_) if library == Library::Operator => [LOST_LEASE, RESTARTED_POD],
            Cause::Silent if library == Library::Operator => {
                ["After it has lost its Lease, let it exit or campaign again.", LOST_LEASE]
            }
            _ if library == Library::Operator => [
                "Look for a write that is not repeated after an error, and for a watch that is not started again.",
                "",
            ],
            Cause::Client(problem) => problem.fix(lost),
            Cause::Exit(_) if scenario.fault == Fault::Start => [ALL_ENDPOINTS, ""],
            Cause::Exit(_) => {
                ["Repeat requests and watches that fail, instead of ending.", SUPERVISED]
            }
            Cause::NotReady(_) => [ALL_ENDPOINTS, ""],
            Cause::Silent => [ALL_ENDPOINTS, notice],
            Cause::Probe { .. } => [
                "Look for a cache that is not updated, and for a request that is not repeated.",
                notice,
            ],
        };
        sentences.join(" ").trim().to_owned()
    }
}
