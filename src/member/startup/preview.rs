//! What a member's state will be once it has applied its log, as far as the decision of its start depends on that.
//!
//! The checkpoint alone can be far behind: a member that was killed may have all its keys and peers only in the log.

use crate::log::{Entry, LogError};
use crate::pb::kvorumpb::auth_change::Change;
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::responder::Content;
use crate::pb::kvorumpb::{AuthChange, MemberChange, MemberRecord};
use crate::raft::is_change;
use crate::startup::recover::Recovery;
use crate::startup::stage::RESTORED;
use crate::state::members::Members;
use crate::state::{StateMachine, protocol};

/// The revision of a new store, and also its auth revision.
const FIRST_REVISION: u8 = 1;

/// What has been written to a store with these revisions.
pub fn content_at(revision: i64, auth_revision: u64) -> Content {
    if revision > FIRST_REVISION.into() {
        Content::Keys
    } else if auth_revision > FIRST_REVISION.into() {
        Content::Users
    } else {
        Content::Nothing
    }
}

/// The state after the entries that were added. Those that are not committed count too.
#[derive(Debug)]
pub struct Preview {
    applied_index: u64,
    members: Members,
    content: Content,
}

impl Preview {
    /// Begins with the state of a checkpoint.
    pub(crate) fn new(state: &StateMachine) -> Preview {
        let applied_index = state.applied().index;
        // A joining member has yet to receive the store of its cluster. A restored store is the operator's choice,
        // even without keys.
        let content = if applied_index == 0 || state.applied() == RESTORED {
            Content::Keys
        } else {
            content_at(state.store().revision(), state.auth().revision())
        };
        Preview { applied_index, members: state.members().clone(), content }
    }

    /// The preview from the part of the log that is in memory. It misses the membership changes before that part.
    pub fn of_tail(recovery: &Recovery) -> Preview {
        let mut preview = Preview::new(&recovery.state);
        if recovery.start.unread.iter().any(|span| span.last.index > preview.applied_index) {
            preview.content = Content::Keys;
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
            } else if self.content < Content::Keys {
                self.content = self.content.max(written_by(entry));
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

    /// The most that can have been written to the store.
    pub(super) fn content(&self) -> Content {
        self.content
    }
}

/// The most that an entry can write.
fn written_by(entry: &Entry) -> Content {
    let Ok(command) = protocol::decode(&entry.data) else { return Content::Keys };
    match command.request {
        Some(Request::Put(_) | Request::Txn(_) | Request::Jump(_)) => Content::Keys,
        // The members set the token key themselves.
        Some(Request::Auth(AuthChange { change: Some(Change::TokenKey(_)) })) => Content::Nothing,
        Some(Request::Auth(_)) => Content::Users,
        _ => Content::Nothing,
    }
}
