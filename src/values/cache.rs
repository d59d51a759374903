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
use std::sync::atomic::{AtomicU64, Ordering};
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
    entries: Cache<Key, Bytes, BySize>,
    /// A Bloom filter of the places that were read in this period. The first read allocates it.
    read: OnceLock<Box<[AtomicU64]>>,
    words: usize,
}

/// A place. The reference prevents that another file gets the same address. It does not keep the file open.
#[derive(Clone)]
struct Key(Weak<KvFile>, Location);

/// The address of a file, and a location in it. Looks up a [`Key`] without a change of reference counts.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Address(usize, Location);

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
        let address = Address::of(place);
        self.entries.get(&address).inspect(|_| _ = self.note_read(address))
    }

    /// Takes a version from the cache. Returns whether it is in memory now.
    pub fn load(&self, kv: &mut Kv) -> bool {
        let Kv::Disk(place) = &*kv else { return true };
        self.get(place).map(|found| *kv = Kv::Memory(found)).is_some()
    }

    /// Notes that `kv` was read from this place, and keeps a copy if that has happened before.
    pub fn offer(&self, place: &Place, kv: &[u8]) {
        if self.note_read(Address::of(place)) && (kv.len() as u64) < self.entries.capacity() {
            let key = Key(Arc::downgrade(&place.file), place.location);
            self.entries.insert(key, Bytes::copy_from_slice(kv));
        }
    }

    /// Ends a period. Takes a tenth of a second for a million entries.
    pub fn free_unread(&self) {
        let Some(read) = self.read.get() else { return };
        self.entries.retain(|key, _| {
            let bits = self.bits(key.address());
            key.0.strong_count() > 0
                && bits.is_some_and(|(word, bits)| word.load(Ordering::Relaxed) & bits == bits)
        });
        read.iter().for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// The memory that the entries take.
    pub fn size_bytes(&self) -> u64 {
        self.entries.weight()
    }

    /// Returns whether the place was read before in this period. Rarely, the result is wrongly `true`.
    fn note_read(&self, address: Address) -> bool {
        self.bits(address).is_some_and(|(word, bits)| {
            word.load(Ordering::Relaxed) & bits == bits
                || word.fetch_or(bits, Ordering::Relaxed) & bits == bits
        })
    }

    /// The three bits of a place in the filter.
    fn bits(&self, Address(_, location): Address) -> Option<(&AtomicU64, u64)> {
        let read = self.read.get_or_init(|| (0..self.words).map(|_| AtomicU64::new(0)).collect());
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(location.position());
        let bits = 1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63);
        Some((read.get((hash >> 32) as usize % self.words)?, bits))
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

impl Weighter<Key, Bytes> for BySize {
    fn weight(&self, _: &Key, kv: &Bytes) -> u64 {
        kv.len() as u64 + OVERHEAD_BYTES
    }
}
