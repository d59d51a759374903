//! The effects a node returns, and the messages that wait until a write is on disk.

use std::collections::VecDeque;

use raft::StateRole;
use raft::eraftpb::{self, MessageType};

use super::committed::Committed;
use super::message::{self, Kind, Outgoing};
use super::{Append, Effects, Install, Node, RaftError, ReadReady, cache, is_change};
use crate::log::{Entry, HardState, Mark};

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
    pub(super) held: VecDeque<(u64, Vec<Outgoing>)>,
    /// The last term for which [`Node::end_probing`] has answered.
    probed_in: u64,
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
        if message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject {
            let before = self.acknowledged.replace((message.term, message.index));
            if before == self.acknowledged && message.commit >= message.index {
                outgoing.kind = Kind::Repeated;
            }
        }
        outgoing
    }
}

impl Node {
    /// Returns the work to do now, or `None` if there is none.
    ///
    /// # Errors
    /// A committed membership change is invalid.
    pub fn effects(&mut self) -> Result<Option<Effects>, RaftError> {
        self.send_proposed();
        let mut released = std::mem::take(&mut self.writes.released);
        released.extend(self.take_heartbeat_answers());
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
        let mark = snapshot.map(|of| Mark { index: of.index, term: of.term });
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
        messages.extend(self.end_probing(&later));
        let now = now.iter().map(message::encode);
        let later: Vec<_> = later.iter().map(|message| self.writes.encode(message)).collect();
        if self.writes.promised != 0 && !self.forgets_to_hold() {
            self.hold(now.chain(later).collect());
        } else {
            messages.extend(now);
            if self.writes.unpersisted == 0 || self.forgets_to_hold() {
                messages.extend(later);
            } else {
                self.hold(later);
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
        while self.writes.held.front().is_some_and(|(held, _)| *held <= number) {
            self.writes
                .released
                .extend(self.writes.held.pop_front().into_iter().flat_map(|(_, held)| held));
        }
        if self.may_campaign()
            && let Some((until, message)) = self.told_to_lead.take()
            && self.ticks <= until
        {
            // Raft ignores the message if its term is old.
            let _ = self.raw.step(message);
            self.reset_election_timeout();
        }
    }

    /// Takes the responses to heartbeats, which are sent at once. They depend only on the term
    /// being on disk. Until it is, they are dropped, because the next heartbeat gets a new
    /// response. If they waited, a hanging disk or the installation of a snapshot would let them
    /// pile up, and would delay reads that need nothing else.
    fn take_heartbeat_answers(&mut self) -> Vec<Outgoing> {
        let is_answer = |message: &mut eraftpb::Message| {
            message.get_msg_type() == MessageType::MsgHeartbeatResponse
        };
        let is_written =
            self.writes.promised == 0 && self.term() == self.raw.store().hard_state.term;
        let answers = self.raw.raft.msgs.extract_if(.., is_answer);
        answers.filter(|_| is_written).map(|answer| message::encode(&answer)).collect()
    }

    /// A new leader sends a member no further entries until it has acknowledged the first ones. With a
    /// slow disk, the member's clients would wait as long. So it acknowledges at once what is committed
    /// and on its disk. That cannot help to commit anything, so it need not wait for the term either.
    fn end_probing(&mut self, held: &[eraftpb::Message]) -> Option<Outgoing> {
        let (term, logged) = (self.term(), self.logged());
        let accepted = held.iter().find(|message| {
            message.get_msg_type() == MessageType::MsgAppendResponse
                && !message.reject
                && message.term == term
        })?;
        let is_first = std::mem::replace(&mut self.writes.probed_in, term) < term;
        // The leader continues after `logged`, and must still have these entries.
        let is_near =
            (1..=self.retention.catch_up_entries / 2).contains(&(self.committed() - logged));
        if !is_first || !is_near || logged >= accepted.index || self.writes.installing.is_some() {
            return None;
        }
        let answer = eraftpb::Message { index: logged, commit: logged, ..accepted.clone() };
        Some(message::encode(&answer))
    }

    /// Holds messages until the last write is on disk.
    fn hold(&mut self, messages: Vec<Outgoing>) {
        if !messages.is_empty() {
            self.writes.held.push_back((self.writes.unpersisted, messages));
        }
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
