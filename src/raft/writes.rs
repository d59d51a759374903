//! The effects a node returns, and the messages that wait until a write is on disk.

use std::collections::VecDeque;

use raft::StateRole;
use raft::eraftpb::{self, MessageType};

use super::committed::Committed;
use super::message::{self, Kind, Outgoing};
use super::receipt::is_acknowledgement;
use super::{Append, Effects, Install, Node, RaftError, ReadReady, cache, is_change};
use crate::log::{Entry, HardState, LogId};

/// Writes that are not yet on disk, and the messages that wait for them.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The highest number of a write that was returned and is not yet on disk; 0 if there is none.
    pub(super) unpersisted: u64,
    /// The newest of them that has another term or vote than the one on disk; 0: none.
    promised: u64,
    /// The newest of these writes that changes the term or vote on disk; 0 if there is none.
    hard_state_is_new: bool,
    /// Messages that depend on a write, with the number of that write.
    pub(super) held: VecDeque<(u64, eraftpb::Message)>,
    /// The term and index of the last acknowledgement, unless it may be lost.
    pub(super) acknowledged: Option<(u64, u64)>,
    /// Messages that no longer have to wait.
    released: Vec<Outgoing>,
    /// The snapshot that is being installed: the number to wait for, and the index of its last
    /// entry.
    pub(super) installing: Option<(u64, u64)>,
}

impl Writes {
    /// A follower also acknowledges the append that only tells it the commit index. The leader does not wait
    /// for that. Sent at once, these would be a quarter of the messages of a single write.
    fn encode(&mut self, message: &eraftpb::Message) -> Outgoing {
        let mut outgoing = message::encode(message);
        if is_acknowledgement(message) {
            let before = self.acknowledged.replace((message.term, message.index));
            if before == self.acknowledged && message.commit >= message.index {
                outgoing.kind = Kind::Repeated;
            }
        }
        outgoing
    }

    /// Holds a message until the last write is on disk.
    fn hold(&mut self, message: eraftpb::Message) {
        match self.held.back_mut() {
            Some((number, last)) if *number == self.unpersisted && replaces(&message, last) => {
                *last = message;
            }
            _ => self.held.push_back((self.unpersisted, message)),
        }
    }

    /// Releases the messages that wait for the writes up to `number`. After a long sync, an acknowledgement
    /// of each write would not fit into the queue for the leader.
    fn release(&mut self, number: u64) {
        let is_due = |held: &&(u64, eraftpb::Message)| held.0 <= number;
        while self.held.front().as_ref().is_some_and(is_due)
            && let Some((_, message)) = self.held.pop_front()
        {
            if !self.held.front().filter(is_due).is_some_and(|(_, next)| replaces(next, &message)) {
                let outgoing = self.encode(&message);
                self.released.push(outgoing);
            }
        }
    }
}

/// Whether both are acknowledgements, and `later` makes `earlier` unnecessary.
fn replaces(later: &eraftpb::Message, earlier: &eraftpb::Message) -> bool {
    is_acknowledgement(later)
        && is_acknowledgement(earlier)
        && (later.to, later.term) == (earlier.to, earlier.term)
        && later.index >= earlier.index
}

impl Node {
    /// Returns the work to do now, or `None` if there is none.
    ///
    /// # Errors
    /// A committed membership change is invalid.
    pub fn effects(&mut self) -> Result<Option<Effects>, RaftError> {
        self.send_proposed();
        let mut released = std::mem::take(&mut self.writes.released);
        released.extend(self.take_urgent());
        if self.writes.installing.is_some() || !self.raw.has_ready() {
            let snapshots_wanted = self.take_wanted();
            let is_nothing = released.is_empty() && snapshots_wanted.is_empty();
            let effects = Effects { messages: released, snapshots_wanted, ..Effects::default() };
            return Ok((!is_nothing).then_some(effects));
        }
        let mut ready = self.raw.ready();
        let number = ready.number();
        let must_sync = ready.must_sync();
        let role = self.role_change();
        let entries: Vec<Entry> = ready.take_entries().into_iter().map(cache::from_raft).collect();
        let hard_state =
            ready.hs().map(|hs| HardState { term: hs.term, vote: hs.vote, commit: hs.commit });
        let reads = ready.take_read_states().iter().filter_map(read_ready).collect();
        let committed: Vec<Entry> =
            ready.take_committed_entries().into_iter().map(cache::from_raft).collect();
        let mut messages = released;
        let now = ready.take_messages();
        let later = ready.take_persisted_messages();
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().get_metadata());

        let store = self.raw.store();
        let promises = hard_state.is_some_and(|new| {
            let durable = store.hard_state;
            (new.term, new.vote) != (durable.term, durable.vote)
        });
        let mark = snapshot.map(|of| LogId { index: of.index, term: of.term });
        let configuration = snapshot.map(|of| of.get_conf_state().clone());
        let store = self.raw.mut_store();
        if let (Some(mark), Some(configuration)) = (mark, configuration) {
            store.reset(mark, configuration);
            // The snapshot's configuration includes these changes. Entries committed earlier may
            // still be applied, and must not change the configuration again.
            self.changes.clear();
            self.committed = Committed::after(mark.index);
        }
        self.committed.check_kept(&entries);
        store.append(&entries);
        if let Some(hard_state) = hard_state {
            store.set_hard_state(hard_state);
            self.writes.hard_state_is_new = true;
        }
        let hard_state = store.hard_state;
        let snapshots_wanted = self.take_wanted();
        self.raw.advance_append_async(ready);

        let committed = if mark.is_none() { self.take_committed(committed) } else { committed };
        let install = mark.map(|mark| Install { mark, number, hard_state });
        // A changed commit index alone is not worth a write: at startup it is raised to the applied
        // index, and the next entries carry it. A committed configuration change is written at
        // once. After a crash it tells this member which voters to ask, and the last of two voters
        // may be alone.
        let writes =
            must_sync || (self.writes.hard_state_is_new && committed.iter().any(is_change));
        let append = (writes && install.is_none()).then(|| {
            let hard_state = self.writes.hard_state_is_new.then_some(hard_state);
            Append { number, entries, hard_state }
        });
        if writes {
            self.writes.unpersisted = number;
            self.writes.hard_state_is_new = false;
            self.writes.installing = install.as_ref().map(|install| (number, install.mark.index));
        } else if self.writes.unpersisted == 0 {
            // This effect needs no write, so raft can mark it as persisted.
            self.raw.on_persist_ready(number);
        }
        if promises {
            self.writes.promised = number;
        }
        // A leader's messages do not have to wait for its own disk, except while its term is not on
        // disk. A single voter leads at once, and could forget its term in a crash. It would then
        // lead again in the same term, and a learner would receive two entries with the same index
        // and term.
        for (batch, waits_for) in [(now, self.writes.promised), (later, self.writes.unpersisted)] {
            for mut message in batch {
                self.add_replicated(&mut message);
                self.add_silence(&mut message);
                if waits_for == 0 || self.forgets_to_hold() {
                    messages.push(self.writes.encode(&message));
                } else {
                    messages.extend(self.receipt_for(&message));
                    self.writes.hold(message);
                }
            }
        }
        if self.committed.applied_and_logged() > self.raw.raft.raft_log.applied {
            self.applied(self.committed.applied);
        }
        for entry in &committed {
            self.note_change(entry)?;
        }
        Ok(Some(Effects { role, messages, snapshots_wanted, install, append, committed, reads }))
    }

    /// Sends the followers the entries that were proposed since the last call. If they do not fit into
    /// one message, raft sends the rest when the follower answers.
    fn send_proposed(&mut self) {
        if std::mem::take(&mut self.has_unsent) && self.raw.raft.state == StateRole::Leader {
            self.raw.raft.bcast_append();
        }
    }

    /// Reports that the write with this number and all earlier ones are on disk.
    pub fn persisted(&mut self, number: u64) {
        if self.writes.unpersisted <= number {
            self.writes.unpersisted = 0;
        }
        if self.writes.promised <= number {
            self.writes.promised = 0;
        }
        let installed = self.writes.installing.take_if(|(installing, _)| *installing <= number);
        self.raw.on_persist_ready(number);
        if let Some((_, index)) = installed {
            self.raw.advance_apply_to(index);
        }
        self.writes.release(number);
        if self.may_campaign()
            && let Some((until, message)) = self.told_to_lead.take()
            && self.ticks <= until
        {
            // Raft ignores the message if its term is old.
            let _ = self.raw.step(message);
            self.reset_election_timeout();
        }
    }

    /// Takes the messages that reads need, which are sent at once: requests for a read index, and responses
    /// to heartbeats. A response depends only on the term being on disk. Until it is, responses are dropped,
    /// because the next heartbeat gets a new one.
    fn take_urgent(&mut self) -> Vec<Outgoing> {
        use MessageType::{MsgHeartbeatResponse, MsgReadIndex};
        let is_written = self.is_term_on_disk();
        let messages = &mut self.raw.raft.msgs;
        messages
            .extract_if(.., |one| matches!(one.msg_type, MsgHeartbeatResponse | MsgReadIndex))
            .filter(|one| is_written || one.msg_type == MsgReadIndex)
            .map(|one| message::encode(&one))
            .collect()
    }

    /// Whether the current term and vote are on disk.
    pub(super) fn is_term_on_disk(&self) -> bool {
        self.writes.promised == 0 && self.term() == self.raw.store().hard_state.term
    }

    fn forgets_to_hold(&self) -> bool {
        #[cfg(test)]
        if self.planted.sends_before_fsync {
            return true;
        }
        false
    }
}

fn read_ready(state: &raft::ReadState) -> Option<ReadReady> {
    let context = state.request_ctx.as_slice().try_into().ok()?;
    Some(ReadReady { context, index: state.index })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_acknowledgement_of_committed_entries_can_wait() {
        let mut writes = Writes::default();
        for (term, index, commit, reject, kind) in [
            (1, 5, 4, false, Kind::Log),
            (1, 5, 4, false, Kind::Log),
            (1, 5, 5, false, Kind::Repeated),
            (1, 5, 5, true, Kind::Log),
            (2, 5, 5, false, Kind::Log),
            (2, 6, 6, false, Kind::Log),
            (2, 6, 6, false, Kind::Repeated),
        ] {
            let mut message =
                eraftpb::Message { term, index, commit, reject, ..Default::default() };
            message.set_msg_type(MessageType::MsgAppendResponse);
            assert_eq!(writes.encode(&message).kind, kind, "{message:?}");
        }
    }
}
