//! Iterates over all records of a store in revision order, in steps. Checkpoints, snapshots for
//! other members, and etcd's `key` bucket use this order.
//!
//! The tree is sorted by key. Only the history is in revision order, and it starts at the compact
//! revision C:
//!
//! ```text
//!  revision   2   3   4   5   6   7 = C   8   9   10          at = 10
//!             ╰──── the base ────╯ ╰─── the history ───╯
//!             of each key the version  every change
//!             that C sees, if older
//! ```
//!
//! So the history can be read directly, but the base must be collected from the tree and sorted.
//! This is done one *window* at a time: a window holds the next records after the previous window.
//! Each window takes one pass over all keys, which compares revisions and copies only handles. So
//! the base needs memory for `WINDOW_RECORDS` records, and several passes. If it would need more
//! than `WALKS_MAX` passes, the windows are larger.
//!
//! Compacted versions are left out, even if their memory is not freed yet. Versions replaced
//! exactly at C are kept only for watchers, and etcd does not have them: [`Store::walk`] includes
//! them in the base, and [`Store::walk_as_etcd`] does not.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::chain::Chain;
use super::record::{StoredRecord, record_bytes};
use super::store::Store;
use super::{Revision, Version};
use crate::values::{Kv, Portion};

/// Minimum window size in records, about 20 MiB.
const WINDOW_RECORDS: usize = 1 << 18;
/// Approximate maximum number of passes over the keys, for any number of keys.
const WALKS_MAX: usize = 16;

/// Iterates over the records of a store at one revision, in revision order. Between steps the store
/// may be written and compacted, as long as every [`Store::compact_step`] respects
/// [`RevisionWalk::floor`]. It may also be replaced by a later state of the same cluster that is
/// not compacted beyond that floor. None of this changes the result.
#[derive(Debug, Clone)]
pub(crate) struct RevisionWalk {
    at: i64,
    base: Base,
    window_records: usize,
    phase: Phase,
}

/// Which records are in the base.
#[derive(Debug, Clone, Copy)]
struct Base {
    compact_revision: i64,
    /// The base has the versions that this revision sees; `None`: those that compaction keeps.
    seen_at: Option<i64>,
    /// The first revision that is read from the history.
    end: i64,
}

#[derive(Debug, Clone)]
enum Phase {
    /// Collects and returns the base, window by window.
    Base(Window),
    /// Reads the history.
    History {
        /// The next revision to read.
        next: Revision,
        found: VecDeque<StoredRecord>,
        ended: bool,
    },
}

#[derive(Debug, Clone)]
struct Window {
    /// The last record of the previous windows.
    after: Revision,
    /// Records from this revision on belong to later windows.
    before: Option<Revision>,
    /// The key at which the pass continues; `None` after the last key.
    next_key: Option<Bytes>,
    found: BTreeMap<Revision, Kv>,
}

impl Store {
    /// Starts iterating over all records at the current revision: everything that
    /// [`Store::restore`] needs.
    pub(crate) fn walk(&self) -> RevisionWalk {
        RevisionWalk::new(self, false, self.window_records())
    }

    /// Starts iterating over the records that etcd would have at the current revision.
    pub(crate) fn walk_as_etcd(&self) -> RevisionWalk {
        RevisionWalk::new(self, true, self.window_records())
    }

    fn window_records(&self) -> usize {
        WINDOW_RECORDS.max(self.tree.live / WALKS_MAX)
    }
}

impl RevisionWalk {
    pub(super) fn new(store: &Store, as_etcd: bool, window_records: usize) -> RevisionWalk {
        let compact_revision =
            if as_etcd { store.reported_compact_revision() } else { store.compact_revision };
        let seen_at = as_etcd.then_some(compact_revision);
        let base = Base { compact_revision, seen_at, end: compact_revision };
        RevisionWalk::of(store.revision, base, window_records)
    }

    /// Iterates over the versions up to `compact_revision` that revision `seen_at` sees, and then over
    /// all later changes up to `at`.
    pub(super) fn for_hash(
        store: &Store,
        compact_revision: i64,
        seen_at: i64,
        at: i64,
    ) -> RevisionWalk {
        let base = Base { compact_revision, seen_at: Some(seen_at), end: compact_revision + 1 };
        RevisionWalk::of(at, base, store.window_records())
    }

    fn of(at: i64, base: Base, window_records: usize) -> RevisionWalk {
        let phase = if base.compact_revision < 0 {
            Phase::history(Revision::default())
        } else {
            Phase::Base(Window::after(Revision::default()))
        };
        RevisionWalk { at, base, window_records, phase }
    }

    /// The revision at which the records are read.
    pub(crate) fn revision(&self) -> i64 {
        self.at
    }

    /// The `floor` to pass to [`Store::compact_step`] until the last step is done.
    pub(crate) fn floor(&self) -> i64 {
        self.base.compact_revision
    }

    /// Continues up to the current revision of `store`.
    pub(crate) fn extend(&mut self, store: &Store) {
        self.at = store.revision;
        if let Phase::History { ended, .. } = &mut self.phase {
            *ended = false;
        }
    }

    /// Whether all records have been taken.
    pub(crate) fn is_done(&self) -> bool {
        matches!(&self.phase, Phase::History { found, ended: true, .. } if found.is_empty())
    }

    /// Processes up to `budget` more keys or changes of `store`. Stops earlier when changes of
    /// `max_bytes` are ready to be taken. Call it when [`RevisionWalk::take`] returns `None`.
    pub(crate) fn step(&mut self, store: &Store, budget: usize, max_bytes: usize) {
        if let Phase::Base(window) = &self.phase
            && window.is_spent()
        {
            self.phase = match window.before {
                Some(_) => Phase::Base(Window::after(window.after)),
                None => Phase::history(Revision::new(self.base.end, 0)),
            };
        }
        match &mut self.phase {
            Phase::Base(window) => window.gather(store, budget, self.base, self.window_records),
            Phase::History { next, found, ended } => {
                let mut bytes = 0;
                for (looked, record) in store.records_from(*next).enumerate() {
                    let revision = record.0;
                    if revision.main > self.at {
                        break;
                    }
                    if looked >= budget || bytes >= max_bytes {
                        return;
                    }
                    bytes += record_bytes(record.2.len()) as usize;
                    found.push_back(record);
                    *next = Revision { sub: revision.sub + 1, ..revision };
                }
                *ended = true;
            }
        }
    }

    /// Returns the next records, as many as should be read at once. Empty like [`RevisionWalk::take`].
    pub(crate) fn take_some(&mut self) -> Vec<StoredRecord> {
        let (mut records, mut portion, mut is_complete) = (Vec::new(), Portion::default(), false);
        while !is_complete && let Some(record) = self.take() {
            is_complete = portion.add(&record.2);
            records.push(record);
        }
        records
    }

    /// Returns the next record; `None` if another step is needed first or there are no more
    /// records.
    pub(crate) fn take(&mut self) -> Option<StoredRecord> {
        match &mut self.phase {
            Phase::Base(window) if window.next_key.is_some() => None,
            Phase::Base(window) => {
                let (revision, kv) = window.found.pop_first()?;
                window.after = revision;
                Some((revision, false, kv))
            }
            Phase::History { found, .. } => found.pop_front(),
        }
    }
}

impl Phase {
    /// The history from this revision on.
    fn history(next: Revision) -> Phase {
        Phase::History { next, found: VecDeque::new(), ended: false }
    }
}

impl Base {
    /// The version of a key that belongs to the base, if any.
    fn of<'a>(&self, chain: &'a Chain) -> Option<&'a Version> {
        let version = match self.seen_at {
            Some(at) => chain.at(at),
            // All other kept versions are in the history.
            None => chain.kept_by(self.compact_revision).next(),
        };
        version.filter(|version| version.revision.main < self.end)
    }
}

impl Window {
    /// The window that follows a revision.
    fn after(after: Revision) -> Window {
        let next_key = Some(Bytes::new());
        Window { after, before: None, next_key, found: BTreeMap::new() }
    }

    /// Whether the window is complete and all its records have been taken.
    fn is_spent(&self) -> bool {
        self.next_key.is_none() && self.found.is_empty()
    }

    /// Processes up to `budget` more keys.
    fn gather(&mut self, store: &Store, budget: usize, base: Base, records_max: usize) {
        let Some(start) = self.next_key.take() else { return };
        self.next_key = store.for_each_chain(&start, budget, |_, chain| {
            let Some(Version { revision, kv, .. }) = base.of(chain) else { return };
            if *revision <= self.after || self.before.is_some_and(|before| *revision >= before) {
                return;
            }
            self.found.insert(*revision, kv.clone());
            if self.found.len() > records_max
                && let Some((last, _)) = self.found.pop_last()
            {
                self.before = Some(last);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::{Record, read, record};
    use super::*;
    use crate::mvcc::KeyRange;

    /// Takes all records in steps of `budget`, and calls `between` with the store between the
    /// steps.
    fn walked(
        store: &mut Store,
        as_etcd: bool,
        window_records: usize,
        budget: usize,
        mut between: impl FnMut(&mut Store, i64),
    ) -> Vec<Record> {
        let mut walk = RevisionWalk::new(store, as_etcd, window_records);
        let mut records = Vec::new();
        while !walk.is_done() {
            walk.step(store, budget, usize::MAX);
            records.extend(std::iter::from_fn(|| walk.take()).map(read));
            between(store, walk.floor());
        }
        records
    }

    /// 300 writes to a few keys, with occasional deletes, compacted to `compact_revision`.
    fn store(compact_revision: i64) -> Store {
        let mut store = Store::new();
        for number in 0..300_u32 {
            let mut write = store.write();
            for sub in 0..1 + number % 3 {
                let key = Bytes::from(format!("key {}", (number * 7 + sub) % 40));
                if (number + sub) % 5 == 0 {
                    write.delete_range(&KeyRange::single(key));
                } else {
                    write.put(key, Bytes::from(vec![b'v'; number as usize % 50]), 0);
                }
            }
            write.commit();
        }
        if compact_revision > 0 {
            store.compact(compact_revision).unwrap();
        }
        store
    }

    /// The records that compaction keeps, read from the tree.
    fn kept(store: &Store) -> Vec<Record> {
        let mut records = Vec::new();
        store.for_each_chain(b"", usize::MAX, |key, chain| {
            let kept = chain.kept_by(store.compact_revision());
            records.extend(kept.map(|version| read(record(key, version))));
        });
        records.sort_unstable_by_key(|record| record.0);
        records
    }

    /// The records that etcd keeps: all from the compact revision on, and those visible at that
    /// revision.
    fn kept_by_etcd(store: &Store) -> Vec<Record> {
        let compacted = store.compact_revision();
        let is_kept = |record: &Record| {
            let (revision, deleted, kv) = record;
            let sees = || {
                let decoded = <crate::pb::mvccpb::KeyValue as prost::Message>::decode(kv.as_ref());
                store.get(&decoded.unwrap().key, compacted).map(|version| version.revision)
            };
            revision.main >= compacted || (!deleted && sees() == Some(*revision))
        };
        kept(store).into_iter().filter(is_kept).collect()
    }

    #[test]
    fn records_come_in_order_whatever_the_steps() {
        for compact_revision in [-1, 1, 2, 50, 150, 213, store(-1).revision()] {
            let mut store = store(compact_revision);
            for (as_etcd, expected) in [(false, kept(&store)), (true, kept_by_etcd(&store))] {
                for (window, budget) in [(1, 1), (2, 3), (5, 40), (7, 1000), (1000, 7)] {
                    let found = walked(&mut store, as_etcd, window, budget, |_, _| {});
                    assert_eq!(found, expected, "to {compact_revision}, {window}, {budget}");
                }
            }
        }
    }

    #[test]
    fn a_step_ends_when_it_has_found_so_many_bytes() {
        let store = store(150);
        let mut walk = store.walk();
        let mut steps = Vec::new();
        while !walk.is_done() {
            walk.step(&store, usize::MAX, 1);
            steps.push(std::iter::from_fn(|| walk.take()).count());
        }
        // First the base, which can be taken only when it is complete. Then single records.
        let (base, history) = steps.split_first().unwrap();
        let is_one = |found: &usize| *found == 1;
        assert!(*base > 20 && history.iter().rev().skip(1).all(is_one), "{steps:?}");
    }

    #[test]
    fn writes_and_compactions_meanwhile_change_nothing() {
        for (as_etcd, expected) in [(false, kept(&store(150))), (true, kept_by_etcd(&store(150)))] {
            let mut store = store(150);
            let found = walked(&mut store, as_etcd, 4, 3, |store, floor| {
                let mut write = store.write();
                write.put(Bytes::from_static(b"key 3"), Bytes::from_static(b"new"), 0);
                write.delete_range(&KeyRange::single(Bytes::from_static(b"key 4")));
                let (revision, _) = write.commit();
                store.compact(revision).unwrap();
                store.compact_step(floor, 100);
            });
            assert_eq!(found, expected);
            // No reader is pinned any more.
            assert!(store.compact_step(i64::MAX, usize::MAX).done);
            assert!(store.size_bytes() < 10_000);
        }
    }

    #[test]
    fn what_a_reader_keeps_from_being_freed_is_counted_in_steps() {
        let mut store = store(-1);
        let end = store.revision();
        store.compact(end).unwrap();
        let all = store.replaced_bytes(Revision::new(50, 0), usize::MAX);
        let (mut bytes, mut next) = (0, Revision::new(50, 0));
        loop {
            let (more, go_on) = store.replaced_bytes(next, 7);
            if go_on == next {
                break;
            }
            (bytes, next) = (bytes + more, go_on);
        }
        assert_eq!((bytes, next), all);
        let before = store.size_bytes();
        store.compact_step(50, usize::MAX);
        let pinned = store.size_bytes();
        store.compact_step(i64::MAX, usize::MAX);
        // The removed tombstones add to the freed size.
        assert!(before > pinned && pinned - store.size_bytes() >= bytes && bytes > 1000);
    }
}
