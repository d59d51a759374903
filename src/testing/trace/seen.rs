//! What the layer in front of the services sees of a client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;
use serde::{Deserialize, Serialize};

use super::file::error_text;
use crate::actions::method::Method;

/// Longer keys are shortened in texts and in stems.
const KEY_CHARS_MAX: usize = 80;

/// A key and the end of its range.
pub(crate) type Range = (Bytes, Bytes);

/// A request of a client. Its keys refer to the buffer of the whole request, so copy those that you keep.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Request {
    /// No other request has it.
    pub(crate) number: u64,
    pub(crate) method: Method,
    pub(crate) is_write: bool,
    pub(crate) has_comparison: bool,
    /// Whether it can write if its comparisons fail.
    pub(crate) writes_otherwise: bool,
    /// Whether it reads without asking the leader.
    pub(crate) is_serializable: bool,
    /// Whether its reads return only the number of keys.
    #[serde(default)]
    pub(crate) is_count: bool,
    /// The time that its client has said it will wait.
    #[serde(default)]
    pub(crate) deadline: Option<Duration>,
    /// That of the whole request.
    pub(crate) checksum: u32,
    /// All keys and ends of ranges in it.
    pub(crate) ranges: Vec<Range>,
    /// The checksum of a transaction that compares a key that it puts, and does nothing if that fails.
    pub(crate) swap: Option<u32>,
    pub(crate) read: Vec<Range>,
    pub(crate) put: Vec<Put>,
    /// The first keys of the ranges that it deletes.
    pub(crate) deleted: Vec<Bytes>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Put {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) lease: i64,
    /// Whether it happens if the comparisons succeed, or if they fail. `None` in a nested transaction.
    pub(crate) branch: Option<bool>,
}

/// What a client has done.
#[derive(Serialize, Deserialize)]
pub(crate) enum Seen {
    /// A connection of a named client has opened, or has ended.
    Connected,
    Disconnected,
    /// A call has begun.
    Sent(Arc<Request>),
    /// A call has ended. `is_ambiguous`: it is a write that has failed, and may have happened.
    Call {
        request: Arc<Request>,
        took: Duration,
        error: Option<CallError>,
        is_ambiguous: bool,
    },
    /// A put or a transaction that can write was applied. `is_lost`: the client gets an error nevertheless.
    Wrote {
        request: Arc<Request>,
        revision: i64,
        succeeded: bool,
        is_lost: bool,
    },
    Granted {
        lease: i64,
        ttl: Duration,
    },
    Renewed {
        lease: i64,
        exists: bool,
    },
    Revoked(i64),
    Locked {
        key: Bytes,
        lease: i64,
    },
    /// A watcher gets the events after a revision.
    Watching {
        number: u64,
        range: Range,
        after: i64,
        /// Whether its client has named no revision.
        is_from_present: bool,
    },
    /// A watcher has ended. Without an interruption, its client has cancelled it.
    WatchEnded {
        number: u64,
        range: Range,
        /// It got the events up to this revision. `None` if it has asked for no puts.
        seen: Option<i64>,
        /// The revision of an event that was on its way.
        lacks: Option<i64>,
        interruption: Option<Interruption>,
    },
    /// A call of another method.
    Other,
}

impl Seen {
    /// Whether a member has answered a client with success.
    pub(crate) fn is_answer(&self) -> bool {
        matches!(
            self,
            Seen::Call { error: None, .. } | Seen::Watching { .. } | Seen::Renewed { .. }
        )
    }

    /// The puts that have happened.
    pub(crate) fn applied(&self) -> impl Iterator<Item = &Put> {
        let (puts, branch) = match self {
            Seen::Wrote { request, succeeded, .. } => (&request.put[..], Some(*succeeded)),
            _ => (&[][..], None),
        };
        puts.iter().filter(move |put| put.branch == branch)
    }
}

/// The language of a client's gRPC library, or the JSON gateway.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Library {
    Go,
    Python,
    Node,
    Java,
    Rust,
    Http,
    /// The program uses an API server of Kubernetes.
    Operator,
    #[default]
    Other,
}

impl Library {
    /// From the header `user-agent`, which the JSON gateway does not pass on.
    pub(crate) fn of(agent: Option<&str>) -> Library {
        let known = [
            ("grpc-go/", Library::Go),
            ("grpc-python", Library::Python),
            ("grpc-node", Library::Node),
            ("grpc-java", Library::Java),
            ("tonic/", Library::Rust),
        ];
        let Some(agent) = agent else { return Library::Http };
        known
            .into_iter()
            .find(|(name, _)| agent.contains(name))
            .map_or(Library::Other, |(_, library)| library)
    }
}

/// Why a call has failed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum CallError {
    /// It got no response.
    GaveUp,
    Answer(#[serde(with = "error_text")] Error),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::GaveUp => f.write_str("the client gave up, or its connection was closed"),
            CallError::Answer(error) => error.fmt(f),
        }
    }
}

/// Why a watcher has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Interruption {
    Compacted,
    /// Its stream has ended with this error.
    Failed(#[serde(with = "error_text")] Error),
    /// Its client has closed the stream, or the connection broke.
    Closed,
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Interruption::Compacted => Error::Compacted.fmt(f),
            Interruption::Failed(error) => error.fmt(f),
            Interruption::Closed => f.write_str("its stream was closed"),
        }
    }
}

impl Request {
    /// The first key that it writes, or else reads.
    pub(crate) fn key(&self) -> Option<&Bytes> {
        let keys = self.put.iter().map(|put| &put.key).chain(&self.deleted);
        keys.chain(self.read.iter().map(|(key, _)| key)).next()
    }
}

/// The method and the key: `put "a"`.
impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key() {
            Some(key) => write!(f, "{} {}", self.method, quoted(key)),
            None => self.method.fmt(f),
        }
    }
}

/// Whether a range has this key.
pub(crate) fn contains((first, end): &Range, key: &Bytes) -> bool {
    key == first || key > first && (end[..] == [0] || key < end)
}

/// Whether a range of one list has a key of a range of the other.
pub(crate) fn overlap(some: &[Range], others: &[Range]) -> bool {
    some.iter()
        .any(|one| others.iter().any(|other| contains(one, &other.0) || contains(other, &one.0)))
}

/// A key in quotes, with escapes for what cannot be printed.
pub(crate) fn quoted(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(key);
    format!("{:?}", text.chars().take(KEY_CHARS_MAX).collect::<String>())
}

/// The beginning of a key that is likely the same in each run, and in similar keys: the parts between slashes up to
/// the first one with a digit.
pub(crate) fn stem(key: &[u8]) -> &[u8] {
    let parts = key.split_inclusive(|byte| *byte == b'/');
    let plain = parts.take_while(|part| {
        part.iter().all(|byte| byte.is_ascii_graphic() && !byte.is_ascii_digit())
    });
    key.get(..plain.map(<[u8]>::len).sum::<usize>().min(KEY_CHARS_MAX)).unwrap_or_default()
}
