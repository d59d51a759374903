//! A running member: its node, its state machine, and the work that other threads would do for it. A crash loses all of
//! this.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::mpsc::{Receiver, Sender, TryRecvError};

use super::disk::Disk;
use super::settings::Settings;
use super::state::State;
use crate::log::{Entry, LogId};
use crate::raft::cache::applied_bytes_max;
use crate::raft::tests::fixtures::RESUME_TICKS;
use crate::raft::{Append, Install, LogRead, Node, Start, is_change};
use crate::random::Rng;

/// A write that is not synced yet.
pub(super) enum Write {
    Append(Append),
    /// The first half of an installation: the snapshot becomes the checkpoint and the state.
    Checkpoint(State),
    /// The second half: the log is reset, and the snapshot's sender is told.
    ResetLog(Install, Sender<()>),
}

/// A snapshot that this member is sending.
pub(super) struct Transfer {
    pub(super) to: u64,
    pub(super) index: u64,
    /// The channel closes if the snapshot is lost or refused, or if its receiver crashes.
    pub(super) installed: Receiver<()>,
}

pub(super) struct Member {
    pub(super) node: Node,
    pub(super) state: State,
    pub(super) unsynced: VecDeque<Write>,
    pub(super) unapplied: VecDeque<Entry>,
    pub(super) log_reads: VecDeque<LogRead>,
    /// The members for which a snapshot is being made.
    pub(super) snapshots_wanted: BTreeSet<u64>,
    /// The last snapshot that was made for each member.
    pub(super) snapshots: BTreeMap<u64, State>,
    pub(super) transfers: Vec<Transfer>,
    /// How often the disk and the state machine make progress, as weights among the inputs of a turn.
    pub(super) disk_speed: u32,
    pub(super) apply_speed: u32,
    /// The turns in which the faults of this member end.
    pub(super) paused_until: u64,
    pub(super) disk_hangs_until: u64,
    pub(super) blocked_until: u64,
    /// The earlier sets of voters, each with the turn in which it was replaced.
    former_voters: Vec<(u64, BTreeSet<u64>)>,
    /// The size that the cache counts in addition to that of its entries.
    ballast_bytes: usize,
}

impl Member {
    pub(super) fn start(id: u64, disk: &Disk, settings: &Settings, random: &mut Rng) -> Member {
        let state = disk.checkpoint.clone();
        let start = Start {
            id,
            election_ticks: settings.election_ticks,
            catch_up_entries: settings.catch_up_entries,
            resume_ticks: RESUME_TICKS,
            pre_vote: settings.pre_vote,
            seed: random.next(),
            hard_state: disk.hard_state,
            start: disk.start,
            unread: Vec::new(),
            entries: disk.entries.clone(),
            applied: state.applied.index,
            configuration: state.configuration(),
        };
        let ballast_bytes = if settings.has_full_caches { applied_bytes_max(2) } else { 0 };
        let mut node = Node::new(start).unwrap();
        node.backlog_bytes_max = ballast_bytes + settings.backlog_bytes_max;
        node.keep_on_disk_at_most(settings.kept_on_disk_bytes_max);
        if node.is_only_voter() {
            node.campaign().unwrap();
        }
        let mut member = Member {
            node,
            state,
            unsynced: VecDeque::new(),
            unapplied: VecDeque::new(),
            log_reads: VecDeque::new(),
            snapshots_wanted: BTreeSet::new(),
            snapshots: BTreeMap::new(),
            transfers: Vec::new(),
            disk_speed: random.pick(&[3, 8, 20]),
            apply_speed: random.pick(&[3, 8, 20]),
            paused_until: 0,
            disk_hangs_until: 0,
            blocked_until: 0,
            former_voters: Vec::new(),
            ballast_bytes,
        };
        member.add_ballast();
        member
    }

    /// Makes a new or emptied cache count as full. To fill it with entries would take seconds.
    pub(super) fn add_ballast(&mut self) {
        self.node.raw.mut_store().bytes += self.ballast_bytes;
    }

    /// Applies the next committed entry.
    pub(super) fn apply(&mut self, now: u64) {
        let Some(entry) = self.unapplied.pop_front() else { return };
        assert_eq!(entry.index, self.state.applied.index + 1, "entries are applied in order");
        self.state.applied = LogId { index: entry.index, term: entry.term };
        if is_change(&entry) {
            self.former_voters.push((now, self.state.voters.clone()));
            let is_accepted = self.state.change(&entry);
            self.node.change_applied(entry.index, is_accepted).unwrap();
            self.check_configuration();
        }
        self.node.applied(entry.index);
    }

    pub(super) fn replace_state(&mut self, snapshot: State, now: u64) {
        self.former_voters.push((now, self.state.voters.clone()));
        self.unapplied.clear();
        self.state = snapshot;
    }

    pub(super) fn check_configuration(&self) {
        if let Some((_, configuration)) = self.node.configuration() {
            assert_eq!(configuration, self.state.configuration(), "raft has other members");
        }
    }

    /// Offers the snapshots that are wanted, once the state is recent enough.
    pub(super) fn make_snapshots(&mut self) {
        if self.state.applied.index < self.node.log_start() {
            return;
        }
        while let Some(to) = self.snapshots_wanted.pop_first() {
            self.node.offer_snapshot(to, self.state.applied, &self.state.configuration());
            self.snapshots.insert(to, self.state.clone());
        }
    }

    /// Tells the node of the transfers that have ended.
    pub(super) fn report_transfers(&mut self) {
        for transfer in std::mem::take(&mut self.transfers) {
            match transfer.installed.try_recv() {
                Err(TryRecvError::Empty) => self.transfers.push(transfer),
                result => self.node.report_snapshot(transfer.to, transfer.index, result.is_ok()),
            }
        }
    }

    /// Whether these members include a majority of the voters that this member has had at some time since a turn.
    pub(super) fn is_quorum(&self, members: &BTreeSet<u64>, since: u64) -> bool {
        let former = self.former_voters.iter().filter(|(until, _)| *until >= since);
        let mut candidates = former.map(|(_, voters)| voters).chain([&self.state.voters]);
        candidates.any(|voters| voters.intersection(members).count() > voters.len() / 2)
    }

    /// The term of an entry in the node's log, which may not be on disk yet. 0 if there is no such entry.
    pub(super) fn term_at(&self, index: u64) -> u64 {
        self.node.raw.raft.raft_log.term(index).unwrap_or(0)
    }
}
