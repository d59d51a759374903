//! The store: every key's versions, the history of changes, and compaction.
//!
//! ```text
//!            tree (key -> chain of versions)           history (in revision order)
//!
//!   "a"      2: put   4: put                            2  a  put, created
//!   "b"      3: put   5: tombstone                      3  b  put, created
//!                                                       4  a  put      prev = a at 2
//!                                                       5  b  delete   prev = b at 3
//!
//!                                                counted: the 1st, 2nd and 4th change,
//!                                                which created or deleted a key
//! ```
//!
//! The tree and the history share each version's encoded `mvccpb.KeyValue`, which is in memory or on
//! disk ([`Kv`]). A value is encoded once, when it is put.
//! Checkpoints, readers and watchers use these bytes unchanged.
//!
//! **Counting.** The tree counts the keys that exist now. For a recent revision, the store corrects
//! this count by the creates and deletes since then ([`History::created_since`]).
//!
//! **Compaction** has two parts. [`Store::compact`] sets the compact revision, and only that
//! affects results. [`Store::compact_step`] later frees memory, a limited amount per call, and
//! keeps what a pinned reader needs. It removes changes from the front of the history. For each, it
//! drops the version that the change replaced and, if the change is a delete, its tombstone. This
//! reaches everything that can be dropped: a version can be dropped only because it is a tombstone
//! or because a change below the compact revision replaced it. That change stays in the history
//! until the step that drops the version.
//!
//! Invariants:
//! - revisions in the history and in each chain are ascending; none is above `revision`;
//! - the history contains every change at or above the compact revision, with the version that it
//!   replaced, and every change below it that still has something to drop;
//! - results at or above the compact revision do not depend on when or whether `compact_step` ran,
//!   nor on restarts. (Sizes do.)
//!
//! The store does not manage leases (a lease is only a number here), does not validate requests,
//! and does not check whether a revision is compacted or in the future: callers must first compare
//! it with [`Store::compact_revision`] and [`Store::revision`].

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::chain::Chain;
use super::history::{Entry, History};
use super::record::{encode, size_bytes};
use super::tree::Tree;
use super::{Change, KeyRange, RangeEnd, Revision, StoredRecord, Version};
use crate::error::Error;
use crate::invariant::{Must as _, invariant};
use crate::pb::kvorumpb::{KeyUsage, RevisionJump};
use crate::pb::mvccpb::KeyValue;
use crate::values::{Kv, Place};

/// A multi-version map from keys to values.
pub struct Store {
    pub(super) tree: Tree<Chain>,
    pub(super) revision: i64,
    pub(super) compact_revision: i64,
    pub(super) jumps: Vec<RevisionJump>,
    history: History,
    size_bytes: u64,
    /// The part of `size_bytes` that no reader can see: see [`Store::size_in_use_bytes`].
    spared_bytes: u64,
    /// [`Store::compact_step`] has freed versions that reads below this revision need.
    readable_from: i64,
}

/// The result of one [`Store::compact_step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CompactStep {
    /// Number of versions removed from the store. At most two for each processed change.
    pub(crate) removed: usize,
    /// Whether nothing is left to free for the current compact revision.
    pub(crate) done: bool,
}

impl Default for Store {
    fn default() -> Store {
        Store::new()
    }
}

impl Store {
    /// Creates an empty store: revision 1, never compacted (compact revision -1).
    pub(crate) fn new() -> Store {
        Store {
            tree: Tree::new(),
            revision: 1,
            compact_revision: -1,
            jumps: Vec::new(),
            history: History::new(),
            size_bytes: 0,
            spared_bytes: 0,
            readable_from: i64::MIN,
        }
    }

    /// Creates a store from its parts. `history` must satisfy the invariants in the module
    /// documentation.
    pub(super) fn from_parts(
        tree: Tree<Chain>,
        history: History,
        revision: i64,
        compact_revision: i64,
        size_bytes: u64,
    ) -> Store {
        let mut store =
            Store { tree, revision, compact_revision, history, size_bytes, ..Store::new() };
        store.spared_bytes = store.spared_by_compaction_bytes();
        store
    }

    /// The revision of the last write; 1 before the first.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The revision that the next write gets.
    pub(crate) fn next_revision(&self) -> i64 {
        self.last_jump().next.max(self.revision + 1)
    }

    /// The revision of the last compaction, which is the oldest revision that can be read; -1 before
    /// the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// The logical size of all records, old versions included, in bytes: the revision key and value
    /// of each record. It shrinks as compaction frees memory.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// [`Store::size_bytes`] without the versions that were replaced exactly at the compact
    /// revision. Compaction keeps these only for watchers that have not read this revision yet, and
    /// clients cannot free them. After a bulk delete followed by a compaction, they can be all of
    /// the data.
    pub(crate) fn size_in_use_bytes(&self) -> u64 {
        self.size_bytes.saturating_sub(self.spared_bytes)
    }

    /// The size of the versions that changes at the compact revision replaced. A key that was
    /// changed twice at this revision, which nested transactions can do, counts twice.
    fn spared_by_compaction_bytes(&self) -> u64 {
        let at = self.compact_revision;
        let changes = self.history.from(Revision::new(at, 0));
        changes
            .take_while(|entry| entry.main == at)
            .map(|entry| u64::from(entry.replaced_bytes))
            .sum()
    }

    /// About how many versions a complete compaction leaves: one for each key, and one for each later change. It
    /// lacks the last compacted version of a key that was deleted later.
    pub(crate) fn kept_versions(&self) -> u64 {
        let changes = self.history.from(Revision::new(self.compact_revision + 1, 0));
        self.keys_total() + changes.len() as u64
    }

    /// The number of keys that exist now.
    pub fn keys_total(&self) -> u64 {
        self.tree.live as u64
    }

    /// The version of `key` at revision `at`; `None` if the key did not exist then.
    pub(crate) fn get(&self, key: &[u8], at: i64) -> Option<&Version> {
        self.tree.get(key)?.at(at)
    }

    /// Calls `visit` with the versions in `range` at revision `at`, in key order, at most `max` of
    /// them. If it returns a key, continue there; there *may* be more versions.
    ///
    /// It examines at most `looked_max` keys, deleted ones included, to limit the time it takes:
    /// when reading the past, many keys that did not exist then may lie between two that did.
    pub fn scan(
        &self,
        range: &KeyRange,
        at: i64,
        max: usize,
        looked_max: usize,
        visit: &mut dyn FnMut(&[u8], &Version),
    ) -> Option<Bytes> {
        self.check_readable(at);
        if range.is_empty() {
            return None;
        }
        if range.end == RangeEnd::Single && max > 0 && looked_max > 0 {
            visit(&range.start, self.get(&range.start, at)?);
            return None;
        }
        let live_only = at >= self.revision;
        let (mut visited, mut looked) = (0, 0);
        let end = if let RangeEnd::Before(end) = &range.end { Some(end.as_ref()) } else { None };
        for (key, chain) in self.tree.iter_from(&range.start, end, live_only) {
            if end.is_none() && !range.end.is_after(&range.start, key) {
                return None;
            }
            if looked == looked_max {
                return Some(Bytes::copy_from_slice(key));
            }
            looked += 1;
            let Some(version) = chain.at(at) else { continue };
            if visited == max {
                return Some(Bytes::copy_from_slice(key));
            }
            visited += 1;
            visit(key, version);
        }
        None
    }

    fn check_readable(&self, at: i64) {
        let oldest = self.readable_from;
        invariant!(at >= oldest, "a read at {at} has its versions, which begin at {oldest}");
    }

    /// Calls `visit` with the sizes of the keys in `range`, without compacted versions, until it has seen
    /// `budget` versions. Counts the versions of the revisions `written` as writes. Returns the key at which to
    /// continue.
    pub(crate) fn usage(
        &self,
        range: &KeyRange,
        written: &RangeInclusive<i64>,
        budget: usize,
        visit: &mut dyn FnMut(&[u8], &KeyUsage),
    ) -> Option<Bytes> {
        let mut seen = 0;
        for (key, chain) in self.chains_in(range) {
            if seen >= budget {
                return Some(Bytes::copy_from_slice(key));
            }
            let mut usage = KeyUsage::default();
            if let Some(live) = chain.live() {
                (usage.keys, usage.bytes) = (1, size_bytes(key, live));
            }
            let mut versions = chain.versions().peekable();
            while let Some(version) = versions.next() {
                seen += 1;
                usage.writes += u64::from(written.contains(&version.revision.main));
                let end = if version.is_tombstone() { Some(&version) } else { versions.peek() };
                if end.is_none_or(|end| end.revision.main > self.compact_revision) {
                    usage.versions += 1;
                    usage.stored_bytes += size_bytes(key, version);
                }
            }
            visit(key, &usage);
        }
        None
    }

    /// The number of keys in `range` at revision `at`. For the current revision, this takes two
    /// descents of the tree. For a past revision, it also examines each create and delete since
    /// then. Returns `None` if these are more than `budget` or no longer remembered; then count the
    /// keys with a scan.
    pub fn count(&self, range: &KeyRange, at: i64, budget: usize) -> Option<u64> {
        if range.is_empty() {
            return Some(0);
        }
        let end = match &range.end {
            RangeEnd::Single => return Some(u64::from(self.get(&range.start, at).is_some())),
            RangeEnd::Before(end) => Some(end.as_ref()),
            RangeEnd::Open => None,
        };
        let present = self.tree.count(&range.start, end) as u64;
        if at >= self.revision {
            return Some(present);
        }
        let (created, deleted) = self.history.created_since(at, range, budget)?;
        Some((present + deleted).checked_sub(created).must("a created key exists or was deleted"))
    }

    /// The history from `from` on in revision order: the main revision of each change, and the change if its key is
    /// wanted. Only `with_prev` needs a search of the tree; without it, the changes are [`Change::bare`]. `from` must not
    /// be compacted.
    pub(super) fn history_from(
        &self,
        from: i64,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        with_prev: bool,
    ) -> impl ExactSizeIterator<Item = (i64, Option<Change>)> {
        let change = move |entry: &Entry| {
            if !with_prev {
                return entry.bare_change();
            }
            let found =
                self.tree.get(&entry.key).and_then(|chain| chain.change_at(entry.revision()));
            let (version, prev) = found.must("a change that is not compacted has its version");
            Change::new(&entry.key, version, prev)
        };
        self.check_readable(from);
        let entries = self.history.from(Revision::new(from, 0));
        entries.map(move |entry| (entry.main, is_wanted(&entry.key).then(|| change(entry))))
    }

    /// The changes of the keys in `ranges` from `from` on in revision order, found in the tree. `None` if there are
    /// more than `budget` keys and changes to examine. `from` must not be compacted.
    pub(super) fn changes_in(
        &self,
        ranges: &[KeyRange],
        from: i64,
        budget: usize,
    ) -> Option<impl Iterator<Item = Change>> {
        let (mut found, mut left) = (Vec::new(), budget);
        for (key, chain) in ranges.iter().flat_map(|range| self.chains_in(range)) {
            let changes = chain.changes_from(from);
            left = left.checked_sub(1 + changes.len())?;
            found.extend(changes.map(|(version, prev)| (key, version, prev)));
        }
        found.sort_unstable_by_key(|(_, version, _)| version.revision);
        // The ranges may overlap.
        found.dedup_by_key(|(_, version, _)| version.revision);
        Some(found.into_iter().map(|(key, version, prev)| Change::new(key, version, prev)))
    }

    /// The keys in `range` with their versions, including deleted keys.
    fn chains_in<'a>(&'a self, range: &KeyRange) -> impl Iterator<Item = (&'a [u8], &'a Chain)> {
        let chains = self.tree.iter_from(&range.start, None, false);
        chains.take_while(|(key, _)| range.end.is_after(&range.start, key))
    }

    /// The records of the changes from `from` on in revision order.
    pub(super) fn records_from(&self, from: Revision) -> impl Iterator<Item = StoredRecord> {
        self.check_readable(from.main);
        self.history.from(from).map(Entry::record)
    }

    /// Frees the memory of a version that is on disk at `place`. Ignores a version that does not exist
    /// any more.
    pub(crate) fn move_to(&mut self, key: &[u8], revision: Revision, place: Place) {
        self.tree.update(key, |chain| {
            if let Some(version) = chain.version_mut(revision) {
                let len = std::mem::replace(&mut version.kv, Kv::Disk(place)).len();
                invariant!(version.kv.len() == len, "{revision:?} has the same size on disk");
                self.history.relocate(version);
            }
        });
    }

    /// Gives a version that is on disk its new place, or its bytes. If it is in memory, returns its bytes.
    pub(crate) fn relocate(&mut self, key: &[u8], revision: Revision, to: &Kv) -> Option<Bytes> {
        self.tree.update(key, |chain| {
            let version = chain.version_mut(revision)?;
            if let Kv::Memory(kv) = &version.kv {
                return Some(kv.clone());
            }
            version.kv = to.clone();
            self.history.relocate(version);
            None
        })?
    }

    /// The size of the versions that were replaced by changes from `from` up to the compact
    /// revision. For a reader pinned at `from`, these are the versions it prevents from being
    /// freed. From the beginning, they are what compaction still has to free, without tombstones.
    /// Examines `budget` changes and also returns the revision at which to continue.
    pub(crate) fn replaced_bytes(&self, from: Revision, budget: usize) -> (u64, Revision) {
        let (mut bytes, mut next) = (0, from);
        let compacted = |entry: &&Entry| entry.main < self.compact_revision;
        for entry in self.history.from(from).take_while(compacted).take(budget) {
            bytes += u64::from(entry.replaced_bytes);
            next = Revision::new(entry.main, entry.revision().sub + 1);
        }
        (bytes, next)
    }

    /// Starts a write. All its changes get the same main revision.
    pub(crate) fn write(&mut self) -> WriteTxn<'_> {
        WriteTxn { main: self.next_revision(), next_sub: 0, changes: Vec::new(), store: self }
    }

    /// Marks everything below `revision` as compacted. Watchers and [`Store::hash_kv`] respect this
    /// at once. [`Store::compact_step`] frees the memory later.
    ///
    /// Returns [`Error::Compacted`] if `revision` is already compacted, and
    /// [`Error::FutureRevision`] if it is above the current revision.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Error> {
        // A compaction at the revision of a jump is accepted once. It frees the earlier history, which a store that has
        // reached its quota could not do otherwise.
        if revision <= self.compact_revision || revision < self.reported_compact_revision() {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        self.compact_revision = revision;
        self.spared_bytes = self.spared_by_compaction_bytes();
        Ok(())
    }

    /// Frees some of the compacted data. Processes at most `budget` changes, which take one to
    /// three microseconds each.
    ///
    /// `floor` is the lowest revision that a reader has pinned (`i64::MAX` if none). Reads at
    /// `floor` and above still find everything they need, even if it is compacted.
    pub(crate) fn compact_step(&mut self, floor: i64, budget: usize) -> CompactStep {
        let bound = self.compact_revision.min(floor);
        let mut step = CompactStep::default();
        for _ in 0..budget {
            let Some(entry) = self.history.pop_below(bound) else { break };
            self.readable_from = entry.main;
            step.removed += self.drop_replaced_by(&entry);
        }
        step.done = self.oldest() >= self.compact_revision;
        if step.done {
            self.history.release_room();
        }
        step
    }

    /// Whether a reader pinned at `floor` needs everything that is left to free. If so,
    /// [`Store::compact_step`] does nothing until the floor rises.
    pub(crate) fn is_compaction_pinned(&self, floor: i64) -> bool {
        (floor..self.compact_revision).contains(&self.oldest())
    }

    /// The revision of the oldest change in the history.
    fn oldest(&self) -> i64 {
        self.history.oldest().unwrap_or(i64::MAX)
    }

    /// Drops the version that a change replaced, and the version that the change created if that is a
    /// tombstone. Returns how many it dropped. All earlier changes must have been processed.
    fn drop_replaced_by(&mut self, entry: &Entry) -> usize {
        if entry.replaced_bytes == 0 && !entry.is_delete() {
            return 0;
        }
        let key = entry.key.as_ref();
        let (mut freed_bytes, mut removed) = (0, 0);
        let compacted = self.tree.update(key, |chain| {
            chain.compact(entry.main + 1, |version| {
                freed_bytes += size_bytes(key, version);
                removed += 1;
            })
        });
        // An earlier change of the same revision may have removed the key.
        let Some(has_versions) = compacted else { return 0 };
        self.size_bytes =
            self.size_bytes.checked_sub(freed_bytes).must("the size counts all versions");
        if !has_versions {
            self.tree.remove(key);
        }
        removed
    }

    /// Puts `key` at `revision`.
    fn put(&mut self, revision: Revision, key: Bytes, value: Bytes, lease: i64) -> Change {
        let mut kv = KeyValue {
            key,
            create_revision: revision.main,
            mod_revision: revision.main,
            version: 1,
            value,
            lease,
        };
        // A second handle to the key, because the closure takes `kv`.
        let key = kv.key.clone();
        self.tree.upsert(&key, |key, chain| {
            let replaced = chain.as_deref().and_then(Chain::live);
            if let Some(replaced) = replaced {
                kv.create_revision = replaced.create_revision;
                kv.version = replaced.version + 1;
            }
            let version = Version {
                revision,
                create_revision: kv.create_revision,
                version: kv.version,
                lease,
                kv: Kv::Memory(encode(&kv)),
            };
            let change = Change::new(key, &version, replaced);
            self.history.push(key, &version, replaced);
            self.size_bytes += size_bytes(key, &version);
            (Chain::extend(chain, version), change)
        })
    }

    /// Raises the revision with the record that `etcdutl snapshot restore --bump-revision` writes. Tools take the revision
    /// of a snapshot file from its last record.
    pub(super) fn put_empty_record(&mut self, main: i64) {
        let version = Version::of_empty_record(Revision::new(main, 0));
        self.revision = main;
        self.size_bytes += size_bytes(b"", &version);
        self.tree.upsert(b"", |key, chain| {
            self.history.push(key, &version, chain.as_deref().and_then(Chain::live));
            (Chain::extend(chain, version), ())
        });
    }

    /// Deletes `key`, which must exist, at `revision`.
    fn delete(&mut self, revision: Revision, key: &[u8]) -> Change {
        let tombstone = Version::tombstone(revision);
        self.size_bytes += size_bytes(key, &tombstone);
        self.tree.upsert(key, |key, chain| {
            let live = chain.as_deref().and_then(Chain::live).must("a key to delete exists");
            let change = Change::new(key, &tombstone, Some(live));
            self.history.push(key, &tombstone, Some(live));
            (Chain::extend(chain, tombstone), change)
        })
    }
}

/// Deliberate bugs, for the tests of invariants.
/// Damage, with which the tests of `kvorum-server` reach the invariants.
impl Store {
    /// Notes that compaction has freed versions that all readers need.
    pub fn free_too_much(&mut self) {
        self.readable_from = i64::MAX;
    }

    /// Adds a change to the history that is later than the next write.
    pub fn run_ahead(&mut self) {
        let version = Version::tombstone(Revision::new(self.revision + 2, 0));
        self.history.push(&b"ahead"[..].into(), &version, None);
    }
}

/// A write in progress. Its changes take effect in the store at once and cannot be undone, so
/// validate the request first.
pub(crate) struct WriteTxn<'a> {
    store: &'a mut Store,
    main: i64,
    next_sub: i64,
    changes: Vec<Change>,
}

impl WriteTxn<'_> {
    /// The store, for reads. They see the changes of this write.
    pub(crate) fn store(&self) -> &Store {
        self.store
    }

    /// Sets `key` to `value`, attached to `lease` (0: none). Returns the encoded version
    /// it replaces, if the key existed.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Option<Kv> {
        let revision = self.next_revision();
        let change = self.store.put(revision, key, value, lease);
        let prev = change.prev.clone();
        self.changes.push(change);
        prev
    }

    /// Deletes all keys in `range`, in key order. Returns the encoded versions that were deleted.
    pub(crate) fn delete_range(&mut self, range: &KeyRange) -> Vec<Kv> {
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        let at = self.store.revision;
        self.store.scan(range, at, usize::MAX, usize::MAX, &mut |key, _| keys.push(key.into()));
        let mut deleted = Vec::with_capacity(keys.len());
        for key in keys {
            let revision = self.next_revision();
            let change = self.store.delete(revision, &key);
            deleted.extend(change.prev.clone());
            self.changes.push(change);
        }
        deleted
    }

    /// Ends the write. Returns the store's revision and the changes in order. If there are no
    /// changes, the revision stays the same.
    pub(crate) fn commit(self) -> (i64, Vec<Change>) {
        (self.store.revision, self.changes)
    }

    /// Returns the revision of the next change. The caller must make that change.
    fn next_revision(&mut self) -> Revision {
        self.store.revision = self.main;
        let revision = Revision::new(self.main, self.next_sub);
        self.next_sub += 1;
        revision
    }
}
