//! The versions of one key, oldest first, tombstones included.
//!
//! ```text
//! 2: put   4: put   6: tombstone   8: put      two generations of one key
//! ```
//!
//! Most keys have one version, and most reads want the newest. So that one is stored inline.
//!
//! This module defines **what compaction keeps**, for the store, for checkpoints and for hashes.
//! Compaction to revision C keeps every version at or above C. It also keeps the version before the
//! first of these, unless that is a tombstone:
//!
//! ```text
//!               C = 7                       C = 8                   C = 9
//! 4: put
//! 6: put        kept: the state at 7        kept: replaced at 8
//! 8: put        kept: above 7               kept: at 8              kept: the state at 9
//! ```
//!
//! So reads at C or later still find their versions. As in etcd, a tombstone exactly at C stays.
//! The version that a change exactly at C replaced also stays, for watchers that were created
//! before the compaction and have not read C yet: they need it for `prev_kv`. Readers cannot see
//! that version.

use bytes::Bytes;

use super::older::Older;
use super::tree::Counted;
use super::{Revision, Version};
use crate::invariant::{Must as _, invariant};
use crate::values::Kv;

/// The versions of one key.
pub(super) struct Chain {
    older: Older,
    newest: Version,
}

impl Version {
    /// A tombstone. It stores no bytes, because its record can be built from the key.
    pub(super) fn tombstone(revision: Revision) -> Version {
        Version { revision, create_revision: 0, version: 0, lease: 0, kv: Kv::Memory(Bytes::new()) }
    }

    /// The version of the record that marks a raised revision. etcd treats that record as a put of the empty key, which
    /// no request can name, and includes it in its hashes.
    pub(super) fn of_empty_record(revision: Revision) -> Version {
        Version { create_revision: revision.main, version: 1, ..Version::tombstone(revision) }
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

impl Counted for Chain {
    fn is_live(&self) -> bool {
        self.live().is_some()
    }
}

impl Chain {
    fn new(version: Version) -> Chain {
        Chain { older: Older::default(), newest: version }
    }

    /// All versions, tombstones included, oldest first.
    pub(super) fn versions(&self) -> impl Iterator<Item = &Version> {
        self.older.iter().chain([&self.newest])
    }

    /// The current version; `None` if the key is deleted.
    pub(super) fn live(&self) -> Option<&Version> {
        Some(&self.newest).filter(|version| !version.is_tombstone())
    }

    /// The version at revision `at`; `None` if the key did not exist then.
    pub(super) fn at(&self, at: i64) -> Option<&Version> {
        if self.newest.revision.main <= at {
            return self.live();
        }
        self.replaced_by(self.count_below(at + 1))
    }

    /// Whether the key was put or deleted at this main revision.
    pub(super) fn changed_at(&self, main: i64) -> bool {
        self.count_below(main) < self.count_below(main + 1)
    }

    /// The version that was created at `revision`, and the version that it replaced.
    pub(super) fn change_at(&self, revision: Revision) -> Option<(&Version, Option<&Version>)> {
        let position = self.older.count_below(revision);
        let version = self.get(position).filter(|version| version.revision == revision)?;
        Some((version, self.replaced_by(position)))
    }

    /// The versions that were created from main revision `from` on, each with the version that it replaced.
    pub(super) fn changes_from(
        &self,
        from: i64,
    ) -> impl ExactSizeIterator<Item = (&Version, Option<&Version>)> {
        (self.count_below(from)..self.older.len() + 1).map(|position| {
            (self.get(position).must("the position is in the chain"), self.replaced_by(position))
        })
    }

    /// The version before this position, unless the key did not exist.
    fn replaced_by(&self, position: usize) -> Option<&Version> {
        self.get(position.checked_sub(1)?).filter(|before| !before.is_tombstone())
    }

    /// The version that was created at `revision`.
    pub(super) fn version_mut(&mut self, revision: Revision) -> Option<&mut Version> {
        if self.newest.revision == revision {
            return Some(&mut self.newest);
        }
        let position = self.older.count_below(revision);
        self.older.get_mut(position).filter(|version| version.revision == revision)
    }

    /// Appends `version`, which must be newer than all others.
    pub(super) fn push(&mut self, version: Version) {
        let (last, next) = (self.newest.revision, version.revision);
        invariant!(last < next, "the versions of a key ascend, but {next:?} follows {last:?}");
        self.older.push(std::mem::replace(&mut self.newest, version));
    }

    /// Appends `version` to the chain of a key. Returns a new chain if the key has none.
    pub(super) fn extend(chain: Option<&mut Chain>, version: Version) -> Option<Chain> {
        let Some(chain) = chain else { return Some(Chain::new(version)) };
        chain.push(version);
        None
    }

    /// The versions that compaction to `compact_revision` keeps.
    pub(super) fn kept_by(&self, compact_revision: i64) -> impl Iterator<Item = &Version> {
        self.versions().skip(self.dropped_by(compact_revision))
    }

    /// Removes the versions that compaction to `compact_revision` drops, and calls `dropped` for
    /// each. Returns whether any version is left. If not, the caller must remove the chain.
    pub(super) fn compact(
        &mut self,
        compact_revision: i64,
        mut dropped: impl FnMut(&Version),
    ) -> bool {
        let count = self.dropped_by(compact_revision);
        if count == 0 {
            return true;
        }
        self.versions().take(count).for_each(&mut dropped);
        if count > self.older.len() {
            return false;
        }
        self.older.remove_oldest(count);
        true
    }

    /// The number of oldest versions that compaction to `compact_revision` drops.
    fn dropped_by(&self, compact_revision: i64) -> usize {
        let below = self.count_below(compact_revision);
        below - usize::from(self.replaced_by(below).is_some())
    }

    /// The number of versions below main revision `bound`.
    fn count_below(&self, bound: i64) -> usize {
        if self.newest.revision.main < bound {
            return self.older.len() + 1;
        }
        self.older.count_below(Revision::new(bound, 0))
    }

    fn get(&self, position: usize) -> Option<&Version> {
        if position == self.older.len() { Some(&self.newest) } else { self.older.get(position) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(main: i64, sub: i64, create_revision: i64, version: i64) -> Version {
        let revision = Revision::new(main, sub);
        let kv = Kv::Memory(Bytes::from_static(b"kv"));
        Version { revision, create_revision, version, lease: 0, kv }
    }

    /// Three generations: 2, 4, deleted at 6; 8, 10, deleted at 12; 14, 15.1, deleted at 16.
    fn three_generations() -> Chain {
        let mut chain = Chain::new(put(2, 0, 2, 1));
        chain.push(put(4, 0, 2, 2));
        chain.push(Version::tombstone(Revision::new(6, 0)));
        chain.push(put(8, 0, 8, 1));
        chain.push(put(10, 0, 8, 2));
        chain.push(Version::tombstone(Revision::new(12, 0)));
        chain.push(put(14, 0, 14, 1));
        chain.push(put(15, 1, 14, 2));
        chain.push(Version::tombstone(Revision::new(16, 0)));
        chain
    }

    fn mains<'a>(versions: impl Iterator<Item = &'a Version>) -> Vec<i64> {
        versions.map(|version| version.revision.main).collect()
    }

    #[test]
    fn a_chain_adds_two_words_to_its_newest_version() {
        assert!(size_of::<Chain>() <= size_of::<Version>() + 16);
    }

    #[test]
    fn reads_find_the_generation() {
        // Revision, and the version seen there: (mod, create, version).
        let seen = [
            (1, None),
            (2, Some((2, 2, 1))),
            (3, Some((2, 2, 1))),
            (4, Some((4, 2, 2))),
            (5, Some((4, 2, 2))),
            (6, None),
            (7, None),
            (8, Some((8, 8, 1))),
            (9, Some((8, 8, 1))),
            (10, Some((10, 8, 2))),
            (11, Some((10, 8, 2))),
            (12, None),
            (13, None),
            (14, Some((14, 14, 1))),
            (15, Some((15, 14, 2))),
            (16, None),
            (17, None),
        ];
        let chain = three_generations();
        for (at, expected) in seen {
            let version = chain.at(at).map(|v| (v.revision.main, v.create_revision, v.version));
            assert_eq!(version, expected, "at {at}");
        }
        assert!(chain.live().is_none());
    }

    /// etcd's own cases for this chain (`TestKeyIndexCompactAndKeep`), plus the version that a
    /// change exactly at the compact revision replaced.
    #[test]
    fn compaction_keeps_what_etcd_keeps_and_what_was_replaced_there() {
        let kept: [(i64, &[i64], Option<i64>); 17] = [
            (1, &[2, 4, 6, 8, 10, 12, 14, 15, 16], None),
            (2, &[2, 4, 6, 8, 10, 12, 14, 15, 16], None),
            (3, &[2, 4, 6, 8, 10, 12, 14, 15, 16], None),
            (4, &[4, 6, 8, 10, 12, 14, 15, 16], Some(2)),
            (5, &[4, 6, 8, 10, 12, 14, 15, 16], None),
            (6, &[6, 8, 10, 12, 14, 15, 16], Some(4)),
            (7, &[8, 10, 12, 14, 15, 16], None),
            (8, &[8, 10, 12, 14, 15, 16], None),
            (9, &[8, 10, 12, 14, 15, 16], None),
            (10, &[10, 12, 14, 15, 16], Some(8)),
            (11, &[10, 12, 14, 15, 16], None),
            (12, &[12, 14, 15, 16], Some(10)),
            (13, &[14, 15, 16], None),
            (14, &[14, 15, 16], None),
            (15, &[15, 16], Some(14)),
            (16, &[16], Some(15)),
            (17, &[], None),
        ];
        let mut continuous = three_generations();
        for (compact_revision, etcd, replaced) in kept {
            let expected: Vec<i64> = replaced.into_iter().chain(etcd.iter().copied()).collect();

            let mut once = three_generations();
            assert_eq!(mains(once.kept_by(compact_revision)), expected, "{compact_revision}");
            let mut dropped = Vec::new();
            let left =
                once.compact(compact_revision, |version| dropped.push(version.revision.main));
            assert_eq!(left, !expected.is_empty());
            dropped.extend(&expected);
            assert_eq!(dropped, mains(three_generations().versions()));

            assert_eq!(continuous.compact(compact_revision, |_| {}), left);
            if left {
                assert_eq!(mains(once.versions()), expected, "once, to {compact_revision}");
                assert_eq!(mains(continuous.versions()), expected, "step by step");
            }
        }
    }

    #[test]
    fn compaction_leaves_an_only_version_in_place() {
        let mut chain = Chain::new(put(2, 0, 2, 1));
        chain.push(put(3, 0, 2, 2));
        assert!(chain.compact(9, |_| {}));
        assert_eq!(mains(chain.versions()), [3]);
    }
}
