//! Storage for watchers, in which each keeps its position.

use super::index::Slot;
use crate::invariant::Must as _;

const IN_USE: &str = "a slot that is referred to has a watcher";

/// Values by slot. Slots of removed values are reused.
#[derive(Debug)]
pub(super) struct Slab<T>(slab::Slab<T>);

impl<T> Slab<T> {
    pub(super) fn new() -> Self {
        Slab(slab::Slab::new())
    }

    /// The slots of the values that fit.
    pub(super) fn slots_of(&self, fits: impl Fn(&T) -> bool) -> Vec<Slot> {
        self.0.iter().filter(|(_, value)| fits(value)).map(|(slot, _)| slot).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[track_caller]
    pub(super) fn get(&self, slot: Slot) -> &T {
        self.0.get(slot).must(IN_USE)
    }

    #[track_caller]
    pub(super) fn get_mut(&mut self, slot: Slot) -> &mut T {
        self.0.get_mut(slot).must(IN_USE)
    }

    pub(super) fn insert(&mut self, value: T) -> Slot {
        self.0.insert(value)
    }

    pub(super) fn remove(&mut self, slot: Slot) -> T {
        self.0.try_remove(slot).must(IN_USE)
    }
}
