//! The inputs and outputs of a raft node.

use std::ops::RangeInclusive;

use super::message::Outgoing;
use crate::log::{Entry, HardState, LogId, Span};

/// The voters and learners of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// Members whose votes and acknowledgements count.
    pub voters: Vec<u64>,
    /// Members that receive the log and do not vote.
    pub learners: Vec<u64>,
}

/// The state with which a member starts its raft node.
#[derive(Debug)]
pub struct Start {
    /// ID of this member. Never 0.
    pub id: u64,
    /// Number of ticks without a leader before this member campaigns (`--election-timeout` divided
    /// by `--heartbeat-interval`).
    pub election_ticks: usize,
    /// `--snapshot-catchup-entries`: number of applied entries to keep for members that are behind.
    pub catch_up_entries: u64,
    /// Number of ticks during which an interrupted snapshot transfer can resume, or a member that
    /// has installed a snapshot can be silent. The log after the snapshot is kept for that time.
    pub resume_ticks: u64,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// Seed for the time this member waits before it campaigns, which is between one and two
    /// election timeouts. It must differ between members.
    pub seed: u64,
    /// The newest term, vote and commit index on disk.
    pub hard_state: HardState,
    /// The checkpoint contains everything up to this entry, and the log no longer does.
    pub start: LogId,
    /// The entries after `start` that are only on disk. The node needs them to be applied, and keeps them for members
    /// that are behind.
    pub unread: Vec<Span>,
    /// The log after those, without gaps.
    pub entries: Vec<Entry>,
    /// The last applied index of the recovered state; at least `start.index`.
    pub applied: u64,
    /// The configuration as of `applied`.
    pub configuration: Configuration,
}

impl Start {
    /// The entry before the first one in `entries`.
    pub(crate) fn before_entries(&self) -> LogId {
        self.unread.last().map_or(self.start, |span| span.last)
    }

    /// The last entry of the log, or its start if it has none.
    pub fn last_entry(&self) -> LogId {
        match self.entries.last() {
            Some(entry) => LogId { index: entry.index, term: entry.term },
            None => self.before_entries(),
        }
    }
}

/// Why a node could not be created or had to stop.
#[derive(Debug, thiserror::Error)]
#[error("raft: {0}")]
pub struct RaftError(pub(super) String);

impl From<raft::Error> for RaftError {
    fn from(error: raft::Error) -> RaftError {
        RaftError(error.to_string())
    }
}

/// The node's role in its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Role {
    /// The leader known to this node, or 0.
    pub leader: u64,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The node's current term.
    pub term: u64,
}

impl Role {
    /// Whether this node knows a leader.
    pub fn has_leader(&self) -> bool {
        self.leader != 0
    }
}

/// An atomic write to the log.
#[derive(Debug)]
pub struct Append {
    /// The number to pass to [`Node::persisted`](super::Node::persisted) once this and all earlier
    /// writes are on disk.
    pub number: u64,
    /// Consecutive entries. The first may replace an existing entry and all that follow it.
    pub(crate) entries: Vec<Entry>,
    /// The newest term, vote and commit index, if they changed since the last write.
    pub(crate) hard_state: Option<HardState>,
}

/// Entries to read from the log on disk, for a member that is behind.
#[derive(Debug)]
pub struct LogRead {
    /// The member.
    pub(crate) to: u64,
    /// The entries. All of them are committed and synced.
    pub(crate) indexes: RangeInclusive<u64>,
    /// The read ends earlier, with the entry that reaches this size.
    pub(crate) bytes: usize,
}

/// A read that may run once this index is applied.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReadReady {
    /// The context given to [`Node::read_index`](super::Node::read_index).
    pub(crate) context: [u8; 24],
    /// The index that must be applied before the read.
    pub(crate) index: u64,
}

/// A received snapshot that replaces the log up to its last entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Install {
    /// The last entry in the snapshot.
    pub log_id: LogId,
    /// The number to pass to [`Node::persisted`](super::Node::persisted) once the snapshot is
    /// installed and the log starts after it. Until then the node returns only messages.
    pub number: u64,
    /// The newest term, vote and commit index. They must become durable together with the snapshot.
    pub(crate) hard_state: HardState,
}

/// The work that the caller must do, in this order.
#[derive(Debug, Default)]
pub struct Effects {
    /// The node's role, if it changed. Publish it before anything else.
    pub(crate) role: Option<Role>,
    /// Messages for other members, in order.
    pub messages: Vec<Outgoing>,
    /// Members that need a snapshot: see [`Node::offer_snapshot`](super::Node::offer_snapshot).
    pub snapshots_wanted: Vec<u64>,
    /// A received snapshot to install.
    pub install: Option<Install>,
    /// A write to the log.
    pub append: Option<Append>,
    /// Entries to apply. They follow the last ones returned.
    pub committed: Vec<Entry>,
    /// Confirmed reads.
    pub(crate) reads: Vec<ReadReady>,
}

/// Why a proposal was refused.
pub use crate::pb::kvorumpb::refusal::Reason as Refused;

/// The replication progress of a member, as known to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The member.
    pub(crate) id: u64,
    /// The newest entry known to be on that member's disk.
    pub(crate) matched: u64,
    /// Equal to `matched`, unless the member has acknowledged nothing to this leader. It is then presumed to have the
    /// entries from before the election, until it rejects them.
    pub(crate) presumed: u64,
    /// The newest entry that the leader has streamed to that member. Equal to `matched` while it streams none.
    pub(crate) sent: u64,
}
