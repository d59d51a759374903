//! Keeps the versions in memory that are read from disk repeatedly.
//!
//! Time is divided into periods ([`ReadCache::free_unread`]). A version enters the cache when it is read for
//! the second time in a period, and leaves it after a period without a read. So one list keeps no versions,
//! unless it is several times as large as the cache, and compacted versions leave soon. A full cache keeps
//! what is read most often.
//!
//! Lists whose keys were not written together need few versions of each compressed block, and different
//! lists need the same blocks. So a block of many versions that two reads need for different ones stays until the
//! period ends.
//!
//! A large version that is not compressed never enters. A read from the page cache of the operating system takes little
//! longer than a copy, so it would gain little, and replace many others.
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
use super::file::{KvFile, ReadError};
use super::place::{self, Found, Location, Place, Wanted};
use crate::invariant::Must as _;
use crate::os::memory::SpareBuffers;

/// The memory that an entry needs beside its bytes, approximately.
const OVERHEAD_BYTES: u64 = 160;
/// The usual size of an entry. It determines how many evicted entries the cache recognizes.
const USUAL_BYTES: usize = 1024;
/// Maximum size of an entry for a version that is not compressed.
pub(super) const PLAIN_BYTES_MAX: usize = 64 << 10;
/// The filter has a word for this many bytes of the cache: 16 bits for each usual entry.
const BYTES_PER_WORD: usize = 4 * USUAL_BYTES;
/// Limits of the number of its words.
const WORDS_MIN: usize = 1 << 10;
const WORDS_MAX: usize = 1 << 20;
/// The blocks of a period take at most this fraction (a quarter) of the cache, and at most so many bytes.
/// Nobody may want most of their versions.
const BLOCKS_PART_MAX: u64 = 4;
const BLOCKS_BYTES_MAX: u64 = 64 << 20;
/// The cache takes a block only if a read wants at most this fraction (a quarter) of it. For more, keeping the
/// block costs more than it saves.
const WANTED_PART_MAX: usize = 4;

/// See the module documentation.
pub struct ReadCache {
    entries: Cache<Key, Entry, BySize>,
    /// A Bloom filter of the places that were read from disk in this period. The first read allocates it.
    read: OnceLock<Box<[AtomicU64]>>,
    words: usize,
    /// The size of the blocks that have entered the cache in this period.
    blocks_bytes: AtomicU64,
    pub(super) blocks_bytes_max: u64,
    /// The buffers into which the responses of this period were read.
    pub(crate) spares: Arc<SpareBuffers>,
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
            blocks_bytes: AtomicU64::new(0),
            blocks_bytes_max: BLOCKS_BYTES_MAX.min(bytes_max as u64 / BLOCKS_PART_MAX),
            spares: Arc::default(),
        }
    }

    /// The version at this place, if the cache has it.
    pub(crate) fn get(&self, place: &Place) -> Option<Bytes> {
        self.entries.get(&Address::of(place)).map(|entry| entry.kv)
    }

    /// Takes a version from the cache. Returns whether it is in memory now.
    pub(crate) fn load(&self, kv: &mut Kv) -> bool {
        let Kv::Disk(place) = &*kv else { return true };
        self.get(place).map(|found| *kv = Kv::Memory(found)).is_some()
    }

    /// Notes that `kv` was read from this place, and keeps a copy if that has happened before.
    pub(crate) fn offer(&self, place: &Place, kv: &[u8]) {
        if kv.len() > PLAIN_BYTES_MAX && !place.is_compressed() {
            return;
        }
        if self.note_read(place.location) && (kv.len() as u64) < self.entries.capacity() {
            self.entries.insert(Key::of(place), Entry::new(Bytes::copy_from_slice(kv)));
        }
    }

    /// Passes the versions in the blocks of the cache to `found`, and returns the other sorted places. Blocks.
    pub(super) fn take_from_blocks<'a>(
        &self,
        places: &[Wanted<'a>],
        found: &mut Found,
    ) -> Result<Vec<Wanted<'a>>, ReadError> {
        let mut others = Vec::with_capacity(places.len());
        for wanted in place::by_block(places) {
            let Some(content) = self.block(wanted)? else {
                others.extend(wanted);
                continue;
            };
            for (number, place) in wanted {
                found(*number, place.cut(&content)?);
            }
        }
        Ok(others)
    }

    /// The content of the block of these places, if the cache has it or takes it now.
    fn block(&self, wanted: &[Wanted]) -> Result<Option<Bytes>, ReadError> {
        let first = place::first_of(wanted);
        let Some(block) = first.block() else { return Ok(None) };
        let cached = self.get(&block);
        // A list that is repeated needs only its versions, which `offer` keeps.
        let is_taken = cached.is_none()
            && is_small_part(wanted)
            && self.blocks_bytes.load(Ordering::Relaxed) < self.blocks_bytes_max
            && !self.was_read(first.location)
            && self.note_read(block.location);
        if !is_taken {
            return Ok(cached);
        }
        // Concurrent readers of the block wait for the first one.
        let entry = self.entries.get_or_insert_with(&Key::of(&block), || {
            let content = block.read_block()?;
            self.blocks_bytes.fetch_add(content.len() as u64 + OVERHEAD_BYTES, Ordering::Relaxed);
            Ok(Entry::new(content))
        });
        entry.map(|entry| Some(entry.kv))
    }

    /// Ends a period. Visits each entry, so it can take long.
    pub(crate) fn free_unread(&self) {
        self.spares.clear();
        let Some(read) = self.read.get() else { return };
        // Blocks that enter meanwhile may stay, and count for the next period.
        let blocks_bytes = self.blocks_bytes.load(Ordering::Relaxed);
        self.entries.retain(|key, entry| {
            key.0.strong_count() > 0
                && !key.1.is_block()
                && entry.is_read.swap(false, Ordering::Relaxed)
        });
        self.blocks_bytes.fetch_sub(blocks_bytes, Ordering::Relaxed);
        read.iter().for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// The memory that the entries take.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.entries.weight()
    }

    /// Whether the place was read in this period. Rarely, the result is wrongly `true`.
    fn was_read(&self, location: Location) -> bool {
        let (word, bits) = self.bits_of(location);
        word.load(Ordering::Relaxed) & bits == bits
    }

    /// Notes a read. Returns what [`ReadCache::was_read`] did before.
    fn note_read(&self, location: Location) -> bool {
        let (word, bits) = self.bits_of(location);
        word.fetch_or(bits, Ordering::Relaxed) & bits == bits
    }

    /// The word of the filter for a place, and its bits in it.
    fn bits_of(&self, location: Location) -> (&AtomicU64, u64) {
        let read = self.read.get_or_init(|| (0..self.words).map(|_| AtomicU64::new(0)).collect());
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(location.position());
        let bits = 1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63);
        (read.get((hash >> 32) as usize % self.words).must("the filter has all its words"), bits)
    }
}

/// Whether these places of one block are so little of it that the cache should keep the block.
fn is_small_part(wanted: &[Wanted]) -> bool {
    let wanted_bytes: usize = wanted.iter().map(|(_, place)| place.len()).sum();
    wanted.iter().any(|(_, place)| wanted_bytes <= place.read_bytes() / WANTED_PART_MAX)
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
    fn of(place: &Place) -> Key {
        Key(Arc::downgrade(&place.file), place.location)
    }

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

impl Entry {
    fn new(kv: Bytes) -> Entry {
        Entry { kv, is_read: AtomicBool::new(true) }
    }
}

/// The cache clones an entry for each lookup, and gives no other access to it.
impl Clone for Entry {
    fn clone(&self) -> Entry {
        self.is_read.store(true, Ordering::Relaxed);
        Entry::new(self.kv.clone())
    }
}

impl Weighter<Key, Entry> for BySize {
    fn weight(&self, _: &Key, entry: &Entry) -> u64 {
        entry.kv.len() as u64 + OVERHEAD_BYTES
    }
}
