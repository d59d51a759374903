//! The keys of one lease.

use std::collections::BTreeSet;

use bytes::Bytes;

/// A sorted set. Most leases have one key, for which a `BTreeSet` would allocate room for eleven.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Keys {
    lowest: Option<Bytes>,
    others: BTreeSet<Bytes>,
}

impl Keys {
    pub(super) fn len(&self) -> usize {
        usize::from(self.lowest.is_some()) + self.others.len()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.lowest.iter().chain(&self.others)
    }

    /// The first key that is not below `start`.
    pub(super) fn first_from(&self, start: &Bytes) -> Option<&Bytes> {
        let lowest = self.lowest.as_ref().filter(|lowest| *lowest >= start);
        lowest.or_else(|| self.others.range::<Bytes, _>(start..).next())
    }

    /// Adds a key that the set does not have.
    pub(super) fn insert(&mut self, key: Bytes) {
        let is_lowest = self.lowest.as_ref().is_none_or(|lowest| key < *lowest);
        self.others.extend(if is_lowest { self.lowest.replace(key) } else { Some(key) });
    }

    /// Returns whether the set had the key.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        if self.lowest.as_deref() != Some(key) {
            return self.others.remove(key);
        }
        self.lowest = self.others.pop_first();
        true
    }
}
