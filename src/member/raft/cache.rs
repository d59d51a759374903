//! The in-memory part of the log that raft may still read.
//!
//! Raft reads its log through the [`Storage`] trait and never writes it. [`LogCache`] answers from
//! memory, so these reads need no disk access and cannot fail.
//!
//! The cache holds all entries that are not yet applied; the engine's admission control limits
//! their size. It also keeps the last applied entries for members that are slightly behind: at most
//! `--snapshot-catchup-entries`, or more if a member needs the entries after a snapshot that it is
//! receiving, has just received, or may resume. [`APPLIED_BYTES_MAX`] limits their size in memory, and
//! [`REPLICATED_BYTES_MAX`] that of the entries that all members have.
//!
//! Kept entries beyond that size stay in the log on disk, up to a limit of their own. The cache knows only
//! their terms and sizes ([`OnDisk`]), and `from_disk` sends them. A member that is further behind
//! receives a snapshot.
//!
//! ```text
//! compacted … log_start() │ only on disk … start │ in memory … last()
//! ```
//!
//! The entries that are only on disk are tracked in *groups*: runs of consecutive entries of one term. A group grows
//! until it reaches `GROUP_BYTES`, and is dropped as a whole.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protobuf::Message as _;
use raft::eraftpb::{self, ConfState, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::Configuration;
use super::change::{Removal, last_removal};
use crate::invariant::{Must as _, invariant};
use crate::log::{Entry, HardState, LogId, Span};

/// In a cluster, applied entries leave the memory when the cache exceeds this size in bytes.
const APPLIED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Entries that all members have, and so all entries of a single member, are dropped above this size. They are second
/// copies of the values, and nobody needs them: a member that joins gets a snapshot.
pub(crate) const REPLICATED_BYTES_MAX: usize = 256 * 1024;

/// Replaces [`APPLIED_BYTES_MAX`] while entries are kept only on disk. Raft sends all entries in memory
/// at once when a member reaches them, and the queue for that member must have room for them.
const APPLIED_BYTES_MAX_WITH_DISK: usize = 16 * 1024 * 1024;
/// Entries that are only on disk are dropped in groups of this size, in bytes.
const GROUP_BYTES: u64 = 1024 * 1024;

/// The limit for applied entries in a cluster of this size, in bytes.
pub(super) fn applied_bytes_max(members: usize) -> usize {
    if members <= 1 { REPLICATED_BYTES_MAX } else { APPLIED_BYTES_MAX }
}

/// The same limit while older entries are kept only on disk, as after a start.
pub(crate) fn applied_bytes_max_with_disk(members: usize) -> usize {
    applied_bytes_max(members).min(APPLIED_BYTES_MAX_WITH_DISK)
}

/// The entries up to [`LogCache::start`] that can be read from the log on disk.
#[derive(Default)]
pub(super) struct OnDisk {
    /// Oldest first, without gaps.
    groups: VecDeque<Group>,
    bytes: u64,
    /// The limit for `bytes`.
    pub(super) bytes_max: u64,
    /// Entries that were read, while raft sends them.
    pub(super) sending: Option<Vec<eraftpb::Entry>>,
}

/// Consecutive entries of one term.
struct Group {
    before: LogId,
    last: LogId,
    bytes: u64,
}

impl OnDisk {
    /// Creates the groups for `spans`, the runs of entries after `start` that a starting member has left on disk. No
    /// size limit applies to them until `Node::keep_on_disk_at_most` sets one.
    pub(super) fn of_spans(start: LogId, spans: &[Span]) -> OnDisk {
        let mut on_disk = OnDisk::default();
        let mut before = start;
        for span in spans {
            on_disk.push(before, span.last, span.bytes as u64);
            before = span.last;
        }
        if !spans.is_empty() {
            on_disk.bytes_max = u64::MAX;
        }
        on_disk
    }

    /// Adds the entries after `before` up to `last`, which have one term.
    fn push(&mut self, before: LogId, last: LogId, bytes: u64) {
        self.bytes += bytes;
        match self.groups.back_mut() {
            Some(group) if group.last.term == last.term && group.bytes < GROUP_BYTES => {
                group.last = last;
                group.bytes += bytes;
            }
            _ => self.groups.push_back(Group { before, last, bytes }),
        }
    }

    /// Forgets the groups that end at or before `index`, and then the oldest ones until the total size is at most
    /// `bytes_max`. Their entries can no longer be sent to a member. The log's files do not change.
    fn drop_through(&mut self, index: u64) {
        while let Some(Group { last, bytes, .. }) = self.groups.front()
            && (last.index <= index || self.bytes > self.bytes_max)
        {
            self.bytes -= bytes;
            self.groups.pop_front();
        }
    }

    /// Drops all entries.
    pub(super) fn clear(&mut self) {
        self.groups = VecDeque::new();
        self.bytes = 0;
    }
}

/// Entries `start.index + 1 ..= last().index`, and the newest hard state.
pub(crate) struct LogCache {
    /// The entry before the first cached one.
    pub(super) start: LogId,
    /// Size of all cached entries in bytes.
    pub(super) bytes: usize,
    /// [`APPLIED_BYTES_MAX`], except in tests.
    pub(super) applied_bytes_max: usize,
    entries: VecDeque<eraftpb::Entry>,
    pub(super) on_disk: OnDisk,
    /// All members have the committed entries up to this index, as far as this one knows.
    pub(super) replicated: u64,
    /// The last removal among the entries that the cache has had, unless another entry has replaced it.
    pub(super) last_removal: Option<Removal>,
    pub(super) hard_state: HardState,
    pub(super) configuration: ConfState,
    /// Snapshots that are ready to send, by receiving member.
    offers: BTreeMap<u64, (LogId, ConfState)>,
    /// Members that need a snapshot when none is ready. This is a `RefCell` because raft asks
    /// through a shared reference.
    wanted: RefCell<BTreeSet<u64>>,
}

impl LogCache {
    /// Creates a cache with `entries`, which follow the entry `start`.
    pub(super) fn new(
        start: LogId,
        entries: Vec<Entry>,
        hard_state: HardState,
        configuration: &Configuration,
    ) -> LogCache {
        let last_removal = last_removal(&entries);
        let entries: VecDeque<_> = entries.iter().map(to_raft).collect();
        let bytes = entries.iter().map(size).sum();
        let configuration = conf_state(configuration);
        LogCache {
            start,
            bytes,
            applied_bytes_max: APPLIED_BYTES_MAX,
            entries,
            on_disk: OnDisk::default(),
            replicated: 0,
            last_removal,
            hard_state,
            configuration,
            offers: BTreeMap::new(),
            wanted: RefCell::default(),
        }
    }

    /// Replaces the whole log with a snapshot.
    pub(super) fn reset(&mut self, start: LogId, configuration: ConfState) {
        self.start = start;
        self.bytes = 0;
        self.entries.clear();
        self.on_disk.clear();
        self.last_removal = None;
        self.configuration = configuration;
        self.offers.clear();
    }

    pub(super) fn offer_snapshot(&mut self, to: u64, id: LogId, configuration: &Configuration) {
        self.offers.insert(to, (id, conf_state(configuration)));
    }

    /// Removes the offered snapshot as of `index` after it was sent. Another attempt needs a new
    /// offer.
    pub(super) fn withdraw_offer(&mut self, to: u64, index: u64) {
        self.offers.retain(|member, (id, _)| *member != to || id.index != index);
    }

    /// Returns the members that raft wanted to send a snapshot to when none was ready, and clears
    /// the list.
    pub(super) fn take_wanted(&mut self) -> Vec<u64> {
        std::mem::take(self.wanted.get_mut()).into_iter().collect()
    }

    /// The last entry, or the start if there is none.
    pub(super) fn last(&self) -> LogId {
        let last = self.entries.back();
        last.map_or(self.start, |entry| LogId { index: entry.index, term: entry.term })
    }

    /// Replaces the cached hard state, and checks that raft allows the transition. A vote of 0 means no vote.
    pub(super) fn set_hard_state(&mut self, new: HardState) {
        let old = std::mem::replace(&mut self.hard_state, new);
        let keeps_vote = new.term == old.term && (old.vote == 0 || new.vote == old.vote);
        invariant!(
            (new.term > old.term || keeps_vote) && new.commit >= old.commit,
            "term and commit index never decrease and a term has one vote, but {new:?} follows {old:?}"
        );
    }

    /// Appends entries. They replace existing entries from their first index on.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let kept = self.position(first.index).filter(|kept| *kept <= self.entries.len());
        let kept = kept.must("new entries begin in the log or at its end");
        self.bytes -= self.entries.drain(kept..).map(|entry| size(&entry)).sum::<usize>();
        // The newest entry that removes a member is remembered, unless the new entries overwrite it.
        let kept_removal = self.last_removal.filter(|removal| removal.index < first.index);
        self.last_removal = last_removal(entries).or(kept_removal);
        for entry in entries.iter().map(to_raft) {
            let last = self.last();
            let next = LogId { index: entry.index, term: entry.term };
            invariant!(
                next.index == last.index + 1 && next.term >= last.term,
                "entries are consecutive and their terms never decrease, but {next:?} follows {last:?}"
            );
            self.bytes += size(&entry);
            self.entries.push_back(entry);
        }
    }

    /// The entry before the first one that a member can be sent, from memory or from disk.
    pub(super) fn log_start(&self) -> LogId {
        self.on_disk.groups.front().map_or(self.start, |group| group.before)
    }

    /// Whether the entries after `index` are in memory, and small enough to be sent at once.
    pub(super) fn is_near_end(&self, index: u64) -> bool {
        if index < self.start.index {
            return false;
        }
        let mut bytes = 0;
        for entry in self.entries.iter().rev().take_while(|entry| entry.index > index) {
            bytes += size(entry);
            if bytes > APPLIED_BYTES_MAX_WITH_DISK {
                return false;
            }
        }
        true
    }

    /// Evicts old entries, but never the one at `applied` or a later one.
    ///
    /// The oldest entry leaves the memory in three cases:
    /// - Its index is at most `forget`. The entry is dropped.
    /// - No member needs it, and the cache exceeds `REPLICATED_BYTES_MAX`. The entry is dropped.
    /// - The cache exceeds its limit for applied entries. The entry moves to `on_disk`, and can be sent from there.
    ///
    /// An entry is unneeded if all members have it (`replicated`) and it is not after `needed_after`, where the
    /// receiver of a snapshot continues.
    pub(super) fn evict_applied(&mut self, applied: u64, forget: u64, needed_after: Option<u64>) {
        let ConfState { voters, learners, .. } = &self.configuration;
        let members = voters.len() + learners.len();
        // No member needs the entries up to this index.
        let unneeded = self.replicated.min(needed_after.unwrap_or(u64::MAX));
        // Each pass moves the oldest entry from memory to `on_disk`. The next pass drops it there unless it is needed.
        loop {
            self.on_disk.drop_through(forget.max(unneeded));
            // The limit is lower while entries are only on disk. A member that catches up from there is then sent all
            // entries in memory at once, and its queue must have room for them.
            let bytes_max = if self.on_disk.groups.is_empty() {
                applied_bytes_max(members)
            } else {
                applied_bytes_max_with_disk(members)
            };
            let is_full = self.bytes > bytes_max.min(self.applied_bytes_max);
            let Some(first) = self.entries.front() else { return };
            let is_surplus = first.index <= unneeded && self.bytes > REPLICATED_BYTES_MAX;
            let must_leave = first.index <= forget || is_surplus || is_full;
            if first.index >= applied || !must_leave {
                return;
            }
            let id = LogId { index: first.index, term: first.term };
            self.on_disk.push(self.start, id, size(first) as u64);
            self.start = id;
            self.bytes -= size(first);
            self.entries.pop_front();
        }
    }

    /// The offset of `index` in `entries`, which may be beyond the end. `None` for `start` and earlier entries.
    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.start.index + 1)?).ok()
    }
}

impl Storage for LogCache {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let hard_state = eraftpb::HardState {
            term: self.hard_state.term,
            vote: self.hard_state.vote,
            commit: self.hard_state.commit,
            ..Default::default()
        };
        Ok(RaftState { hard_state, conf_state: self.configuration.clone() })
    }

    /// Returns the entries `low..high`, as far as they fit into `max_size` bytes. The first entry may exceed that size.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        // Raft asks for everything up to the end of the log after each response of a member that is
        // behind. Copy only the entries that fit into one message.
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut total_bytes = 0;
        let fits = |entry: &&eraftpb::Entry| {
            let is_first = total_bytes == 0;
            total_bytes += u64::from(entry.compute_size());
            is_first || total_bytes <= max_size
        };
        // Entries that are only on disk are available only while `Node::send_read` sends them.
        if low <= self.start.index && low > self.log_start().index {
            let read =
                self.on_disk.sending.as_ref().ok_or(StorageError::LogTemporarilyUnavailable)?;
            // `high` needs no check. Raft reads these entries only for an append, and then asks for all entries up to
            // the end of the log, while `read` ends at `start` or earlier. Raft accepts the shorter result.
            let rest = read.iter().skip_while(|entry| entry.index != low);
            return Ok(rest.take_while(fits).cloned().collect());
        }
        let compacted = || raft::Error::Store(StorageError::Compacted);
        let from = self.position(low).ok_or_else(compacted)?;
        let to = self.position(high).ok_or_else(compacted)?;
        if to > self.entries.len() {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        Ok(self.entries.range(from..to).take_while(fits).cloned().collect())
    }

    /// The term of the entry at `index`. Entries that are only on disk need no read, because their group has one term.
    fn term(&self, index: u64) -> raft::Result<u64> {
        let start = self.log_start();
        let groups = &self.on_disk.groups;
        if index == start.index {
            return Ok(start.term);
        }
        // The search finds the first group that ends at or after `index`. There is none for an entry in memory.
        if index > start.index
            && let Some(group) =
                groups.get(groups.partition_point(|group| group.last.index < index))
        {
            return Ok(group.last.term);
        }
        let position = self.position(index).ok_or(raft::Error::Store(StorageError::Compacted))?;
        match self.entries.get(position) {
            Some(entry) => Ok(entry.term),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log_start().index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().index)
    }

    /// Returns only the snapshot's metadata; the data is transferred separately. The snapshot must
    /// reach at least the start of the log. Otherwise the entries after it would be missing.
    ///
    /// If no such snapshot was offered for the member `to`, that member is added to `wanted`, which makes the node's
    /// caller create one. raft-rs asks again later.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let reaches = self.log_start().index.max(request_index);
        match self.offers.get(&to) {
            Some((id, configuration)) if id.index >= reaches => {
                let mut snapshot = Snapshot::default();
                let metadata = snapshot.mut_metadata();
                metadata.index = id.index;
                metadata.term = id.term;
                metadata.set_conf_state(configuration.clone());
                Ok(snapshot)
            }
            _ => {
                self.wanted.borrow_mut().insert(to);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

fn conf_state(configuration: &Configuration) -> ConfState {
    ConfState::from((configuration.voters.clone(), configuration.learners.clone()))
}

/// The memory that a cached entry uses, in bytes.
fn size(entry: &eraftpb::Entry) -> usize {
    size_of::<eraftpb::Entry>() + entry.data.len() + entry.context.len()
}

pub(super) fn to_raft(entry: &Entry) -> eraftpb::Entry {
    eraftpb::Entry {
        entry_type: entry_type(entry.kind),
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        context: entry.context.clone(),
        ..Default::default()
    }
}

pub(super) fn from_raft(entry: eraftpb::Entry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        kind: entry.entry_type as u8,
        data: entry.data,
        context: entry.context,
    }
}

/// Converts an entry kind of the log to raft's type. Only this module writes kinds, so none is unknown.
fn entry_type(kind: u8) -> EntryType {
    if kind == EntryType::EntryConfChangeV2 as u8 {
        EntryType::EntryConfChangeV2
    } else {
        EntryType::EntryNormal
    }
}
