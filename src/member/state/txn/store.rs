//! The store operations that requests need. [`Store`] and [`WriteTxn`] implement them, and so does a simple model
//! in tests.

use bytes::Bytes;
use prost::Message as _;

use crate::error::Error;
use crate::invariant::Must as _;
use crate::mvcc::{KeyRange, Store, Version, WriteTxn};
use crate::pb::mvccpb::KeyValue;
use crate::state::by_value::value_in;
use crate::values::Kv;

/// Reads from a store.
///
/// `at` must be between [`Reads::compact_revision`] and [`Reads::revision`].
pub(crate) trait Reads {
    /// The newest readable revision, including changes of a write in progress.
    fn revision(&self) -> i64;
    /// The oldest revision that is guaranteed to be readable.
    fn compact_revision(&self) -> i64;
    /// Whether `revision` belongs to a history that a restore has discarded.
    fn is_lost(&self, _revision: i64) -> bool {
        false
    }
    /// The version of `key` at the newest revision.
    fn get(&self, key: &[u8]) -> Option<&Version>;
    /// Calls `visit` for up to `max` live versions in key order. Returns the key at which to
    /// continue if there may be more. Examines at most `looked_max` keys, including those that do
    /// not exist at `at`.
    fn scan(
        &self,
        range: &KeyRange,
        at: i64,
        max: usize,
        looked_max: usize,
        visit: &mut dyn FnMut(&[u8], &Version),
    ) -> Option<Bytes>;
    /// The number of live keys at `at`; `None` if `at` is too old to count without a scan. The count may examine up to
    /// `budget` changes.
    fn count(&self, range: &KeyRange, at: i64, budget: usize) -> Option<u64>;
}

/// Writes to a store.
pub(crate) trait Writes {
    /// The store.
    type Store: Reads;
    /// The store, for reads. They see earlier writes.
    fn store(&self) -> &Self::Store;
    /// Puts a key and returns the previous version.
    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Option<Kv>;
    /// Deletes keys and returns their last versions in key order.
    fn delete_range(&mut self, range: &KeyRange) -> Vec<Kv>;
}

impl Reads for Store {
    fn revision(&self) -> i64 {
        self.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.compact_revision()
    }

    fn is_lost(&self, revision: i64) -> bool {
        self.is_lost(revision)
    }

    fn get(&self, key: &[u8]) -> Option<&Version> {
        self.get(key, self.revision())
    }

    /// Forwards to the store's own `scan`, which visits up to `max` keys that are live at revision `at`, examines at
    /// most `looked_max` keys, and returns the key at which to continue.
    fn scan(
        &self,
        range: &KeyRange,
        at: i64,
        max: usize,
        looked_max: usize,
        visit: &mut dyn FnMut(&[u8], &Version),
    ) -> Option<Bytes> {
        self.scan(range, at, max, looked_max, visit)
    }

    fn count(&self, range: &KeyRange, at: i64, budget: usize) -> Option<u64> {
        self.count(range, at, budget)
    }
}

impl Writes for WriteTxn<'_> {
    type Store = Store;

    fn store(&self) -> &Store {
        self.store()
    }

    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Option<Kv> {
        self.put(key, value, lease)
    }

    fn delete_range(&mut self, range: &KeyRange) -> Vec<Kv> {
        self.delete_range(range)
    }
}

/// Decodes a record that the store has in memory. It is valid, because the store encoded or checked it.
/// Keys and values are slices of `kv`, not copies.
pub(super) fn decode(kv: &Bytes) -> KeyValue {
    KeyValue::decode(kv.clone()).must("a record in memory is a KeyValue")
}

/// Reads the value of a version. Blocks if it is on disk.
///
/// # Errors
/// [`Error::Unreadable`].
pub(super) fn value_of(version: &Version) -> Result<Bytes, Error> {
    match &version.kv {
        Kv::Memory(kv) => Ok(decode(kv).value),
        Kv::Disk(place) => value_in(place.read()?),
    }
}
