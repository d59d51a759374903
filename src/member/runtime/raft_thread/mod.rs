//! The thread that owns the raft node.
//!
//! In each *turn*, the thread takes the inputs from its mailbox, passes them to the node, and processes the effects
//! (raft's `Ready`): messages go to other members, appends to the log thread, committed entries to the apply thread.
//! With several members, the thread never waits for any of them, so ticks and elections do not depend on the disk or
//! the network.
//!
//! ```text
//!   engine ──Propose, ReadIndex──▶┐             ┌──▶ outbox ─▶ other members
//!   peers ───Message, Forwarded──▶│             │
//!   log ─────Persisted───────────▶├─ mailbox ─▶ raft ──▶ log thread ──Persisted──┐
//!   apply ───Applied─────────────▶│             │                                │
//!                                 │             └──▶ apply thread ─Applied───────┤
//!                                 └◀─────────────────────────────────────────────┘
//! ```
//!
//! **A single-member cluster** has no elections and no messages that a slow disk could delay. So this thread writes
//! the log itself, which saves two wake-ups per write. The proposals that arrive meanwhile form the next write. This
//! mode begins once the member is a *lone leader*: it leads, is the only member, and has applied every acknowledged
//! write, so its reads do not need this thread.
//!
//! **Under light load,** the sender of a proposal or a message runs the turn itself (a *quick turn*, see
//! [`mailbox`]), unless the turn would wait for the disk.
//!
//! Mailboxes are unbounded queues. Other limits bound their content:
//! [`Waiters`](super::waiters::Waiters) limits proposals; proposals limit appends, entries and
//! their reports; the listeners' request limit bounds reads; and the senders' in-flight limits
//! bound messages.
//!
//! **A blocked disk** in a cluster does not stop the ticks, so a leader would keep leading although it then
//! needs one more follower for a quorum. When its oldest write has waited for an election timeout, the leader
//! transfers leadership. If no member takes over within another election timeout, it stops sending
//! messages, and the others elect a new leader. A leader whose disk is only slow transfers leadership
//! too: see `slow_disk`.

mod blocked_disk;
pub(crate) mod reads;
mod replay;
mod slow_disk;
mod traces;

use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use self::blocked_disk::{BlockedDisk, Reaction};
use self::reads::Reads;
pub(crate) use self::replay::Replay;
use self::slow_disk::SlowDisk;
use self::traces::Traces;
use super::log_writer::SharedLogWriter;
use super::mailbox::{self, Inbox, Mailbox, QUICK_BYTES_MAX, QUICK_ITEMS_MAX, Worker};
use super::messages::{
    ApplyTask, CheckpointTask, Flow, Install, LogTask, Proposal, ProposedChange, RaftInput, Traced,
};
use super::shared::MemberHandles;
use super::stop_file::StopFile;
use crate::error::Error;
use crate::log::{LogError, LogId};
use crate::log_event::DETAIL;
use crate::pb::kvorumpb::Refusal;
use crate::peer::snapshot::Arrived;
use crate::raft::{
    self, Append, Effects, Kind, Malformed, Node, Outgoing, RaftError, Refused, Role,
};

/// Maximum number of mailbox messages handled in one turn, so that a flood of proposals cannot
/// delay effects and ticks.
const INPUTS_PER_TURN: usize = 4096;
/// After a pause (a stopped process, a stalled machine) the node does not catch up on every missed
/// tick. Otherwise it would start an election although the leader is healthy.
const CATCH_UP_TICKS_MAX: u32 = 2;

/// After a turn with several writes or reads in flight, there are no quick turns for this long. They would
/// make the batches smaller, and each batch costs messages and a write of the log.
const BUSY_FOR: Duration = Duration::from_millis(20);

/// How the raft thread reaches other members. No method blocks.
pub trait Outbox: Send {
    /// Sends a message; returns `false` when it is dropped.
    fn send(&mut self, message: Outgoing) -> bool;

    /// Prepares a snapshot for a member that ends at or after `first_index`.
    /// [`RaftInput::SnapshotMade`] follows. Raft retries the request until then.
    fn make_snapshot(&mut self, to: u64, first_index: u64);
}

/// Everything the raft thread works with.
pub struct RaftParts {
    /// The new node.
    pub node: Node,
    /// The entries to apply before the node runs.
    pub replay: Replay,
    /// The thread's mailbox.
    pub mailbox: Inbox<RaftInput>,
    /// Sends messages to other members.
    pub outbox: Box<dyn Outbox>,
    /// Receives appends.
    pub log: Sender<LogTask>,
    /// The log, for appends while this member is a lone leader.
    pub writer: SharedLogWriter,
    /// Receives committed entries.
    pub apply: Mailbox<ApplyTask>,
    /// Installs received snapshots.
    pub checkpoint: Sender<CheckpointTask>,
    /// The member's shared data.
    pub shared: MemberHandles,
    /// One tick of raft's clock: `--heartbeat-interval`.
    pub tick: Duration,
    /// `--election-timeout`: a leader whose disk blocks for longer transfers leadership.
    pub election_timeout: Duration,
}

/// When dropped, tells the other threads that this thread has ended, even if the raft crate panics,
/// as it does when it finds an inconsistency. Otherwise they would wait forever, and reads would
/// continue as if this member were still the leader.
struct StopGuard {
    log: Sender<LogTask>,
    apply: Mailbox<ApplyTask>,
    shared: MemberHandles,
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.shared.published.set_stopped();
        let _ = self.log.send(LogTask::Stop);
        // Callers without an answer get one from the apply thread when it ends, or here if it has
        // ended already.
        if self.apply.send(ApplyTask::Stop).is_err() {
            self.shared.waiters.fail_all(&Error::Stopped);
        }
    }
}

/// The raft thread. The simulator runs it turn by turn instead.
pub struct RaftThread {
    parts: RaftParts,
    reads: Reads,
    next_tick: Instant,
    /// See [`BUSY_FOR`].
    busy_until: Instant,
    /// Writes that are not durable yet, with the time at which each began.
    unsynced: VecDeque<(u64, Instant)>,
    blocked_disk: BlockedDisk,
    /// Whether this leader sends nothing because of its blocked disk, so that the others elect a new one.
    is_silent: bool,
    /// The received snapshot whose message raft is processing.
    arrived: Option<Arrived>,
    /// The last [`LogTask::KeepAfter`].
    kept_after: Option<LogId>,
    slow_disk: SlowDisk,
    traces: Traces,
}

/// Why the raft thread ended by itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftFailure {
    #[error(transparent)]
    Raft(#[from] RaftError),
    #[error(transparent)]
    Peer(#[from] Malformed),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl RaftThread {
    /// A thread that has not run yet; its clock starts at `now`.
    pub fn new(parts: RaftParts, now: Instant) -> RaftThread {
        parts.shared.published.set_last_removed(parts.node.last_removed());
        let next_tick = now + parts.tick;
        let reads = Reads::new(
            parts.shared.identity.member_id,
            parts.shared.waiters.boot(),
            parts.election_timeout,
        );
        RaftThread {
            parts,
            reads,
            next_tick,
            busy_until: now,
            unsynced: VecDeque::new(),
            blocked_disk: BlockedDisk::default(),
            is_silent: false,
            arrived: None,
            kept_after: None,
            slow_disk: SlowDisk::default(),
            traces: Traces::default(),
        }
    }

    /// Applies a large backlog of committed entries (the *replay*), and then takes turns until told to stop. If this
    /// member is the only voter, it campaigns at once.
    pub fn run(self) {
        // Variables are dropped in reverse order: first the thread with its mailbox, then `_stop_guard`, which
        // notifies the other threads once no new requests can arrive.
        let _stop_guard = StopGuard {
            log: self.parts.log.clone(),
            apply: self.parts.apply.clone(),
            shared: self.parts.shared.clone(),
        };
        let mut thread = self;
        // A checkpoint during the replay can truncate the log, so the log thread must first learn what to retain.
        thread.update_log_retention();
        let begun = thread.replay().and_then(|flow| match flow {
            Flow::Continue => thread.begin(Instant::now()).map(|()| flow),
            Flow::Stop => Ok(flow),
        });
        if thread.stop_on_error(begun) == Flow::Continue {
            mailbox::run(&thread.parts.mailbox.mailbox(), Box::new(thread));
        }
    }

    /// Returns the result of a turn. If the turn failed, raises a fatal error and returns [`Flow::Stop`].
    fn stop_on_error(&self, turn: Result<Flow, RaftFailure>) -> Flow {
        turn.unwrap_or_else(|error| {
            let shared = &self.parts.shared;
            if let RaftFailure::Peer(Malformed::Diverged { .. }) = error {
                // This marker file prevents a restart, in which the leader's snapshot would overwrite the diverged
                // data.
                StopFile::Diverged.write(shared.member_dir.as_deref());
                shared.fatal.raise("raft", format!("{error}; {}", StopFile::Diverged));
            } else {
                shared.fatal.raise("raft", error);
            }
            Flow::Stop
        })
    }

    /// The node, which the simulation checks.
    #[cfg(test)]
    pub(crate) fn node(&self) -> &Node {
        &self.parts.node
    }

    /// Runs the first turn, in which a sole voter campaigns.
    pub(crate) fn begin(&mut self, now: Instant) -> Result<(), RaftFailure> {
        if self.parts.node.is_only_voter() {
            self.parts.node.campaign()?;
        }
        self.process_effects(now)
    }

    /// Handles the queued inputs, advances the clock to `now`, and processes the effects.
    pub(crate) fn take_turn(&mut self, now: Instant) -> Result<Flow, RaftFailure> {
        for _ in 0..INPUTS_PER_TURN {
            match self.parts.mailbox.next() {
                Some(RaftInput::Stop) => return Ok(Flow::Stop),
                Some(input) => self.handle_input(input, now)?,
                None => break,
            }
        }
        self.end_turn(now)
    }

    /// Runs a turn with `inputs` on the sender's thread. Returns them unhandled, to be queued, if the turn could take
    /// long, or if the member was recently under load (`busy_until`), when batching is cheaper.
    pub(crate) fn quick_turn_at(
        &mut self,
        inputs: Vec<RaftInput>,
        now: Instant,
    ) -> Result<Flow, Vec<RaftInput>> {
        if now < self.busy_until || !self.is_quick(&inputs) {
            return Err(inputs);
        }
        let handled = inputs.into_iter().try_for_each(|input| self.handle_input(input, now));
        let turn = handled.and_then(|()| self.end_turn(now));
        Ok(self.stop_on_error(turn))
    }

    /// Whether a turn with these inputs is short, and does not wait for the disk.
    fn is_quick(&self, inputs: &[RaftInput]) -> bool {
        let RaftParts { node, writer, shared, .. } = &self.parts;
        // `None` marks an input that is never handled in a quick turn.
        let bytes = inputs.iter().map(|input| match input {
            RaftInput::Propose { proposal, .. } | RaftInput::Forwarded { proposal, .. } => {
                Some(proposal.command.len())
            }
            RaftInput::Message(bytes) => Some(bytes.len()),
            RaftInput::ReadIndex(_) | RaftInput::Persisted(_) => Some(0),
            _ => None,
        });
        // The closure tells whether a member that has the entries up to `index` lacks only a few.
        let is_near_end = |index| node.last_index().saturating_sub(index) < QUICK_ITEMS_MAX as u64;
        // Only a lone leader writes the log in its turn, and none of these inputs can make this member one.
        let may_write = shared.published.is_lone_leader();
        let is_small = bytes.sum::<Option<usize>>().is_some_and(|bytes| bytes <= QUICK_BYTES_MAX);
        if !is_small {
            return false;
        }
        // A response from a lagging follower can make the leader encode megabytes.
        if !node.progress().iter().all(|member| is_near_end(member.matched)) {
            return false;
        }
        // A write is quick only if the log is in memory (`writer.is_quick`) and no other thread holds its lock.
        !may_write || writer.try_lock().is_some_and(|writer| writer.is_quick)
    }

    /// Finishes a turn after its inputs: ticks the node, starts a ReadIndex round, and processes the effects.
    fn end_turn(&mut self, now: Instant) -> Result<Flow, RaftFailure> {
        self.tick_if_due(now);
        let node = &self.parts.node;
        let uncommitted = node.last_index().saturating_sub(node.committed());
        // Concurrent writes or reads indicate load. Quick turns then pause, so that inputs collect into batches.
        if uncommitted > 1 || self.reads.queue.len() > 1 {
            self.busy_until = now + BUSY_FOR;
        }
        self.start_read_round(now);
        self.process_effects(now)?;
        // Lagging followers can need entries that are only on disk. The log thread reads them.
        for read in self.parts.node.take_log_reads() {
            let _ = self.parts.log.send(LogTask::Read(read));
        }
        Ok(Flow::Continue)
    }

    /// Starts a ReadIndex round for the queued reads, unless a round is in flight.
    fn start_read_round(&mut self, now: Instant) {
        let RaftParts { node, shared, .. } = &mut self.parts;
        if self.reads.start_round(node, now, shared.published.boot_clock()) {
            shared.metrics.server_slow_read_indexes_total.inc();
        }
    }

    /// If a tick is due: checks the leader's disk, ticks the node, and publishes the replication progress.
    fn tick_if_due(&mut self, now: Instant) {
        if self.next_tick > now {
            return;
        }
        // Heartbeats are sent with ticks. As in etcd, a heartbeat that is a whole interval late is
        // counted.
        let leads =
            self.parts.shared.published.role.borrow().is_leader && !self.parts.node.is_only_voter();
        if leads && now.saturating_duration_since(self.next_tick) > self.parts.tick {
            self.parts.shared.metrics.server_heartbeat_send_failures_total.inc();
            tracing::warn!(
                late = ?now.saturating_duration_since(self.next_tick),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded"
            );
        }
        // A test cluster turns this policy on so that late messages or a slow disk cause no election.
        let keeps_leader = self.parts.shared.policies.keep_leader.is_on();
        let RaftParts { node, tick, .. } = &mut self.parts;
        if !leads || keeps_leader {
            self.slow_disk = SlowDisk::default();
        } else if self.slow_disk.is_too_slow(now, *tick, node.committed(), node.logged())
            && node.transfer_leadership()
        {
            tracing::warn!(
                "the raft log's disk is slower than those of the other members, transferring \
                 leadership; check the disk of --data-dir or --wal-dir"
            );
        }
        // With `keep_leader`, a leader whose disk hangs also resumes its heartbeats.
        self.check_blocked_disk(now, leads && !keeps_leader);
        // After a pause, only a few missed ticks are made up. All of them could start a needless election.
        let mut ticks = 0;
        while self.next_tick <= now && ticks < CATCH_UP_TICKS_MAX {
            if keeps_leader {
                self.parts.node.tick_and_keep_leader();
            } else if !self.is_silent {
                self.parts.node.tick();
            }
            self.next_tick += self.parts.tick;
            ticks += 1;
        }
        // Skip the remaining missed ticks.
        if self.next_tick <= now {
            self.next_tick = now + self.parts.tick;
        }
        let RaftParts { node, tick, shared: MemberHandles { published, .. }, .. } = &self.parts;
        published.progress.send_replace(node.progress());
        published.count_commit_wait(*tick, node.committed(), node.last_index());
        self.update_log_retention();
    }

    /// Tells the log thread which entries to retain for lagging followers, as far as the disk has space.
    fn update_log_retention(&mut self) {
        let RaftParts { node, shared, log, .. } = &mut self.parts;
        // The node gets the current space limit first, because that limit decides which entries it keeps.
        node.keep_on_disk_at_most(
            shared.shortage.kept_log_bytes_max(shared.published.size_bytes()),
        );
        // The log must keep the entries after this one. With `None`, the node does not restrict truncations.
        let after = node.kept_on_disk_after();
        if self.kept_after != after {
            self.kept_after = after;
            let _ = log.send(LogTask::KeepAfter(after));
        }
    }

    /// Lets a leader that `may_give_way` react to a write that does not end.
    fn check_blocked_disk(&mut self, now: Instant, may_give_way: bool) {
        let RaftParts { node, election_timeout, .. } = &mut self.parts;
        let oldest_write = match self.unsynced.front() {
            Some((_, began)) if may_give_way => Some(*began),
            _ => None,
        };
        let reaction =
            self.blocked_disk.check(now, oldest_write, node.is_voter_ahead(), *election_timeout);
        if reaction == Reaction::Transfer {
            tracing::warn!(
                "the raft log's disk is blocked, transferring leadership; check the disk of \
                 --data-dir or --wal-dir"
            );
            node.transfer_leadership();
        } else if reaction == Reaction::FallSilent && !self.is_silent {
            tracing::warn!(
                "the raft log's disk is blocked, sending no heartbeats; check the disk of \
                 --data-dir or --wal-dir"
            );
        }
        self.is_silent = reaction == Reaction::FallSilent;
    }

    /// Handles one input, usually by passing it to the node. The resulting effects wait for the end of the turn, except
    /// after a snapshot.
    fn handle_input(&mut self, input: RaftInput, now: Instant) -> Result<(), RaftFailure> {
        let node = &mut self.parts.node;
        match input {
            RaftInput::Propose { proposal, term } => {
                let sequence = proposal.sequence;
                if let Err(refused) = self.propose(proposal, term) {
                    self.parts.shared.waiters.refuse(sequence, refused);
                }
            }
            RaftInput::Forwarded { proposal, term, refusals } => {
                let sequence = proposal.sequence;
                if let Err(refused) = self.propose(proposal, term) {
                    // The connection may be closed.
                    let _ = refusals.send(Refusal { sequence, reason: refused.into() });
                }
            }
            RaftInput::Message(bytes) => ignore_malformed(node.step(&bytes), ())?,
            RaftInput::Snapshot(arrived) => self.receive_snapshot(*arrived, now)?,
            RaftInput::SnapshotMade { to, log_id, configuration } => {
                node.offer_snapshot(to, log_id, &configuration);
            }
            RaftInput::SnapshotSent { to, index, is_installed } => {
                node.report_snapshot(to, index, is_installed);
            }
            RaftInput::LogRead { to, entries } => node.send_read(to, &entries),
            RaftInput::Connected(id) => node.peer_connected(id)?,
            RaftInput::Receiving(id) => node.peer_receiving(id),
            RaftInput::Unreachable { id, campaigns_early: true } => node.peer_disconnected(id),
            RaftInput::Unreachable { id, campaigns_early: false } => node.report_unreachable(id),
            RaftInput::ReadIndex(reply) => self.reads.queue.push(reply),
            // The caller may have given up.
            RaftInput::Progress(reply) => drop(reply.send(node.progress())),
            // `number` counts log writes, and is not an index. This write and all earlier ones are durable.
            RaftInput::Persisted(number) => {
                node.persisted(number);
                self.blocked_disk.note_synced(now);
                while self.unsynced.front().is_some_and(|(written, _)| *written <= number) {
                    self.unsynced.pop_front();
                }
            }
            RaftInput::Changed { index, is_accepted } => {
                node.change_applied(index, is_accepted)?;
                // A lone leader must stop skipping ReadIndex before a newly added member receives any message. Only the
                // entries before the change count as applied here.
                self.update_lone_leader(index.saturating_sub(1));
            }
            RaftInput::Applied(index) => {
                node.applied(index);
                self.update_lone_leader(index);
            }
            RaftInput::Transfer(to) => node.transfer_leadership_to(to),
            RaftInput::TransferLeadership => {
                node.transfer_leadership();
            }
            // A test pauses the member: this thread blocks while the gate is held.
            RaftInput::Wait { gate, arrived } => {
                // The sender may have given up.
                let _ = arrived.send(());
                gate.wait();
            }
            // The callers that read the mailbox handle `Stop` themselves.
            RaftInput::Stop => {}
        }
        Ok(())
    }

    /// Appends a proposal if this member leads in `term`. The check of the term makes retries safe: once the proposer
    /// has applied an entry of a later term, this attempt can no longer be committed.
    fn propose(&mut self, proposal: Proposal, term: u64) -> Result<(), Refused> {
        let RaftParts { node, shared, .. } = &mut self.parts;
        if node.term() != term {
            return Err(Refused::NotLeader);
        }
        match proposal.change {
            None => shared.leases.append(term, proposal.command, |command| {
                node.propose(command)?;
                Ok(node.last_index())
            }),
            // The proposer checks the change again, once it has applied the other one.
            Some(ProposedChange { checked_at: Some(index), .. })
                if node.may_have_change_after(index) =>
            {
                Err(Refused::Busy)
            }
            Some(ProposedChange { change, .. }) => node.propose_change(change, proposal.command),
        }?;
        if let Some(Traced { trace, .. }) = &proposal.traced {
            self.traces.appended(node.last_index(), trace);
        }
        Ok(())
    }

    /// Passes a received snapshot to raft, which decides at once whether to install it.
    ///
    /// An installation must not be delayed, because the message of a later snapshot would replace it. While another
    /// snapshot is being installed, the decision would come too late, so the sender has to retry (etcd #18055 was
    /// caused by two snapshots in a short time).
    fn receive_snapshot(&mut self, arrived: Arrived, now: Instant) -> Result<(), RaftFailure> {
        let message = arrived.begin.message.clone();
        let stepped = self.parts.node.step_snapshot(&message);
        // The result is `false` if another snapshot is being installed, or if the message is invalid.
        if !ignore_malformed(stepped, false)? {
            // Dropping `arrived` tells the sender to retry.
            return Ok(());
        }
        // If raft accepts the snapshot, `process_effects` takes it out of this field and starts the installation.
        self.arrived = Some(arrived);
        self.process_effects(now)?;
        // If raft does not need the snapshot because this member is ahead of it, report success.
        // Otherwise the sender has to retry.
        if let Some(unused) = self.arrived.take()
            && self.parts.node.committed() >= unused.begin.index
        {
            // The connection may be closed.
            let _ = unused.done.send(());
        }
        Ok(())
    }

    /// Passes the snapshot that raft has accepted to the checkpoint thread, which installs it.
    fn install(&mut self, install: raft::Install) {
        let raft::Install { log_id, number, hard_state } = install;
        self.parts.shared.published.set_committed(log_id.index);
        // Raft only restores the snapshot that it was just given.
        if let Some(Arrived { received_snapshot, done, .. }) = self.arrived.take() {
            let install = Install { received_snapshot, log_id, hard_state, number, done };
            let _ = self.parts.checkpoint.send(CheckpointTask::Install(Box::new(install)));
        }
    }

    /// Sends a message to a peer, and tells raft if the outbox has dropped it.
    fn send(&mut self, message: Outgoing) {
        let RaftParts { node, outbox, .. } = &mut self.parts;
        let Outgoing { to, kind, .. } = message;
        // A silent leader suppresses all messages: like heartbeats, ReadIndex and append messages would prevent the
        // others from electing a leader.
        let is_suppressed = self.is_silent;
        if is_suppressed || !outbox.send(message) {
            if let Kind::Snapshot(log_id) = kind {
                // Raft sends nothing else to that member until it learns the result of the
                // snapshot, so the transfer is reported as failed.
                node.report_snapshot(to, log_id.index, false);
            }
            if !is_suppressed {
                node.report_unreachable(to);
            }
        }
    }

    /// Processes the node's effects until there are none: the `Ready` loop of raft-rs.
    ///
    /// Errors of sends to the other threads are ignored. These threads end after the raft thread, so a send fails
    /// only after a failure that is already reported.
    fn process_effects(&mut self, now: Instant) -> Result<(), RaftFailure> {
        while let Some(effects) = self.parts.node.effects()? {
            let Effects { role, messages, snapshots_wanted, install, mut append, committed, reads } =
                effects;
            if let Some(role) = role {
                self.publish_role(role, now);
                self.reads.role_changed();
                self.traces.role_changed();
            }
            self.parts.shared.published.set_last_removed(self.parts.node.last_removed());
            for message in messages {
                self.send(message);
            }
            for to in snapshots_wanted {
                // The follower will need the entries after the snapshot. The log thread must learn that before it
                // truncates the log beyond the snapshot.
                self.update_log_retention();
                self.parts.outbox.make_snapshot(to, self.parts.node.log_start());
            }
            if let Some(install) = install {
                self.install(install);
            }
            // A lone leader writes the log on this thread, but must not overtake appends that the log thread still
            // has.
            let writes_here =
                self.parts.shared.published.is_lone_leader() && self.unsynced.is_empty();
            if !writes_here && let Some(append) = append.take() {
                self.unsynced.push_back((append.number, now));
                let traced = self.traces.take_writing();
                let _ = self.parts.log.send(LogTask::Append(append, traced));
            }
            // Committed entries can be applied before they are on this member's disk. `logged` is the last committed
            // index that is on that disk, and is published before the apply thread gets the entries.
            self.parts.shared.published.set_logged(self.parts.node.logged());
            if let Some(last) = committed.last() {
                let index = last.index;
                let term = last.term;
                self.traces.committed(index);
                self.parts.shared.published.set_committed(index);
                self.parts.shared.metrics.server_proposals_committed_total.set(index as i64);
                let task = ApplyTask::Entries(committed);
                // Under load, the apply thread batches entries. Otherwise a quick turn saves its wake-up.
                if now < self.busy_until {
                    let _ = self.parts.apply.send(task);
                } else {
                    let _ = self.parts.apply.handle(vec![task]);
                }
                let role = *self.parts.shared.published.role.borrow();
                // A leader knows that all its earlier entries are committed only when an entry of
                // its own term is committed (raft paper, 5.4.2).
                if role.is_leader && term == role.term {
                    self.reads.term_index.get_or_insert(index);
                }
            }
            for read in reads {
                if let Some(started_at) = self.reads.confirm(read.context, read.index, now) {
                    self.parts.shared.published.set_confirmed(Some(started_at));
                    // Reads that have arrived during the round would otherwise wait for the next turn, which
                    // may be that of the next tick.
                    self.start_read_round(now);
                }
            }
            // A lone leader's write comes last, so that the other effects do not wait for the disk.
            if let Some(append) = append {
                self.write_log(&append, now);
            }
        }
        Ok(())
    }

    /// Makes an append durable on this thread. Blocks.
    fn write_log(&mut self, append: &Append, now: Instant) {
        // The trace spans of this write end when the function returns.
        let _traced = self.traces.take_writing();
        let mut writer = self.parts.writer.lock();
        // The log thread has a timer only while the log is not attested, which the append will change (see below).
        let is_log_thread_idle = writer.is_attested();
        let is_durable = writer.append(append).and_then(|()| writer.sync()).is_ok();
        drop(writer);
        if is_durable {
            self.parts.node.persisted(append.number);
        } else {
            // The append never becomes durable, so later appends go to the log thread, which rejects them.
            self.unsynced.push_back((append.number, now));
        }
        // An idle log thread has no timer. Wake it, so that it reports the failure or *attests* the write: if no other
        // write follows, it adds an empty one, which proves to recovery that this one was synced.
        if is_log_thread_idle || !is_durable {
            let _ = self.parts.log.send(LogTask::Written);
        }
    }

    /// Publishes whether this member is a lone leader, given that all entries up to `applied` are applied.
    ///
    /// A leader that is the only member can skip ReadIndex once it has applied everything committed before its term,
    /// and everything that other members received before their removal. Being the only voter is not enough: a learner
    /// may apply entries before the leader does, and respond to its own clients.
    fn update_lone_leader(&mut self, applied: u64) {
        let RaftParts { node, shared: MemberHandles { published, .. }, .. } = &self.parts;
        let leads = published.role.borrow().is_leader;
        let has_applied = |index: Option<u64>| index.is_some_and(|index| index <= applied);
        // `term_index` is a committed entry of this leader's term, so it follows all entries of earlier terms.
        let is_own_quorum = leads && node.is_only_voter() && has_applied(self.reads.term_index);
        // `alone_index` keeps the commit index from the moment at which this leader was first seen to be alone.
        if leads && node.is_only_member() {
            self.reads.alone_index.get_or_insert(node.committed());
        } else {
            self.reads.alone_index = None;
        }
        let is_alone = is_own_quorum && has_applied(self.reads.alone_index);
        if published.is_lone_leader() != is_alone {
            published.set_lone_leader(is_alone);
        }
        // A sole voter needs no other member to confirm its leadership.
        if is_own_quorum {
            published.set_confirmed(Some(published.boot_clock().now()));
        }
    }

    /// Publishes a new leader or term, and invalidates earlier confirmations of leadership.
    fn publish_role(&self, role: Role, now: Instant) {
        let MemberHandles { published, metrics, .. } = &self.parts.shared;
        published.set_lone_leader(false);
        published.set_confirmed(None);
        let before = published.set_role(role, now);
        metrics.server_has_leader.set(i64::from(role.has_leader()));
        metrics.server_is_leader.set(i64::from(role.is_leader));
        if before.leader != role.leader && role.has_leader() {
            metrics.server_leader_changes_seen_total.inc();
        }
        if before.leader != role.leader || before.is_leader != role.is_leader {
            self.log_leader_change(before, role);
        }
    }

    /// Logs a change of leader. The loss of the leader causes a warning, unless a transfer is the likely reason.
    fn log_leader_change(&self, before: Role, role: Role) {
        let member = format!("{:x}", self.parts.shared.identity.member_id);
        let leader = format!("{:x}", role.leader);
        // The term must be new, because a leader that a transfer has elected can fail later in the same term.
        let is_transfer = role.term > before.term && self.parts.node.began_with_transfer(role.term);
        if role.is_leader {
            tracing::info!(name: DETAIL,
                member,
                term = role.term,
                "{member} became leader at term {}",
                role.term
            );
        } else if role.has_leader() {
            tracing::info!(name: DETAIL, member, term = role.term, leader, "following leader");
        } else if before.is_leader && role.term > before.term {
            // The usual end of a transfer. A leader that loses its quorum keeps its term, and warns below.
            let term = role.term;
            tracing::info!(name: DETAIL, member, term, "{member} became follower at term {term}");
        } else if is_transfer {
            let leader = format!("{:x}", before.leader);
            tracing::info!(name: DETAIL,
                member,
                term = role.term,
                leader,
                "lost leader, because it transfers its leadership"
            );
        } else {
            let leader = format!("{:x}", before.leader);
            tracing::warn!(
                member,
                term = role.term,
                leader,
                "lost leader, electing another: unless the leader was stopped, check its machine \
                     and the network"
            );
        }
        if role.has_leader() {
            // etcd's text, which scripts look for.
            tracing::info!(name: DETAIL, "raft.node: {member} elected leader {leader} at term {}", role.term);
        }
    }
}

impl Worker<RaftInput> for RaftThread {
    fn turn(&mut self) -> Flow {
        let turn = self.take_turn(Instant::now());
        self.stop_on_error(turn)
    }

    fn quick_turn(&mut self, inputs: Vec<RaftInput>) -> Result<Flow, Vec<RaftInput>> {
        self.quick_turn_at(inputs, Instant::now())
    }

    fn due_at(&self) -> Option<Instant> {
        Some(self.next_tick)
    }
}

/// Logs an invalid peer message and returns `fallback`, unless the error is fatal for this member.
fn ignore_malformed<T>(stepped: Result<T, Malformed>, fallback: T) -> Result<T, RaftFailure> {
    match stepped {
        Err(malformed) if malformed.is_fatal() => Err(malformed.into()),
        Err(malformed) => {
            tracing::warn!(
                %malformed,
                "ignored invalid message from another member; check that all members run \
                 compatible versions"
            );
            Ok(fallback)
        }
        Ok(stepped) => Ok(stepped),
    }
}

#[cfg(test)]
mod tests;
