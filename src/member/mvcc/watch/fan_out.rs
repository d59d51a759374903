//! Sends changes to the watchers that need them.
//!
//! A watcher that keeps up gets one revision in each response, as from etcd: many clients read only the first event
//! of a response. A watcher that starts in the past or is far behind gets several, so that it can catch up. A response
//! never has a part of a revision, unless the watcher asked for `fragment`.

use bytes::Bytes;
use prost::Message as _;

use super::event::{SharedEvent, field_len};
use super::index::{Index, Slot};
use super::large::LARGE_PREV_BYTES;
use super::slab::Slab;
use super::{Outbox, Watcher, Watchers, header};
use crate::invariant::invariant;
use crate::mvcc::Change;
use crate::pb::etcdserverpb::WatchResponse;

/// A merged response is sent, instead of taking the events of another revision, when it would exceed this
/// many bytes. All events of one revision are in the same response, whatever their size.
const RESPONSE_BYTES: usize = 1 << 20;

/// A watcher that is behind by fewer revisions still gets one in each response. etcd queues this many responses
/// before it merges any, whereas a few large ones can fill an outbox.
pub(super) const MERGED_LAG_MIN: i64 = 128;

/// The number of bytes by which a header grows when cluster, member and term are filled in.
const HEADER_BYTES: usize = 48;

/// Events collected for one response.
#[derive(Debug, Default)]
pub(super) struct Batch {
    events: Vec<Bytes>,
    bytes: usize,
    /// The first and last revision of the events.
    first: i64,
    last: i64,
    /// Whether the outbox had no room for this batch. The batch and all later events are then
    /// dropped.
    refused: bool,
}

/// The watchers that get changes.
#[derive(Clone, Copy)]
pub(super) enum Receivers<'a> {
    Live,
    Behind {
        index: &'a Index,
        /// The changes are all that history has up to this revision.
        through: i64,
        /// Empty, or the result of [`Watchers::large_events`].
        large_events: &'a [Bytes],
    },
}

impl<O: Outbox> Watchers<O> {
    /// Sends `changes` to the watchers that need them. Returns the watchers that missed changes, because their outbox
    /// had no room or a record was not in memory; their `next` is the first revision they missed.
    pub(super) fn fan_out<'a>(
        &mut self,
        receivers: Receivers<'_>,
        changes: impl IntoIterator<Item = &'a Change> + Clone,
    ) -> Vec<Slot> {
        let Watchers { slab, live, events, fragment_bytes, position, .. } = self;
        let (index, large_events, mut prev_bytes_left) = match receivers {
            // Live watchers miss the previous records after this many bytes: see `large`.
            Receivers::Live => (&*live, &[][..], LARGE_PREV_BYTES),
            Receivers::Behind { index, large_events, .. } => (index, large_events, usize::MAX),
        };
        // The watchers with a batch that ends with the current revision, and those with one that goes on.
        let (mut single, mut merging) = (Vec::new(), Vec::new());
        let mut missed = Vec::new();
        let mut flush = |slab: &mut Slab<Watcher<O>>, slots: &mut Vec<Slot>, through: i64| {
            let mut sent = 0;
            for slot in slots.drain(..) {
                let watcher = slab.get_mut(slot);
                sent += watcher.flush(through, *fragment_bytes);
                if watcher.batch.refused {
                    missed.push(slot);
                }
            }
            sent
        };
        let mut revision = 0;
        for (number, change) in changes.clone().into_iter().enumerate() {
            if change.revision.main != revision {
                // All watchers get a revision before any gets the next, so the headers of a stream do not go back.
                *events += flush(slab, &mut single, revision);
                revision = change.revision.main;
            }
            let mut event = SharedEvent::new(change, changes.clone());
            event.set_with_prev(large_events.get(number));
            let mut has_prev = false;
            index.visit(&change.key, &mut |slot| {
                let watcher = slab.get_mut(slot);
                if !watcher.wants(change) {
                    return;
                }
                if watcher.batch.events.is_empty() {
                    if watcher.gets_merged_revisions(*position) {
                        merging.push(slot);
                    } else {
                        single.push(slot);
                    }
                }
                let prev_kv = watcher.wants_prev(change);
                has_prev |= prev_kv;
                let encoded =
                    if prev_kv && prev_bytes_left == 0 { None } else { event.encoded(prev_kv) };
                match encoded {
                    Some(event) => *events += watcher.fill(event, revision, *fragment_bytes),
                    None => watcher.miss(revision),
                }
            });
            if has_prev {
                prev_bytes_left = prev_bytes_left.saturating_sub(event.len_with_prev());
            }
        }
        *events += flush(slab, &mut single, revision);
        if let Receivers::Behind { through, .. } = receivers {
            *events += flush(slab, &mut merging, through);
        }
        for &slot in &missed {
            slab.get_mut(slot).batch.refused = false;
        }
        missed
    }
}

impl<O: Outbox> Watcher<O> {
    pub(super) fn wants(&self, change: &Change) -> bool {
        let filtered = if change.deleted { self.no_delete } else { self.no_put };
        !filtered && !self.batch.refused && change.revision.main >= self.next
    }

    pub(super) fn wants_prev(&self, change: &Change) -> bool {
        self.prev_kv && change.revision.main > self.compacted
    }

    /// Whether its next response may have several revisions, if the registry is at `position`.
    fn gets_merged_revisions(&self, position: i64) -> bool {
        self.behind && (self.next <= self.created_at || position - self.next >= MERGED_LAG_MIN)
    }

    /// Adds an event to the batch. Sends the previous events first if the batch is large enough.
    /// Returns the number of events sent.
    fn fill(&mut self, event: Bytes, revision: i64, fragment_bytes: usize) -> u64 {
        let last = self.batch.last;
        invariant!(last <= revision, "events are in order, but {revision} follows {last}");
        let mut sent = 0;
        if !self.batch.events.is_empty()
            && self.batch.last != revision
            && self.batch.bytes + event.len() > RESPONSE_BYTES
        {
            sent = self.flush(last, fragment_bytes);
            if self.batch.refused {
                return sent;
            }
        }
        let batch = &mut self.batch;
        if batch.events.is_empty() {
            batch.first = revision;
            // Most responses have one event, and there are many responses, so allocate no more than
            // needed.
            batch.events.reserve_exact(1);
        }
        batch.last = revision;
        batch.bytes += event.len();
        batch.events.push(event);
        sent
    }

    /// Drops the batch, because an event of `revision` needs a record that is not in memory. The
    /// watcher gets these events from history.
    fn miss(&mut self, revision: i64) {
        let Batch { events, first, .. } = std::mem::take(&mut self.batch);
        self.next = if events.is_empty() { revision } else { first };
        self.batch.refused = true;
    }

    /// Sends the batch, or drops it if there is no room. Returns the number of events sent.
    ///
    /// The watcher has all its events up to `through` afterwards. The header has no later revision, because clients
    /// resume after that of the header.
    fn flush(&mut self, through: i64, fragment_bytes: usize) -> u64 {
        if self.batch.events.is_empty() {
            return 0;
        }
        let Batch { events, bytes, first, last, .. } = std::mem::take(&mut self.batch);
        if !self.outbox.has_room_for_events(bytes) {
            self.next = first;
            self.batch.refused = true;
            return 0;
        }
        self.next = last + 1;
        self.quiet = false;
        let count = events.len() as u64;
        let header = header(through);
        let watch_id = self.id;
        let response = WatchResponse { header, watch_id, events, ..WatchResponse::default() };
        if self.fragment {
            split(response, fragment_bytes, |part| self.outbox.push(part));
        } else {
            self.outbox.push(response);
        }
        count
    }
}

/// Splits a response into parts smaller than `limit` bytes. Each part has at least one event. All
/// parts but the last have `fragment` set.
fn split(mut response: WatchResponse, limit: usize, mut push: impl FnMut(WatchResponse)) {
    let events = std::mem::take(&mut response.events);
    let base = response.encoded_len() + HEADER_BYTES;
    let mut size = base;
    for event in events {
        let event_size = field_len(&event);
        if !response.events.is_empty() && size + event_size >= limit {
            let events = std::mem::take(&mut response.events);
            push(WatchResponse { events, fragment: true, ..response.clone() });
            size = base;
        }
        size += event_size;
        response.events.push(event);
    }
    push(response);
}
