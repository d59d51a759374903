//! Revisions that readers are using.
//!
//! A long read works in steps and releases the state's lock in between. It pins its revision, so
//! that physical compaction keeps the versions that it has yet to read. Logical compaction, which
//! is what clients see, does not wait for readers.
//!
//! A pin keeps superseded versions in memory, and a physical compaction waits for it, so every pin
//! must end. Ranges, transactions, hashes and the checkpoint rewrite do not wait for clients: they
//! take as long as it takes to visit each key once or a few times. A read whose data is sent to a
//! client or another member has no total deadline, but ends when the receiver takes nothing for a
//! while, or when the pin keeps too much (see `held`). This applies to snapshot files, snapshots
//! for other members, and streamed ranges.
//!
//! In that case a streamed range loses its pin but can continue ([`ClientPin`]), as long as no
//! compaction has passed its revision. etcd has no pins, so all its streams behave like that.
//!
//! **When the state is replaced** by a snapshot from another member, the new state holds the same
//! data at every revision that both states have, so a read of such a revision continues in the new
//! state. Revisions below the new state's compact revision are missing, even if they were pinned.
//! Such a pin is *lost* ([`Pin::is_lost`]), and its reader must give up. Readers check this before
//! each step, under the same hold of the state's lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use super::held::Held;
use super::state_lock::StateLock;
use crate::mvcc::Store;

/// All pinned revisions.
#[derive(Debug)]
pub struct Pins {
    readers: Mutex<BTreeMap<i64, usize>>,
    /// The highest compact revision of the states that replaced another.
    lost_below: AtomicI64,
}

impl Default for Pins {
    fn default() -> Pins {
        Pins { readers: Mutex::default(), lost_below: AtomicI64::new(i64::MIN) }
    }
}

/// One reader's pin on a revision; released when dropped.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Arc<Pins>,
    revision: i64,
}

/// A revision that is read for a client, whose speed determines how long the read takes.
///
/// It is pinned until [`ClientPin::release`], or until it keeps too much in memory. After that a
/// compaction may remove it. If none has, the next step pins it again.
#[derive(Debug)]
pub(crate) struct ClientPin {
    pins: Arc<Pins>,
    revision: i64,
    held: Option<(Pin, Held)>,
}

impl Pins {
    /// Pins `revision`. Call this under the state's read lock, while it is certain that nothing of
    /// the revision was removed.
    pub(crate) fn pin(self: &Arc<Pins>, revision: i64) -> Pin {
        *self.readers.lock().entry(revision).or_default() += 1;
        Pin { pins: Arc::clone(self), revision }
    }

    /// Marks pins of revisions below `compact_revision` as lost, because a state with this compact
    /// revision replaced the old one. Call this under the state's write lock.
    pub fn lose_below(&self, compact_revision: i64) {
        self.lost_below.fetch_max(compact_revision, Ordering::AcqRel);
    }

    /// The number of pins.
    pub fn readers(&self) -> usize {
        self.readers.lock().values().sum()
    }

    /// The oldest pinned revision.
    pub fn lowest(&self) -> Option<i64> {
        self.readers.lock().keys().next().copied()
    }
}

impl Pin {
    /// The pinned revision.
    #[cfg(test)]
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether the state was replaced by one without the pinned revision. The answer is valid only
    /// while the caller holds the state's lock.
    pub(crate) fn is_lost(&self) -> bool {
        self.revision < self.pins.lost_below.load(Ordering::Acquire)
    }
}

impl ClientPin {
    /// Pins `revision`; the conditions of [`Pins::pin`] apply.
    pub(crate) fn new(pins: &Arc<Pins>, revision: i64) -> ClientPin {
        let held = Some((pins.pin(revision), Held::from(revision)));
        ClientPin { pins: Arc::clone(pins), revision, held }
    }

    /// Whether the revision can still be read. The answer is valid only while the caller holds the
    /// state's read lock.
    pub(crate) fn is_readable(&mut self, store: &Store) -> bool {
        if let Some((pin, _)) = &self.held {
            return !pin.is_lost();
        }
        let is_there = self.revision >= store.compact_revision();
        if is_there {
            *self = ClientPin::new(&self.pins, self.revision);
        }
        is_there
    }

    /// Allows compaction to remove the revision.
    pub(crate) fn release(&mut self) {
        self.held = None;
    }

    /// Allows compaction to remove the revision if that would free more than
    /// [`HELD_BYTES_MAX`](super::held::HELD_BYTES_MAX).
    pub(crate) fn release_if_too_much(&mut self, state: &StateLock) {
        if self.held.as_mut().is_some_and(|(_, held)| held.is_too_much(state)) {
            self.release();
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut readers = self.pins.readers.lock();
        if let Some(count) = readers.get_mut(&self.revision) {
            *count -= 1;
            if *count == 0 {
                readers.remove(&self.revision);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::held::HELD_BYTES_MAX;
    use super::*;
    use crate::state::StateMachine;

    #[test]
    fn the_lowest_pin_counts_until_its_last_reader_is_gone() {
        let pins = Arc::new(Pins::default());
        assert_eq!(pins.lowest(), None);
        let (first, second) = (pins.pin(7), pins.pin(7));
        let later = pins.pin(9);
        drop(first);
        assert_eq!(pins.lowest(), Some(7));
        drop(second);
        assert_eq!(pins.lowest(), Some(9));
        assert_eq!((pins.lowest(), later.revision()), (Some(9), 9));
        drop(later);
        assert_eq!(pins.lowest(), None);
    }
    #[test]
    fn a_state_that_is_replaced_loses_what_it_has_compacted() {
        let pins = Arc::new(Pins::default());
        let (never_compacted, old, new) = (pins.pin(-1), pins.pin(7), pins.pin(9));
        assert!(!never_compacted.is_lost());
        pins.lose_below(9);
        pins.lose_below(8);
        assert!(never_compacted.is_lost() && old.is_lost() && !new.is_lost());
    }
    #[test]
    fn a_revision_that_is_released_can_be_read_until_it_is_compacted() {
        let pins = Arc::new(Pins::default());
        let mut store = Store::new();
        for _ in 0..3 {
            let mut write = store.write();
            write.put("k".into(), "v".into(), 0);
            write.commit();
        }
        let mut pin = ClientPin::new(&pins, 3);
        store.compact(3).unwrap();
        assert!(pin.is_readable(&store));
        pin.release();
        assert_eq!(pins.lowest(), None);
        assert!(pin.is_readable(&store));
        assert_eq!(pins.lowest(), Some(3), "pinned again");
        store.compact(4).unwrap();
        assert!(pin.is_readable(&store), "a pin outlives a compaction");
        pin.release();
        assert!(!pin.is_readable(&store));
        assert_eq!(pins.lowest(), None);
    }

    #[test]
    fn a_client_that_keeps_too_much_loses_its_pin() {
        let state = StateMachine::of_new_member();
        let state = StateLock::new(state);
        let pins = Arc::new(Pins::default());
        let mut pin = ClientPin::new(&pins, 1);
        pin.release_if_too_much(&state);
        assert_eq!(pins.lowest(), Some(1));
        pin.held.as_mut().unwrap().1.assume(HELD_BYTES_MAX + 1);
        pin.release_if_too_much(&state);
        assert_eq!(pins.lowest(), None);
    }
}
