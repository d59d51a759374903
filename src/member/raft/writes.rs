//! The effects a node returns, and the messages that wait until a write is on disk.
//!
//! A *write* is an `Append` to the log or the `Install` of a snapshot. It has the number of the raft-rs `Ready` that it
//! comes from, and these numbers increase. `last_pending_write` is the newest write that is not yet on disk, and
//! `last_pending_vote_write` the newest such write that changes the term or vote. Each is 0 if there is none.
//!
//! A *held* message waits for a write. Once that is on disk, the message is *released* into the next effects. An
//! *acknowledgement* is a `MsgAppendResponse` that is not a rejection.

use std::collections::VecDeque;

use raft::eraftpb::{self, MessageType};
use raft::{Ready, StateRole};

use super::committed::Committed;
use super::message::{self, Outgoing};
use super::receipt::is_acknowledgement;
use super::{Append, Effects, Install, Node, RaftError, ReadReady, Removal, cache, is_change};
use crate::invariant::invariant;
use crate::log::{Entry, HardState, LogId};

/// Writes that are not yet on disk, and the messages that wait for them.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The highest number of a write that was returned and is not yet on disk; 0 if there is none.
    pub(super) last_pending_write: u64,
    /// The newest of these writes that changes the term or the vote; 0 if there is none.
    last_pending_vote_write: u64,
    /// Whether the hard state has changed since the last write that was returned.
    hard_state_is_new: bool,
    /// The commit index that this member would have after a crash.
    pub(super) commit_on_disk: u64,
    /// The number and the commit index of each pending write that has a hard state.
    pending_commits: VecDeque<(u64, u64)>,
    /// Messages that depend on a write, with the number of that write.
    pub(super) held: VecDeque<(u64, eraftpb::Message)>,
    /// Messages that no longer have to wait.
    released: Vec<Outgoing>,
    /// The snapshot that is being installed: the number to wait for, and the index of its last
    /// entry.
    pub(super) installing: Option<(u64, u64)>,
}

impl Writes {
    /// The state after a start with this commit index.
    pub(super) fn after(commit_on_disk: u64) -> Writes {
        Writes { commit_on_disk, ..Writes::default() }
    }

    /// Holds a message until the last write is on disk. An acknowledgement overwrites the last held message if it
    /// supersedes that message and both wait for the same write.
    fn hold(&mut self, message: eraftpb::Message) {
        match self.held.back_mut() {
            Some((number, last))
                if *number == self.last_pending_write && replaces(&message, last) =>
            {
                *last = message;
            }
            _ => self.held.push_back((self.last_pending_write, message)),
        }
    }

    /// Releases the messages that wait for the writes up to `number`, but drops each acknowledgement that the next one
    /// supersedes. After a long sync, an acknowledgement of each write would not fit into the queue for the leader.
    fn release(&mut self, number: u64) {
        while self.next_releasable(number).is_some()
            && let Some((_, message)) = self.held.pop_front()
        {
            let is_superseded =
                self.next_releasable(number).is_some_and(|next| replaces(next, &message));
            if !is_superseded {
                self.released.push(message::encode(&message));
            }
        }
    }

    /// The oldest held message, if it waits for no write after `persisted`.
    fn next_releasable(&self, persisted: u64) -> Option<&eraftpb::Message> {
        let (number, message) = self.held.front()?;
        if *number <= persisted { Some(message) } else { None }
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
        let mut messages = std::mem::take(&mut self.writes.released);
        messages.extend(self.take_urgent());
        // The next Ready waits until a snapshot is installed, because its entries follow that snapshot.
        if self.writes.installing.is_none() && self.raw.has_ready() {
            return self.handle_ready(messages).map(Some);
        }
        let snapshots_wanted = self.take_wanted();
        let committed = self.release_committed(Vec::new())?;
        if messages.is_empty() && snapshots_wanted.is_empty() && committed.is_empty() {
            return Ok(None);
        }
        Ok(Some(Effects { messages, snapshots_wanted, committed, ..Effects::default() }))
    }

    /// Turns the next `Ready` of raft-rs into effects. Its messages are sent after `messages`.
    fn handle_ready(&mut self, mut messages: Vec<Outgoing>) -> Result<Effects, RaftError> {
        let mut ready = self.raw.ready();
        let number = ready.number();
        let must_sync = ready.must_sync();
        let role = self.role_change();
        let entries: Vec<Entry> = ready.take_entries().into_iter().map(cache::from_raft).collect();
        let reads = ready.take_read_states().iter().filter_map(read_ready).collect();
        let mut committed: Vec<Entry> =
            ready.take_committed_entries().into_iter().map(cache::from_raft).collect();
        let leader_messages = ready.take_messages();
        let messages_after_write = ready.take_persisted_messages();

        // Update the cache at once. raft-rs reads it while the write to disk is in flight.
        let snapshot = self.cache_snapshot(&ready);
        // If a `Ready` had both a snapshot and entries, only the snapshot would be written, but the entries would be
        // acknowledged too.
        invariant!(
            snapshot.is_none() || entries.is_empty(),
            "no entries arrive between a snapshot and its installation"
        );
        self.committed.check_kept(&entries);
        self.raw.mut_store().append(&entries);
        self.cache_hard_state(&ready);
        let snapshots_wanted = self.take_wanted();
        self.raw.advance_append_async(ready);
        if snapshot.is_none() {
            // The entries to apply also include committed ones that are not yet on this member's disk.
            committed = self.take_committed(committed);
        }

        // A changed commit index alone is not worth a write: at startup it is raised to the applied
        // index, and the next entries carry it. The exception is the commit of a membership change.
        // If one of two voters is removed, and the other forgets that commit in a crash, it would
        // wait for the vote of the removed member.
        let hides_commit = self.hides_commit();
        let commits_change = hides_commit || committed.iter().any(is_change);
        let needs_write = must_sync || (self.writes.hard_state_is_new && commits_change);
        let hard_state = self.raw.store().hard_state;
        let install = snapshot.map(|log_id| Install { log_id, number, hard_state });
        let mut append = None;
        if needs_write {
            // With a snapshot, `install` is the write. It includes the hard state, and the `Ready` has no entries.
            if snapshot.is_none() {
                let hard_state =
                    if self.writes.hard_state_is_new { Some(hard_state) } else { None };
                append = Some(Append { number, entries, hard_state });
            }
            if self.writes.hard_state_is_new {
                self.writes.pending_commits.push_back((number, hard_state.commit));
            }
            self.writes.last_pending_write = number;
            self.writes.hard_state_is_new = false;
            self.writes.installing = snapshot.map(|last| (number, last.index));
        } else if self.writes.last_pending_write == 0 {
            // This Ready needs no write, so raft can mark it as persisted. That would also mark all earlier ones, so it
            // is done only if no write is pending.
            self.raw.on_persist_ready(number);
        }

        // A leader's messages do not have to wait for its own disk, except while its term is not on
        // disk. A single voter leads at once, and could forget its term in a crash. It would then
        // lead again in the same term, and a learner would receive two entries with the same index
        // and term. The other exception is `hides_commit`.
        let leader_must_wait = self.writes.last_pending_vote_write != 0 || hides_commit;
        for message in leader_messages {
            self.send_or_hold(message, leader_must_wait, &mut messages);
        }
        // The messages of a follower or candidate, such as votes and acknowledgements, wait for all pending writes.
        for message in messages_after_write {
            self.send_or_hold(message, self.writes.last_pending_write != 0, &mut messages);
        }

        // Entries that were applied before they were on disk can now be reported to raft-rs.
        if self.committed.applied_and_logged() > self.raw.raft.raft_log.applied {
            self.applied(self.committed.applied);
        }
        let committed = self.release_committed(committed)?;
        Ok(Effects { role, messages, snapshots_wanted, install, append, committed, reads })
    }

    /// Whether the removal of the other one of two voters is committed, but this member would forget that in a crash.
    /// The removed member must not learn of the commit yet, because it would stop, and this one would need its vote.
    fn hides_commit(&self) -> bool {
        let Some(Removal { index, member }) = self.raw.store().last_removal else { return false };
        if index <= self.writes.commit_on_disk || index > self.committed() {
            return false;
        }
        let raft = &self.raw.raft;
        let voters = raft.prs().conf().voters().ids();
        member != raft.id && voters.contains(member) && voters.iter().count() == 2
    }

    /// If the `Ready` has a snapshot, replaces the cached log with it and returns its last entry.
    fn cache_snapshot(&mut self, ready: &Ready) -> Option<LogId> {
        if ready.snapshot().is_empty() {
            return None;
        }
        let metadata = ready.snapshot().get_metadata();
        let last = LogId { index: metadata.index, term: metadata.term };
        self.raw.mut_store().reset(last, metadata.get_conf_state().clone());
        // The snapshot's configuration includes these changes. Entries committed earlier may
        // still be applied, and must not change the configuration again.
        self.changes.clear();
        self.committed = Committed::after(last.index);
        Some(last)
    }

    /// If the `Ready` has a new hard state, stores it in the cache and marks it for the next write.
    ///
    /// A new term or vote also sets `last_pending_vote_write`. Until that write is on disk, even a leader's messages
    /// are held, and heartbeat responses are dropped, because a crash could make this member forget the term.
    fn cache_hard_state(&mut self, ready: &Ready) {
        let Some(new) = ready.hs() else { return };
        let cache = self.raw.mut_store();
        if new.term != cache.hard_state.term || new.vote != cache.hard_state.vote {
            self.writes.last_pending_vote_write = ready.number();
        }
        cache.set_hard_state(HardState { term: new.term, vote: new.vote, commit: new.commit });
        self.writes.hard_state_is_new = true;
    }

    /// Adds a message to `outgoing`, or holds it until the last write is on disk.
    fn send_or_hold(
        &mut self,
        mut message: eraftpb::Message,
        must_wait: bool,
        outgoing: &mut Vec<Outgoing>,
    ) {
        // A heartbeat also carries the index that all members have, and reports a long silence of its receiver.
        self.add_replicated(&mut message);
        self.add_silence(&mut message);
        // `forgets_to_hold` is always false outside tests. The simulator turns it on to check that it detects a message
        // that is sent before its write is on disk.
        if must_wait && !self.forgets_to_hold() {
            // While an acknowledgement is held, a receipt can tell the leader that the entries have arrived.
            outgoing.extend(self.receipt_for(&message));
            self.writes.hold(message);
        } else {
            outgoing.push(message::encode(&message));
        }
    }

    /// Sends the followers the entries that were proposed since the last call. If they do not fit into
    /// one message, raft sends the rest when the follower answers.
    fn send_proposed(&mut self) {
        if std::mem::take(&mut self.has_unsent) && self.raw.raft.state == StateRole::Leader {
            self.raw.raft.bcast_append();
        }
    }

    /// Reports that the write with this number and all earlier ones are on disk. Informs raft-rs, and resumes what has
    /// waited for these writes: a snapshot installation ends, held messages are released, and a postponed leader
    /// transfer to this member begins its campaign.
    pub fn persisted(&mut self, number: u64) {
        // Each field becomes 0, for "none pending", unless it names a later write.
        if self.writes.last_pending_write <= number {
            self.writes.last_pending_write = 0;
        }
        if self.writes.last_pending_vote_write <= number {
            self.writes.last_pending_vote_write = 0;
        }
        while let Some(&(written, commit)) = self.writes.pending_commits.front()
            && written <= number
        {
            self.writes.commit_on_disk = commit;
            self.writes.pending_commits.pop_front();
        }
        self.raw.on_persist_ready(number);
        if let Some((install_number, index)) = self.writes.installing
            && install_number <= number
        {
            // The state machine now has the snapshot, so all entries up to its index count as applied.
            self.writes.installing = None;
            self.raw.advance_apply_to(index);
        }
        self.writes.release(number);
        // A `MsgTimeoutNow` is postponed until the whole log is on disk. It expires after the tick `until`, when the
        // leader has given up the transfer.
        if self.may_campaign()
            && let Some((until, message)) = self.pending_timeout_now.take()
            && self.ticks <= until
        {
            // Raft ignores the message if its term is old.
            let _ = self.raw.step(message);
            self.reset_election_timeout();
        }
    }

    /// Removes ReadIndex requests and heartbeat responses from the queue of raft-rs, and returns them to be sent at
    /// once. In a `Ready` they would wait for the disk, and so would linearizable reads.
    ///
    /// A heartbeat response needs only the term to be on disk. Until it is, responses are dropped, because the next
    /// heartbeat gets a new one.
    fn take_urgent(&mut self) -> Vec<Outgoing> {
        use MessageType::{MsgHeartbeatResponse, MsgReadIndex};
        let is_term_on_disk = self.is_term_on_disk();
        let messages = &mut self.raw.raft.msgs;
        let mut urgent: Vec<eraftpb::Message> = messages
            .extract_if(.., |one| matches!(one.msg_type, MsgHeartbeatResponse | MsgReadIndex))
            .filter(|one| is_term_on_disk || one.msg_type == MsgReadIndex)
            .collect();
        for one in &mut urgent {
            self.add_candidates(one);
        }
        urgent.iter().map(message::encode).collect()
    }

    /// Whether the current term and vote are on disk.
    pub(super) fn is_term_on_disk(&self) -> bool {
        // The cache has an older term than raft-rs until `effects` has returned the write of the new one.
        self.writes.last_pending_vote_write == 0 && self.term() == self.raw.store().hard_state.term
    }

    /// Whether the simulator has planted the bug of sending messages before their write.
    fn forgets_to_hold(&self) -> bool {
        #[cfg(test)]
        if self.planted.sends_before_fsync {
            return true;
        }
        false
    }
}

/// Converts a confirmed read of raft-rs. `None` if its context lacks the 24 bytes that `Node::read_index` takes.
fn read_ready(state: &raft::ReadState) -> Option<ReadReady> {
    let context = state.request_ctx.as_slice().try_into().ok()?;
    Some(ReadReady { context, index: state.index })
}
