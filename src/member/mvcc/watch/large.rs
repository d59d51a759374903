//! Builds the events of a revision that replaces or deletes more than usually fits into a response.
//!
//! A request limits the size of the values that a revision adds, but not of those that it deletes.
//! Events with these values are built in one reserved buffer, and the values are read straight into
//! it. Only watchers that are behind get such events, so Live watchers fall behind first.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::event::SharedEvent;
use super::index::{Index, Slot};
use super::{History, Outbox, Watchers, header};
use crate::mvcc::Change;
use crate::os::memory::TooLarge;
use crate::pb::etcdserverpb::WatchResponse;

/// Previous records of this total size, in bytes, are too large for the usual way. It is more than a
/// page of history has, unless one revision is large.
pub(super) const LARGE_PREV_BYTES: usize = 8 << 20;

/// Why the events were not built.
pub(super) enum Unbuilt {
    /// They do not fit into the memory. These watchers need the most.
    TooLarge(TooLarge, Vec<Slot>),
    /// A record cannot be read.
    Unreadable,
}

impl<O: Outbox> Watchers<O> {
    /// For each change, the event with its previous record; empty if no watcher in `index` needs it.
    pub(super) fn large_events<H: History + ?Sized>(
        &self,
        index: &Index,
        changes: &[Change],
        history: &H,
    ) -> Result<Vec<Bytes>, Unbuilt> {
        let mut bytes_of: BTreeMap<Slot, usize> = BTreeMap::new();
        let lens = changes.iter().map(|change| {
            let (len, mut is_needed) = (SharedEvent::new(change, changes).len_with_prev(), false);
            index.visit(&change.key, &mut |slot| {
                let watcher = self.slab.get(slot);
                if watcher.wants(change) && watcher.wants_prev(change) {
                    *bytes_of.entry(slot).or_default() += len;
                    is_needed = true;
                }
            });
            if is_needed { len } else { 0 }
        });
        let lens: Vec<usize> = lens.collect();
        let len = lens.iter().sum();
        let reservation = history.reserve(len).map_err(|error| {
            let most = bytes_of.values().max().copied();
            bytes_of.retain(|_, bytes| Some(*bytes) == most);
            Unbuilt::TooLarge(error, bytes_of.into_keys().collect())
        })?;
        let mut buffer = reservation.into_buffer(len, None);
        let (mut parts, mut offset) = (Vec::new(), 0);
        for (change, len) in changes.iter().zip(&lens).filter(|(_, len)| **len > 0) {
            SharedEvent::new(change, changes).lay_out(&mut buffer.bytes, offset, &mut parts);
            offset += len;
        }
        if !history.read_into(&mut buffer.bytes, parts) {
            return Err(Unbuilt::Unreadable);
        }
        let mut rest = buffer.freeze();
        Ok(lens.into_iter().map(|len| rest.split_to(len)).collect())
    }

    /// Cancels watchers whose next events do not fit into the memory.
    pub(super) fn cancel_too_large(&mut self, error: TooLarge, slots: Vec<Slot>) {
        for slot in slots {
            let watcher = self.slab.get(slot);
            if !watcher.outbox.has_room() {
                self.streams.entry(watcher.stream).and_modify(|stream| stream.blocked = true);
                continue;
            }
            watcher.outbox.push(WatchResponse {
                // The watcher has all events up to this revision, and no later one.
                header: header(watcher.next - 1),
                watch_id: watcher.id,
                canceled: true,
                cancel_reason: format!(
                    "rpc error: code = ResourceExhausted desc = kvorum: {error}. Watch without \
                     prev_kv, or read the keys again with a limit or with RangeStream"
                ),
                ..WatchResponse::default()
            });
            self.remove(slot);
        }
    }
}
