//! The faults that `explore` causes, each at one request.

use std::collections::BTreeSet;

/// The names of the faults, with their groups. Those that find most bugs come first.
pub(crate) const KINDS: [(&str, &str); 9] = [
    ("lose-response", "requests"),
    ("fail-request", "requests"),
    ("hold-response", "requests"),
    ("cancel-watch", "watchers"),
    ("compact", "watchers"),
    ("hold-renewals", "sessions"),
    ("kill", "members"),
    ("late-write", "requests"),
    ("restart-command", "command"),
];

/// In the order of [`KINDS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PlannedFault {
    LoseResponse,
    FailRequest,
    HoldResponse,
    CancelWatch,
    Compact,
    ExpireLease,
    KillLeader,
    LateWrite,
    RestartCommand,
    /// It follows [`PlannedFault::FailRequest`] if the client has repeated the read.
    FailRead,
}

/// The names of the faults that are tried by default.
pub(crate) fn usual_kinds() -> BTreeSet<&'static str> {
    let names = KINDS.into_iter().map(|(name, _)| name);
    names.filter(|name| *name != PlannedFault::RestartCommand.kind()).collect()
}

impl PlannedFault {
    /// Its name in [`KINDS`].
    pub(crate) fn kind(self) -> &'static str {
        match self {
            PlannedFault::LoseResponse => "lose-response",
            PlannedFault::FailRequest | PlannedFault::FailRead => "fail-request",
            PlannedFault::HoldResponse => "hold-response",
            PlannedFault::CancelWatch => "cancel-watch",
            PlannedFault::Compact => "compact",
            PlannedFault::ExpireLease => "hold-renewals",
            PlannedFault::KillLeader => "kill",
            PlannedFault::LateWrite => "late-write",
            PlannedFault::RestartCommand => "restart-command",
        }
    }

    /// Whether it affects the watcher of a write, and not that write.
    pub(crate) fn is_of_watch(self) -> bool {
        matches!(self, PlannedFault::CancelWatch | PlannedFault::Compact)
    }

    pub(crate) fn explanation(self) -> &'static str {
        match self {
            PlannedFault::LoseResponse => "the write was applied, and its response was lost",
            PlannedFault::KillLeader => {
                "the write was applied, and the leader was killed before its response"
            }
            PlannedFault::FailRequest => "the request failed without an effect",
            PlannedFault::FailRead => {
                "the read and its repetitions failed, as they do while there is no leader"
            }
            PlannedFault::HoldResponse => "the request had its effect, and got no response",
            PlannedFault::CancelWatch => {
                "the stream of a watcher was closed before the event of this write"
            }
            PlannedFault::Compact => {
                "a compaction removed the event of this write before a watcher got it"
            }
            PlannedFault::LateWrite => {
                "the write timed out, and was applied after the next write to its key, or else at the end. So it can create a key again that was deleted. That needs a cluster of several members"
            }
            PlannedFault::ExpireLease => {
                "a lease expired while this request and its renewals were held up"
            }
            PlannedFault::RestartCommand => {
                "the write was applied; then the test was killed, and ran again on the same data"
            }
        }
    }
}
