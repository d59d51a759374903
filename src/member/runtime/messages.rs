//! The messages that a member's threads send each other.
//!
//! Each thread has one mailbox. [The runtime's documentation](super) shows the message flow.

use std::sync::mpsc::SyncSender;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::resident::Moved;
use crate::error::Error;
use crate::log::{Entry, HardState, LogId};
use crate::os::faults::Gate;
use crate::peer::Refusals;
use crate::peer::snapshot::Arrived;
use crate::raft::{Append, Change, Configuration, LogRead, Progress};
use crate::snapshot::records::Written;
use crate::state::{Delta, StateMachine};
use crate::storage::received_snapshot::ReceivedSnapshot;
use crate::trace::{Span, Trace};

/// Messages to the raft thread.
#[derive(Debug)]
pub enum RaftInput {
    /// Block the thread while the gate is held.
    Wait {
        /// The gate.
        gate: Gate,
        /// Notified when the thread reaches the gate.
        arrived: oneshot::Sender<()>,
    },
    /// Append a local proposal if this member is the leader in `term`.
    Propose {
        /// The command.
        proposal: Proposal,
        /// The term in which to append it.
        term: u64,
    },
    /// Append a proposal that a follower forwarded, if this member is the leader in `term`.
    Forwarded {
        /// The command.
        proposal: Proposal,
        /// The term in which to append it.
        term: u64,
        /// Receives the refusal if the command is not appended.
        refusals: Refusals,
    },
    /// A raft message from another member.
    Message(Bytes),
    /// A received snapshot, with raft's message.
    Snapshot(Box<Arrived>),
    /// A snapshot is ready for a member that needs one.
    SnapshotMade {
        /// The member.
        to: u64,
        /// The last entry that the snapshot includes.
        log_id: LogId,
        /// The cluster's members as of that entry.
        configuration: Configuration,
    },
    /// A snapshot was sent, or sending it failed.
    SnapshotSent {
        /// The receiving member.
        to: u64,
        /// The snapshot's last index.
        index: u64,
        /// Whether the receiver installed it.
        is_installed: bool,
    },
    /// The result of a [`LogTask::Read`].
    LogRead {
        /// The member that needs the entries.
        to: u64,
        /// The entries; empty if the read failed.
        entries: Vec<Entry>,
    },
    /// The connection to the peer with this ID is established.
    Connected(u64),
    /// Messages to the peer with this ID are late, and their bytes keep arriving there.
    Receiving(u64),
    /// A member cannot be reached.
    Unreachable {
        /// The member.
        id: u64,
        /// Whether to campaign before the election timeout if that member is the leader.
        campaigns_early: bool,
    },
    /// Get the index that a linearizable read must wait for. Not answered while there is no leader,
    /// so the caller sets a timeout.
    ReadIndex(oneshot::Sender<u64>),
    /// Get the current replication progress of each member. It is empty unless this member leads.
    Progress(oneshot::Sender<Vec<Progress>>),
    /// All writes up to this number are durable.
    Persisted(u64),
    /// The configuration change at this index was applied or rejected.
    Changed {
        /// The entry's index.
        index: u64,
        /// Whether the change was accepted.
        is_accepted: bool,
    },
    /// All entries up to this index are applied.
    Applied(u64),
    /// Transfer leadership to the member with this ID.
    Transfer(u64),
    /// Transfer leadership to the most up-to-date voter, because this member is about to stop.
    TransferLeadership,
    /// Stop. Messages behind this one are dropped.
    Stop,
}

/// A command to append to the log.
#[derive(Debug)]
pub struct Proposal {
    /// The encoded command.
    pub command: Bytes,
    /// The change to raft's configuration, if the command makes one.
    pub change: Option<ProposedChange>,
    /// The command's key in the [`Waiters`](super::waiters::Waiters) of the member that created it.
    pub sequence: u64,
    /// The command's trace, if it is sampled.
    pub traced: Option<Traced>,
}

/// A change to raft's configuration that waits to be appended.
#[derive(Debug, Clone, Copy)]
pub struct ProposedChange {
    /// The change.
    pub change: Change,
    /// The proposer's applied index when it checked that the change is safe. Another change after that index makes the
    /// check void.
    pub checked_at: Option<u64>,
}

/// The trace of a sampled command that waits to be appended.
#[derive(Debug)]
pub struct Traced {
    /// The parent of the spans that record the command's stages.
    pub trace: Trace,
    /// Ends when the command is appended or refused.
    pub queue: Span,
}

/// Messages to the log thread.
#[derive(Debug)]
pub enum LogTask {
    /// Make these entries durable, then report them as persisted. The spans of the sampled commands
    /// among them end then.
    Append(Append, Vec<Span>),
    /// The raft thread has written the log itself: attest the write later, or report the failure.
    Written,
    /// Everything up to this entry is in a durable checkpoint: truncate the log.
    Truncate(LogId),
    /// Stop truncations at this log ID, because a follower may need the entries after it. `None` removes the limit,
    /// and completes a postponed truncation.
    KeepAfter(Option<LogId>),
    /// Read entries for a member. Raft asks for one read per member at a time.
    Read(LogRead),
    /// The current checkpoint holds an installed snapshot. Restart the log after it, then report
    /// `number` as persisted.
    Install {
        /// The snapshot's last entry. The state is replaced already; the log thread reports the
        /// entry to raft as applied.
        start: LogId,
        /// Term, vote and commit index from then on.
        hard_state: HardState,
        /// The write number to report as persisted.
        number: u64,
        /// Notified when the log has restarted.
        done: SyncSender<()>,
    },
    /// Stop after everything before this message is durable.
    Stop,
}

/// Messages to the apply thread.
pub enum ApplyTask {
    /// Apply these committed entries, which follow the previous ones.
    Entries(Vec<Entry>),
    /// These versions are in the checkpoint now.
    Written(Vec<Written>),
    /// The checkpoint was rewritten, and its versions have new locations.
    Moved(Moved),
    /// Replace the state with this one, which a durable checkpoint holds.
    Install(Box<Replacement>),
    /// Stop. Entries in the queue are applied at the next start.
    Stop,
}

/// The state that replaces the current one.
pub struct Replacement {
    /// The state in the checkpoint.
    pub state: StateMachine,
    /// Notified when the state is replaced.
    pub done: SyncSender<()>,
}

/// Messages to the checkpoint thread.
#[derive(Debug)]
pub enum CheckpointTask {
    /// Write this delta and make it durable.
    Write(Box<Delta>, CheckpointReason),
    /// Rewrite the whole checkpoint, free the space of the old one, and answer: [`Error::DiskFull`]
    /// when there is no space for both. One rewrite answers all requests that are waiting when it
    /// starts. Requests whose caller has gone are ignored.
    Rewrite(oneshot::Sender<Result<(), Error>>),
    /// Replace the checkpoint, the state and the log with a snapshot from another member.
    Install(Box<Install>),
    /// Stop. Tasks queued before this one are done first.
    Stop,
    /// Like `Stop`, but sled gets the changes since the last delta. The apply thread must have ended.
    WriteLast,
}

/// Why a delta is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointReason {
    /// The changes reached a certain age or size.
    Dirty,
    /// More than `--snapshot-count` entries were applied since the last snapshot. The log is
    /// truncated after it.
    Snapshot,
    /// A snapshot that the size of the entries since the last `LargeLog` snapshot triggers. The log is truncated to
    /// that earlier snapshot, regardless of `--snapshot-catchup-entries`.
    LargeLog,
}

/// A received snapshot that raft decided to install.
#[derive(Debug)]
pub struct Install {
    /// The received snapshot, already verified.
    pub received_snapshot: ReceivedSnapshot,
    /// The last entry according to raft's message. The snapshot must end there.
    pub log_id: LogId,
    /// Raft's durable state after the installation.
    pub hard_state: HardState,
    /// The write number to report to raft as persisted at the end.
    pub number: u64,
    /// Notified when the snapshot is installed.
    pub done: oneshot::Sender<()>,
}

/// Whether a thread continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    Stop,
}
