//! etcd's HashKV: a hash to check whether two members have the same data.
//!
//! It is the CRC-32C of the word `key`, followed by the revision key and value of each record up to
//! the requested revision, in revision order. Members may have freed different amounts of compacted
//! data. So the hash includes records at or below the compact revision C only if compaction always
//! keeps them:
//!
//! ```text
//!                 C = 5      at = 8
//! a    2: put     4: put                 4 counts: the state of a at C and still at 8
//! b    3: put               7: put       3 does not: replaced by 7; 7 counts
//! c               5: tombstone           never counts: older etcd drops it, newer keeps it
//! d               5: put    8: delete    5 does not; 8 counts
//! ```
//!
//! etcd has one more rule. If *no* key exists at the requested revision, the hash includes all
//! records at or below C that compaction keeps (in the example: b's 3 and d's 5, if a did not exist
//! and b were deleted at 7). The hash that etcd computes during compaction, for the revision it
//! compacts to, follows the same rule. But for that hash, a key deleted exactly at that revision
//! counts as existing, because compaction keeps its tombstone. The versions replaced exactly at C,
//! which kvorum's compaction keeps only for watchers, do not exist in etcd, so the hash never
//! includes them.

use bytes::Bytes;

use super::by_revision::RevisionWalk;
use super::record::read_records_with;
use super::store::Store;
use crate::values::ReadError;

/// Records are hashed in batches of this many bytes, because the CRC of a short input is several times slower.
const BATCH_BYTES: usize = 32 << 10;

/// A HashKV computation in progress. It runs in steps, so that the store is never locked for long.
/// Between steps the store may be written and compacted, as long as every [`Store::compact_step`]
/// respects [`HashKv::compact_revision`].
pub(crate) struct HashKv {
    at: i64,
    compact_revision: i64,
    /// Whether a key deleted exactly at `at` counts as existing.
    tombstones_exist: bool,
    phase: Phase,
    crc: u32,
}

enum Phase {
    /// Looks for a key that exists at `at`, from this key on.
    Search(Bytes),
    /// Hashes the records.
    Walk(RevisionWalk),
}

impl HashKv {
    /// The revision that is hashed.
    pub(crate) fn revision(&self) -> i64 {
        self.at
    }

    /// The compact revision of the store when the computation began. Pass it to
    /// [`Store::compact_step`] as `floor` until the last step is done.
    pub(crate) fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// Processes up to `budget` more keys or changes of `store`, which must be the store with which the
    /// computation began. Call [`HashKv::digest`] after each step.
    pub(crate) fn step(&mut self, store: &Store, budget: usize) {
        let start = match &mut self.phase {
            Phase::Walk(walk) => return walk.step(store, budget, usize::MAX),
            Phase::Search(start) => start,
        };
        let (at, compacted, mut exists) = (self.at, self.compact_revision, false);
        let next = store.for_each_chain(start, budget, |_, chain| {
            exists =
                exists || chain.at(at).is_some() || (self.tombstones_exist && chain.changed_at(at));
        });
        self.phase = match next {
            _ if exists => Phase::Walk(RevisionWalk::for_hash(store, compacted, at, at)),
            Some(next) => Phase::Search(next),
            // As in etcd, a negative revision is not refused, and has no records.
            None => Phase::Walk(RevisionWalk::for_hash(store, compacted, compacted.min(at), at)),
        };
    }

    /// Hashes the records that the last step found. It does not need the store, but reads the records
    /// that are on disk. Returns the hash after the last step.
    ///
    /// # Errors
    /// A record cannot be read.
    pub(crate) fn digest(&mut self) -> Result<Option<u32>, ReadError> {
        self.digest_with(|| {})
    }

    /// Like [`HashKv::digest`], and calls `between` after each batch. One step can make a whole window
    /// of [`RevisionWalk`] ready.
    pub(crate) fn digest_with(
        &mut self,
        mut between: impl FnMut(),
    ) -> Result<Option<u32>, ReadError> {
        let Phase::Walk(walk) = &mut self.phase else { return Ok(None) };
        let mut batch = Vec::new();
        while let found = walk.take_some()
            && !found.is_empty()
        {
            for (revision, tombstone, kv) in read_records_with(found, &mut between)? {
                revision.append_record_key(tombstone, &mut batch);
                batch.extend_from_slice(&kv);
                if batch.len() >= BATCH_BYTES {
                    self.crc = crc32c::crc32c_append(self.crc, &batch);
                    batch.clear();
                    between();
                }
            }
        }
        self.crc = crc32c::crc32c_append(self.crc, &batch);
        Ok(walk.is_done().then_some(self.crc))
    }

    /// Runs all remaining steps.
    pub(super) fn finish(mut self, store: &Store, budget: usize) -> Result<u32, ReadError> {
        loop {
            self.step(store, budget);
            if let Some(hash) = self.digest()? {
                return Ok(hash);
            }
        }
    }
}

impl Store {
    /// Starts computing the HashKV at revision `at`, which must be neither compacted nor in the
    /// future.
    pub(crate) fn hash_kv_begin(&self, at: i64) -> HashKv {
        HashKv {
            at,
            compact_revision: self.reported_compact_revision(),
            phase: Phase::Search(Bytes::new()),
            crc: crc32c::crc32c(b"key"),
            tombstones_exist: false,
        }
    }

    /// Starts computing the hash for a compaction to revision `at`. Call it before the compaction
    /// takes effect.
    pub(crate) fn compaction_hash_begin(&self, at: i64) -> HashKv {
        HashKv { tombstones_exist: true, ..self.hash_kv_begin(at) }
    }

    /// Computes the HashKV at revision `at` in one call. `at` must be neither compacted nor in the
    /// future. [`Store::hash_kv_begin`] does the same in steps.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn hash_kv(&self, at: i64) -> Result<u32, ReadError> {
        self.hash_kv_begin(at).finish(self, usize::MAX)
    }
}
