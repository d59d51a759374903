//! What a member's state will be once it has applied its log, as far as the decision of its start depends on that.
//!
//! The checkpoint alone can be far behind: a member that was killed may have all its keys and peers only in the log.

use crate::log::{Entry, LogError};
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::{MemberChange, MemberRecord};
use crate::raft::is_change;
use crate::startup::recover::Recovery;
use crate::startup::stage::RESTORED;
use crate::state::members::Members;
use crate::state::{StateMachine, protocol};

/// The revision of a store to which no key has ever been written.
pub const EMPTY_REVISION: i64 = 1;

/// The state after the entries that were added. Those that are not committed count too.
#[derive(Debug)]
pub struct Preview {
    applied_index: u64,
    members: Members,
    has_empty_store: bool,
}

impl Preview {
    /// Begins with the state of a checkpoint.
    pub(crate) fn new(state: &StateMachine) -> Preview {
        let applied_index = state.applied().index;
        // A joining member has yet to receive the store of its cluster. A restored store is the operator's choice,
        // even without keys.
        let is_own = applied_index > 0 && state.applied() != RESTORED;
        let has_empty_store = is_own && state.store().revision() == EMPTY_REVISION;
        Preview { applied_index, members: state.members().clone(), has_empty_store }
    }

    /// The preview from the part of the log that is in memory. It misses the membership changes before that part.
    pub fn of_tail(recovery: &Recovery) -> Preview {
        let mut preview = Preview::new(&recovery.state);
        if recovery.start.unread.iter().any(|span| span.last.index > preview.applied_index) {
            preview.has_empty_store = false;
        }
        preview.add(&recovery.start.entries);
        preview
    }

    /// The preview from the whole log. Blocks on the disk.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn of_whole_log(recovery: &Recovery) -> Result<Preview, LogError> {
        let mut preview = Preview::new(&recovery.state);
        for span in &recovery.start.unread {
            if span.last.index > preview.applied_index {
                preview.add(&recovery.log.read(span)?);
            }
        }
        preview.add(&recovery.start.entries);
        Ok(preview)
    }

    /// Adds the next entries of the log.
    pub(crate) fn add(&mut self, entries: &[Entry]) {
        for entry in entries {
            if entry.index <= self.applied_index {
                continue;
            }
            if is_change(entry) {
                self.change_members(entry);
            } else if self.has_empty_store && may_write_keys(entry) {
                self.has_empty_store = false;
            }
        }
    }

    fn change_members(&mut self, entry: &Entry) {
        let request = protocol::decode(&entry.context).ok().and_then(|command| command.request);
        if let Some(Request::MemberChange(MemberChange { change: Some(change), .. })) = request {
            // The state machine skips an invalid change in the same way.
            let _ = self.members.change(change);
        }
    }

    pub(super) fn members(&self) -> Vec<MemberRecord> {
        self.members.records()
    }

    /// Whether no key has ever been written to the store. False if that is unknown.
    pub(super) fn has_empty_store(&self) -> bool {
        self.has_empty_store
    }
}

fn may_write_keys(entry: &Entry) -> bool {
    match protocol::decode(&entry.data) {
        Ok(command) => {
            matches!(command.request, Some(Request::Put(_) | Request::Txn(_) | Request::Jump(_)))
        }
        Err(_) => true,
    }
}
