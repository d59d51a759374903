//! Keeps the versions in memory that are read from disk most often.
//!
//! The content of a place never changes, so no entry becomes wrong. Those of compacted versions and of
//! replaced files are no longer read, and make way for others.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::file::KvFile;
use super::place::{Location, Place};

/// The memory that an entry needs beside its bytes, approximately.
const OVERHEAD_BYTES: u64 = 160;
/// The usual size of an entry. It determines how many evicted entries the cache recognizes.
const USUAL_BYTES: usize = 1024;

/// The address of the file, and the location in it.
type Key = (usize, Location);
/// The reference prevents that another file gets the same address. It does not keep the file open.
type Value = (Bytes, Weak<KvFile>);

/// See the module documentation.
pub struct ReadCache(Cache<Key, Value, BySize>);

#[derive(Clone)]
struct BySize;

impl Weighter<Key, Value> for BySize {
    fn weight(&self, _: &Key, (kv, _): &Value) -> u64 {
        kv.len() as u64 + OVERHEAD_BYTES
    }
}

impl ReadCache {
    /// A cache that takes up to `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> ReadCache {
        ReadCache(Cache::with_weighter(bytes_max / USUAL_BYTES, bytes_max as u64, BySize))
    }

    /// The version at this place, if the cache has it.
    pub fn get(&self, place: &Place) -> Option<Bytes> {
        self.0.get(&key(place)).map(|(kv, _)| kv)
    }

    /// Adds the version that was read from this place.
    pub fn insert(&self, place: &Place, kv: Bytes) {
        self.0.insert(key(place), (kv, Arc::downgrade(&place.file)));
    }

    /// The memory that the entries take.
    pub fn size_bytes(&self) -> u64 {
        self.0.weight()
    }
}

fn key(place: &Place) -> Key {
    (Arc::as_ptr(&place.file).addr(), place.location)
}
