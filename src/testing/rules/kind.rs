//! The kinds of bugs that `run`, `failover` and `explore` report, with their names.

use crate::model::Symptom;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    WatchOnLostMember,
    WatchEnded,
    WatchGap,
    CompactedWatch,
    RequestsToLostMember,
    NoRequests,
    Storm,
    RefusedToken,
    LeaseLost,
    KeyMissing,
    DeadLeaseUsed,
    FormerHolder,
    AppliedTwice,
    // Only `failover` has these.
    Invariant,
    Exit,
    NotReady,
    Probe,
    Late,
    // Only `explore` has these.
    Crash,
    Assertion,
    WrongAnswer,
    Hang,
    Check,
    LateFailure,
    OtherData,
}

impl Kind {
    /// Those that `explore` reports, the surest first.
    pub(crate) const OF_EXPLORE: [Kind; 15] = [
        Kind::Crash,
        Kind::Assertion,
        Kind::WrongAnswer,
        Kind::Hang,
        Kind::Check,
        Kind::DeadLeaseUsed,
        Kind::KeyMissing,
        Kind::FormerHolder,
        Kind::RefusedToken,
        Kind::WatchEnded,
        Kind::WatchGap,
        Kind::CompactedWatch,
        Kind::AppliedTwice,
        Kind::LateFailure,
        Kind::OtherData,
    ];

    /// Those that `run` reports beyond these, if a member stays lost.
    pub(crate) const OF_LASTING_LOSS: [Kind; 5] = [
        Kind::WatchOnLostMember,
        Kind::RequestsToLostMember,
        Kind::NoRequests,
        Kind::Storm,
        Kind::LeaseLost,
    ];

    pub(crate) fn of(symptom: &Symptom) -> Kind {
        match symptom {
            Symptom::WatchOnLostMember(_) => Kind::WatchOnLostMember,
            Symptom::WatchEnded(..) | Symptom::WatchDropped { .. } => Kind::WatchEnded,
            Symptom::WatchGap { .. } => Kind::WatchGap,
            Symptom::CompactedWatch => Kind::CompactedWatch,
            Symptom::Requests { .. } | Symptom::WritePerhapsLost { .. } => {
                Kind::RequestsToLostMember
            }
            Symptom::NoRequests => Kind::NoRequests,
            Symptom::Storm { .. } => Kind::Storm,
            Symptom::RefusedToken => Kind::RefusedToken,
            Symptom::LeaseLost(_) => Kind::LeaseLost,
            Symptom::KeyMissing { .. } | Symptom::HolderKeyMissing => Kind::KeyMissing,
            Symptom::DeadLeaseUsed { .. } => Kind::DeadLeaseUsed,
            Symptom::WroteWithoutLock { .. } | Symptom::TwoHolders { .. } => Kind::FormerHolder,
            Symptom::SwappedTwice | Symptom::WroteTwice { .. } => Kind::AppliedTwice,
        }
    }

    /// Whether it says that a test has ended with another result than usual, without saying why.
    pub(crate) fn is_wrong_result(self) -> bool {
        matches!(
            self,
            Kind::Assertion | Kind::WrongAnswer | Kind::Check | Kind::LateFailure | Kind::OtherData
        )
    }

    /// Its name in reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Kind::WatchOnLostMember => "watch-on-lost-member",
            Kind::WatchEnded => "watch-abandoned",
            Kind::WatchGap => "watch-gap",
            Kind::CompactedWatch => "compacted-watch-repeated",
            Kind::RequestsToLostMember => "requests-to-lost-member",
            Kind::NoRequests => "no-requests",
            Kind::Storm => "request-storm",
            Kind::RefusedToken => "refused-token-used",
            Kind::LeaseLost => "lease-lost",
            Kind::KeyMissing => "dead-lease-not-replaced",
            Kind::DeadLeaseUsed => "dead-lease-used",
            Kind::FormerHolder => "former-lock-holder",
            Kind::AppliedTwice => "applied-twice",
            Kind::Invariant => "invariant",
            Kind::Exit => "exit",
            Kind::NotReady => "not-ready",
            Kind::Probe => "probe",
            Kind::Late => "late",
            Kind::Crash => "crash",
            Kind::Assertion => "failed-assertion",
            Kind::WrongAnswer => "wrong-answer",
            Kind::Hang => "hang",
            Kind::Check => "failed-check",
            Kind::LateFailure => "late-failure",
            Kind::OtherData => "other-data",
        }
    }
}
