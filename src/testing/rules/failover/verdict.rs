//! The possible verdicts of a scenario.

use std::sync::Arc;
use std::time::Duration;

use crate::model::{MissingEvidence, Problem};
use crate::rules::kind::Kind;
use crate::trace::InstanceExit;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ScenarioVerdict {
    Passed(Pass),
    Failed(Cause),
    /// Nothing was wrong, but this was not seen to work, of one client or of the whole service.
    Unproved(Vec<(Option<Arc<str>>, MissingEvidence)>),
    /// These problems may be harmless, and there is no probe that could tell.
    NeedsProbe(Vec<Problem>),
    /// The scenario says nothing about the service, for this reason.
    Untested(String),
    Interrupted,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Pass {
    /// The time that the service needed to recover.
    pub(crate) time: Duration,
    pub(crate) checked: Checked,
    /// The problems that have done no harm that the probe could see.
    pub(crate) warnings: Vec<Problem>,
}

/// What a pass has seen to work.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Checked {
    pub(crate) has_answers: bool,
    pub(crate) has_periodic_requests: bool,
    pub(crate) watches: usize,
    pub(crate) keys: usize,
    pub(crate) locks: usize,
    pub(crate) has_former_holder: bool,
    /// Whether an instance of an operator has taken a Lease from another one since the faults began.
    pub(crate) has_takeover: bool,
    pub(crate) has_probe: bool,
    pub(crate) has_invariant: bool,
}

/// Why a service has not recovered.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Cause {
    /// With the output of the check.
    Invariant(String),
    Client(Problem),
    Exit(InstanceExit),
    /// With the last output of `--ready` or of the probe.
    NotReady(String),
    Silent,
    Probe {
        failed: u32,
        all: u32,
        output: String,
        /// The problems that may be its cause.
        suspects: Vec<Problem>,
    },
    /// It has recovered, but only after this time.
    Late(Duration),
}

impl ScenarioVerdict {
    /// The time that the service needed, if it has recovered.
    pub(crate) fn time(&self) -> Option<Duration> {
        match self {
            ScenarioVerdict::Passed(Pass { time, .. })
            | ScenarioVerdict::Failed(Cause::Late(time)) => Some(*time),
            _ => None,
        }
    }

    /// The problems of clients that it names, the most important one first.
    pub(crate) fn problems(&self) -> &[Problem] {
        match self {
            ScenarioVerdict::Failed(Cause::Client(problem)) => std::slice::from_ref(problem),
            ScenarioVerdict::Failed(Cause::Probe { suspects: problems, .. })
            | ScenarioVerdict::Passed(Pass { warnings: problems, .. })
            | ScenarioVerdict::NeedsProbe(problems) => problems,
            _ => &[],
        }
    }

    pub(crate) fn cause(&self) -> Option<&Cause> {
        if let ScenarioVerdict::Failed(cause) = self { Some(cause) } else { None }
    }
}

impl Cause {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Cause::Invariant(_) => Kind::Invariant,
            Cause::Client(problem) => Kind::of(&problem.symptom),
            Cause::Exit(_) => Kind::Exit,
            Cause::NotReady(_) => Kind::NotReady,
            Cause::Silent => Kind::NoRequests,
            Cause::Probe { .. } => Kind::Probe,
            Cause::Late(_) => Kind::Late,
        }
    }

    /// Whether a busy machine can explain it. A repetition that passes then forgives it.
    pub(crate) fn depends_on_timing(&self) -> bool {
        matches!(
            self.kind(),
            Kind::RequestsToLostMember
                | Kind::Storm
                | Kind::NotReady
                | Kind::NoRequests
                | Kind::Probe
                | Kind::Late
        )
    }
}
