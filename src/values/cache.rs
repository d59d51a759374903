//! Keeps the versions in memory that are read from disk repeatedly.
//!
//! Time is divided into periods ([`ReadCache::free_unread`]). A version enters the cache when it is read for
//! the second time in a period, and leaves it after a period without a read. So one list takes no memory,
//! unless it is several times as large as the cache, and compacted versions leave soon. A full cache keeps
//! what is read most often.
//!
//! The content of a place never changes, so no entry becomes wrong.

use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{Equivalent, Weighter};

use super::Kv;
use super::file::KvFile;
use super::place::{Location, Place};

/// The memory that an entry needs beside its bytes, approximately.
const OVERHEAD_BYTES: u64 = 160;
/// The usual size of an entry. It determines how many evicted entries the cache recognizes.
const USUAL_BYTES: usize = 1024;
/// The filter has a word for this many bytes of the cache: 16 bits for each usual entry.
const BYTES_PER_WORD: usize = 4 * USUAL_BYTES;
/// Limits of the number of its words.
const WORDS_MIN: usize = 1 << 10;
const WORDS_MAX: usize = 1 << 20;

/// See the module documentation.
pub struct ReadCache {
    entries: Cache<Key, Entry, BySize>,
    /// A Bloom filter of the places that were read from disk in this period. The first read allocates it.
    read: OnceLock<Box<[AtomicU64]>>,
    words: usize,
}

/// A place. The reference prevents that another file gets the same address. It does not keep the file open.
#[derive(Clone)]
struct Key(Weak<KvFile>, Location);

/// The address of a file, and a location in it. Looks up a [`Key`] without a change of reference counts.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Address(usize, Location);

struct Entry {
    kv: Bytes,
    /// Whether it was read in this period.
    is_read: AtomicBool,
}

#[derive(Clone)]
struct BySize;

impl ReadCache {
    /// A cache that takes up to `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> ReadCache {
        ReadCache {
            entries: Cache::with_weighter(bytes_max / USUAL_BYTES, bytes_max as u64, BySize),
            read: OnceLock::new(),
            words: (bytes_max / BYTES_PER_WORD).clamp(WORDS_MIN, WORDS_MAX),
        }
    }

    /// The version at this place, if the cache has it.
    pub fn get(&self, place: &Place) -> Option<Bytes> {
        self.entries.get(&Address::of(place)).map(|entry| entry.kv)
    }

    /// Takes a version from the cache. Returns whether it is in memory now.
    pub fn load(&self, kv: &mut Kv) -> bool {
        let Kv::Disk(place) = &*kv else { return true };
        self.get(place).map(|found| *kv = Kv::Memory(found)).is_some()
    }

    /// Notes that `kv` was read from this place, and keeps a copy if that has happened before.
    pub fn offer(&self, place: &Place, kv: &[u8]) {
        if self.note_read(place.location) && (kv.len() as u64) < self.entries.capacity() {
            let key = Key(Arc::downgrade(&place.file), place.location);
            let entry = Entry { kv: Bytes::copy_from_slice(kv), is_read: AtomicBool::new(true) };
            self.entries.insert(key, entry);
        }
    }

    /// Ends a period. Visits each entry, so it can take long.
    pub fn free_unread(&self) {
        let Some(read) = self.read.get() else { return };
        self.entries.retain(|key, entry| {
            key.0.strong_count() > 0 && entry.is_read.swap(false, Ordering::Relaxed)
        });
        read.iter().for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// The memory that the entries take.
    pub fn size_bytes(&self) -> u64 {
        self.entries.weight()
    }

    /// Returns whether the place was read before in this period. Rarely, the result is wrongly `true`.
    fn note_read(&self, location: Location) -> bool {
        let read = self.read.get_or_init(|| (0..self.words).map(|_| AtomicU64::new(0)).collect());
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(location.position());
        let bits = 1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63);
        let word = read.get((hash >> 32) as usize % self.words);
        word.is_some_and(|word| word.fetch_or(bits, Ordering::Relaxed) & bits == bits)
    }
}

impl fmt::Debug for ReadCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadCache({} bytes)", self.size_bytes())
    }
}

impl Address {
    fn of(place: &Place) -> Address {
        Address(Arc::as_ptr(&place.file).addr(), place.location)
    }
}

impl Key {
    fn address(&self) -> Address {
        Address(self.0.as_ptr().addr(), self.1)
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.address().hash(state);
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.address() == other.address()
    }
}

impl Eq for Key {}

impl Equivalent<Key> for Address {
    fn equivalent(&self, key: &Key) -> bool {
        *self == key.address()
    }
}

/// The cache clones an entry for each lookup, and gives no other access to it.
impl Clone for Entry {
    fn clone(&self) -> Entry {
        self.is_read.store(true, Ordering::Relaxed);
        Entry { kv: self.kv.clone(), is_read: AtomicBool::new(true) }
    }
}

impl Weighter<Key, Entry> for BySize {
    fn weight(&self, _: &Key, entry: &Entry) -> u64 {
        entry.kv.len() as u64 + OVERHEAD_BYTES
    }
}
