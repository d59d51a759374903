//! Consensus: the only module that uses the raft crate. `src/member/raft/README.md` lists where kvorum departs from it.
//!
//! [`Node`] wraps raft-rs without doing any I/O. The caller makes method calls (a tick, a proposal,
//! "that write is on disk", "that entry is applied"). [`Node::effects`] returns the resulting work
//! as values, and the caller carries it out:
//!
//! ```text
//!   tick / step / propose / read_index / persisted / change_applied / applied / offer_snapshot
//!                        │
//!                     ┌──▼───┐  effects()   role      → published
//!                     │ Node │ ──────────▶  messages  → other members
//!                     └──────┘              wanted    → create a snapshot, then offer_snapshot(to)
//!                                           install   → checkpoint thread, then persisted(number)
//!                                           append    → the log, then persisted(number)
//!                                           committed → apply thread, then applied(index)
//!                                           reads     → the caller that sent that context
//! ```
//!
//! Invariants:
//! * `Node` uses no thread, clock, socket, file or random number. The caller defines the length of
//!   a tick (`--heartbeat-interval`). The same calls always lead to the same effects.
//! * The caller carries out the effects of one call in order. Appends can overlap: the node may
//!   return a second one while the first is still being fsynced. A leader does not wait for its own
//!   disk before it sends messages. Messages that acknowledge a write or grant a vote are held
//!   until that write is on disk ([`Node::persisted`]).
//! * An entry is committed only after a majority has it on disk, also in a cluster of one. It
//!   may be applied before this member has it on disk: see [`Node::logged`].
//! * [`LogCache`] holds all entries that are not yet applied and the last applied ones, so raft
//!   never reads the disk. The caller reads older entries for a member that is behind
//!   ([`Node::take_log_reads`]). A member that needs entries that are no longer kept receives a snapshot.
//! * Raft's configuration matches the state machine's member list. A committed change takes effect
//!   after the state machine has accepted it ([`Node::change_applied`]). Only one change, of one
//!   member, is in progress at a time, so there is never a joint configuration. A leader that is
//!   removed steps down at once.

mod cache;
mod candidates;
mod change;
mod committed;
mod election;
mod from_disk;
mod leader_transfer;
mod logger;
mod message;
mod one_way;
mod receipt;
mod receive;
mod retention;
mod slow_link;
mod stall;
mod types;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, ConfChangeV2};
use raft::{Config as RaftConfig, ProgressState, RawNode, StateRole};

use crate::error::advice::re_add;
use crate::log::{Entry, HardState, LogId};
use cache::OnDisk;
pub(crate) use cache::{LogCache, REPLICATED_BYTES_MAX, applied_bytes_max_with_disk};
use candidates::Candidates;
pub use change::{Change, is_change, last_removal};
pub(crate) use change::{Removal, change_entry, normal_entry};
use committed::Committed;
use election::ElectionTimeout;
use leader_transfer::LeaderTransfer;
pub use message::{Kind, Outgoing};
pub(crate) use message::{Malformed, Promise};
use one_way::OneWay;
use receipt::LastReceipt;
use retention::Retention;
use stall::Stall;
pub(crate) use types::{Append, Effects, Install, LogRead, Progress, RaftError, ReadReady};
pub use types::{Configuration, Refused, Role, Start};
use writes::Writes;

/// Maximum size of the entries in one message between members, in bytes. Same value as etcd.
const MAX_MESSAGE_BYTES: u64 = 1024 * 1024;
/// Maximum number of appends to one member without an acknowledgement or a [`receipt`]. Same value as etcd.
const MAX_MESSAGES_IN_FLIGHT: usize = 512;
/// Maximum size of proposed entries that are not yet committed, in bytes. The engine admits less.
const MAX_UNCOMMITTED_BYTES: u64 = 256 * 1024 * 1024;
/// Maximum size of the entries in memory while some wait to be persisted or applied, in bytes. Above this
/// limit the node drops appends from the leader, which sends them again. It must exceed
/// [`MAX_UNCOMMITTED_BYTES`], because a follower must be able to accept everything that a leader
/// has uncommitted.
const BACKLOG_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum size of committed entries returned at once, in bytes. It bounds one step of the apply
/// thread.
const MAX_COMMITTED_BYTES_PER_READY: u64 = 4 * 1024 * 1024;

/// One raft node. See the module documentation.
pub struct Node {
    raw: RawNode<LogCache>,
    role: Role,
    /// Number of ticks so far.
    ticks: u64,
    /// Writes that are not yet on disk, and the messages that wait for them.
    writes: Writes,
    last_receipt: LastReceipt,
    /// Whether entries were proposed since the last effects.
    has_unsent: bool,
    committed: Committed,
    retention: Retention,
    /// Members to which a probe was sent again since the last tick.
    probed_again: BTreeSet<u64>,
    /// The tick of the last [`Node::peer_receiving`] for each member.
    receiving_at: BTreeMap<u64, u64>,
    /// The leader's request to take over leadership (MsgTimeoutNow). It waits for
    /// [`Node::may_campaign`] and expires after this tick.
    pending_timeout_now: Option<(u64, eraftpb::Message)>,
    leader_transfer: LeaderTransfer,
    stall: Stall,
    candidates: Candidates,
    one_way: OneWay,
    /// Committed configuration changes that the state machine has not yet accepted or refused, by
    /// index.
    changes: BTreeMap<u64, ConfChangeV2>,
    election_timeout: ElectionTimeout,
    /// The members that this one has connected to since its start; `None` once they and this one are a
    /// majority.
    connected: Option<BTreeSet<u64>>,
    /// [`BACKLOG_BYTES_MAX`], except in tests.
    backlog_bytes_max: usize,
    /// Deliberate bugs for the tests to find.
    #[cfg(test)]
    pub(crate) planted: Planted,
}

/// Deliberate bugs that the simulator must find.
#[cfg(test)]
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Planted {
    /// Votes and acknowledgements are sent before the write they depend on is on disk.
    pub(crate) sends_before_fsync: bool,
    /// A member added as a learner becomes a voter.
    pub(crate) learners_vote: bool,
    /// A change that the state machine refused takes effect anyway.
    pub(crate) ignores_refusals: bool,
}

#[cfg(test)]
impl Planted {
    fn in_place_of(self, change: Change) -> Change {
        match change {
            Change::AddLearner(id) if self.learners_vote => Change::AddVoter(id),
            change => change,
        }
    }
}

impl Node {
    /// Creates a node from the state recovered at startup.
    ///
    /// # Errors
    /// The recovered parts contradict each other.
    pub fn new(start: Start) -> Result<Node, RaftError> {
        let before_entries = start.before_entries();
        let Start {
            id, election_ticks, pre_vote, seed, hard_state, applied, configuration, ..
        } = start;
        // The commit index on disk can be stale, because it is usually written only together with entries.
        let commit = hard_state.commit.max(applied);
        let mut cache = LogCache::new(
            before_entries,
            start.entries,
            HardState { commit, ..hard_state },
            &configuration,
        );
        // The entries that were left on disk are kept for members that are behind. A single member has no such peers.
        if configuration.voters.len() + configuration.learners.len() > 1 {
            cache.on_disk = OnDisk::of_spans(start.start, &start.unread);
        }
        let LogId { index: last, term } = cache.last();
        if term > hard_state.term {
            // The last entry has a later term than the hard state, which happens only with imported or changed files.
            // The member adopts that term. It has sent no vote in it, because a vote waits until its term is on disk.
            cache.set_hard_state(HardState { term, vote: 0, commit });
        }
        if commit > last || applied < before_entries.index {
            return Err(RaftError(format!(
                "the log holds entries {}..={last}, but {applied} are applied and {commit} \
                 committed: the log and the database belong to different members, or the end of \
                 the log was lost. Check --data-dir and --wal-dir. If they are right, {}",
                start.start.index + 1,
                re_add(id),
            )));
        }
        // This call trims the cache to its size limits. With the arguments 0 and `None`, it drops no entry because of
        // its age, and keeps none for the receiver of a snapshot.
        cache.evict_applied(applied, 0, None);
        let config = RaftConfig {
            id,
            election_tick: election_ticks,
            heartbeat_tick: 1,
            applied,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: MAX_MESSAGES_IN_FLIGHT,
            check_quorum: true,
            pre_vote,
            max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
            max_committed_size_per_ready: MAX_COMMITTED_BYTES_PER_READY,
            ..RaftConfig::default()
        };
        config.validate()?;
        let raw = RawNode::new(&config, cache, &logger::logger())?;
        let mut node = Node {
            raw,
            role: Role::default(),
            ticks: 0,
            writes: Writes::after(commit),
            last_receipt: LastReceipt::default(),
            has_unsent: false,
            committed: Committed::after(applied),
            retention: Retention {
                catch_up_entries: start.catch_up_entries,
                resume_ticks: start.resume_ticks,
                ..Retention::default()
            },
            probed_again: BTreeSet::new(),
            receiving_at: BTreeMap::new(),
            pending_timeout_now: None,
            leader_transfer: LeaderTransfer::default(),
            stall: Stall::default(),
            candidates: Candidates::default(),
            one_way: OneWay::default(),
            changes: BTreeMap::new(),
            election_timeout: ElectionTimeout::new(seed ^ id, election_ticks),
            connected: Some(BTreeSet::new()),
            backlog_bytes_max: BACKLOG_BYTES_MAX,
            #[cfg(test)]
            planted: Planted::default(),
        };
        node.reset_election_timeout();
        Ok(node)
    }

    /// Advances the clock by one heartbeat interval. The election timer does not advance while the
    /// node may not campaign, or lets the others campaign first.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.tick_stall();
        self.tick_raft();
    }

    /// Advances all timers except the one that detects a stalled leader.
    fn tick_raft(&mut self) {
        let leads = self.raw.raft.state == StateRole::Leader;
        self.tick_one_way();
        self.tick_candidates();
        self.tick_leader_transfer();
        self.tick_catch_up_from_disk();
        self.probed_again.clear();
        if !leads {
            // Only a leader keeps the log for the receivers of its snapshots.
            self.retention.kept_for.clear();
        }
        if !leads && !self.may_campaign() {
            return;
        }
        // A member that has led without committing stops its election timer, so that the others campaign first.
        if self.is_backing_off() {
            return;
        }
        self.raw.tick();
        // raft-rs resets `election_elapsed` when the election timer expires. The next campaign then gets another random
        // timeout, even if a failed pre-vote has left the term unchanged.
        if !leads && self.raw.raft.election_elapsed == 0 {
            self.election_timeout.round += 1;
        }
        self.reset_election_timeout();
    }

    /// Whether this node is the cluster's only voter.
    pub(crate) fn is_only_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters().ids();
        let mut ids = voters.iter();
        ids.next() == Some(self.raw.raft.id) && ids.next().is_none()
    }

    /// Whether the cluster has no other member, not even a learner.
    pub(crate) fn is_only_member(&self) -> bool {
        self.is_only_voter() && self.raw.raft.prs().iter().count() == 1
    }

    /// The replication progress of each member. Empty unless this node is the leader.
    pub(crate) fn progress(&self) -> Vec<Progress> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let members = self.raw.raft.prs().iter().map(|(id, progress)| {
            // A new leader has 0 for a member until that acknowledges an entry. Meanwhile the member is presumed to
            // have all entries before the next one that raft would send it.
            let is_unknown = progress.matched == 0;
            let presumed =
                if is_unknown { progress.next_idx.saturating_sub(1) } else { progress.matched };
            let sent = match progress.state {
                ProgressState::Replicate => progress.next_idx.saturating_sub(1),
                ProgressState::Probe | ProgressState::Snapshot => progress.matched,
            };
            Progress { id: *id, matched: progress.matched, presumed, sent }
        });
        let mut members: Vec<Progress> = members.collect();
        members.sort_unstable_by_key(|progress| progress.id);
        members
    }

    /// Whether this node leads, and another voter has an entry on disk that this one has not.
    pub(crate) fn is_voter_ahead(&self) -> bool {
        let raft = &self.raw.raft;
        let voters = raft.prs().conf().voters();
        let mut of_voters = raft.prs().iter().filter(|(id, _)| voters.contains(**id));
        raft.state == StateRole::Leader
            && of_voters.any(|(_, progress)| progress.matched > raft.raft_log.persisted)
    }

    /// Appends a command to the log. Only the leader can do this.
    ///
    /// # Errors
    /// [`Refused`]: the command is not in the log and never will be.
    pub fn propose(&mut self, command: Bytes) -> Result<(), Refused> {
        self.may_propose()?;
        // `RawNode::propose` would send each follower one message per entry, and get as many answers.
        // The next effects send all new entries together.
        let mut entries = [eraftpb::Entry { data: command, ..Default::default() }];
        if !self.raw.raft.append_entry(&mut entries) {
            // The uncommitted entries would exceed `MAX_UNCOMMITTED_BYTES`.
            return Err(Refused::Full);
        }
        self.has_unsent = true;
        Ok(())
    }

    /// Appends a configuration change to the log, with the command that updates the member list in
    /// the state machine. Only the leader can do this.
    ///
    /// # Errors
    /// [`Refused`]: the change is not in the log and never will be.
    pub fn propose_change(&mut self, change: Change, command: Bytes) -> Result<(), Refused> {
        self.may_propose()?;
        // raft-rs would accept the change and replace it with an empty entry.
        if self.raw.raft.has_pending_conf() {
            return Err(Refused::Busy);
        }
        // A leader transfers leadership before it is removed. Stepping down after the removal is
        // applied would cost an election. If no other voter responds, the removal is proposed anyway.
        if change == Change::Remove(self.raw.raft.id) && self.transfer_leadership() {
            return Err(Refused::NotLeader);
        }
        #[cfg(test)]
        let change = self.planted.in_place_of(change);
        let change = change.to_raft();
        self.raw.propose_conf_change(command.into(), change).map_err(|_| Refused::Full)
    }

    /// Whether this leader's log may have a configuration change after `index`. Any entry from before its election may
    /// be one.
    pub(crate) fn may_have_change_after(&self, index: u64) -> bool {
        self.raw.raft.pending_conf_index > index
    }

    /// Refuses a proposal unless this node is the leader and is not transferring its leadership.
    fn may_propose(&self) -> Result<(), Refused> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader || raft.lead_transferee.is_some() {
            return Err(Refused::NotLeader);
        }
        Ok(())
    }

    /// Requests the index that a linearizable read must wait for. No member may ever use the same
    /// `context` twice. The answer arrives in [`Effects::reads`]. It may never arrive; the caller
    /// then asks again with a new context. Returns `false` if the request was dropped at once.
    pub fn read_index(&mut self, context: [u8; 24]) -> bool {
        if self.raw.raft.state != StateRole::Leader {
            let has_leader = self.raw.raft.leader_id != 0;
            if has_leader {
                self.raw.read_index(context.to_vec());
            }
            return has_leader;
        }
        // A leader silently drops the request until it has committed an entry of its term. Only the number of reads
        // that raft-rs tracks shows whether it has accepted this one.
        let before = self.raw.raft.pending_read_count() + self.raw.raft.ready_read_count();
        self.raw.read_index(context.to_vec());
        self.raw.raft.pending_read_count() + self.raw.raft.ready_read_count() > before
    }

    /// Reports that the state machine has accepted or refused the configuration change at `index`.
    /// An accepted change takes effect in raft now. Call this before [`Node::applied`] with that index.
    ///
    /// # Errors
    /// Raft refuses a change that the state machine accepted: their configurations differ.
    pub fn change_applied(&mut self, index: u64, is_accepted: bool) -> Result<(), RaftError> {
        // The change is unknown if a snapshot, which includes it, has replaced the log since.
        let Some(change) = self.changes.remove(&index) else { return Ok(()) };
        #[cfg(test)]
        let is_accepted = is_accepted || self.planted.ignores_refusals;
        if is_accepted {
            let configuration = self.raw.apply_conf_change(&change)?;
            self.raw.mut_store().configuration = configuration;
            self.step_down_if_removed();
        }
        Ok(())
    }

    /// Reports that a member is unreachable. Raft then probes it instead of streaming entries to
    /// it.
    pub(crate) fn report_unreachable(&mut self, id: u64) {
        self.raw.report_unreachable(id);
        self.receiving_at.remove(&id);
        // `id` is no target for a leader transfer until it responds again.
        self.forget_response(id);
    }

    /// The current term.
    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// The index of the last entry in the log.
    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// The ID of the member that the log's last removal entry removes. That entry need not be committed yet.
    pub(crate) fn last_removed(&self) -> Option<u64> {
        self.raw.store().last_removal.map(|removal| removal.member)
    }

    /// The newest committed index.
    pub(crate) fn committed(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Stores a committed configuration change until the state machine has accepted or refused it.
    /// The check uses the entry type, because the data may be empty. The node calls this for the entries
    /// that it returns, and the caller for entries that it applies without the node.
    ///
    /// # Errors
    /// The change is invalid.
    pub(crate) fn note_change(&mut self, entry: &Entry) -> Result<(), RaftError> {
        if is_change(entry) {
            let change = ConfChangeV2::parse_from_bytes(&entry.data).map_err(|error| {
                RaftError(format!("invalid membership change in entry {}: {error}", entry.index))
            })?;
            self.changes.insert(entry.index, change);
        }
        Ok(())
    }

    /// The configuration and the applied index it belongs to; `None` while a snapshot is being
    /// installed.
    #[cfg(test)]
    pub(crate) fn configuration(&self) -> Option<(u64, Configuration)> {
        let raft = &self.raw.raft;
        let of = raft.prs().conf().to_conf_state();
        let mut configuration = Configuration { voters: of.voters, learners: of.learners };
        configuration.voters.sort_unstable();
        configuration.learners.sort_unstable();
        self.writes.installing.is_none().then_some((raft.raft_log.applied, configuration))
    }

    /// Lowers the limits for the backlog and for the applied entries in memory, so that a simulation reaches them.
    #[cfg(test)]
    pub(crate) fn limit_memory(&mut self, bytes: usize) {
        self.backlog_bytes_max = 2 * bytes;
        self.raw.mut_store().applied_bytes_max = bytes;
    }

    /// Describes the node in the report of a failed simulation.
    #[cfg(test)]
    pub(crate) fn describe(&self) -> String {
        let raft = &self.raw.raft;
        let members: Vec<String> =
            raft.prs().iter().map(|(id, progress)| format!("{id:x}: {progress:?}")).collect();
        format!(
            "committed {}, applied {}, persisted {}, last {}, log from {}, unpersisted {}, \
             installing {:?}, held {}, voters and listeners {members:?}",
            raft.raft_log.committed,
            raft.raft_log.applied,
            raft.raft_log.persisted,
            raft.raft_log.last_index(),
            self.log_start(),
            self.writes.last_pending_write,
            self.writes.installing,
            self.writes.held.len(),
        )
    }

    /// The role, if it has changed since the last call.
    fn role_change(&mut self) -> Option<Role> {
        let raft = &self.raw.raft;
        let role = Role {
            leader: raft.leader_id,
            is_leader: raft.state == StateRole::Leader,
            term: raft.term,
        };
        if role == self.role {
            return None;
        }
        self.role = role;
        Some(role)
    }
}

/// The state machine command in an entry. The first entry of a leader's term has none.
pub fn command(entry: &Entry) -> Option<&Bytes> {
    let command = if is_change(entry) { &entry.context } else { &entry.data };
    if command.is_empty() { None } else { Some(command) }
}

#[cfg(test)]
mod tests;
