//! Puts the jump of the revision before the *tail* of the log, which is the entries after the known commit index.
//!
//! The other members may have replaced the tail, and have given its revisions to other writes. So its writes must get
//! revisions after the jump. But they may also have been acknowledged, so each entry must keep its outcome:
//!
//! - A comparison, read or compaction that names a revision of the tail gets the new number of that revision.
//! - A store refuses to compact a revision before its jump, so such a compaction is repeated before the jump.
//! - Each entry keeps its term, on which the decisions of a leader depend.
//!
//! The result has only ordinary commands, so it needs no new protocol version.

use prost::Message as _;

use super::{ForceError, own_command};
use crate::error::Error;
use crate::log::{Entry, LogId, LogStore, Recovered};
use crate::mvcc::Store;
use crate::pb::etcdserverpb::compare::TargetUnion;
use crate::pb::etcdserverpb::{CompactionRequest, TxnRequest, request_op};
use crate::pb::kvorumpb::Command;
use crate::pb::kvorumpb::command::Request;
use crate::raft::{self, normal_entry};
use crate::state::{Effects, StateMachine, protocol};

/// The entries that replace those after the index `committed`: the jump, and then the tail. If the tail can name
/// revisions, their new numbers are found by applying the committed entries and the jump to `state`.
pub(super) fn with_jump(
    state: &mut StateMachine,
    log: &dyn LogStore,
    recovered: &Recovered,
    committed: u64,
    jump: Request,
) -> Result<Vec<Entry>, ForceError> {
    let tail = recovered.entries.iter().filter(|entry| entry.index > committed);
    let mut tail: Vec<Entry> = tail.cloned().collect();
    let current_term = recovered.last().term.max(recovered.hard_state.term);
    let term = tail.first().map_or(current_term, |first| first.term);
    let first_id = LogId { index: committed + 1, term };
    let jump = normal_entry(first_id, own_command(jump));

    let mut entries = Vec::new();
    if tail.iter().any(can_name_revisions) {
        apply_committed(state, log, recovered, committed)?;
        let old_first = state.store().next_revision();
        apply(state, &jump)?;
        let mut renumbering =
            Renumbering { store: state.store(), old_first, compaction_before_jump: None };
        tail.iter_mut().for_each(|entry| renumbering.entry(entry));
        if let Some(revision) = renumbering.compaction_before_jump {
            let compaction = Request::Compaction(CompactionRequest { revision, physical: false });
            entries.push(normal_entry(first_id, own_command(compaction)));
        }
    }
    entries.push(jump);
    entries.append(&mut tail);
    for (entry, index) in entries.iter_mut().zip(first_id.index..) {
        entry.index = index;
    }
    Ok(entries)
}

fn can_name_revisions(entry: &Entry) -> bool {
    let request = normal_command(entry).and_then(|command| command.request);
    matches!(request, Some(Request::Txn(_) | Request::Compaction(_) | Request::AutoCompact(_)))
}

/// `None` also for an unknown command, which must stay as it is so that the member stops at it.
fn normal_command(entry: &Entry) -> Option<Command> {
    if raft::is_change(entry) { None } else { protocol::decode(&entry.data).ok() }
}

fn apply_committed(
    state: &mut StateMachine,
    log: &dyn LogStore,
    recovered: &Recovered,
    committed: u64,
) -> Result<(), ForceError> {
    let applied = state.applied().index;
    let mut apply_new = |entries: &[Entry]| {
        let is_new = |entry: &&Entry| applied < entry.index && entry.index <= committed;
        entries.iter().filter(is_new).try_for_each(|entry| apply(state, entry))
    };
    for span in recovered.unread.iter().filter(|span| span.last.index > applied) {
        apply_new(&log.read(span)?)?;
    }
    apply_new(&recovered.entries)
}

fn apply(state: &mut StateMachine, entry: &Entry) -> Result<(), ForceError> {
    let index = entry.index;
    let Some(command) = raft::command(entry) else { return Ok(()) };
    let command = protocol::decode(command).map_err(|_| ForceError::UnknownEntry(index))?;
    match state.apply(LogId { index, term: entry.term }, command, &mut Effects::default()) {
        Err(Error::Unreadable(cause)) => Err(ForceError::Unreadable(cause)),
        // Any other error is the command's ordinary result.
        _ => Ok(()),
    }
}

/// Translates the entries of the tail, in their order.
struct Renumbering<'a> {
    /// The store directly after the jump.
    store: &'a Store,
    /// The revision that the first write of the tail would have had without the jump.
    old_first: i64,
    /// The highest revision before `old_first` that the entries so far have compacted.
    compaction_before_jump: Option<i64>,
}

impl Renumbering<'_> {
    fn entry(&mut self, entry: &mut Entry) {
        let Some(mut command) = normal_command(entry) else { return };
        match &mut command.request {
            Some(Request::Txn(txn)) => self.txn(txn),
            Some(Request::Compaction(request)) => self.compaction(&mut request.revision),
            Some(Request::AutoCompact(request)) if request.term == entry.term => {
                self.compaction(&mut request.revision);
            }
            _ => return,
        }
        entry.data = command.encode_to_vec().into();
    }

    fn txn(&self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            if let Some(
                TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision),
            ) = &mut compare.target_union
            {
                *revision = self.renumbered(*revision);
            }
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(request_op::Request::RequestRange(range)) => {
                    range.revision = self.read_revision(range.revision);
                }
                Some(request_op::Request::RequestTxn(nested)) => self.txn(nested),
                _ => {}
            }
        }
    }

    /// No client waits for the result of a read, so only its success matters. A valid read before the jump moves to
    /// the revision of the jump, where only a compaction of the tail's revisions can make it fail.
    fn read_revision(&self, revision: i64) -> i64 {
        let oldest = self.compaction_before_jump.unwrap_or(1).max(self.store.compact_revision());
        if (oldest.max(1)..self.old_first).contains(&revision) && !self.store.is_lost(revision) {
            self.store.revision()
        } else {
            self.renumbered(revision)
        }
    }

    fn compaction(&mut self, revision: &mut i64) {
        if *revision < self.old_first {
            self.compaction_before_jump = self.compaction_before_jump.max(Some(*revision));
        }
        *revision = self.renumbered(*revision);
    }

    fn renumbered(&self, revision: i64) -> i64 {
        if revision < self.old_first {
            return revision;
        }
        self.store.next_revision().saturating_add(revision - self.old_first)
    }
}
