//! The hash of each compaction.
//!
//! When history is compacted to a revision, etcd hashes the keys from the previous compaction up to
//! that revision, and keeps the last ten hashes. All members have these hashes, so members compare
//! them with each other. `HashKV` for such a revision returns the stored hash, even if the revision
//! was compacted since.
//!
//! The hash reads the whole store, whereas a compaction reads only what it removes. So a large store has these hashes
//! only if the members compare them. Without one, `HashKV` answers as after a restart.
//!
//! The hash is computed in steps in the background. Physical compaction waits for it, because the
//! hash reads the versions that compaction is about to remove.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{mpsc, watch};

use super::pins::{Pin, Pins};
use super::state_lock::StateLock;
use crate::error::Error;
use crate::mvcc::HashKv;
use crate::os::task;
use crate::os::time_slice::TimeSlice;

/// Maximum stored hashes; etcd's value.
const HASHES_MAX: usize = 10;
/// Maximum compactions queued for hashing. Further ones are not hashed.
const QUEUE_MAX: usize = 4;
/// The compactions of a store up to this size always get a hash, which takes a few milliseconds.
const SMALL_STORE_BYTES: u64 = 4 << 20;
/// Maximum keys visited per hold of the state's lock.
const KEYS_PER_STEP: usize = 256;

/// A hash as returned by `HashKV`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyValueHash {
    /// The hash.
    pub hash: u32,
    /// The compact revision at which the hashed range starts.
    pub compact_revision: i64,
    /// The revision at which it ends.
    pub revision: i64,
}

/// Which compactions get a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashedCompactions {
    /// With the feature gate `CompactHashCheck`.
    All,
    /// The default.
    OfSmallStore,
}

/// A hash to compute. A compaction's hash is prepared before the compaction takes effect.
pub(crate) struct HashJob {
    hash: HashKv,
    /// Keeps the versions that the hash reads.
    pin: Pin,
}

impl HashJob {
    /// Must be called under the same hold of the state's lock in which `hash` was prepared.
    pub(crate) fn new(hash: HashKv, pins: &Arc<Pins>) -> HashJob {
        let pin = pins.pin(hash.compact_revision());
        HashJob { hash, pin }
    }
}

/// The hashes of the last compactions.
#[derive(Debug, Default)]
pub struct CompactionHashes {
    kept: watch::Sender<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    done: BTreeMap<i64, KeyValueHash>,
    /// Compactions that are queued for hashing or being hashed.
    under_way: BTreeSet<i64>,
}

impl CompactionHashes {
    /// The hash of the compaction to `revision`, if it is one of the last. Waits while the hash is
    /// being computed.
    pub(crate) async fn get(&self, revision: i64) -> Option<KeyValueHash> {
        // In a request, 0 means the current revision, even after a compaction to revision 0.
        if revision == 0 {
            return None;
        }
        let mut kept = self.kept.subscribe();
        let settled = kept.wait_for(|kept| !kept.under_way.contains(&revision)).await.ok()?;
        settled.done.get(&revision).copied()
    }

    /// All stored hashes, newest first.
    pub(crate) fn newest_first(&self) -> Vec<KeyValueHash> {
        self.kept.borrow().done.values().rev().copied().collect()
    }

    fn keep(&self, hash: KeyValueHash) {
        self.kept.send_modify(|kept| {
            kept.done.insert(hash.revision, hash);
            while kept.done.len() > HASHES_MAX {
                kept.done.pop_first();
            }
        });
    }
}

/// Marks a compaction as being hashed until dropped: when the hash is done, the queue was full, the
/// computation failed, or the server stops.
struct UnderWay {
    hashes: Arc<CompactionHashes>,
    revision: i64,
}

impl UnderWay {
    fn begin(hashes: &Arc<CompactionHashes>, revision: i64) -> UnderWay {
        hashes.kept.send_modify(|kept| {
            kept.under_way.insert(revision);
        });
        UnderWay { hashes: Arc::clone(hashes), revision }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.hashes.kept.send_modify(|kept| {
            kept.under_way.remove(&self.revision);
        });
    }
}

/// The apply thread's handle to the hash queue.
pub struct HashQueue {
    jobs: mpsc::Sender<(HashJob, UnderWay)>,
    hashes: Arc<CompactionHashes>,
    hashed: HashedCompactions,
}

impl HashQueue {
    /// Whether a compaction gets a hash, if the records of the store have this size.
    pub(crate) fn wants(&self, store_bytes: u64) -> bool {
        self.hashed == HashedCompactions::All || store_bytes <= SMALL_STORE_BYTES
    }

    /// Queues the hash of a compaction that took effect. Never blocks. If the queue is full, the
    /// compaction gets no hash and its versions are removed earlier.
    pub(crate) fn push(&self, job: HashJob) {
        let under_way = UnderWay::begin(&self.hashes, job.hash.revision());
        // If the queue is full, the job and its pin are dropped.
        let _ = self.jobs.try_send((job, under_way));
    }
}

/// Computes the queued hashes until the queue is dropped.
pub(crate) type Hasher = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// A queue of hashes to compute, and the task that computes them.
pub(crate) fn hasher(
    state: Arc<StateLock>,
    hashes: Arc<CompactionHashes>,
    hashed: HashedCompactions,
) -> (HashQueue, Hasher) {
    let (sender, mut jobs) = mpsc::channel(QUEUE_MAX);
    let queue = HashQueue { jobs: sender, hashes: Arc::clone(&hashes), hashed };
    let work = async move {
        while let Some((job, under_way)) = jobs.recv().await {
            let state = Arc::clone(&state);
            let hashes = Arc::clone(&hashes);
            // Sorting and hashing take long and must not block the async threads.
            let worked = task::spawn_blocking(move || {
                match work_out(&state, job) {
                    Ok(hash) => hashes.keep(hash),
                    Err(Error::Compacted | Error::Stopped) => {}
                    Err(error) => tracing::warn!(%error, "failed to hash a compaction"),
                }
                drop(under_way);
            });
            if let Err(error) = worked.await {
                tracing::warn!(
                    %error,
                    "failed to hash a compaction; this member cannot compare it with other \
                     members. Please report this bug"
                );
            }
        }
    };
    (queue, Box::pin(work))
}

/// Computes a hash in steps, between which writes continue. Blocks.
///
/// # Errors
/// [`Error::Compacted`] if the state was replaced in the meantime by one that has compacted the
/// revision; [`Error::Unreadable`]; [`Error::Stopped`].
///
/// It does not check how much its pin keeps in memory: it waits for no client, so it ends soon.
pub(crate) fn work_out(state: &StateLock, job: HashJob) -> Result<KeyValueHash, Error> {
    state.guard(|| run(state, job))?
}

fn run(state: &StateLock, HashJob { mut hash, pin }: HashJob) -> Result<KeyValueHash, Error> {
    let mut slice = TimeSlice::begin();
    loop {
        slice.yield_if_over();
        let state = state.blocking_read();
        if pin.is_lost() {
            return Err(Error::Compacted);
        }
        hash.step(state.store(), KEYS_PER_STEP);
        drop(state);
        let (revision, compact_revision) = (hash.revision(), hash.compact_revision());
        let digest = hash.digest_with(|| slice.yield_if_over());
        if let Some(hash) = digest.map_err(|error| Error::Unreadable(error.to_string()))? {
            return Ok(KeyValueHash { hash, compact_revision, revision });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Store;

    fn hash(revision: i64) -> KeyValueHash {
        KeyValueHash { hash: 1, compact_revision: -1, revision }
    }

    #[tokio::test]
    async fn who_asks_waits_for_that_hash_alone() {
        let hashes = Arc::new(CompactionHashes::default());
        let under_way = UnderWay::begin(&hashes, 7);
        assert_eq!(hashes.get(0).await, None);
        assert_eq!(hashes.get(5).await, None);
        let waiting = task::spawn({
            let hashes = Arc::clone(&hashes);
            async move { hashes.get(7).await }
        });
        tokio::task::yield_now().await;
        hashes.keep(hash(7));
        drop(under_way);
        assert_eq!(waiting.await.expect("an answer"), Some(hash(7)));
    }

    #[tokio::test]
    async fn nobody_waits_for_a_hash_that_was_given_up() {
        let hashes = Arc::new(CompactionHashes::default());
        let (jobs, receiver) = mpsc::channel(1);
        let queue = HashQueue { jobs, hashes: Arc::clone(&hashes), hashed: HashedCompactions::All };
        let pins = Arc::new(Pins::default());
        for revision in [1, 2] {
            let hash = Store::new().compaction_hash_begin(revision);
            queue.push(HashJob::new(hash, &pins));
        }
        assert_eq!(hashes.get(2).await, None, "the queue was full");
        assert_eq!(pins.readers(), 1);
        // The task is aborted when the server stops.
        drop(receiver);
        assert_eq!(hashes.get(1).await, None);
        assert_eq!(pins.readers(), 0);
    }

    #[tokio::test]
    async fn the_last_hashes_are_kept() {
        let hashes = CompactionHashes::default();
        for revision in 1..=20 {
            hashes.keep(hash(revision));
        }
        assert_eq!(hashes.get(10).await, None);
        assert_eq!(hashes.get(11).await, Some(hash(11)));
        let kept: Vec<i64> = hashes.newest_first().iter().map(|kept| kept.revision).collect();
        assert_eq!(kept, [20, 19, 18, 17, 16, 15, 14, 13, 12, 11]);
    }
}
