//! Handles messages from other members.

use raft::eraftpb::{self, MessageType};
use raft::{ProgressState, StateRole};

use super::message::{self, Malformed};
use super::{LogCache, Node};

impl Node {
    /// Processes a message from another member.
    ///
    /// # Errors
    /// [`Malformed`]: the message was not passed to raft. The caller ignores most of these errors,
    /// see [`Malformed::is_fatal`].
    pub fn step(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let message = message::decode(bytes)?;
        if message.get_msg_type() == MessageType::MsgSnapshot {
            return Err(Malformed::Message("a snapshot message arrived without its snapshot"));
        }
        self.step_message(message)
    }

    /// Processes a snapshot message after its snapshot was received. Returns `false` and does
    /// nothing while another snapshot is being installed, because raft can track only one.
    ///
    /// The term may have changed during the transfer, and raft would ignore a message of an old
    /// term. Committed entries are the same for every leader, so the message is treated as one from
    /// the current leader.
    ///
    /// The caller must call `effects` before it steps another message. That call begins the installation, during which
    /// this member drops appends. An append before that call could put entries into the same `Ready` as the snapshot.
    /// Such entries cannot be written, so an invariant in `handle_ready` would stop the member.
    ///
    /// # Errors
    /// As [`Node::step`].
    pub fn step_snapshot(&mut self, bytes: &[u8]) -> Result<bool, Malformed> {
        if self.writes.installing.is_some() {
            return Ok(false);
        }
        let mut message = message::decode(bytes)?;
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return Err(Malformed::Message("a snapshot arrived with a message of another kind"));
        }
        let raft = &self.raw.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != 0;
        // The range excludes the invalid term 0, so that `step_message` still rejects it.
        if (1..raft.term).contains(&message.term) && follows {
            message.term = raft.term;
            message.from = raft.leader_id;
        }
        self.step_message(message).map(|()| true)
    }

    /// Validates a message, and handles or adjusts it where kvorum departs from raft-rs.
    fn step_message(&mut self, mut message: eraftpb::Message) -> Result<(), Malformed> {
        message::check(&self.raw, &message)?;
        let leads = self.raw.raft.state == StateRole::Leader;
        if message.get_msg_type() == MessageType::MsgReadIndex && !leads {
            // Raft would forward the request, possibly in a loop between members.
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgReadIndex
            && self.is_majority_with(message.from)
        {
            self.answer_read(message);
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgRequestVote
            && message.term < self.raw.raft.term
        {
            // raft-rs would not respond. The rejection tells the candidate the current term.
            self.raw.raft.msgs.push(refusal(&self.raw.raft, &message));
            return Ok(());
        }
        // These calls track whether a leader transfer begins a term, whether the leader hears its followers, and which
        // voters have no leader.
        self.note_transfer(&message);
        self.note_silence(&message);
        self.note_candidates(&message);
        match message.get_msg_type() {
            MessageType::MsgTransferLeader => {
                self.step_transfer_request(&message);
                return Ok(());
            }
            // The leader sends a dropped append again.
            MessageType::MsgAppend if self.writes.installing.is_some() || self.has_backlog() => {
                return Ok(());
            }
            MessageType::MsgAppend => skip_committed(&mut message, self.committed()),
            MessageType::MsgTimeoutNow if !self.may_campaign() => {
                // `persisted` steps the message once the log is on disk. It expires after an election timeout, when the
                // leader cancels the transfer.
                let until = self.ticks + self.election_ticks();
                self.pending_timeout_now = Some((until, message));
                return Ok(());
            }
            _ => {}
        }
        self.step_raft(message);
        Ok(())
    }

    /// Passes a message to raft-rs. Also records what the message says about its sender, limits repeated probes, and
    /// keeps the log for a sender that has installed a snapshot.
    fn step_raft(&mut self, message: eraftpb::Message) {
        let from = message.from;
        let kind = message.get_msg_type();
        self.end_needless_probe(&message);
        // The message can end a snapshot transfer or unpause a probe, so both states are read before it is handled.
        let snapshot_before = self.snapshot_in_flight(from);
        let is_probed_already = self.is_probed(from);
        // These calls record that the sender is responsive, which entries it has received but not yet synced, and, from
        // a heartbeat, the index that all members have.
        self.note_response(from, kind);
        self.note_receipt(&message);
        self.note_replicated(&message);
        let first_new_message = self.raw.raft.msgs.len();
        // Raft returns an error for messages from members it does not know (yet, or any more).
        let _ = self.raw.step(message);
        if kind == MessageType::MsgHeartbeatResponse && is_probed_already {
            // raft-rs repeats the unanswered probe at full size. One entry per tick is enough.
            self.shorten_probe(from, first_new_message);
        }
        // A member that catches up after a snapshot is alive, so each message extends the time for which the entries
        // after that snapshot are kept. In both calls, `true` says that the snapshot is installed.
        if let Some(kept) = self.retention.kept_for.get(&from)
            && kept.is_installed
        {
            self.keep_log_for(from, kept.after_index, true);
        } else if let Some(index) = snapshot_before
            && self.snapshot_in_flight(from).is_none()
        {
            // The member has acknowledged the snapshot before the thread that sent it got the result.
            self.keep_log_for(from, index, true);
        }
        // raft-rs draws a random timeout when its term or role changes. The one from the seed replaces it.
        self.reset_election_timeout();
    }

    /// Whether this member and one other member are a majority of the voters, as in a cluster of three.
    fn is_majority_with(&self, other: u64) -> bool {
        let raft = &self.raw.raft;
        raft.prs().has_quorum(&[raft.id, other].into_iter().collect())
    }

    /// Answers a follower's request for a read index without the round of heartbeats that raft would send. The leader
    /// and this follower must be a majority.
    ///
    /// That round proves that a majority was still in the leader's term after the read began. Here the leader is in
    /// that term now, and the follower ignores the response if it is in a later term. So a response that the follower
    /// accepts proves the same. No clock is involved.
    fn answer_read(&mut self, mut request: eraftpb::Message) {
        let raft = &mut self.raw.raft;
        // Before a commit in its own term, a leader may not know all committed entries. The follower asks again.
        if !raft.commit_to_current_term() {
            return;
        }
        let mut response = eraftpb::Message::default();
        response.set_msg_type(MessageType::MsgReadIndexResp);
        response.from = raft.id;
        response.to = request.from;
        response.term = raft.term;
        response.index = raft.raft_log.committed;
        // The request's only entry carries the context by which the follower identifies the read.
        response.set_entries(request.take_entries());
        raft.msgs.push(response);
    }

    /// Whether this member's entries in memory are at their limit, and some wait to be persisted or applied. It then
    /// drops appends. This bounds its memory, because the leader sends another append after each heartbeat response,
    /// even if nothing was acknowledged.
    ///
    /// A member with nothing to persist or apply accepts appends even above the limit. Otherwise it could be stuck: its
    /// uncommitted entries stay in memory, and a heartbeat commits only those that the leader knows to match.
    pub(crate) fn has_backlog(&self) -> bool {
        let is_busy =
            self.writes.last_pending_write != 0 || self.committed.applied < self.committed();
        is_busy && self.raw.store().bytes >= self.backlog_bytes_max
    }

    /// Resumes streaming to a member in the state Probe if it has the whole log, and responds to a heartbeat.
    ///
    /// raft-rs leaves that state only when the match index rises. So a member that was unreachable and has missed
    /// nothing would stay in it until the next write, and the writes after that one would wait for its response.
    fn end_needless_probe(&mut self, response: &eraftpb::Message) {
        let raft = &mut self.raw.raft;
        if response.get_msg_type() != MessageType::MsgHeartbeatResponse
            || response.term != raft.term
            || raft.state != StateRole::Leader
        {
            return;
        }
        let last_index = raft.raft_log.last_index();
        if let Some(progress) = raft.mut_prs().get_mut(response.from)
            && progress.state == ProgressState::Probe
            && progress.matched == last_index
        {
            progress.become_replicate();
        }
    }

    /// Whether a probe was sent to a member and is not answered yet.
    fn is_probed(&self, id: u64) -> bool {
        let progress = self.raw.raft.prs().get(id);
        progress.is_some_and(|progress| progress.state == ProgressState::Probe && progress.paused)
    }

    /// Trims or drops the probe for `to` among the messages that raft-rs has just queued.
    ///
    /// After each heartbeat response, raft-rs (like etcd) assumes that the probe was lost and sends
    /// it again with as many entries as fit into a message. A member that was unresponsive for a
    /// while answers many heartbeats at once. One probe with one entry per heartbeat interval is
    /// enough. With no entry, raft would treat the acknowledgement as a stale one.
    fn shorten_probe(&mut self, to: u64, first_new_message: usize) {
        // Each tick clears `probed_again`, so only the first repeated probe of a tick is kept.
        let is_first = self.probed_again.insert(to);
        // On a slow link, heartbeats overtake the probe. Copies of it would only wait behind it.
        let is_repeated = is_first && !self.is_receiving(to);
        let messages = &mut self.raw.raft.msgs;
        for mut message in messages.split_off(first_new_message.min(messages.len())) {
            let is_probe = message.to == to && message.get_msg_type() == MessageType::MsgAppend;
            if is_probe {
                message.entries.truncate(1);
            }
            if is_repeated || !is_probe {
                messages.push(message);
            }
        }
    }
}

/// Trims an append that contains the entry at the commit index, so that it starts after that entry. A leader sends such
/// an append after this member was unreachable.
///
/// raft-rs (like etcd) ignores an append that starts at or below the commit index, including its new entries, and then
/// rejects the next one. Both responses wait for this member's disk, and so would its clients.
fn skip_committed(append: &mut eraftpb::Message, committed: u64) {
    if let Some(entry) = append.entries.iter().find(|entry| entry.index == committed) {
        append.index = entry.index;
        append.log_term = entry.term;
        append.entries.retain(|entry| entry.index > committed);
    }
}

/// The response to a vote request (not a pre-vote request) of an old term, as in section 5.1 of the
/// raft paper. raft-rs (like etcd) does not respond. Without pre-vote, or after it succeeded, a
/// voter with a lower term that is the only one able to win would then never catch up: each
/// campaign of the other voter, which cannot win, raises that voter's term again.
fn refusal(raft: &raft::Raft<LogCache>, request: &eraftpb::Message) -> eraftpb::Message {
    let mut refusal = eraftpb::Message::default();
    refusal.set_msg_type(MessageType::MsgRequestVoteResponse);
    refusal.from = raft.id;
    refusal.to = request.from;
    refusal.term = raft.term;
    refusal.reject = true;
    refusal
}
