//! The kinds of bugs that `run` and `failover` report, with their released names.

use crate::testing::model::Symptom;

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
    // Only `failover` has the others.
    Invariant,
    Exit,
    NotReady,
    Probe,
    Late,
}

impl Kind {
    pub(crate) fn of(symptom: &Symptom) -> Kind {
        match symptom {
            Symptom::WatchOnLostMember(_) => Kind::WatchOnLostMember,
            Symptom::WatchEnded(..) => Kind::WatchEnded,
            Symptom::WatchGap { .. } => Kind::WatchGap,
            Symptom::CompactedWatch => Kind::CompactedWatch,
            Symptom::Requests { .. } => Kind::RequestsToLostMember,
            Symptom::NoRequests => Kind::NoRequests,
            Symptom::Storm { .. } => Kind::Storm,
            Symptom::RefusedToken => Kind::RefusedToken,
            Symptom::LeaseLost(_) => Kind::LeaseLost,
            Symptom::KeyMissing { .. } => Kind::KeyMissing,
            Symptom::DeadLeaseUsed { .. } => Kind::DeadLeaseUsed,
            Symptom::WroteWithoutLock { .. } | Symptom::TwoHolders { .. } => Kind::FormerHolder,
            Symptom::SwappedTwice | Symptom::WroteTwice { .. } => Kind::AppliedTwice,
        }
    }

    /// Its name in the reports of `run` and `explore`.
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
        }
    }

    /// Its name in the reports of `failover`, which has released other names for two kinds.
    pub(crate) const fn name_in_failover(self) -> &'static str {
        match self {
            Kind::WatchEnded => "watch-not-resumed",
            Kind::KeyMissing => "lease-not-replaced",
            other => other.name(),
        }
    }
}
