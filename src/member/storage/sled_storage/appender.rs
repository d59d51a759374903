//! Adds versions to sled.
//!
//! Versions are not part of a batch. sled keeps a whole batch in memory several times, and meanwhile holds a lock that
//! all servers of the process need. So versions are inserted one by one before their batch. They count once that batch
//! has stored the [`Progress`] with their last key. A crash can leave later ones. Readers ignore these, and they are
//! removed before new versions are inserted.

use bytes::Bytes;

use super::cache;
use super::database::Database;
use super::envelope::Stamp;
use super::progress::Progress;
use super::syncer::Syncer;
use super::versions::{self, Encoder, Insert};
use crate::invariant::Must as _;
use crate::storage::{Order, Pace, StorageError, VersionValue, in_order};
use crate::values::block::StoredSize;

/// Replaces [`cache::EVICT_AFTER_BYTES`] at [`Pace::Full`]. An eviction and its sync take about as long as writing a MiB.
const CACHED_BYTES_MAX_AT_FULL_PACE: usize = 8 << 20;

/// The state between the appends to one checkpoint.
#[derive(Debug, Default)]
pub(super) struct Appender {
    /// Whether the versions of an interrupted write were removed.
    has_removed_uncounted: bool,
    /// The size of the versions that were added since the last eviction.
    cached_bytes: usize,
}

impl Appender {
    /// Inserts versions durably, and counts them in `progress`. After an error, the database cannot be used.
    pub(super) fn append(
        &mut self,
        db: &Database,
        syncer: &mut Syncer,
        progress: &mut Progress,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        pace: Pace,
    ) -> Result<(), StorageError> {
        let mut records = in_order(records, order, progress.last_version.clone()).peekable();
        if records.peek().is_none() {
            return Ok(());
        }
        syncer.wait_for_file_system();
        if !self.has_removed_uncounted {
            remove_uncounted(db, syncer, progress)?;
            self.has_removed_uncounted = true;
        }
        let id = db.id.must("a checkpoint that has its versions in sled has an ID");
        let stamp = Stamp { id, write: progress.writes.saturating_add(1) };
        let mut encoder = Encoder::default();
        let mut compressed = StoredSize::default();
        let mut joined = Vec::new();
        let cached_bytes_max = match pace {
            Pace::Gentle | Pace::Usual => cache::EVICT_AFTER_BYTES,
            Pace::Full => CACHED_BYTES_MAX_AT_FULL_PACE,
        };
        for record in records {
            let (key, value) = record.inspect_err(|_| db.fail())?;
            joined.clear();
            value.parts().into_iter().for_each(|part| joined.extend_from_slice(part));
            compressed.add(&key, &joined);
            encoder.push(stamp, progress, key, &joined);
            self.insert(db, syncer, encoder.take_ready(), cached_bytes_max)?;
        }
        progress.compressed_bytes += compressed.finish();
        self.insert(db, syncer, encoder.finish(), cached_bytes_max)?;
        self.evict_if_above(db, syncer, cache::EVICT_AFTER_BYTES)?;
        // A batch begins by flushing sled's buffer, and would then rely on these inserts without a sync.
        db.flush()?;
        syncer.sync_flushed(db)
    }

    /// Passes inserts to sled, and frees the memory that sled has needed for the earlier ones.
    fn insert(
        &mut self,
        db: &Database,
        syncer: &mut Syncer,
        inserts: Vec<Insert>,
        cached_bytes_max: usize,
    ) -> Result<(), StorageError> {
        for (key, value) in inserts {
            self.cached_bytes += value.len();
            syncer.sync_flushed(db)?;
            db.write(|db| db.insert(key, value).map(drop))?;
            self.evict_if_above(db, syncer, cached_bytes_max)?;
        }
        Ok(())
    }

    fn evict_if_above(
        &mut self,
        db: &Database,
        syncer: &mut Syncer,
        cached_bytes_max: usize,
    ) -> Result<(), StorageError> {
        if self.cached_bytes < cached_bytes_max {
            return Ok(());
        }
        // To read an evicted page that is not flushed, sled would wait for the disk while it holds its lock.
        db.flush()?;
        syncer.sync_flushed(db)?;
        cache::evict(db)?;
        self.cached_bytes = 0;
        Ok(())
    }
}

/// Removes the versions that an interrupted write has left. This needs disk space, so a start does not do it.
fn remove_uncounted(
    db: &Database,
    syncer: &mut Syncer,
    progress: &Progress,
) -> Result<(), StorageError> {
    for range in versions::uncounted_keys(progress) {
        let mut keys = db.call("read", |db| Ok(db.range(range).keys()))?;
        while let Some(key) = db.call("read", |_| keys.next().transpose())? {
            syncer.sync_flushed(db)?;
            db.write(|db| db.remove(key).map(drop))?;
        }
    }
    Ok(())
}
