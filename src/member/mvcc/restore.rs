//! Builds a store from its records.
//!
//! [`Restore`] is the inverse of [`Store::walk`]. `walk` skips versions that have been
//! compacted, even if their memory is not freed yet, so equal stores have equal records.

use bytes::Bytes;

use super::chain::Chain;
use super::fields::Fields;
use super::history::{History, SUB_MAX};
use super::record::{Record, size_bytes};
use super::store::Store;
use super::tree::Tree;
use super::{Revision, Version};
use crate::values::{Kv, Place};

/// Limit of revisions and versions, which later writes must be able to increase.
pub(super) const NUMBER_MAX: i64 = i64::MAX / 2;

/// Why a store cannot be built from its records: some are damaged or missing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The revision or the compact revision is invalid.
    #[error(
        "revision {revision} with compact revision {compact_revision}: the revision must be \
         from 1 to {NUMBER_MAX} and not below the compact revision"
    )]
    Revision {
        /// The store's revision, as given.
        revision: i64,
        /// The store's compact revision, as given.
        compact_revision: i64,
    },
    /// A record's revision is not greater than the previous record's.
    #[error("record {}.{}: out of order, it follows record {}.{}", .found.main, .found.sub, .last.main, .last.sub)]
    OutOfOrder {
        /// The record's revision.
        found: Revision,
        /// The revision of the previous record.
        last: Revision,
    },
    /// A record is newer than the store's revision.
    #[error("record {}.{}: newer than the store's revision {revision}", .found.main, .found.sub)]
    Future {
        /// The record's revision.
        found: Revision,
        /// The store's revision, as given.
        revision: i64,
    },
    /// A record's value is not a valid `KeyValue` for its revision.
    #[error("record {}.{}: {problem}", .found.main, .found.sub)]
    Damaged {
        /// The record's revision.
        found: Revision,
        /// What is wrong with it.
        problem: &'static str,
    },
}

/// Checks the records of one store, in revision order. It can run on another thread than its
/// [`Restore`].
#[derive(Debug, Clone)]
pub(crate) struct Checker {
    revision: i64,
    last: Revision,
}

/// A record that passed the [`Checker`].
pub(crate) struct Checked {
    key: Bytes,
    version: Version,
}

impl Checker {
    /// Checks and decodes the next record. [`Restore::add`] describes the arguments.
    ///
    /// # Errors
    /// The record is invalid or out of order.
    pub(crate) fn check(
        &mut self,
        (found, tombstone, kv): Record,
        place: Option<Place>,
    ) -> Result<Checked, RestoreError> {
        let last = self.last;
        if found <= last {
            return Err(RestoreError::OutOfOrder { found, last });
        }
        if found.main > self.revision {
            return Err(RestoreError::Future { found, revision: self.revision });
        }
        self.last = found;
        let (key, mut version) = decode(found, tombstone, kv)?;
        if let Some(place) = place.filter(|_| !tombstone) {
            version.kv = Kv::Disk(place);
        }
        Ok(Checked { key, version })
    }
}

/// Builds a store from its records, which are added one at a time.
pub struct Restore {
    checker: Checker,
    compact_revision: i64,
    tree: Tree<Chain>,
    history: History,
    size_bytes: u64,
}

impl Restore {
    /// Starts to build a store with this revision and compact revision.
    ///
    /// # Errors
    /// [`RestoreError::Revision`].
    pub fn new(revision: i64, compact_revision: i64) -> Result<Restore, RestoreError> {
        if !(1..=NUMBER_MAX).contains(&revision) || compact_revision > revision {
            return Err(RestoreError::Revision { revision, compact_revision });
        }
        Ok(Restore {
            checker: Checker { revision, last: Revision::default() },
            compact_revision,
            tree: Tree::new(),
            history: History::new(),
            size_bytes: 0,
        })
    }

    /// Adds the next record in revision order. It may be of a version that has been compacted. If its
    /// `place` on disk is given, `kv` may lack the value. Otherwise the store keeps `kv`, so
    /// do not pass a slice of a larger buffer then: it would keep the whole buffer in memory.
    ///
    /// # Errors
    /// The record is invalid or out of order.
    pub fn add(&mut self, record: Record, place: Option<Place>) -> Result<(), RestoreError> {
        self.checker.check(record, place).map(|record| self.insert(record))
    }

    /// A checker for the records that follow. Pass all its results to [`Restore::insert`] in order,
    /// and do not use [`Restore::add`] any more.
    pub(crate) fn checker(&self) -> Checker {
        self.checker.clone()
    }

    /// Adds the next record from [`Restore::checker`].
    pub(crate) fn insert(&mut self, Checked { key, version }: Checked) {
        self.size_bytes += size_bytes(&key, &version);
        let is_recent = version.revision.main >= self.compact_revision;
        self.tree.upsert(&key, |key, chain| {
            // Add changes that belong to the history, or that `compact_step` must process.
            if is_recent || version.is_tombstone() || chain.is_some() {
                let replaced = chain.as_deref().and_then(Chain::live);
                self.history.push(key, &version, replaced);
            }
            (Chain::extend(chain, version), ())
        });
    }

    /// Returns the store.
    pub fn finish(self) -> Store {
        let Restore { checker, compact_revision, tree, history, size_bytes } = self;
        Store::from_parts(tree, history, checker.revision, compact_revision, size_bytes)
    }
}

impl Store {
    /// All records in revision order. [`Store::walk`] returns them in steps.
    #[cfg(test)]
    pub fn records(&self) -> impl Iterator<Item = Record> + use<'_> {
        let mut walk = self.walk();
        std::iter::from_fn(move || {
            while !walk.is_done() {
                if let Some(record) = walk.take() {
                    return Some(super::record::read(record));
                }
                walk.step(self, usize::MAX, usize::MAX);
            }
            None
        })
    }

    /// Builds a store from all its records at once: see [`Restore`].
    ///
    /// # Errors
    /// Those of [`Restore::new`] and [`Restore::add`].
    pub fn restore(
        records: impl IntoIterator<Item = Record>,
        revision: i64,
        compact_revision: i64,
    ) -> Result<Store, RestoreError> {
        let mut restore = Restore::new(revision, compact_revision)?;
        records.into_iter().try_for_each(|record| restore.add(record, None))?;
        Ok(restore.finish())
    }

    /// Calls `visit` for up to `budget` keys from `start` on, including deleted keys. Returns the
    /// next key if there are more.
    pub(super) fn for_each_chain(
        &self,
        start: &[u8],
        budget: usize,
        mut visit: impl FnMut(&[u8], &Chain),
    ) -> Option<Bytes> {
        let mut chains = self.tree.iter_from(start, None, false);
        chains.by_ref().take(budget).for_each(|(key, chain)| visit(key, chain));
        chains.next().map(|(key, _)| Bytes::copy_from_slice(key))
    }
}

/// Checks a record as [`Restore::add`] does, except for its order. Returns its key.
///
/// # Errors
/// [`RestoreError::Damaged`].
pub(crate) fn check(found: Revision, tombstone: bool, kv: &[u8]) -> Result<&[u8], RestoreError> {
    checked_fields(found, tombstone, kv).map(|fields| fields.key)
}

/// Decodes the key and the version from a record.
fn decode(found: Revision, tombstone: bool, kv: Bytes) -> Result<(Bytes, Version), RestoreError> {
    let Fields { key, create_revision, version, lease, .. } =
        checked_fields(found, tombstone, &kv)?;
    let key = kv.slice_ref(key);
    let version = if tombstone {
        Version::tombstone(found)
    } else if kv.is_empty() {
        Version::of_empty_record(found)
    } else {
        Version { revision: found, create_revision, version, lease, kv: Kv::Memory(kv) }
    };
    Ok((key, version))
}

fn checked_fields(found: Revision, tombstone: bool, kv: &[u8]) -> Result<Fields<'_>, RestoreError> {
    let damaged = |problem| RestoreError::Damaged { found, problem };
    if !(0..=SUB_MAX).contains(&found.sub) {
        return Err(damaged("the revision is out of range"));
    }
    if kv.is_empty() && !tombstone {
        return Ok(Fields::default());
    }
    let fields = Fields::decode(kv).ok_or_else(|| damaged("not a valid KeyValue"))?;
    let Fields { key, create_revision, mod_revision, version, .. } = fields;
    if key.is_empty() {
        return Err(damaged("the key is missing"));
    }
    if tombstone {
        return Ok(fields);
    }
    if mod_revision != found.main {
        return Err(damaged("mod_revision differs from the record's revision"));
    }
    if !(1..=NUMBER_MAX).contains(&version) || !(1..=found.main).contains(&create_revision) {
        return Err(damaged("version or create_revision is out of range"));
    }
    Ok(fields)
}
