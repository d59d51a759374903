//! The changes of the store in revision order.
//!
//! An entry has only what compaction and counting need, and the key, under which the tree has the
//! version. [`Store::history_from`](super::Store) looks it up there.

use std::collections::VecDeque;

use super::keys::Key;
use super::record::record_bytes;
use super::{KeyRange, Revision, Version};
use crate::invariant::{Must as _, invariant};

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

/// A change.
pub(super) struct Entry {
    pub(super) revision: Revision,
    pub(super) key: Key,
    /// The size of the record that the change replaced; 0 if there was none.
    pub(super) replaced_bytes: u32,
    effect: Effect,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Created,
    Updated,
    Deleted,
}

impl Entry {
    /// The change that created `version`, a version of `key`, and replaced `prev`.
    pub(super) fn new(key: &Key, version: &Version, prev: Option<&Version>) -> Entry {
        let replaced_bytes = prev.map_or(0, |prev| record_bytes(prev.kv.len()));
        // Not by `version.version`: rescued data can lack the changes between two versions.
        let effect = match (prev, version.is_tombstone()) {
            (Some(_), true) => Effect::Deleted,
            (None, false) => Effect::Created,
            _ => Effect::Updated,
        };
        Entry {
            revision: version.revision,
            key: Key::clone(key),
            replaced_bytes: u32::try_from(replaced_bytes).unwrap_or(u32::MAX),
            effect,
        }
    }
}

impl History {
    pub(super) fn new() -> History {
        History { counted_above: -1, ..History::default() }
    }

    /// The entries from `from` on.
    pub(super) fn from(&self, from: Revision) -> impl ExactSizeIterator<Item = &Entry> {
        let start = self.entries.partition_point(|entry| entry.revision < from);
        self.entries.range(start..)
    }

    /// The revision of the oldest change.
    pub(super) fn oldest(&self) -> Option<i64> {
        self.entries.front().map(|entry| entry.revision.main)
    }

    /// Appends a change.
    pub(super) fn push(&mut self, entry: Entry) {
        let (last, next) = (self.entries.back().map(|last| last.revision), entry.revision);
        invariant!(last < Some(next), "revisions ascend, but {next:?} follows {last:?}");
        if entry.effect != Effect::Updated {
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
            self.counted_above = self.counted_above.max(self.numbered(number).revision.main);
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
        let since =
            self.counted.partition_point(|number| self.numbered(*number).revision.main <= at);
        if self.counted.len() - since > budget {
            return None;
        }
        let (mut created, mut deleted) = (0, 0);
        for entry in self.counted.range(since..).map(|number| self.numbered(*number)) {
            if range.contains(&entry.key) {
                *(if entry.effect == Effect::Deleted { &mut deleted } else { &mut created }) += 1;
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
