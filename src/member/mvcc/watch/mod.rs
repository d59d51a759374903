//! Watchers and the responses that they get.
//!
//! [`Watchers`] implements the watch protocol as a state machine. Its inputs are requests and
//! changes. Its outputs are [`WatchResponse`]s, sent through one [`Outbox`] per stream.
//! `watch_hub` adds the tasks, queues and clocks.
//!
//! The registry has a *position*: the revision up to which it has received changes.
//!
//! ```text
//!            compacted          position   store
//!   ------------|------------------|--------|------> revisions
//!                  ^ Behind: reads    ^ Live: gets the changes
//!                    history            after the position
//! ```
//!
//! * A watcher is **Live** if the next revision it needs is after the position. When a change
//!   arrives, [`Watchers::deliver`] finds the watcher by key. Watchers that start at a future
//!   revision are Live too: they skip earlier changes.
//! * A watcher is **Behind** if that revision is not after the position, because it started in the
//!   past or its stream's outbox was full. It waits for its turn to read history
//!   ([`Watchers::catch_up`]) and becomes Live when it has read up to the position.
//!
//! If a stream's outbox is full, the server does not buffer the change. The watcher only remembers
//! the revision from which it must read history again. So a slow client costs the server no more
//! than its queue, and it misses no events.
//!
//! Invariants, for every watcher:
//!
//! * The responses contain exactly the changes in its range that pass its filters, from its start
//!   revision on, in order, each once. A revision is never split over two responses, unless the
//!   watcher asked for `fragment`.
//! * A watcher that keeps up gets one revision in each response, and the header has that revision.
//! * After a response with events or progress and the revision R in its header, no event up to R
//!   follows, except in further fragments.
//! * `created` is the first response, and nothing follows `canceled`.
//! * `prev_kv` is set for every change above the revision that was compacted when the watcher was
//!   created, and for no change up to it. Kubernetes relies on both.
//!
//! The same calls on equal registries give the same responses in the same order. This module uses
//! no clock and no threads. It reads history through the given [`History`].

mod catch_up;
mod event;
mod fan_out;
mod history;
mod index;
mod large;
mod slab;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use self::fan_out::{Batch, Receivers};
pub(crate) use self::history::change_bytes;
pub use self::history::{Compacted, History, Page, Watched};
use self::index::{Index, Slot};
use self::slab::Slab;
use super::{Change, KeyRange};
use crate::error::Error;
use crate::invariant::{Must as _, invariant};
use crate::pb::etcdserverpb::watch_create_request::FilterType;
use crate::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};

/// The `watch_id` of a response that concerns no watcher, or all watchers of the stream.
pub(crate) const NO_WATCH_ID: i64 = -1;

const REASON_DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const REASON_EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// Where a Kubernetes API server keeps its objects by default.
const KUBERNETES_PREFIX: &[u8] = b"/registry/";
const HAS_STREAM: &str = "the stream of a watcher is open";

/// Identifies a stream of watchers; unique for the lifetime of the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct StreamId(pub u64);

/// The queue for the responses of one stream. Its size is limited. Clones refer to the same queue.
pub(crate) trait Outbox: Clone {
    /// Whether a response may be pushed. After returning `false`, the owner must call
    /// [`Watchers::room`] for this stream as soon as there is room again.
    fn has_room(&self) -> bool;

    /// Like [`Outbox::has_room`], for a response whose events have this many bytes. It may have to
    /// wait for memory, unlike a response without events.
    fn has_room_for_events(&self, _bytes: usize) -> bool {
        self.has_room()
    }

    /// Queues `response`, whose header contains only the revision. It never fails: the caller has
    /// checked [`Outbox::has_room`] and queues one response, in one or more fragments.
    fn push(&self, response: WatchResponse);
}

#[cfg(test)]
thread_local! {
    /// Injects a bug for the simulator to find: progress is reported before the events it covers.
    pub(crate) static PROGRESS_AT_ONCE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// All watchers of all streams. See the module documentation.
#[derive(Debug)]
pub(crate) struct Watchers<O> {
    /// Changes up to this revision have been delivered.
    position: i64,
    /// Responses for watchers with `fragment` are smaller than this, in bytes, unless they have
    /// only one event.
    fragment_bytes: usize,
    streams: BTreeMap<StreamId, Stream<O>>,
    slab: Slab<Watcher<O>>,
    /// The Live watchers, by key.
    live: Index,
    /// Streams that have Behind watchers and room in their outbox. The first one has the next turn.
    turns: VecDeque<StreamId>,
    /// Streams with an open progress request.
    asking: BTreeSet<StreamId>,
    /// The number of watchers with `prev_kv`.
    prev_kv: usize,
    /// The number of Behind watchers.
    pub(crate) behind: usize,
    /// The total number of events sent, counted once per watcher.
    pub(crate) events: u64,
}

#[derive(Debug)]
struct Stream<O> {
    outbox: O,
    watchers: BTreeMap<i64, Slot>,
    /// The ids of watchers that compaction cancelled, until the client cancels them too. Until
    /// then, these ids cannot be used again and the stream gets no progress responses. etcd does
    /// the same; its Go client always cancels such watchers.
    ended: BTreeSet<i64>,
    /// The id to try first if the client does not choose one.
    next_id: i64,
    /// The Behind watchers, by the revision from which each must read.
    behind: BTreeSet<(i64, Slot)>,
    /// Whether the outbox was full. The stream gets no turns until there is room.
    blocked: bool,
    /// The most of its watchers that share the next read of history.
    readers_max: usize,
    /// Whether the stream is in `turns`.
    in_turns: bool,
    /// An open progress request. It is answered when the position reaches this revision.
    progress: Option<i64>,
}

#[derive(Debug)]
struct Watcher<O> {
    stream: StreamId,
    id: i64,
    outbox: O,
    range: KeyRange,
    /// The watcher does not need changes before this revision, or already has them. A Live watcher
    /// also has everything up to the position.
    next: i64,
    /// The `start_revision` from its create request. No response reports an earlier revision.
    start: i64,
    /// The store's revision when the watcher was created.
    created_at: i64,
    /// The compact revision when the watcher was created. etcd looks up `prev_kv` at the revision
    /// before the change, which is compacted for changes up to this revision.
    compacted: i64,
    behind: bool,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// See [`Watchers::notify_caches`].
    is_cache: bool,
    /// Whether no event was sent since the last tick.
    quiet: bool,
    batch: Batch,
}

impl<O: Outbox> Watchers<O> {
    /// Creates a registry without streams. It must receive all changes after `position`.
    ///
    /// Responses for watchers with `fragment` are split when they reach `fragment_bytes`.
    pub(crate) fn new(position: i64, fragment_bytes: usize) -> Self {
        Watchers {
            position,
            fragment_bytes,
            streams: BTreeMap::new(),
            slab: Slab::new(),
            live: Index::default(),
            turns: VecDeque::new(),
            asking: BTreeSet::new(),
            prev_kv: 0,
            behind: 0,
            events: 0,
        }
    }

    /// The revision up to which changes have been delivered.
    pub(crate) fn position(&self) -> i64 {
        self.position
    }

    /// The number of watchers.
    pub(crate) fn watcher_count(&self) -> usize {
        self.slab.len()
    }

    /// The number of Live watchers whose range contains `key`.
    pub(crate) fn live_count_of(&self, key: &[u8]) -> usize {
        let mut count = 0;
        self.live.visit(key, &mut |_| count += 1);
        count
    }

    /// Whether a stream waits for the response to a progress request.
    pub(crate) fn has_progress_requests(&self) -> bool {
        !self.asking.is_empty()
    }

    /// Whether any watcher has asked for `prev_kv`.
    pub(crate) fn want_prev(&self) -> bool {
        self.prev_kv > 0
    }

    /// The number of streams.
    pub(crate) fn stream_count(&self) -> usize {
        self.streams.len()
    }

    // Streams.

    /// Adds a stream without watchers. The id must be new.
    pub(crate) fn open(&mut self, stream: StreamId, outbox: O) {
        let state = Stream {
            outbox,
            watchers: BTreeMap::new(),
            ended: BTreeSet::new(),
            next_id: 0,
            behind: BTreeSet::new(),
            blocked: false,
            readers_max: catch_up::READ_WATCHERS,
            in_turns: false,
            progress: None,
        };
        self.streams.insert(stream, state);
    }

    /// Removes a stream and its watchers without a response.
    pub(crate) fn close(&mut self, stream: StreamId) {
        let Some(state) = self.streams.remove(&stream) else { return };
        self.asking.remove(&stream);
        // If the stream is in `turns`, `catch_up` skips it.
        for slot in state.watchers.into_values() {
            self.forget(slot);
        }
    }

    /// The stream's outbox was full and has room again.
    pub(crate) fn room(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.blocked = false;
            self.queue_turn(stream);
            self.answer_progress();
        }
    }

    // Requests. The caller must check first that the outbox has room.

    /// Refuses to create a watcher.
    pub(crate) fn refuse(&mut self, stream: StreamId, cancel_reason: String, revision: i64) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        state.outbox.push(WatchResponse {
            header: header(revision),
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason,
            ..WatchResponse::default()
        });
    }

    /// Adds a watcher and responds with `created`, or with the reason for a refusal. `revision` is
    /// the store's latest revision: a watcher without `start_revision` starts after it.
    /// `compact_revision` is the store's compact revision: the watcher gets no `prev_kv` for
    /// changes up to it.
    pub(crate) fn create(
        &mut self,
        stream: StreamId,
        request: WatchCreateRequest,
        revision: i64,
        compact_revision: i64,
    ) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let header = header(revision);
        let (id, range) = match admit(state, &request) {
            Ok(admitted) => admitted,
            Err(reason) => return self.refuse(stream, reason, revision),
        };
        let next = match request.start_revision {
            0 => revision + 1,
            start => start,
        };
        // The registry may not have seen the changes yet that an acknowledged compaction has removed.
        let behind = next <= self.position || next < compact_revision;
        let filters = |filter: FilterType| request.filters.contains(&i32::from(filter));
        let slot = self.slab.insert(Watcher {
            stream,
            id,
            outbox: state.outbox.clone(),
            range: range.clone(),
            next,
            start: request.start_revision,
            created_at: revision,
            compacted: compact_revision,
            behind,
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            is_cache: request.progress_notify
                && !request.range_end.is_empty()
                && request.key.starts_with(KUBERNETES_PREFIX),
            quiet: true,
            batch: Batch::default(),
        });
        state.watchers.insert(id, slot);
        self.prev_kv += usize::from(request.prev_kv);
        let created = WatchResponse { header, watch_id: id, created: true, ..Default::default() };
        state.outbox.push(created);
        if behind {
            state.behind.insert((next, slot));
            self.behind += 1;
            self.queue_turn(stream);
        } else {
            self.live.insert(&range, slot);
        }
    }

    /// Responds to a create request with `created`, and cancels the watcher at once as compacted at `revision`, the
    /// store's latest revision.
    pub(crate) fn create_compacted(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        revision: i64,
    ) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let watch_id = match admit(state, request) {
            Ok((id, _)) => id,
            Err(reason) => return self.refuse(stream, reason, revision),
        };
        let header = header(revision);
        state.outbox.push(WatchResponse { header, watch_id, created: true, ..Default::default() });
        state.end_compacted(watch_id, revision);
    }

    /// Cancels a watcher and responds with `canceled` and the store's latest `revision`. It also
    /// responds, once, for a watcher that compaction has already cancelled. Does not respond if the
    /// watcher does not exist.
    pub(crate) fn cancel(&mut self, stream: StreamId, watch_id: i64, revision: i64) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let slot = state.watchers.get(&watch_id).copied();
        if slot.is_none() && !state.ended.remove(&watch_id) {
            return;
        }
        state.outbox.push(WatchResponse {
            header: header(revision),
            watch_id,
            canceled: true,
            ..WatchResponse::default()
        });
        if let Some(slot) = slot {
            self.remove(slot);
        }
        // Open progress requests may have waited for this watcher.
        self.answer_progress();
    }

    /// Handles a progress request. Sends one response for all watchers of the stream, once all of
    /// them are Live and the position has reached `revision`, the store's latest revision.
    ///
    /// Like etcd, it does not respond in these cases: the stream has no watchers; a watcher starts
    /// in the future, even at the very next revision, because the response would report revisions
    /// that it did not ask for; or compaction cancelled a watcher that the client has not cancelled
    /// yet (`progressIfSync` in server/storage/mvcc/watchable_store.go). Requests that arrive while
    /// another is open share one response.
    pub(crate) fn progress(&mut self, stream: StreamId, revision: i64) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        #[cfg(test)]
        if PROGRESS_AT_ONCE.get() {
            let (header, watch_id) = (header(revision), NO_WATCH_ID);
            state.outbox.push(WatchResponse { header, watch_id, ..Default::default() });
            return;
        }
        if state.progress.is_none() {
            state.progress = Some(revision);
            self.asking.insert(stream);
        }
        self.answer_progress();
    }

    /// Sends a progress notification to each Live watcher of the stream that asked for
    /// `progress_notify` and got no event since the last tick. Returns whether any watcher asked
    /// for it.
    pub(crate) fn tick(&mut self, stream: StreamId) -> bool {
        let Some(state) = self.streams.get(&stream) else { return false };
        let mut asked = false;
        for &slot in state.watchers.values() {
            let watcher = self.slab.get_mut(slot);
            if watcher.progress_notify {
                asked = true;
                if std::mem::replace(&mut watcher.quiet, true) {
                    watcher.notify(self.position);
                }
            }
        }
        asked
    }

    /// Sends a progress notification to each Live watcher of the stream that looks like the watch cache of a
    /// Kubernetes API server: it has `progress_notify` and a range with its prefix. Returns whether there is such a watcher.
    pub(crate) fn notify_caches(&self, stream: StreamId) -> bool {
        let slots = self.streams.get(&stream).into_iter().flat_map(|state| state.watchers.values());
        let mut caches =
            slots.map(|&slot| self.slab.get(slot)).filter(|watcher| watcher.is_cache).peekable();
        let has_caches = caches.peek().is_some();
        caches.for_each(|watcher| watcher.notify(self.position));
        has_caches
    }

    // Changes.

    /// Delivers `changes` to the Live watchers. `changes` must contain all changes after the
    /// position and up to `through`. It may contain earlier ones: every Live watcher that needs
    /// them already has them.
    pub(crate) fn deliver<'a>(
        &mut self,
        changes: impl IntoIterator<Item = &'a Change> + Clone,
        through: i64,
    ) {
        let refused = self.fan_out(Receivers::Live, changes);
        self.position = self.position.max(through);
        for slot in refused {
            self.fall_behind(slot);
        }
        self.answer_progress();
    }

    /// Moves the position to `revision` without the changes up to it. No watcher may exist.
    pub(crate) fn skip_to(&mut self, revision: i64) {
        invariant!(self.watcher_count() == 0, "no watcher needs the changes that are skipped");
        self.position = self.position.max(revision);
    }

    /// Marks a Live watcher as Behind, because it missed the changes from its `next` on.
    fn fall_behind(&mut self, slot: Slot) {
        let watcher = self.slab.get_mut(slot);
        let state = self.streams.get_mut(&watcher.stream).must(HAS_STREAM);
        self.live.remove(&watcher.range, slot);
        watcher.behind = true;
        self.behind += 1;
        state.behind.insert((watcher.next, slot));
        // If the outbox is full, the stream must wait until there is room.
        state.blocked = !watcher.outbox.has_room();
        let stream = watcher.stream;
        self.queue_turn(stream);
    }

    fn queue_turn(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.get_mut(&stream)
            && !state.blocked
            && !state.in_turns
            && !state.behind.is_empty()
        {
            state.in_turns = true;
            self.turns.push_back(stream);
        }
    }

    /// Answers the progress requests that can be answered now.
    fn answer_progress(&mut self) {
        let Watchers { streams, slab, asking, position, .. } = self;
        asking.retain(|stream| {
            let state = streams.get_mut(stream).must("a stream that asks is open");
            let revision = state.progress.must("a stream that asks has a progress request");
            if state.blocked || !state.behind.is_empty() || *position < revision {
                return true;
            }
            let mut watchers = state.watchers.values().map(|&slot| slab.get(slot));
            let told =
                state.ended.is_empty() && watchers.all(|watcher| watcher.may_hear_of(*position));
            if told && !state.watchers.is_empty() {
                if !state.outbox.has_room() {
                    state.blocked = true;
                    return true;
                }
                let (header, watch_id) = (header(*position), NO_WATCH_ID);
                state.outbox.push(WatchResponse { header, watch_id, ..Default::default() });
            }
            state.progress = None;
            false
        });
    }

    /// Removes a watcher from its stream and from everything else.
    fn remove(&mut self, slot: Slot) {
        let watcher = self.forget(slot);
        let state = self.streams.get_mut(&watcher.stream).must(HAS_STREAM);
        state.watchers.remove(&watcher.id);
        state.behind.remove(&(watcher.next, slot));
    }

    /// Removes a watcher from everything except its stream.
    fn forget(&mut self, slot: Slot) -> Watcher<O> {
        let watcher = self.slab.remove(slot);
        self.prev_kv -= usize::from(watcher.prev_kv);
        if watcher.behind {
            self.behind -= 1;
        } else {
            self.live.remove(&watcher.range, slot);
        }
        watcher
    }
}

impl<O: Outbox> Watcher<O> {
    /// Sends a progress notification, if the watcher has all events up to the registry's position.
    fn notify(&self, position: i64) {
        if !self.behind && self.may_hear_of(position) && self.outbox.has_room() {
            self.outbox.push(WatchResponse {
                header: header(position),
                watch_id: self.id,
                ..Default::default()
            });
        }
    }

    /// Whether a response may report that everything up to `revision` was sent.
    fn may_hear_of(&self, revision: i64) -> bool {
        self.start <= revision && self.next <= revision + 1
    }
}

/// Validates a create request in etcd's order. Returns the watcher's id and range, or the reason
/// for the refusal.
fn admit<O>(
    state: &mut Stream<O>,
    request: &WatchCreateRequest,
) -> Result<(i64, KeyRange), String> {
    if request.start_revision < 0 {
        return Err(Error::Compacted.to_string());
    }
    // Copy the keys: the request's bytes are slices of a network buffer that should not be kept in
    // memory.
    let key = match request.key.as_ref() {
        b"" => Bytes::from_static(b"\0"),
        key => Bytes::copy_from_slice(key),
    };
    let range = KeyRange::from_wire(key, Bytes::copy_from_slice(&request.range_end));
    if range.is_empty() {
        return Err(REASON_EMPTY_RANGE.to_owned());
    }
    let is_taken = |id| state.watchers.contains_key(&id) || state.ended.contains(&id);
    let id = match request.watch_id {
        0 => {
            while is_taken(state.next_id) {
                state.next_id += 1;
            }
            state.next_id += 1;
            state.next_id - 1
        }
        id if is_taken(id) => return Err(REASON_DUPLICATE_ID.to_owned()),
        id => id,
    };
    Ok((id, range))
}

/// A header with only the revision. The outbox or the engine adds the rest.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
