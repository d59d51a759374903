//! Finds the ranges of keys that overlap.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::trace::seen::{Range, contains};

/// A key is looked for in this many ranges near it.
pub(super) const NEIGHBOURS_MAX: usize = 32;

/// The range that has only this key.
pub(super) fn single(key: &[u8]) -> Range {
    (Bytes::copy_from_slice(key), Bytes::new())
}

pub(super) fn is_single_key((_, end): &Range) -> bool {
    end.is_empty()
}

/// Whether a read gives a client the keys of an overlapping watch. One key does not replace a range.
pub(super) fn read_replaces(read: &Range, watched: &Range) -> bool {
    !is_single_key(read) || is_single_key(watched)
}

/// The ranges of a map that have a key of this one.
pub(super) fn overlapping<T>(map: &BTreeMap<Range, T>, range: &Range) -> Vec<Range> {
    let start = single(&range.0);
    let earlier = map.range(..&start).map(|(other, _)| other).rev().take(NEIGHBOURS_MAX);
    let later = map.range(&start..).map(|(other, _)| other);
    let earlier = earlier.filter(|other| contains(other, &range.0));
    let later = later.take_while(|other| contains(range, &other.0));
    earlier.chain(later).cloned().collect()
}
