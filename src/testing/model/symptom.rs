//! What can be wrong with a client, and what can be missing for a pass, with their names and texts.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cluster::Moment;
use crate::testing::actions::Target;
use crate::testing::trace::Routine;
use crate::testing::trace::seen::{Interruption, quoted};

/// A symptom of a client. Its text is the rest of a sentence about that client.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Problem {
    pub(crate) client: Arc<str>,
    pub(crate) symptom: Symptom,
    /// The key that it concerns, if any.
    pub(crate) key: Bytes,
    /// When it began. For requests that fail, that is the time of the last one.
    pub(crate) since: Moment,
    /// Whether it is a bug in any program. Otherwise it is one in a service, but a test may do it on purpose.
    pub(crate) is_certain: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Symptom {
    WatchOnLostMember(usize),
    WatchEnded(usize, Interruption),
    WatchGap {
        resumed: Duration,
        gap: Gap,
    },
    CompactedWatch,
    /// Requests go to a lost member, and are not repeated at another one. They fail, or one still waits.
    Requests {
        example: String,
        member: usize,
        waits: bool,
    },
    NoRequests,
    Storm {
        per_second: u64,
    },
    RefusedToken,
    /// A lease has expired, although a majority has worked for this time.
    LeaseLost(Duration),
    KeyMissing {
        ttl: Duration,
    },
    /// With the times of the first and the last refusal.
    DeadLeaseUsed {
        told: Duration,
        last: Duration,
    },
    /// One write without a comparison.
    WroteWithoutLock {
        lock: Bytes,
    },
    /// More writes, while another client has the lock.
    TwoHolders {
        lock: Bytes,
        holder: Arc<str>,
    },
    SwappedTwice,
    WroteTwice {
        second: Bytes,
    },
}

/// Why a watch lacks revisions.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Gap {
    /// The trace has a change in them.
    Missed,
    FromPresent,
    Compacted,
    Restored,
}

/// The symptoms without their details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    WatchOnLostMember,
    WatchEnded,
    WatchGap,
    CompactedWatch,
    Requests,
    NoRequests,
    Storm,
    RefusedToken,
    LeaseLost,
    KeyMissing,
    DeadLeaseUsed,
    FormerHolder,
    AppliedTwice,
}

impl Kind {
    /// Its name in reports. `failover` has released other names for two of them.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Kind::WatchOnLostMember => "watch-on-lost-member",
            Kind::WatchEnded => "watch-abandoned",
            Kind::WatchGap => "watch-gap",
            Kind::CompactedWatch => "compacted-watch-repeated",
            Kind::Requests => "requests-to-lost-member",
            Kind::NoRequests => "no-requests",
            Kind::Storm => "request-storm",
            Kind::RefusedToken => "refused-token-used",
            Kind::LeaseLost => "lease-lost",
            Kind::KeyMissing => "dead-lease-not-replaced",
            Kind::DeadLeaseUsed => "dead-lease-used",
            Kind::FormerHolder => "former-lock-holder",
            Kind::AppliedTwice => "applied-twice",
        }
    }
}

impl Problem {
    pub(crate) fn kind(&self) -> Kind {
        match self.symptom {
            Symptom::WatchOnLostMember(_) => Kind::WatchOnLostMember,
            Symptom::WatchEnded(..) => Kind::WatchEnded,
            Symptom::WatchGap { .. } => Kind::WatchGap,
            Symptom::CompactedWatch => Kind::CompactedWatch,
            Symptom::Requests { .. } => Kind::Requests,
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

    /// Whether it is a failure, if the client had until `limit` to recover.
    pub(crate) fn is_overdue(&self, now: Duration, limit: Duration) -> bool {
        match self.symptom {
            Symptom::LeaseLost(_) | Symptom::TwoHolders { .. } => true,
            Symptom::Requests { waits: false, .. } => self.since.at >= limit,
            _ => now >= limit.max(self.since.at + super::CALM),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, name) = (quoted(&self.key), |member: &usize| Target::Member(*member));
        f.write_str(&match &self.symptom {
            Symptom::WatchOnLostMember(member) => format!("kept its watch of {key} on {}, where it gets no events", name(member)),
            Symptom::WatchEnded(member, why) => format!("did not resume its watch of {key} after it was interrupted on {} ({why}), and did not read the keys again", name(member)),
            Symptom::WatchGap { gap, .. } => {
                let (how, result) = match gap {
                    Gap::Missed => ("after a gap", "has missed"),
                    Gap::FromPresent => ("from the present", "can miss"),
                    Gap::Compacted => ("after a compaction", "can miss"),
                    Gap::Restored => ("after the revision had gone back", "can miss"),
                };
                format!("resumed its watch of {key} {how}, and did not read the keys again. It {result} events")
            }
            Symptom::CompactedWatch => format!("created its watch of {key} at a compacted revision again and again"),
            Symptom::Requests { example, member, waits: true } => format!("still waited for {example} at {}, and did not repeat it at another member", name(member)),
            Symptom::Requests { example, member, .. } => format!("kept sending requests to {}, such as {example}, and did not repeat them at another member", name(member)),
            Symptom::NoRequests => "sent no request to the members that work, until the lost member returned".to_owned(),
            Symptom::Storm { per_second } => format!("kept sending {per_second} requests a second, many times more than before the fault"),
            Symptom::RefusedToken => format!("kept using a token that was refused, for example for {key}, and did not log in again"),
            Symptom::LeaseLost(time) => format!("lost the lease of {key}, although it had {} s to renew it", time.as_secs()),
            Symptom::KeyMissing { .. } => format!("went on without {key} after its lease had expired, and did not write it with a new lease"),
            Symptom::DeadLeaseUsed { .. } => format!("kept using the lease of {key}, although it was told that the lease had ended"),
            Symptom::WroteWithoutLock { lock } => format!("wrote {key} without a comparison after its lock {} had expired", quoted(lock)),
            Symptom::TwoHolders { lock, holder } => format!("kept writing {key} after its lock {} had expired and the client {holder} had taken it", quoted(lock)),
            Symptom::SwappedTwice => format!(
                "sent a transaction on {key} again after its response was lost, took the failed comparison \
                 for a conflict, and changed the key once more"
            ),
            Symptom::WroteTwice { second } => format!("wrote the value of {key} also to {}, after the response was lost", quoted(second)),
        })
    }
}

/// Something that has not been seen to work since the faults. Its text is the rest of a sentence about a client.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Unseen {
    Answer,
    Repetition,
    Routine(Routine),
    Watch(Bytes),
    SecondRead(Bytes),
    Renewal(Bytes, Duration),
    Key(Bytes),
    Resignation(Bytes),
    Start,
    Probes,
}

impl fmt::Display for Unseen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Unseen::Answer => "got no answer from a working member after the fault".to_owned(),
            Unseen::Repetition => {
                "had a request that has neither succeeded nor been repeated".to_owned()
            }
            Unseen::Routine(Routine::Any) => "did not resume its regular requests".to_owned(),
            Unseen::Routine(Routine::Reads(key)) => {
                format!("did not resume its regular reads of {}", quoted(key))
            }
            Unseen::Routine(Routine::Writes(key)) => {
                format!("did not resume its regular writes of {}", quoted(key))
            }
            Unseen::Watch(key) => {
                format!("ended its watch of {}, and neither watched nor read it again", quoted(key))
            }
            Unseen::SecondRead(key) => format!(
                "read {} once after it had lost its watch, and then neither watched nor read it",
                quoted(key)
            ),
            Unseen::Renewal(key, ttl) => {
                format!("did not renew the lease of {}, whose TTL is {ttl:?}", quoted(key))
            }
            Unseen::Key(key) => {
                format!("gave up the lease of {}, and did not write that key again", quoted(key))
            }
            Unseen::Resignation(lock) => format!(
                "did nothing that shows that it has noticed the loss of its lock {}",
                quoted(lock)
            ),
            Unseen::Start => {
                "did not create the watches and registered keys that it has without a fault"
                    .to_owned()
            }
            Unseen::Probes => "did not pass enough probes in a row".to_owned(),
        })
    }
}
