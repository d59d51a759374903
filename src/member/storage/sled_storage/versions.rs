//! The keys and values that sled has for versions.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use sled::IVec;

use super::encoded::Encoded;
use super::envelope::{Stamp, Summary};
use super::progress::Progress;
use crate::storage::Table;
use crate::storage::record::{FENCE_TABLE, piece_key, pieces_prefix, stored_key};

/// Consecutive versions of one append share one value in sled, under the key of the first, up to this size. Each of
/// sled's inserts copies a page.
const GROUP_BYTES: usize = 8 << 10;
/// sled splits a page that has more keys than this.
const PAGE_KEYS_MAX: usize = 16;

/// A key and a value in sled.
pub(super) type Insert = (Vec<u8>, IVec);

/// Turns consecutive versions into inserts for sled.
#[derive(Default)]
pub(super) struct Encoder {
    /// The key of the first version in `group`.
    group_key: Vec<u8>,
    /// The envelopes of the group that is not full yet.
    group: Vec<u8>,
    groups: Window,
    pieces: Window,
    has_fence: bool,
    ready: Vec<Insert>,
}

impl Encoder {
    /// Adds a version whose key is greater than all existing ones, and counts it in `progress`.
    pub(super) fn push(
        &mut self,
        stamp: Stamp,
        progress: &mut Progress,
        name: Bytes,
        value: &[u8],
    ) {
        let key = stored_key(Table::Mvcc as u8, &name);
        let summary = Summary::encode(progress.total(Table::Mvcc).count, value);
        let Encoded { head, checksum, pieces } =
            Encoded::record(Some(stamp), &key, &summary, value);
        progress.add(Table::Mvcc, checksum, key.len() + value.len());
        progress.last_version = Some(name);

        if !pieces.is_empty() && !self.has_fence {
            self.ready.extend(fence());
            self.has_fence = true;
        }
        for (key, piece) in pieces {
            self.pieces.push((key, piece.into()), &mut self.ready);
        }
        if self.group.len() + head.len() > GROUP_BYTES {
            self.end_group();
        }
        if self.group.is_empty() {
            self.group_key = key;
        }
        self.group.extend(head);
    }

    /// Takes the inserts that sled must get next, in this order.
    pub(super) fn take_ready(&mut self) -> Vec<Insert> {
        std::mem::take(&mut self.ready)
    }

    /// Returns the remaining inserts.
    pub(super) fn finish(mut self) -> Vec<Insert> {
        self.end_group();
        self.ready.extend(self.pieces.waiting);
        self.ready.extend(self.groups.waiting);
        self.ready
    }

    fn end_group(&mut self) {
        if !self.group.is_empty() {
            let insert = (std::mem::take(&mut self.group_key), IVec::from(&self.group[..]));
            self.groups.push(insert, &mut self.ready);
            self.group.clear();
        }
    }
}

/// Delays the values of ascending keys until sled has split their pages.
///
/// sled writes a whole page again when it splits the page, and after every tenth change. That would write each value
/// three times. So once more than a page of keys has arrived, each key is inserted with an empty value first. It gets
/// its value when a page of keys follows it.
#[derive(Default)]
struct Window {
    /// The inserts that sled does not have yet.
    waiting: VecDeque<Insert>,
    /// Whether sled has their keys with empty values.
    has_placeholders: bool,
}

impl Window {
    /// Adds an insert, and passes those that are due to `ready`.
    fn push(&mut self, insert: Insert, ready: &mut Vec<Insert>) {
        if self.has_placeholders {
            ready.push(placeholder(&insert));
        }
        self.waiting.push_back(insert);
        // For fewer keys, the empty values would cause more rewrites of the page than they save.
        if self.waiting.len() <= PAGE_KEYS_MAX + 1 {
            return;
        }
        if !self.has_placeholders {
            ready.extend(self.waiting.iter().map(placeholder));
            self.has_placeholders = true;
        }
        ready.extend(self.waiting.pop_front());
    }
}

fn placeholder((key, _): &Insert) -> Insert {
    (key.clone(), IVec::default())
}

/// A page of keys that separates the pieces from the other records.
///
/// Without these keys, the first pieces would share a page with the last versions, and sled would write those pieces
/// again at each split of that page. Each append of pieces repeats the inserts, which sled then ignores.
fn fence() -> impl Iterator<Item = Insert> {
    (0..PAGE_KEYS_MAX as u8).map(|number| (stored_key(FENCE_TABLE, &[number]), IVec::default()))
}

/// The keys in sled of the versions that `progress` counts.
pub(super) fn counted_keys(progress: &Progress) -> Range<Vec<u8>> {
    let first = stored_key(Table::Mvcc as u8, b"");
    let Some(last) = &progress.last_version else { return first.clone()..first };
    let mut after_last = stored_key(Table::Mvcc as u8, last);
    after_last.push(0);
    first..after_last
}

/// The keys in sled that later versions have, and those of their pieces.
pub(super) fn uncounted_keys(progress: &Progress) -> [Range<Vec<u8>>; 2] {
    let counted = counted_keys(progress);
    let next_table = stored_key(Table::Mvcc as u8 + 1, b"");
    // The keys of all versions have the same length, so their pieces are sorted like them.
    let after_last_piece = match &progress.last_version {
        Some(last) => piece_key(&stored_key(Table::Mvcc as u8, last), u64::MAX),
        None => pieces_prefix(&counted.start),
    };
    [after_last_piece..pieces_prefix(&next_table), counted.end..next_table]
}
