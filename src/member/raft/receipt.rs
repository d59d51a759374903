//! Keeps the leader sending entries to a follower whose disk is slow.
//!
//! Raft sends a follower one append at first, and later [`MAX_MESSAGES_IN_FLIGHT`], before it waits for an
//! acknowledgement. The acknowledgement waits for the follower's disk, and so would the follower's clients. A *receipt* is
//! sent at once, and names the last entry that has arrived. That entry never counts for a commit, so a receipt
//! need not wait until the term is on disk either.
//!
//! A receipt is an acknowledgement of index 0, which raft-rs itself ignores.
//! `reject_hint` has the last entry that has arrived. `commit` has [`Node::logged`], the last entry that is both
//! committed and on the follower's disk.

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::message::{self, Outgoing};
use super::{MAX_MESSAGES_IN_FLIGHT, Node};

/// A follower sends a receipt for the first append of each tick and term, which may be a probe, and then
/// after this many appends.
const APPENDS_PER_RECEIPT: usize = MAX_MESSAGES_IN_FLIGHT / 4;
/// A follower sends no receipt while this many messages wait for its disk, about one for each write. The
/// leader then sends one append per heartbeat.
pub(super) const HELD_MESSAGES_MAX: usize = 16 * 1024;

/// The last receipt of a follower.
#[derive(Debug, Default)]
pub(super) struct LastReceipt {
    term_and_tick: (u64, u64),
    appends_since: usize,
}

pub(super) fn is_acknowledgement(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject
}

impl Node {
    /// The receipt to send while the acknowledgement `held` waits for the disk, if one is due. It is due for the first
    /// append of each tick and term, and then after every `APPENDS_PER_RECEIPT` appends.
    pub(super) fn receipt_for(&mut self, held: &Message) -> Option<Outgoing> {
        let term = self.term();
        let logged = self.logged();
        let acknowledges_new_entries =
            is_acknowledgement(held) && held.term == term && held.index > logged;
        // A receipt makes the leader send more appends. This member would drop them during a snapshot installation, and
        // their acknowledgements would lengthen the queue of held messages.
        let is_busy =
            self.writes.installing.is_some() || self.writes.held.len() >= HELD_MESSAGES_MAX;
        if !acknowledges_new_entries || is_busy {
            return None;
        }
        let term_and_tick = (term, self.ticks);
        let last = &mut self.last_receipt;
        last.appends_since += 1;
        if last.term_and_tick == term_and_tick && last.appends_since < APPENDS_PER_RECEIPT {
            return None;
        }
        *last = LastReceipt { term_and_tick, appends_since: 0 };
        let receipt = Message { index: 0, reject_hint: held.index, commit: logged, ..held.clone() };
        Some(message::encode(&receipt))
    }

    /// Handles a follower's receipt on the leader, and ignores all other messages. Updates the follower's progress so
    /// that the leader sends it further entries without waiting for its disk.
    pub(super) fn note_receipt(&mut self, message: &Message) {
        let raft = &mut self.raw.raft;
        let logged = message.commit;
        let arrived = message.reject_hint;
        // An ordinary acknowledgement has 0 in `reject_hint`, which is outside this range.
        let is_receipt = is_acknowledgement(message)
            && (logged + 1..=raft.raft_log.last_index()).contains(&arrived);
        if !is_receipt || raft.state != StateRole::Leader || message.term != raft.term {
            return;
        }
        // A leader steps down if its entries do not arrive. The receipt proves that they do.
        self.stall.note_received(message.from, arrived);
        let Some(progress) = raft.mut_prs().get_mut(message.from) else { return };
        let was_paused = progress.is_paused();
        match progress.state {
            // The appends that have arrived leave the window of messages in flight, which makes room for more.
            ProgressState::Replicate => progress.ins.free_to(arrived),
            // The follower has accepted the probe, so the leader can stream the entries after `arrived`.
            ProgressState::Probe if arrived >= progress.next_idx => {
                // After a lost message, raft resumes at the match index. From 0 it would need a snapshot.
                // `logged` is committed and on the follower's disk, so it is a valid match index.
                progress.maybe_update(logged);
                progress.become_replicate();
                progress.optimistic_update(arrived);
            }
            ProgressState::Probe | ProgressState::Snapshot => return,
        }
        if was_paused {
            raft.send_append(message.from);
        }
    }
}
