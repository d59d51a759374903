//! The hint for each verdict. It fits the kind of program, and asks for nothing that the user has done already.

use super::scenario::ScenarioFault;
use crate::model::hints::{ALL_ENDPOINTS, Circumstances, LOG_IN};
use crate::model::{Gap, MissingEvidence, Problem, Symptom};
use crate::rules::failover::Cause;
use crate::trace::seen::Library;

const LONGER_LEASE: &str = "An operator stops leading if it cannot renew its Lease within RenewDeadline, by default 10 s. Longer times \
    outlast the loss of a member, such as LeaseDuration 137 s, RenewDeadline 107 s and RetryPeriod 26 s.";

/// The probe that shows a missed event.
const PROBE_FOR_GAPS: &str =
    "writes a new key each time, and also checks the keys of its earlier runs";
/// A service that watches one key would not see new ones.
const PROBE_FOR_ONE_KEY: &str = "If the service watches only one key, let the probe write it only while the service has the stored value.";
/// A restore removes the keys of earlier probes, so a correct service lacks them too.
const PROBE_FOR_RESTORE: &str = "compares the data of the service with the keys in the store";

/// Which flags the user has given. No hint asks for these.
#[derive(Clone, Copy, Default)]
pub(super) struct GivenFlags {
    pub(super) probe: bool,
    pub(super) ready: bool,
    pub(super) invariant: bool,
    pub(super) supervised: bool,
}

pub(super) struct Advisor {
    pub(super) fault: ScenarioFault,
    pub(super) client: Circumstances,
    pub(super) given: GivenFlags,
    pub(super) has_lock: bool,
}

impl Advisor {
    pub(super) fn for_cause(&self, cause: &Cause) -> String {
        let sentences = match cause {
            Cause::Invariant(_) => vec![
                "Look for an instance that keeps its role while it cannot reach the store.",
                "If the check has failed only because it could not reach the store or the service, let it exit with 0 then.",
            ],
            Cause::Late(_) => {
                vec!["Shorten its timeouts and its pauses after an error, or raise --within."]
            }
            _ if self.is_operator() => self.for_operator(cause),
            _ if self.fault == ScenarioFault::Tokens => {
                vec![LOG_IN, "A watch that is created again needs the new token too."]
            }
            Cause::Client(problem) => problem.hints(self.client),
            Cause::Exit(_) => self.for_exit(),
            Cause::NotReady(_) => vec![ALL_ENDPOINTS],
            Cause::Silent => self.for_silence(),
            Cause::Probe { suspects, .. } => match suspects.first() {
                Some(suspect) => suspect.hints(self.client),
                None => {
                    let look = "Look for a cache that is not updated, and for a request that is not repeated.";
                    [look].into_iter().chain(self.client.missing_setting()).collect()
                }
            },
        };
        sentences.join(" ")
    }

    /// For a problem that the probe has not noticed.
    pub(super) fn for_warning(&self, guess: &Problem) -> String {
        let fix = guess.hints(self.client).join(" ");
        match guess.symptom {
            Symptom::WatchGap { gap: Gap::Restored, .. } => format!(
                "The probe has passed, but it shows stale data only if it {PROBE_FOR_RESTORE}. {fix}"
            ),
            Symptom::WatchGap { rewritten_key: Some(_), .. } => {
                format!("Use a probe that {PROBE_FOR_GAPS}. {PROBE_FOR_ONE_KEY} {fix}")
            }
            Symptom::WatchGap { .. } => format!(
                "The probe has passed, but it shows a missed event only if it {PROBE_FOR_GAPS}. \
                 It must also write during the gap, so give its requests a short timeout. {fix}"
            ),
            _ => format!("The probe has passed. Check that it would fail if this did harm. {fix}"),
        }
    }

    /// For a problem that only a probe could judge.
    pub(super) fn for_guess(&self, guess: &Problem) -> String {
        let fix = guess.hints(self.client).join(" ");
        let probe = match guess.symptom {
            Symptom::WatchGap { gap: Gap::Restored, .. } => PROBE_FOR_RESTORE,
            Symptom::WatchGap { .. } => PROBE_FOR_GAPS,
            _ => "depends on these keys",
        };
        format!("Give a --probe that {probe}. If it passes, this is only a warning. {fix}")
    }

    /// How the user gets a verdict.
    pub(super) fn for_missing(&self, missing: &MissingEvidence) -> String {
        let mut sentences = Vec::new();
        match missing {
            MissingEvidence::Answer if self.is_operator() => {
                sentences.push(
                    "Give a --probe that the operator must act on, or turn on its leader election.",
                );
            }
            MissingEvidence::Answer => {
                sentences.push("Check that the service has all endpoints.");
                sentences.push(if self.given.probe {
                    "If it is idle by design, let the probe make each instance use the store."
                } else {
                    "If it is idle by design, give a --probe that makes it use the store."
                });
            }
            MissingEvidence::Turn(_) => {
                sentences
                    .push("Let the service send them more often for this test, or raise --within.");
            }
            MissingEvidence::Renewal(..) => {
                sentences.push("Give the lease a shorter TTL for this test, or raise --within.");
            }
            MissingEvidence::Invariant => {
                sentences.push("Let the check end within 10 seconds, also while a member is lost.");
            }
            MissingEvidence::StepDown(_) | MissingEvidence::EndOfWork { .. } => {
                sentences
                    .push("Let a holder that has lost its lock exit, or wait for the lock again.");
            }
            MissingEvidence::Probes => {
                sentences.push("Make the probe faster and more reliable, or raise --within.");
            }
            MissingEvidence::Retry
            | MissingEvidence::PeriodicRequest(_)
            | MissingEvidence::Watch(_)
            | MissingEvidence::Key(_)
            | MissingEvidence::Start => {
                sentences.push("If the service only needs more time, raise --within.");
                if !self.given.ready {
                    sentences.push("If it does this only while it starts, give --ready.");
                }
                sentences.push("Otherwise it is a bug.");
            }
        }
        sentences.join(" ")
    }

    fn is_operator(&self) -> bool {
        self.client.library == Library::Operator
    }

    /// An operator has no client of etcd, so no setting of such a client helps it.
    fn for_operator(&self, cause: &Cause) -> Vec<&'static str> {
        match cause {
            Cause::Exit(_) if self.given.supervised => vec![LONGER_LEASE],
            Cause::Exit(_) => {
                vec![LONGER_LEASE, "If a restart of its pod is acceptable, add --supervised."]
            }
            Cause::Silent => {
                vec!["After it has lost its Lease, let it exit or campaign again.", LONGER_LEASE]
            }
            _ => vec![
                "Look for a write that is not repeated after an error, and for a watch that is not started again.",
            ],
        }
    }

    fn for_exit(&self) -> Vec<&'static str> {
        // A service that a restart does not help probably begins with the lost member each time.
        if self.fault == ScenarioFault::Start
            || (self.given.supervised && self.client.lost.is_some())
        {
            return vec![ALL_ENDPOINTS];
        }
        let mut sentences = vec!["Retry requests and watches that fail, instead of exiting."];
        if !self.given.supervised {
            sentences.push("If a supervisor restarts the service in production, add --supervised.");
        }
        sentences
    }

    fn for_silence(&self) -> Vec<&'static str> {
        if self.client.lost.is_some() && !self.client.has_moved {
            return [ALL_ENDPOINTS].into_iter().chain(self.client.missing_setting()).collect();
        }
        let mut sentences = vec!["Look for a loop that stops at an error."];
        if self.has_lock {
            sentences.push(
                "If the service waits behind its own old lock, revoke the old lease or shorten its TTL.",
            );
        }
        sentences
    }
}
