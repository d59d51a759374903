//! Decides whether the revision jumps after a restore or `--force-new-cluster`, and how far (`mvcc::jump`).

use bytes::Bytes;

use super::StateMachine;
use crate::mvcc::{JUMP_REVISION_MAX, Revision};
use crate::pb::kvorumpb::{JumpRequest, RevisionJump};
use crate::state::response::{Effects, Outcome, Response};

/// The distance of a jump if the clock is behind the store's revision.
const DISTANCE_WITHOUT_CLOCK: i64 = 1_000_000_000;

impl StateMachine {
    /// The revision of the snapshot from which the member was restored, until the jump that is to follow it. Members
    /// can differ in this, so it affects only what they propose.
    pub(crate) fn pending_jump(&self) -> Option<i64> {
        if self.has_jumped_since(self.restored_revision) {
            None
        } else {
            Some(self.restored_revision)
        }
    }

    fn has_jumped_since(&self, revision: i64) -> bool {
        self.store.last_jump().after >= revision
    }

    pub(super) fn jump(&mut self, request: JumpRequest, effects: &mut Effects) -> Outcome {
        if self.has_jumped_since(request.unless_jumped_since) {
            return Ok(Response::Done);
        }
        let bumped_revision = std::mem::take(&mut self.bumped_revision);
        let revision = target(self.store.revision(), request.clock_revision, bumped_revision);
        self.store.jump_to(revision);
        self.record_version(Revision::new(revision, 0), false, Bytes::new());
        self.dirty.rest = true;
        effects.has_jumped = true;
        if bumped_revision > 0 { self.compact(revision, effects) } else { Ok(Response::Done) }
    }

    /// Applies the jump that protocol version 3 has in the header of a command. The logs of that version need it.
    pub(super) fn jump_at_next_write(&mut self, jump: RevisionJump) {
        if !self.has_jumped_since(jump.after) {
            let after = self.store.revision();
            let next = jump.next.max(after + 1);
            self.store.add_jump(RevisionJump { after, next, is_compacted: false });
            self.dirty.rest = true;
        }
    }
}

/// The revision to which a store at `revision` jumps.
fn target(revision: i64, clock_revision: i64, bumped_revision: i64) -> i64 {
    let clock_ahead = clock_revision.clamp(0, JUMP_REVISION_MAX) - revision;
    if clock_ahead <= 0 {
        return bumped_revision.max(revision + DISTANCE_WITHOUT_CLOCK);
    }
    // A bump beyond the clock must grow with the time too, or a second restore of the file would repeat the revisions of
    // the first. It grows more slowly, so that the clock overtakes it.
    (revision + clock_ahead).max(bumped_revision + clock_ahead / 2)
}
