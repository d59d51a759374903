//! What a pass needs to have seen, with its texts.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::trace::RequestGroup;
use crate::trace::seen::quoted;

/// Something that has not been seen to work since the faults. Its text is the rest of a sentence about a client.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum MissingEvidence {
    Answer,
    Retry,
    PeriodicRequest(RequestGroup),
    /// These requests have not shown what happens when it is the turn of the lost member.
    Turn(RequestGroup),
    /// With the first key of a watch that a compaction has just ended.
    Watch(Bytes),
    /// With a key of the lease, and its TTL.
    Renewal(Bytes, Duration),
    Key(Bytes),
    /// With the name of the lock.
    StepDown(Bytes),
    /// The former holder of a lock still tries to write such a key, and its comparisons fail.
    EndOfWork {
        lock: Bytes,
        key: Bytes,
    },
    Start,
    Probes,
    Invariant,
}

impl fmt::Display for MissingEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MissingEvidence::Answer => {
                write!(f, "got no answer from a working member after the fault")
            }
            MissingEvidence::Retry => {
                write!(f, "had a request that has neither succeeded nor been repeated")
            }
            MissingEvidence::PeriodicRequest(group) => {
                write!(f, "did not resume its regular {}", requests_of(group))
            }
            MissingEvidence::Turn(group) => write!(
                f,
                "sent too few of its regular {} to show that none is lost at the lost member",
                requests_of(group)
            ),
            MissingEvidence::Watch(key) => {
                write!(
                    f,
                    "watched {} at a compacted revision, and did not read it again",
                    quoted(key)
                )
            }
            MissingEvidence::Renewal(key, ttl) => {
                write!(
                    f,
                    "did not go on renewing the lease of {}, whose TTL is {ttl:?}",
                    quoted(key)
                )
            }
            MissingEvidence::Key(key) => {
                write!(f, "gave up the lease of {}, and did not write that key again", quoted(key))
            }
            MissingEvidence::StepDown(lock) => write!(
                f,
                "did nothing that shows that it has noticed the loss of its lock {}",
                quoted(lock)
            ),
            MissingEvidence::EndOfWork { lock, key } => write!(
                f,
                "kept trying to write keys such as {} after it had lost its lock {}. These \
                 transactions failed, but its work outside the store may have gone on",
                quoted(key),
                quoted(lock)
            ),
            MissingEvidence::Start => write!(
                f,
                "did not create the watches and registered keys that it has without a fault"
            ),
            MissingEvidence::Invariant => {
                write!(f, "was not checked all the time, because a run of --invariant did not exit")
            }
            MissingEvidence::Probes => write!(f, "did not pass enough probes in a row"),
        }
    }
}

fn requests_of(group: &RequestGroup) -> String {
    match group {
        RequestGroup::Any => "requests".to_owned(),
        RequestGroup::Reads(key) => format!("reads of {}", quoted(key)),
        RequestGroup::Writes(key) => format!("writes of {}", quoted(key)),
    }
}
