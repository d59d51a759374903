//! Reads history for the watchers that are behind, and cancels those that need compacted changes.

use std::collections::BTreeSet;

use super::fan_out::Receivers;
use super::history::{EXAMINED_MAX, Watched};
use super::index::{Index, Slot};
use super::large::{LARGE_PREV_BYTES, Unbuilt};
use super::{Compacted, HAS_STREAM, History, Outbox, Page, Stream, StreamId, Watchers, header};
use crate::invariant::Must as _;
use crate::mvcc::Change;
use crate::pb::etcdserverpb::WatchResponse;
use crate::values::Kv;

/// Maximum number of changes that one step reads from history (whole revisions are read).
pub(super) const READ_CHANGES: usize = 1024;

/// Maximum size of the records that one step reads from history, in bytes (whole revisions are
/// read).
const READ_BYTES: usize = 4 << 20;

/// Maximum number of watchers that share one read of history.
pub(super) const READ_WATCHERS: usize = 256;

/// Maximum number of watcher ids that a stream remembers after compaction cancelled the watchers,
/// until the client cancels them too. Beyond this limit, it forgets the lowest ids, and clients can
/// use them again.
pub(super) const ENDED_WATCHERS: usize = 1 << 16;

/// The watchers that share one read of history.
struct Group {
    /// Each with the first revision that it needs.
    watchers: Vec<(i64, Slot)>,
    index: Index,
}

impl<O: Outbox> Stream<O> {
    /// Tells the client that the changes which this watcher needs are compacted.
    pub(super) fn end_compacted(&mut self, watch_id: i64, compact_revision: i64) {
        self.ended.insert(watch_id);
        if self.ended.len() > ENDED_WATCHERS {
            self.ended.pop_first();
        }
        // Revision 0 and no reason: this is how clients recognize a cancellation due to compaction.
        self.outbox.push(WatchResponse {
            header: header(0),
            watch_id,
            canceled: true,
            compact_revision,
            ..WatchResponse::default()
        });
    }
}

impl<O: Outbox> Watchers<O> {
    /// Advances the position by one read of history, after the registry missed changes. Returns
    /// whether it moved.
    pub(crate) fn advance<H: History + ?Sized>(&mut self, history: &H) -> bool {
        match history.changes(self.position + 1, READ_CHANGES, READ_BYTES) {
            Ok(mut page) if page.through > self.position => {
                self.load_for_live(&mut page.changes, history);
                self.deliver(&page.changes, page.through);
                true
            }
            Ok(_) => false,
            Err(Compacted { compact_revision }) => {
                // Watchers that need compacted changes are cancelled when they read history.
                for slot in self.slab.slots_of(|one| !one.behind && one.next < compact_revision) {
                    self.fall_behind(slot);
                }
                let moved = compact_revision > self.position + 1;
                self.position = self.position.max(compact_revision - 1);
                moved
            }
        }
    }

    /// Reads the records into memory that the Live watchers need of these changes. If that fails, they
    /// fall behind.
    pub(crate) fn load_for_live<H: History + ?Sized>(&self, changes: &mut [Change], history: &H) {
        history.load(self.needed(&self.live, changes).0);
    }

    /// The records on disk that the watchers in `index` need, and whether the previous records are
    /// left out because they are large. One revision can delete more values than fit into memory, so
    /// no others are read.
    fn needed<'a>(&self, index: &Index, changes: &'a mut [Change]) -> (Vec<&'a mut Kv>, bool) {
        let is_on_disk = |kv: &Kv| kv.in_memory().is_none();
        let (mut needed, mut previous, mut prev_bytes) = (Vec::new(), Vec::new(), 0);
        for Change { key, kv, prev, revision, .. } in changes {
            let prev = prev.as_mut().filter(|_| self.want_prev());
            if !is_on_disk(kv) && prev.is_none() {
                continue;
            }
            let (mut wants_kv, mut wants_prev) = (false, false);
            index.visit(key, &mut |slot| {
                let watcher = self.slab.get(slot);
                if watcher.next <= revision.main {
                    wants_kv |= !watcher.no_put;
                    wants_prev |= watcher.prev_kv;
                }
            });
            let prev = prev.filter(|_| wants_prev);
            prev_bytes += prev.as_ref().map_or(0, |prev| prev.len());
            needed.extend(Some(kv).filter(|kv| wants_kv && is_on_disk(kv)));
            previous.extend(prev.filter(|prev| is_on_disk(prev)));
        }
        let is_large = prev_bytes >= LARGE_PREV_BYTES;
        if !is_large {
            needed.append(&mut previous);
        }
        (needed, is_large)
    }

    /// Whether [`Watchers::catch_up`] has work to do.
    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Gives one stream its turn: reads history once for its Behind watcher that is furthest
    /// behind. All other Behind watchers, of any stream, that need the same changes share the read.
    /// Returns whether there was any progress.
    pub(crate) fn catch_up<H: History + ?Sized>(&mut self, history: &H) -> bool {
        while let Some(stream) = self.turns.pop_front() {
            let Some(state) = self.streams.get_mut(&stream) else { continue };
            state.in_turns = false;
            if state.blocked {
                continue;
            }
            let Some(&(from, _)) = state.behind.first() else { continue };
            let group = self.group(stream, from);
            let watchers = || group.watchers.iter().map(|&(_, slot)| self.slab.get(slot));
            let watched = Watched {
                ranges: &Vec::from_iter(watchers().map(|watcher| watcher.range.clone())),
                has: &|key| group.index.has(key),
                with_prev: watchers().any(|watcher| watcher.prev_kv),
            };
            let moved = match history.changes_of(&watched, from, READ_CHANGES, READ_BYTES) {
                Ok(mut page) => {
                    // `deliver` will send the changes after the position.
                    page.cut(self.position);
                    page.through >= from && self.share(group, page, history)
                }
                Err(Compacted { compact_revision }) => {
                    self.cancel_compacted(stream, compact_revision);
                    true
                }
            };
            self.queue_turn(stream);
            self.answer_progress();
            return moved;
        }
        false
    }

    /// The Behind watchers that a page from `from` on can reach, those of `stream` first.
    fn group(&self, stream: StreamId, from: i64) -> Group {
        let on_the_way = (from, Slot::MIN)..=(from.saturating_add(EXAMINED_MAX as i64), Slot::MAX);
        let streams = std::iter::once(&stream).chain(&self.turns);
        let ready = streams.filter_map(|stream| self.streams.get(stream)).filter(|s| !s.blocked);
        let behind = ready.flat_map(|state| {
            state.behind.range(on_the_way.clone()).take(state.readers_max).copied()
        });
        let watchers: Vec<(i64, Slot)> = behind.take(READ_WATCHERS).collect();
        let mut index = Index::default();
        for &(_, slot) in &watchers {
            index.insert(&self.slab.get(slot).range, slot);
        }
        Group { watchers, index }
    }

    /// Delivers a page to the watchers of the group that it reaches.
    fn share<H: History + ?Sized>(&mut self, group: Group, mut page: Page, history: &H) -> bool {
        let Group { watchers: mut group, mut index } = group;
        for (_, slot) in group.extract_if(.., |(next, _)| *next > page.through) {
            index.remove(&self.slab.get(slot).range, slot);
        }
        let (needed, is_large) = self.needed(&index, &mut page.changes);
        if !history.load(needed) {
            return false;
        }
        let large = is_large.then(|| self.large_events(&index, &page.changes, history));
        let large = match large.transpose() {
            Ok(large) => large.unwrap_or_default(),
            Err(Unbuilt::Unreadable) => return false,
            Err(Unbuilt::TooLarge(error, slots)) => {
                self.cancel_too_large(error, slots);
                return true;
            }
        };
        let receivers =
            Receivers::Behind { index: &index, through: page.through, large_events: &large };
        let refused: BTreeSet<Slot> = self.fan_out(receivers, &page.changes).into_iter().collect();
        self.fit_readers_to_outboxes(&group, &refused);

        for &(was, slot) in &group {
            let watcher = self.slab.get_mut(slot);
            let state = self.streams.get_mut(&watcher.stream).must(HAS_STREAM);
            state.behind.remove(&(was, slot));
            if refused.contains(&slot) {
                state.blocked = true;
            } else {
                watcher.next = page.through + 1;
            }
            if watcher.next > self.position {
                watcher.behind = false;
                self.behind -= 1;
                self.live.insert(&watcher.range, slot);
            } else {
                state.behind.insert((watcher.next, slot));
            }
        }
        !group.is_empty()
    }

    /// Sets how many watchers of each stream share the next read. The events of a watcher that finds no room are
    /// collected in vain. If all took part each time, the work would grow with the square of their number.
    fn fit_readers_to_outboxes(&mut self, group: &[(i64, Slot)], refused: &BTreeSet<Slot>) {
        let Watchers { streams, slab, .. } = self;
        let stream_of = |(_, slot): &(i64, Slot)| slab.get(*slot).stream;
        for readers in group.chunk_by(|one, next| stream_of(one) == stream_of(next)) {
            let stream = readers.first().map(stream_of).must("a chunk is not empty");
            let state = streams.get_mut(&stream).must(HAS_STREAM);
            // One that has got a part of the page counts too, so that watchers which advance together stay together.
            let is_served =
                |(was, slot): &&(i64, Slot)| !refused.contains(slot) || slab.get(*slot).next > *was;
            let served = readers.iter().filter(is_served).count();
            state.readers_max = if served < readers.len() {
                served.max(1)
            } else {
                (2 * state.readers_max).min(READ_WATCHERS)
            };
        }
    }

    /// Cancels the watchers of the stream that need compacted changes.
    fn cancel_compacted(&mut self, stream: StreamId, compact_revision: i64) {
        while let Some(state) = self.streams.get_mut(&stream)
            && let Some(&(next, slot)) = state.behind.first()
            && next < compact_revision
        {
            if !state.outbox.has_room() {
                state.blocked = true;
                return;
            }
            state.end_compacted(self.slab.get(slot).id, compact_revision);
            self.remove(slot);
        }
    }
}
