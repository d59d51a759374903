//! The changes of the store in revision order.
//!
//! An entry shares its key and its record with the tree. So hashes, snapshots and checkpoints read the history
//! without a search of the tree, which would cost several cache misses for each entry. Only watchers with `prev_kv` and
//! compaction search it, for the version that a change replaced.

use std::collections::VecDeque;

use super::keys::Key;
use super::record::{StoredRecord, record_bytes, tombstone};
use super::{Change, KeyRange, Revision, Version};
use crate::invariant::{Must as _, invariant};
use crate::values::Kv;

/// Maximum number of creates and deletes remembered for counting keys at past revisions, 8 bytes
/// each. For older revisions, [`History::created_since`] returns `None`.
pub(super) const COUNTED_MAX: usize = 1 << 18;

/// A full history grows by this fraction (an eighth).
const GROWTH_PART: usize = 8;

/// See the module documentation.
#[derive(Default)]
pub(super) struct History {
    /// Changes in revision order. Changes below the compact revision are invisible and wait for
    /// `compact_step`.
    entries: VecDeque<Entry>,
    /// The number of the first entry. Changes are numbered from the creation or restore of the store.
    start: u64,
    /// The numbers of the entries that created or deleted a key.
    counted: VecDeque<u64>,
    /// `counted` is complete above this main revision, as far back as the history goes.
    counted_above: i64,
}

/// The largest [`Revision::sub`]. A write with so many changes would not fit into memory.
pub(super) const SUB_MAX: i64 = u32::MAX as i64;

/// A change. The store has one for each version, so it is small.
pub(super) struct Entry {
    pub(super) main: i64,
    sub: u32,
    /// The size of the record that the change replaced; 0 if there was none.
    pub(super) replaced_bytes: u32,
    pub(super) key: Key,
    /// [`Version::kv`] of the version that the change created.
    kv: Kv,
}

impl Entry {
    pub(super) fn revision(&self) -> Revision {
        Revision::new(self.main, self.sub.into())
    }

    /// The only other version without bytes is the one that marks a revision bump, and it has no key.
    pub(super) fn is_delete(&self) -> bool {
        self.kv.is_empty() && !self.key.is_empty()
    }

    /// See [`Change::bare`].
    pub(super) fn bare_change(&self) -> Change {
        Change::bare(&self.key, self.revision(), (!self.is_delete()).then_some(&self.kv))
    }

    pub(super) fn record(&self) -> StoredRecord {
        let kv = if self.is_delete() { tombstone(&self.key) } else { self.kv.clone() };
        (self.revision(), self.is_delete(), kv)
    }
}

impl History {
    pub(super) fn new() -> History {
        History { counted_above: -1, ..History::default() }
    }

    /// The entries from `from` on.
    pub(super) fn from(&self, from: Revision) -> impl ExactSizeIterator<Item = &Entry> {
        let start = self.entries.partition_point(|entry| entry.revision() < from);
        self.entries.range(start..)
    }

    /// The revision of the oldest change.
    pub(super) fn oldest(&self) -> Option<i64> {
        self.entries.front().map(|entry| entry.main)
    }

    /// Appends the change that created `version`, a version of `key`, and replaced `prev`.
    pub(super) fn push(&mut self, key: &Key, version: &Version, prev: Option<&Version>) {
        let (last, next) = (self.entries.back().map(Entry::revision), version.revision);
        invariant!(last < Some(next), "revisions ascend, but {next:?} follows {last:?}");
        let replaced_bytes = prev.map_or(0, |prev| record_bytes(prev.kv.len()));
        let entry = Entry {
            main: next.main,
            sub: u32::try_from(next.sub).ok().must("a write has at most SUB_MAX changes"),
            replaced_bytes: u32::try_from(replaced_bytes).unwrap_or(u32::MAX),
            key: Key::clone(key),
            kv: version.kv.clone(),
        };
        // Not by `version.version`: rescued data can lack the changes between two versions.
        let is_create = prev.is_none() && !version.is_tombstone();
        let is_delete = prev.is_some() && version.is_tombstone();
        if is_create || is_delete {
            self.counted.push_back(self.start + self.entries.len() as u64);
        }
        if self.entries.len() == self.entries.capacity() {
            // By default the capacity doubles, which leaves up to half of it unused.
            self.entries.reserve_exact(self.entries.len() / GROWTH_PART + 64);
        }
        self.entries.push_back(entry);
        if self.counted.len() > COUNTED_MAX
            && let Some(number) = self.counted.pop_front()
        {
            self.counted_above = self.counted_above.max(self.numbered(number).main);
        }
    }

    /// Follows a version to its new place, if its change is in the history.
    pub(super) fn relocate(&mut self, version: &Version) {
        if let Ok(at) = self.entries.binary_search_by_key(&version.revision, Entry::revision) {
            self.entries.get_mut(at).must("the entry was found").kv = version.kv.clone();
        }
    }

    /// Removes and returns the oldest change, if it is below `bound`.
    pub(super) fn pop_below(&mut self, bound: i64) -> Option<Entry> {
        if self.oldest()? >= bound {
            return None;
        }
        let entry = self.entries.pop_front()?;
        if self.counted.front() == Some(&self.start) {
            self.counted.pop_front();
        }
        self.start += 1;
        Some(entry)
    }

    /// Shrinks the queues if the history is now much shorter than their capacity.
    pub(super) fn release_room(&mut self) {
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
            self.counted.shrink_to(self.counted.len() * 2);
        }
    }

    /// How many keys of `range` were created and deleted after revision `at`. `None` if it would have
    /// to examine more than `budget` changes, or does not remember them.
    pub(super) fn created_since(
        &self,
        at: i64,
        range: &KeyRange,
        budget: usize,
    ) -> Option<(u64, u64)> {
        if at < self.counted_above {
            return None;
        }
        let since = self.counted.partition_point(|number| self.numbered(*number).main <= at);
        if self.counted.len() - since > budget {
            return None;
        }
        let (mut created, mut deleted) = (0, 0);
        for entry in self.counted.range(since..).map(|number| self.numbered(*number)) {
            if !range.contains(&entry.key) {
                continue;
            }
            // A counted change is a create or a delete, and only a delete replaces a record.
            if entry.replaced_bytes == 0 {
                created += 1;
            } else {
                deleted += 1;
            }
        }
        Some((created, deleted))
    }

    /// The change with this number from `counted`.
    fn numbered(&self, number: u64) -> &Entry {
        let entry = number.checked_sub(self.start).and_then(|at| self.entries.get(at as usize));
        entry.must("a counted change is in the history")
    }
}
