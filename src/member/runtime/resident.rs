//! Limits the memory for versions that are also in the version file. Versions in sled always stay in memory.
//!
//! A *version* is a key with its value at one revision. It is *resident* while it is both in memory and in that file.
//!
//! A new version is in memory until the checkpoint has it. After that it may stay there, because recent
//! versions are read most: by clients, and by watchers that are behind. When such versions take more
//! than the limit, the oldest are evicted, and read from disk from then on.
//!
//! ```text
//! checkpoint thread ── versions that are on disk ──▶ the queue ── over the limit ──▶ evicted
//! ```
//!
//! After a rewrite of the checkpoint, its versions have new locations. The checkpoint thread passes
//! the new locations in revision order, so the queue is filled again in this order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::mvcc::{Revision, key_of};
use crate::snapshot::records::Written;
use crate::snapshot::state_lock::StateLock;
use crate::values::Kv;

/// Versions that are evicted, compacted or relocated per hold of the state's lock: well under a millisecond.
pub(super) const VERSIONS_PER_STEP: usize = 128;
/// The memory that a version needs beside its bytes, approximately.
const OVERHEAD_BYTES: usize = 128;

/// The versions that are in memory and on disk. See the module documentation.
#[derive(Debug)]
pub struct Resident {
    /// Oldest first.
    versions: VecDeque<Written>,
    bytes: usize,
    bytes_max: usize,
}

/// New locations of versions, after a rewrite of the checkpoint.
#[derive(Debug)]
pub struct Moved {
    /// The key, the revision and the new location of each version, in revision order. A version that is now in sled
    /// comes with its bytes instead.
    pub(super) versions: Vec<(Box<[u8]>, Revision, Kv)>,
    /// Whether these are the first versions of the checkpoint.
    pub(super) is_first: bool,
    /// Counts the messages that the apply thread has yet to handle.
    pub(super) waiting: Waiting,
}

/// A guard that counts one [`Moved`] message as in flight until it is dropped.
#[derive(Debug)]
pub(super) struct Waiting(Arc<AtomicUsize>);

impl Waiting {
    pub(super) fn new(count: &Arc<AtomicUsize>) -> Waiting {
        count.fetch_add(1, Ordering::AcqRel);
        Waiting(Arc::clone(count))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Resident {
    /// Keeps up to `bytes_max` bytes of versions in memory.
    pub(crate) fn new(bytes_max: usize) -> Resident {
        Resident { versions: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Whether the memory limit is exceeded, so that versions must be evicted.
    pub(super) fn is_over_limit(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// The memory that the versions take.
    pub(super) fn size_bytes(&self) -> i64 {
        i64::try_from(self.bytes).unwrap_or(i64::MAX)
    }

    /// Adds versions that the checkpoint has now.
    pub(super) fn add(&mut self, written: Vec<Written>) {
        self.bytes += written.iter().map(size_bytes).sum::<usize>();
        self.versions.extend(written);
    }

    /// Forgets all versions: the state was replaced.
    pub(super) fn clear(&mut self) {
        *self = Resident::new(self.bytes_max);
    }

    /// Evicts the oldest versions while the memory limit is exceeded, but at most `budget` of them.
    pub(super) fn evict_oldest(&mut self, state: &StateLock, budget: usize) {
        if !self.is_over_limit() {
            return;
        }
        let mut evicted = Vec::new();
        while self.is_over_limit()
            && evicted.len() < budget
            && let Some(version) = self.versions.pop_front()
        {
            self.bytes -= size_bytes(&version);
            evicted.push(version);
        }
        let mut state = state.write();
        // The state replaces the bytes of each version with `place`, its location in the version file.
        state.move_to(
            evicted
                .iter()
                .map(|Written { revision, kv, place }| (key_of(kv), *revision, place.clone())),
        );
        drop(state);
        if self.versions.len() < self.versions.capacity() / 4 {
            self.versions.shrink_to(self.versions.len() * 2);
        }
    }

    /// Points the state's versions at the rewritten checkpoint. Versions that are both in memory and in the new
    /// version file are queued for eviction again.
    pub(super) fn relocate(&mut self, moved: Moved, state: &StateLock) {
        // A rewrite arrives in several messages. At the first one, the queue still has locations in the old checkpoint.
        if moved.is_first {
            self.clear();
        }
        let mut in_memory = Vec::new();
        let mut state = state.write();
        for (key, revision, to) in moved.versions {
            // `relocate` sets an evicted version to `to`. It leaves a version in memory unchanged, and returns its
            // bytes.
            if let (Some(kv), Kv::Disk(place)) = (state.relocate(&key, revision, &to), to) {
                in_memory.push(Written { revision, kv, place });
            }
        }
        drop(state);
        self.add(in_memory);
        // Dropping the guard tells the checkpoint thread that this message is handled.
        drop(moved.waiting);
    }
}

fn size_bytes(version: &Written) -> usize {
    version.kv.len() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::mvcc::Store;
    use crate::state::StateMachine;
    use crate::values::Place;

    fn place(kv: &Bytes) -> Place {
        Place::simulated(kv.clone())
    }

    /// Whether each version of `k` is in memory, by revision.
    fn in_memory(state: &StateLock) -> Vec<bool> {
        let state = state.blocking_read();
        let revisions = 2..=state.store().revision();
        let version = |at| state.store().get(b"k", at).unwrap().kv.in_memory().is_some();
        revisions.map(version).collect()
    }

    /// A state with five versions of `k`, and these versions.
    fn written() -> (StateLock, Vec<Written>) {
        let mut state = StateMachine::of_new_member();
        for _ in 0..5 {
            let mut write = state.store_mut().write();
            write.put("k".into(), vec![7; 1000].into(), 0);
            write.commit();
        }
        let versions: Vec<_> = (2..=6)
            .map(|at| {
                let version = state.store().get(b"k", at).unwrap();
                let kv = version.kv.read().unwrap();
                let place = place(&kv);
                Written { revision: version.revision, kv, place }
            })
            .collect();
        (StateLock::new(state), versions)
    }

    #[test]
    fn the_oldest_versions_are_freed_and_can_still_be_read() {
        let (state, versions) = written();
        let hash = state.blocking_read().store().hash_kv(6).unwrap();
        let mut resident = Resident::new(2500);
        resident.add(versions);
        assert_eq!(in_memory(&state), [true; 5]);
        while resident.is_over_limit() {
            resident.evict_oldest(&state, VERSIONS_PER_STEP);
        }
        assert_eq!(in_memory(&state), [false, false, false, true, true]);
        assert_eq!(state.blocking_read().store().hash_kv(6).unwrap(), hash);
        // What was compacted meanwhile is ignored.
        let mut store = Store::new();
        std::mem::swap(&mut store, state.write().store_mut());
        resident.bytes_max = 0;
        resident.evict_oldest(&state, VERSIONS_PER_STEP);
        assert_eq!((resident.bytes, resident.versions.len()), (0, 0));
    }

    #[test]
    fn a_rewritten_checkpoint_has_the_versions_at_other_places() {
        let (state, versions) = written();
        let count = Arc::new(AtomicUsize::new(0));
        let mut resident = Resident::new(2500);
        let moved: Vec<_> = versions
            .iter()
            .map(|version| (Box::from(&b"k"[..]), version.revision, Kv::Disk(place(&version.kv))))
            .collect();
        resident.add(versions);
        resident.evict_oldest(&state, VERSIONS_PER_STEP);
        let old = state.blocking_read().store().get(b"k", 2).unwrap().kv.clone();
        let waiting = Waiting::new(&count);
        resident.relocate(Moved { versions: moved.clone(), is_first: true, waiting }, &state);
        assert_eq!(count.load(Ordering::Acquire), 0);
        assert_eq!(in_memory(&state), [false, false, false, true, true]);
        let new = state.blocking_read().store().get(b"k", 2).unwrap().kv.clone();
        assert!(new != old && new.read().unwrap() == old.read().unwrap());
        // The others are freed to their new places.
        resident.bytes_max = 0;
        resident.evict_oldest(&state, VERSIONS_PER_STEP);
        let last = state.blocking_read().store().get(b"k", 6).unwrap().kv.clone();
        assert_eq!(last, moved[4].2);
    }
}
