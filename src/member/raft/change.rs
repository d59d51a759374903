//! Configuration changes, and the log entries that carry them.
//!
//! Raft creates these entries when a change is proposed. A cluster that lost its quorum cannot
//! propose anything. `--force-new-cluster` then writes the entries directly into the log of the
//! remaining member.

// etcd #11326 (leadership is transferred to a voter that becomes a learner) cannot occur: no change
// turns a voter into a learner.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType};

use super::RaftError;
use crate::log::{Entry, LogId};

/// A change of the voters and learners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Adds a voter, or promotes a learner.
    AddVoter(u64),
    /// Adds a learner.
    AddLearner(u64),
    /// Removes a member.
    Remove(u64),
}

impl Change {
    pub(super) fn to_raft(self) -> ConfChangeV2 {
        let (kind, id) = match self {
            Change::AddVoter(id) => (ConfChangeType::AddNode, id),
            Change::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
            Change::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        let single = ConfChangeSingle { change_type: kind, node_id: id, ..Default::default() };
        ConfChangeV2 { changes: vec![single].into(), ..Default::default() }
    }
}

/// Whether the change names exactly one member and needs no joint configuration. Every [`Change`] is of this kind.
pub(super) fn is_single(change: &ConfChangeV2) -> bool {
    let is_one = change.changes.len() == 1 && change.changes.iter().all(|one| one.node_id != 0);
    is_one && change.enter_joint().is_none()
}

/// Creates the entry at `id` that carries a configuration change: raft's encoding of the change,
/// and the command that updates the member list in the state machine.
///
/// # Errors
/// The change cannot be encoded.
pub(crate) fn change_entry(
    id: LogId,
    change: Change,
    command: Vec<u8>,
) -> Result<Entry, RaftError> {
    let data = change
        .to_raft()
        .write_to_bytes()
        .map_err(|error| RaftError(format!("cannot encode a membership change: {error}")))?;
    Ok(Entry {
        index: id.index,
        term: id.term,
        kind: EntryType::EntryConfChangeV2 as u8,
        data: data.into(),
        context: command.into(),
    })
}

/// Builds the entry of a command that changes no configuration.
pub(crate) fn normal_entry(id: LogId, command: Vec<u8>) -> Entry {
    let kind = EntryType::EntryNormal as u8;
    Entry { index: id.index, term: id.term, kind, data: command.into(), context: Bytes::new() }
}

/// Whether the entry is a configuration change. Its context then holds the state machine command.
pub fn is_change(entry: &Entry) -> bool {
    entry.kind == EntryType::EntryConfChangeV2 as u8
}

/// An entry that removes a member.
#[derive(Debug, Clone, Copy)]
pub struct Removal {
    /// The index of the entry.
    pub index: u64,
    /// The ID of the member.
    pub member: u64,
}

/// The last one of these entries that removes a member.
pub fn last_removal(entries: &[Entry]) -> Option<Removal> {
    entries.iter().rev().filter(|entry| is_change(entry)).find_map(|entry| {
        // An invalid change can be skipped here, because `Node::note_change` stops the member when it is committed.
        let change = ConfChangeV2::parse_from_bytes(&entry.data).ok()?;
        let mut singles = change.changes.iter();
        let removal = singles.find(|one| one.change_type == ConfChangeType::RemoveNode)?;
        Some(Removal { index: entry.index, member: removal.node_id })
    })
}
