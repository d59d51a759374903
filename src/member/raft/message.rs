//! Encoding, decoding and validation of raft messages.
//!
//! Other modules transport messages as opaque bytes. This module validates each received message
//! before raft sees it. raft-rs trusts its peers: an invalid message from a member with a damaged
//! disk or a bug can make it panic or accept wrong data.

use std::collections::BTreeSet;

use bytes::Bytes;
use protobuf::Message as _;
use raft::RawNode;
use raft::eraftpb::{self, ConfChangeV2, EntryType, MessageType};

use super::LogCache;
use super::change::is_single;
use crate::error::advice::re_add;
use crate::invariant::Must as _;
use crate::log::LogId;

/// Limit of terms and indexes in messages. No member reaches it. Raft adds to these numbers, and
/// larger ones could overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// An encoded message for another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The receiving member.
    pub to: u64,
    /// The message in raft's encoding.
    pub bytes: Bytes,
    /// The transport to use.
    pub kind: Kind,
    /// What the receiver expects this member to remember from now on.
    pub(crate) promise: Option<Promise>,
}

/// What a member must not forget after it has sent a message. A candidate's vote for itself has no effect on
/// others until it sends a message as the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Promise {
    /// It has voted for the receiver.
    Vote,
    /// It has acknowledged entries, or it leads.
    Entries,
}

/// Selects how a message is transported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Entries. They are sent in order.
    Log,
    /// The response to an append. It may overtake the commands that its sender forwards.
    AppendResponse,
    /// Small messages that are useless when late: heartbeats, votes, read index requests, and their
    /// responses.
    Urgent,
    /// Sent together with the snapshot of the state as of this entry. The receiver steps the
    /// message after it has received the snapshot. The caller reports the result with
    /// [`Node::report_snapshot`](super::Node::report_snapshot).
    Snapshot(LogId),
}

/// Why raft must not see a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The message is invalid, or members never send this kind.
    #[error("{0}")]
    Message(&'static str),
    /// The sender knows that this member acknowledged entries that are missing from its log.
    #[error(
        "member {from:x} says that this member holds entries up to {commit}, but its log ends at \
         {last_index}: the end of its log was lost. To repair it, {}",
        re_add(0)
    )]
    LogLost {
        /// The sender.
        from: u64,
        /// The commit index that this member acknowledged.
        commit: u64,
        /// The last index in this member's log.
        last_index: u64,
    },
    /// The leader's log contradicts an entry that is committed on this member.
    #[error("leader {from:x} has a different entry {index} than the one committed on this member")]
    Diverged {
        /// The leader.
        from: u64,
        /// The index of the entry.
        index: u64,
    },
}

impl Malformed {
    /// Whether this member must stop. If not, it ignores the message and continues.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Malformed::Message(_))
    }
}

/// Serializes a message, and tells the transport how to send it (`Kind`) and what the receiver will expect this member
/// to remember (`Promise`).
pub(super) fn encode(message: &eraftpb::Message) -> Outgoing {
    let kind = match message.get_msg_type() {
        MessageType::MsgSnapshot => {
            let metadata = message.get_snapshot().get_metadata();
            Kind::Snapshot(LogId { index: metadata.index, term: metadata.term })
        }
        MessageType::MsgAppend => Kind::Log,
        MessageType::MsgAppendResponse => Kind::AppendResponse,
        _ => Kind::Urgent,
    };
    // A member reveals the ID of its data directory before its first promise. Its peers can then refuse it if it
    // returns with an empty directory, and so has forgotten that promise.
    let promise = match message.get_msg_type() {
        _ if message.reject => None,
        MessageType::MsgRequestVoteResponse => Some(Promise::Vote),
        // `index` acknowledges synced entries, and `reject_hint` reports entries that have only arrived (a receipt).
        // The leader relies on a receipt too: it can take the receipt's `commit` as this member's match index.
        // The response to a leader of an earlier term has neither `index` nor `reject_hint`.
        MessageType::MsgAppendResponse if message.index > 0 || message.reject_hint > 0 => {
            Some(Promise::Entries)
        }
        // Only a leader sends these messages. Its followers rely on its log, and on the vote that it gave itself.
        MessageType::MsgAppend | MessageType::MsgHeartbeat => Some(Promise::Entries),
        _ => None,
    };
    let bytes = message.write_to_bytes().must("a message of raft can be encoded");
    Outgoing { to: message.to, bytes: Bytes::from(bytes), kind, promise }
}

pub(super) fn decode(bytes: &[u8]) -> Result<eraftpb::Message, Malformed> {
    eraftpb::Message::parse_from_bytes(bytes).map_err(|_| Malformed::Message("invalid encoding"))
}

/// Checks whether raft may see the message.
pub(super) fn check(node: &RawNode<LogCache>, message: &eraftpb::Message) -> Result<(), Malformed> {
    let malformed = |what| Err(Malformed::Message(what));
    let raft = &node.raft;
    if message.to != raft.id {
        return malformed("the message is addressed to another member");
    }
    if message.from == 0 || message.from == raft.id {
        return malformed("the sender is missing, or is this member itself");
    }
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    if numbers.iter().any(|number| *number > NUMBER_MAX) {
        return malformed("a term or index is too large");
    }
    if message.term == 0 {
        // raft-rs treats a message without a term as a local one. Only a ReadIndex request is sent without a term.
        return match message.get_msg_type() {
            MessageType::MsgReadIndex => check_read_index(message),
            _ => malformed("the message has no term"),
        };
    }
    match message.get_msg_type() {
        MessageType::MsgAppend => check_append(raft, message),
        MessageType::MsgHeartbeat => {
            // A leader caps a heartbeat's commit index at what the receiver has acknowledged, so the log must reach it.
            let last_index = raft.raft_log.last_index();
            if message.term >= raft.term && message.commit > last_index {
                let (from, commit) = (message.from, message.commit);
                return Err(Malformed::LogLost { from, commit, last_index });
            }
            Ok(())
        }
        MessageType::MsgAppendResponse => {
            if !message.reject && message.index > raft.raft_log.last_index() {
                return malformed("the message acknowledges entries that were never sent");
            }
            if message.request_snapshot != 0 {
                return malformed("members do not request snapshots with this message");
            }
            Ok(())
        }
        MessageType::MsgTransferLeader => {
            if message.from == raft.leader_id && message.term == raft.term {
                return malformed("a leader does not ask for a leader transfer");
            }
            Ok(())
        }
        MessageType::MsgSnapshot => check_snapshot(message),
        MessageType::MsgReadIndex => check_read_index(message),
        MessageType::MsgReadIndexResp
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgTimeoutNow => Ok(()),
        // Proposals are forwarded over a separate path that returns their result. The other kinds
        // are local to a node.
        _ => malformed("members do not send this kind of message"),
    }
}

/// Checks that a snapshot's metadata has a possible index and term, and a configuration that kvorum could create.
fn check_snapshot(message: &eraftpb::Message) -> Result<(), Malformed> {
    let metadata = message.get_snapshot().get_metadata();
    if !(1..=NUMBER_MAX).contains(&metadata.index) || !(1..=message.term).contains(&metadata.term) {
        return Err(Malformed::Message("the snapshot has no valid index or term"));
    }
    let members = metadata.get_conf_state();
    if members.voters.is_empty() {
        return Err(Malformed::Message("the snapshot has no voters"));
    }
    // After it has restored a snapshot, raft-rs panics if its configuration differs from the snapshot's. So the IDs
    // must be distinct and not 0. kvorum never creates a joint configuration.
    let ids: BTreeSet<u64> = members.voters.iter().chain(&members.learners).copied().collect();
    let is_joint = !members.voters_outgoing.is_empty()
        || !members.learners_next.is_empty()
        || members.auto_leave;
    if ids.len() != members.voters.len() + members.learners.len() || ids.contains(&0) || is_joint {
        return Err(Malformed::Message("the snapshot has an invalid list of members"));
    }
    Ok(())
}

/// Checks that a ReadIndex request has exactly one entry, in which raft-rs carries the request's context.
fn check_read_index(message: &eraftpb::Message) -> Result<(), Malformed> {
    match message.entries.len() {
        1 => Ok(()),
        _ => Err(Malformed::Message("a read index request must have exactly one context")),
    }
}

/// Checks that the entries of an append are well-formed, and contradict no entry that is committed on this member.
fn check_append(raft: &raft::Raft<LogCache>, message: &eraftpb::Message) -> Result<(), Malformed> {
    let (mut prev_index, mut prev_term) = (message.index, message.log_term);
    // raft-rs uses the term 0 for all entries that it does not have. A previous term of 0 would
    // therefore match beyond the end of the log, and the entries would be appended after a gap.
    if prev_index != 0 && prev_term == 0 {
        return Err(Malformed::Message("the entry before the new ones has no term"));
    }
    for entry in &message.entries {
        if Some(entry.index) != prev_index.checked_add(1) {
            return Err(Malformed::Message("the entries are not consecutive"));
        }
        if entry.term < prev_term.max(1) || entry.term > message.term {
            return Err(Malformed::Message("the terms of the entries decrease or are too high"));
        }
        match entry.get_entry_type() {
            EntryType::EntryNormal => {}
            EntryType::EntryConfChange => {
                return Err(Malformed::Message("it uses the old membership change format"));
            }
            // An invalid change would stop every member once it is committed.
            EntryType::EntryConfChangeV2 => {
                let change = ConfChangeV2::parse_from_bytes(&entry.data).ok();
                if !change.is_some_and(|change| is_single(&change)) {
                    return Err(Malformed::Message("an entry is not a valid membership change"));
                }
            }
        }
        (prev_index, prev_term) = (entry.index, entry.term);
    }
    // A deposed leader may have conflicting entries, and raft-rs does not append them.
    if message.term < raft.term {
        return Ok(());
    }
    // Committed entries must have the same term here and in the message.
    let committed = raft.raft_log.committed;
    let first_in_memory = raft.raft_log.store.start.index + 1;
    for entry in &message.entries {
        if entry.index > committed {
            break;
        }
        // The comparison covers the entries in memory, and the one just before them.
        let known = entry.index + 1 >= first_in_memory;
        if known && raft.raft_log.term(entry.index).is_ok_and(|term| term != entry.term) {
            return Err(Malformed::Diverged { from: message.from, index: entry.index });
        }
    }
    Ok(())
}
