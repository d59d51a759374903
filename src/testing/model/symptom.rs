//! What can be wrong with a client, with its texts.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::faults::Moment;
use crate::actions::Target;
use crate::trace::seen::{Interruption, quoted};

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

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Symptom {
    WatchOnLostMember(usize),
    WatchEnded(usize, Interruption),
    WatchGap {
        resumed: Duration,
        gap: Gap,
        /// When a probe has written keys in the gap whose values the client still lacks.
        unseen_writes: Vec<Duration>,
        /// A key of the range that the probe writes again and again.
        rewritten_key: Option<Bytes>,
    },
    /// The client has closed a watch, or has read its keys only once after its end, and does not watch them again.
    WatchDropped {
        has_read: bool,
    },
    CompactedWatch,
    /// Requests go to a lost member, and are not repeated at another one. They fail, or one still waits.
    Requests {
        example: String,
        member: usize,
        waits: bool,
    },
    /// A lost member has got a write. A write with a similar key has followed, which may be its retry.
    WritePerhapsLost {
        example: String,
        member: usize,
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
    /// A key has ended with the lease of a lock, and no instance has written a similar one.
    HolderKeyMissing,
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gap {
    /// The trace has a change in them.
    Missed,
    FromPresent,
    Compacted,
    Restored,
}

impl Symptom {
    /// Whether the key of its problem is the first one of a watch.
    pub(crate) fn is_of_watch(&self) -> bool {
        matches!(
            self,
            Symptom::WatchOnLostMember(_)
                | Symptom::WatchEnded(..)
                | Symptom::WatchGap { .. }
                | Symptom::WatchDropped { .. }
                | Symptom::CompactedWatch
        )
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = quoted(&self.key);
        match &self.symptom {
            Symptom::WatchOnLostMember(member) => {
                let member = Target::Member(*member);
                write!(f, "kept its watch of {key} on {member}, where it gets no events")
            }
            Symptom::WatchEnded(member, cause) => {
                let member = Target::Member(*member);
                write!(
                    f,
                    "did not resume its watch of {key} after it was interrupted on {member} \
                     ({cause}), and did not read the keys again"
                )
            }
            Symptom::WatchGap { gap, .. } => {
                let (how, result) = match gap {
                    Gap::Missed => ("after a gap", "has missed"),
                    Gap::FromPresent => ("from the present", "can miss"),
                    Gap::Compacted => ("after a compaction", "can miss"),
                    Gap::Restored => ("after the revision had gone back", "can miss"),
                };
                write!(
                    f,
                    "resumed its watch of {key} {how}, and did not read the keys again. It \
                     {result} events"
                )
            }
            Symptom::WatchDropped { has_read: false } => {
                write!(f, "closed its watch of {key}, and neither watched nor read it again")
            }
            Symptom::WatchDropped { has_read: true } => write!(
                f,
                "read {key} once after it had lost its watch, and then neither watched nor read it"
            ),
            Symptom::CompactedWatch => {
                write!(f, "created its watch of {key} at a compacted revision again and again")
            }
            Symptom::Requests { example, member, waits: true } => write!(
                f,
                "still waited for {example} at {}, and did not repeat it at another member",
                Target::Member(*member)
            ),
            Symptom::Requests { example, member, waits: false } => write!(
                f,
                "kept sending requests to {}, such as {example}, and did not repeat them at \
                 another member",
                Target::Member(*member)
            ),
            Symptom::WritePerhapsLost { example, member } => write!(
                f,
                "sent {example} to {}, and then went on with another key. Unless that was a \
                 retry, the write is lost",
                Target::Member(*member)
            ),
            Symptom::NoRequests => {
                write!(
                    f,
                    "sent no request to the members that work, until the lost member returned"
                )
            }
            Symptom::Storm { per_second } => write!(
                f,
                "kept sending {per_second} requests a second, many times more than before the fault"
            ),
            Symptom::RefusedToken => write!(
                f,
                "kept using a token that was rejected, for example for {key}, and did not log in again"
            ),
            Symptom::LeaseLost(time) => {
                write!(
                    f,
                    "lost the lease of {key}, although it had {} s to renew it",
                    time.as_secs()
                )
            }
            Symptom::KeyMissing { .. } => write!(
                f,
                "went on without {key} after its lease had expired, and did not write it with a \
                 new lease"
            ),
            Symptom::HolderKeyMissing => write!(
                f,
                "lost {key} together with its lock, and no instance wrote such a key again"
            ),
            Symptom::DeadLeaseUsed { .. } => write!(
                f,
                "kept using the lease of {key}, although it was told that the lease had expired or been revoked"
            ),
            Symptom::WroteWithoutLock { lock } => write!(
                f,
                "wrote {key} without a comparison after its lock {} had expired",
                quoted(lock)
            ),
            Symptom::TwoHolders { lock, holder } => write!(
                f,
                "kept writing {key} after its lock {} had expired and the client {holder} had \
                 taken it",
                quoted(lock)
            ),
            Symptom::SwappedTwice => write!(
                f,
                "sent a transaction on {key} again after its response was lost, took the failed \
                 comparison for a conflict, and changed the key once more"
            ),
            Symptom::WroteTwice { second } => write!(
                f,
                "wrote the value of {key} also to {}, after the response was lost",
                quoted(second)
            ),
        }
    }
}
