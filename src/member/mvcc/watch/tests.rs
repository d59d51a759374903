//! Tests watchers against a simple model.
//!
//! The model of a watcher is its definition: a filter over the whole history. [`Client`] compares
//! every response of a stream with it. So it detects every violation of the watch guarantees:
//! ordered, unique, atomic, reliable, resumable, bookmarkable, filtered, with the previous record,
//! also after compaction.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use prost::Message;

use super::catch_up::READ_CHANGES;
use super::fan_out::MERGED_LAG_MIN;
use super::history::{EXAMINED_MAX, FROM_TREE_MAX};
use super::*;
use crate::mvcc::{Revision, Store};
use crate::pb::mvccpb::event::EventType;
use crate::pb::mvccpb::{Event, KeyValue};
use crate::random::Rng;

/// A store's complete history and its compact revision.
pub(crate) struct Past {
    /// All changes, including compacted ones.
    pub(crate) all: Vec<Change>,
    live: BTreeMap<Bytes, KeyValue>,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
}

impl Past {
    pub(crate) fn new() -> Past {
        Past { all: Vec::new(), live: BTreeMap::new(), revision: 1, compact_revision: -1 }
    }

    /// Writes one revision: puts each key that has a value, and deletes each existing key that has
    /// none.
    pub(crate) fn write(&mut self, changes: &[(&str, Option<&[u8]>)]) -> Vec<Change> {
        let main = self.revision + 1;
        let mut made = Vec::new();
        for &(key, value) in changes {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let prev = self.live.get(&key).cloned();
            let kv = match (value, &prev) {
                (None, None) => continue,
                (None, Some(_)) => {
                    self.live.remove(&key);
                    KeyValue { key: key.clone(), mod_revision: main, ..KeyValue::default() }
                }
                (Some(value), prev) => {
                    let kv = KeyValue {
                        key: key.clone(),
                        create_revision: prev.as_ref().map_or(main, |prev| prev.create_revision),
                        mod_revision: main,
                        version: prev.as_ref().map_or(1, |prev| prev.version + 1),
                        value: Bytes::copy_from_slice(value),
                        lease: 0,
                    };
                    self.live.insert(key.clone(), kv.clone());
                    kv
                }
            };
            made.push(Change {
                revision: Revision::new(main, made.len() as i64),
                key,
                deleted: value.is_none(),
                kv: Bytes::from(kv.encode_to_vec()).into(),
                lease: 0,
                prev: prev.map(|prev| Bytes::from(prev.encode_to_vec()).into()),
                again: false,
            });
        }
        if !made.is_empty() {
            self.revision = main;
            self.all.extend(made.iter().cloned());
        }
        made
    }

    /// Writes one revision with one to three changes to six keys.
    pub(crate) fn write_at_random(&mut self, random: &mut Rng) -> Vec<Change> {
        let keys = ["a", "aa", "b", "ba", "c", "d"];
        let first = random.below(keys.len());
        let value = random.below(1000).to_string();
        let changes: Vec<_> = (0..1 + random.below(3))
            .map(|i| {
                let put = !random.one_in(3);
                (keys[(first + i) % keys.len()], put.then_some(value.as_bytes()))
            })
            .collect();
        self.write(&changes)
    }
}

impl History for Past {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    fn changes_of(
        &self,
        watched: &Watched<'_>,
        from: i64,
        max_changes: usize,
        max_bytes: usize,
    ) -> Result<Page, Compacted> {
        if from < self.compact_revision {
            return Err(Compacted { compact_revision: self.compact_revision });
        }
        let at = self.all.partition_point(|change| change.revision.main < from);
        let changes = self.all[at..].iter();
        let read = |one: &Change| if watched.with_prev { one.clone() } else { bare(one) };
        let changes =
            changes.map(|one| (one.revision.main, (watched.has)(&one.key).then(|| read(one))));
        Ok(Page::collect(changes, self.revision, max_changes, max_bytes))
    }
}

fn bare(change: &Change) -> Change {
    Change { lease: 0, prev: None, again: false, ..change.clone() }
}

/// The state of a watcher in the model.
#[derive(Debug)]
struct Watch {
    request: WatchCreateRequest,
    range: KeyRange,
    /// Everything before this revision was received or is not needed.
    next: i64,
    /// The compact revisions when the request was sent and when its response was read. The watcher
    /// was created in between. Changes up to its compact revision have no `prev_kv`.
    compacted: (i64, i64),
    fragments: Vec<Bytes>,
}

impl Watch {
    /// The expected events in `[self.next, through]`.
    fn expected(&self, all: &[Change], through: i64) -> Vec<Event> {
        let from = all.partition_point(|change| change.revision.main < self.next);
        let until = all.partition_point(|change| change.revision.main <= through);
        let filtered = |deleted| {
            let filter = if deleted { FilterType::Nodelete } else { FilterType::Noput };
            self.request.filters.contains(&(filter as i32))
        };
        let wanted = all[from.min(until)..until]
            .iter()
            .filter(|change| self.range.contains(&change.key) && !filtered(change.deleted));
        wanted
            .map(|change| Event {
                r#type: if change.deleted { EventType::Delete } else { EventType::Put }.into(),
                kv: Some(KeyValue::decode(change.kv.read().unwrap()).unwrap()),
                prev_kv: match &change.prev {
                    Some(prev)
                        if self.request.prev_kv && change.revision.main > self.compacted.0 =>
                    {
                        Some(KeyValue::decode(prev.read().unwrap()).unwrap())
                    }
                    _ => None,
                },
            })
            .collect()
    }
}

/// A client that checks all responses on one stream.
#[derive(Debug, Default)]
pub(crate) struct Client {
    /// Create requests without a response yet.
    creating: VecDeque<(WatchCreateRequest, i64)>,
    watches: BTreeMap<i64, Watch>,
    /// Watchers that compaction cancelled and the client has not cancelled.
    ended: BTreeSet<i64>,
    pub(crate) seen: Seen,
}

/// Counts how often each case occurred, so that a test can check that it covered them.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Seen {
    pub(crate) events: usize,
    pub(crate) fragments: usize,
    pub(crate) progress: usize,
    pub(crate) periodic: usize,
    pub(crate) compacted: usize,
    pub(crate) refused: usize,
    pub(crate) canceled: usize,
    /// Events of revisions that were compacted when their watcher was created.
    pub(crate) without_prev: usize,
    /// Cancelled by compaction, and then by the client.
    pub(crate) canceled_twice: usize,
}

impl Seen {
    pub(crate) fn add(&mut self, other: Seen) {
        self.events += other.events;
        self.fragments += other.fragments;
        self.progress += other.progress;
        self.periodic += other.periodic;
        self.compacted += other.compacted;
        self.refused += other.refused;
        self.canceled += other.canceled;
        self.without_prev += other.without_prev;
        self.canceled_twice += other.canceled_twice;
    }
}

impl Client {
    /// Call this before sending a create request, with the store's compact revision.
    pub(crate) fn creates(&mut self, request: &WatchCreateRequest, compact_revision: i64) {
        self.creating.push_back((request.clone(), compact_revision));
    }

    pub(crate) fn got(&mut self, response: WatchResponse, past: &Past) {
        let revision = response.header.expect("every response has a header").revision;
        let id = response.watch_id;
        if response.created {
            let (request, asked) = self.creating.pop_front().expect("one answer per create");
            if response.canceled {
                assert_eq!(id, NO_WATCH_ID);
                assert!(!response.cancel_reason.is_empty());
                self.seen.refused += 1;
                return;
            }
            let key = if request.key.is_empty() {
                Bytes::from_static(b"\0")
            } else {
                request.key.clone()
            };
            let range = KeyRange::from_wire(key, request.range_end.clone());
            let next = match request.start_revision {
                0 => revision + 1,
                start => start,
            };
            let compacted = (asked, past.compact_revision);
            let watch = Watch { request, range, next, compacted, fragments: Vec::new() };
            let is_free = self.watches.insert(id, watch).is_none() && !self.ended.contains(&id);
            assert!(is_free, "id {id} is taken");
        } else if response.canceled && self.ended.remove(&id) {
            assert_eq!((response.compact_revision, response.cancel_reason.as_str()), (0, ""));
            assert!(revision > 0);
            self.seen.canceled_twice += 1;
        } else if response.canceled {
            let watch = self.watches.remove(&id).expect("what is canceled was there");
            assert!(watch.fragments.is_empty(), "all fragments come first");
            assert_eq!(response.cancel_reason, "");
            if response.compact_revision != 0 {
                assert_eq!(revision, 0);
                assert!(watch.next < response.compact_revision, "nothing it wants was compacted");
                assert!(response.compact_revision <= past.compact_revision);
                self.ended.insert(id);
                self.seen.compacted += 1;
            } else {
                self.seen.canceled += 1;
            }
        } else if response.events.is_empty() {
            assert!(revision > 0, "revision 0 is about compaction");
            if id == NO_WATCH_ID {
                self.seen.progress += 1;
                assert!(!self.watches.is_empty(), "silent without watchers");
                assert!(self.ended.is_empty(), "silent while one that was compacted is there");
                self.watches.iter_mut().for_each(|(id, watch)| mark(*id, watch, revision, past));
            } else {
                self.seen.periodic += 1;
                let watch = self.watches.get_mut(&id).expect("progress of a known watch");
                assert!(watch.request.progress_notify);
                mark(id, watch, revision, past);
            }
        } else {
            let watch = self.watches.get_mut(&id).expect("events of a known watch");
            assert!(watch.request.fragment || !response.fragment);
            watch.fragments.extend(response.events);
            if response.fragment {
                self.seen.fragments += 1;
                return;
            }
            let events = std::mem::take(&mut watch.fragments);
            self.seen.events += events.len();
            let events: Vec<Event> =
                events.into_iter().map(|e| Event::decode(e).unwrap()).collect();
            let last = events.last().unwrap().kv.as_ref().unwrap().mod_revision;
            assert!(revision >= last, "the header is not behind its events");
            // All changes up to the header's revision, so there is no gap, no duplicate and no partial
            // revision, and a client can resume after it.
            let mut expected = watch.expected(&past.all, revision);
            for (event, expected) in events.iter().zip(&mut expected) {
                let revision = expected.kv.as_ref().unwrap().mod_revision;
                if event.prev_kv.is_none() && revision <= watch.compacted.1 {
                    self.seen.without_prev += usize::from(revision <= watch.compacted.0);
                    expected.prev_kv = None;
                }
            }
            assert_eq!(events, expected, "watch {id} {watch:?}");
            watch.next = last + 1;
        }
    }

    /// Checks, after the last response, that everything up to `position` was received.
    pub(crate) fn finished(&self, past: &Past, position: i64) {
        assert!(self.creating.is_empty(), "every create is answered");
        for (id, watch) in &self.watches {
            assert!(watch.fragments.is_empty());
            assert_eq!(watch.expected(&past.all, position), [], "watch {id} {watch:?}");
        }
    }

    /// Whether a progress request at `position` must be answered.
    fn may_ask(&self, position: i64) -> bool {
        let told =
            |watch: &Watch| watch.request.start_revision <= position && watch.next <= position + 1;
        !self.watches.is_empty() && self.ended.is_empty() && self.watches.values().all(told)
    }
}

/// Handles a progress notification: everything up to `revision` must have been received.
fn mark(id: i64, watch: &mut Watch, revision: i64, past: &Past) {
    assert!(watch.fragments.is_empty(), "watch {id}: between fragments");
    assert_eq!(
        watch.expected(&past.all, revision),
        [],
        "watch {id} {watch:?}: progress {revision}"
    );
    assert!(revision >= watch.request.start_revision, "watch {id} {watch:?}: told of {revision}");
    assert!(revision + 1 >= watch.next, "watch {id} {watch:?}: progress {revision} goes back");
    watch.next = revision + 1;
}

pub(crate) fn create_at_random(random: &mut Rng, revision: i64) -> WatchCreateRequest {
    let keys: [&'static str; 6] = ["", "a", "aa", "b", "c", "d"];
    let ends: [&'static str; 6] = ["", "", "\0", "b", "c", "e"];
    let filter = |filter| if random_bit(filter, revision) { vec![filter as i32] } else { vec![] };
    let filters = match random.below(6) {
        0 => filter(FilterType::Noput),
        1 => filter(FilterType::Nodelete),
        2 => vec![FilterType::Noput as i32, FilterType::Nodelete as i32],
        _ => vec![],
    };
    WatchCreateRequest {
        key: keys[random.below(keys.len())].into(),
        range_end: ends[random.below(ends.len())].into(),
        start_revision: match random.below(4) {
            0 => 0,
            1 => revision + 1 + random.below(4) as i64,
            2 => (revision - random.below(10) as i64).max(-1),
            _ => 1 + random.below(revision as usize) as i64,
        },
        progress_notify: random.one_in(2),
        filters,
        prev_kv: random.one_in(2),
        watch_id: if random.one_in(3) { random.below(5) as i64 } else { 0 },
        fragment: random.one_in(3),
    }
}

fn random_bit(filter: FilterType, revision: i64) -> bool {
    (revision + filter as i64) % 2 == 0
}

/// A queue of a few responses.
#[derive(Debug, Clone, Default)]
struct Mailbox(Rc<RefCell<Mail>>);

#[derive(Debug, Default)]
struct Mail {
    responses: VecDeque<WatchResponse>,
    capacity: usize,
    blocked: bool,
    /// How often it was asked for room, and had none.
    refusals: usize,
}

impl Mailbox {
    fn with_capacity(capacity: usize) -> Mailbox {
        Mailbox(Rc::new(RefCell::new(Mail { capacity, ..Mail::default() })))
    }

    fn take(&self) -> Option<WatchResponse> {
        self.0.borrow_mut().responses.pop_front()
    }

    fn take_all(&self) -> Vec<WatchResponse> {
        self.0.borrow_mut().responses.drain(..).collect()
    }

    /// Whether `Watchers::room` must be called now.
    fn unblock(&self) -> bool {
        let mut mail = self.0.borrow_mut();
        mail.responses.len() < mail.capacity && std::mem::take(&mut mail.blocked)
    }
}

impl Outbox for Mailbox {
    fn has_room(&self) -> bool {
        let mut mail = self.0.borrow_mut();
        let is_full = mail.responses.len() >= mail.capacity;
        mail.blocked |= is_full;
        mail.refusals += usize::from(is_full);
        !is_full
    }

    fn push(&self, response: WatchResponse) {
        assert_eq!(response.header.unwrap().cluster_id, 0);
        self.0.borrow_mut().responses.push_back(response);
    }
}

const FRAGMENT_BYTES: usize = 150;

/// A registry with its history, its streams and their clients, under random load.
struct World {
    random: Rng,
    past: Past,
    watchers: Watchers<Mailbox>,
    streams: BTreeMap<StreamId, (Mailbox, Client)>,
    next_stream: u64,
    seen: Seen,
    advanced: usize,
    caught_up: usize,
}

impl World {
    fn new(seed: u64) -> World {
        World {
            random: Rng::new(seed),
            past: Past::new(),
            watchers: Watchers::new(1, FRAGMENT_BYTES),
            streams: BTreeMap::new(),
            next_stream: 0,
            seen: Seen::default(),
            advanced: 0,
            caught_up: 0,
        }
    }

    fn pick(&mut self) -> Option<StreamId> {
        let nth = self.random.below(self.streams.len().max(1));
        self.streams.keys().nth(nth).copied()
    }

    fn step(&mut self) {
        let revision = self.past.revision;
        match self.random.below(20) {
            0..=5 => {
                let changes = self.past.write_at_random(&mut self.random);
                // Deliver the changes. Sometimes a message is dropped, and then all that follow it
                // too.
                if self.watchers.position() == revision && !self.random.one_in(6) {
                    self.watchers.deliver(&changes, self.past.revision);
                }
            }
            6 if self.streams.len() < 4 => {
                let id = StreamId(self.next_stream);
                self.next_stream += 1;
                let mailbox = Mailbox::with_capacity(1 + self.random.below(6));
                self.watchers.open(id, mailbox.clone());
                self.streams.insert(id, (mailbox, Client::default()));
            }
            7..=9 => {
                let request = create_at_random(&mut self.random, revision);
                let Some(id) = self.pick() else { return };
                let (mailbox, client) = self.streams.get_mut(&id).unwrap();
                if mailbox.has_room() {
                    client.creates(&request, self.past.compact_revision);
                    self.watchers.create(id, request, revision, self.past.compact_revision);
                }
            }
            10 => {
                let watch_id = self.random.below(6) as i64;
                let Some(id) = self.pick() else { return };
                if self.streams[&id].0.has_room() {
                    self.watchers.cancel(id, watch_id, revision);
                }
            }
            11 => {
                let Some(id) = self.pick() else { return };
                if self.streams[&id].0.has_room() {
                    self.watchers.progress(id, revision);
                }
            }
            12 => {
                if let Some(id) = self.pick() {
                    self.watchers.tick(id);
                }
            }
            13 if self.random.one_in(10) => {
                if let Some(id) = self.pick() {
                    self.watchers.close(id);
                    self.seen.add(self.streams.remove(&id).unwrap().1.seen);
                }
            }
            14 if self.random.one_in(2) && revision > self.past.compact_revision => {
                let span = (revision - self.past.compact_revision.max(0)) as usize;
                self.past.compact_revision = revision - self.random.below(span) as i64;
            }
            15 => self.advanced += usize::from(self.watchers.advance(&self.past)),
            16 => self.caught_up += usize::from(self.watchers.catch_up(&self.past)),
            _ => {
                let Some(id) = self.pick() else { return };
                let (mailbox, client) = self.streams.get_mut(&id).unwrap();
                for _ in 0..1 + self.random.below(4) {
                    let Some(response) = mailbox.take() else { break };
                    client.got(response, &self.past);
                }
                if mailbox.unblock() {
                    self.watchers.room(id);
                }
            }
        }
    }

    /// Processes everything that is pending.
    fn settle(&mut self) {
        loop {
            let mut moved = self.watchers.advance(&self.past) | self.watchers.catch_up(&self.past);
            for (id, (mailbox, client)) in &mut self.streams {
                for response in mailbox.take_all() {
                    client.got(response, &self.past);
                    moved = true;
                }
                if mailbox.unblock() {
                    self.watchers.room(*id);
                    moved = true;
                }
            }
            if !moved {
                break;
            }
        }
        assert_eq!(self.watchers.position(), self.past.revision);
        assert_eq!(self.watchers.behind, 0);
        let watches = self.streams.values().map(|(_, client)| client.watches.len());
        assert_eq!(self.watchers.watcher_count(), watches.sum::<usize>());
        for (id, (mailbox, client)) in &mut self.streams {
            client.finished(&self.past, self.past.revision);
            let answers = usize::from(client.may_ask(self.past.revision));
            self.watchers.progress(*id, self.past.revision);
            let responses = mailbox.take_all();
            assert_eq!(responses.len(), answers, "one answer, at once");
            responses.into_iter().for_each(|response| client.got(response, &self.past));
        }
    }
}

// etcd #17247: a watcher gets an event twice because transactions were cached.
#[test]
fn watches_are_what_they_promise_under_random_load() {
    let (mut seen, mut advanced, mut caught_up) = (Seen::default(), 0, 0);
    for seed in 0..300 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for step in 0..600 {
            world.step();
            if step % 200 == 199 {
                world.settle();
            }
        }
        world.streams.values().for_each(|(_, client)| seen.add(client.seen));
        seen.add(world.seen);
        advanced += world.advanced;
        caught_up += world.caught_up;
    }
    println!("{seen:?}, {advanced} advanced, {caught_up} caught up");
    let Seen { events, fragments, progress, periodic, compacted, refused, canceled, .. } = seen;
    for count in [fragments, progress, periodic, compacted, refused, canceled, advanced, caught_up]
    {
        assert!(count > 300, "all of it happened, and often");
    }
    assert!(events > 50_000 && seen.without_prev > 20 && seen.canceled_twice > 300);
}

#[test]
fn the_same_steps_give_the_same_responses() {
    let run = |seed| {
        let mut world = World::new(seed);
        let mut responses = Vec::new();
        for _ in 0..2000 {
            world.step();
            let mailboxes = world.streams.values().map(|(mailbox, _)| mailbox.0.borrow());
            responses.push(mailboxes.map(|mail| mail.responses.clone()).collect::<Vec<_>>());
        }
        responses
    };
    assert!(run(7) == run(7));
}

/// The same with the real store as history, which drops compacted changes.
#[test]
fn the_store_is_a_history_to_watch() {
    let mut seen = Seen::default();
    for seed in 0..40 {
        println!("seed {seed}");
        let mut random = Rng::new(seed);
        let (mut store, mut past) = (Store::new(), Past::new());
        let mut watchers = Watchers::new(1, FRAGMENT_BYTES);
        let mailbox = Mailbox::with_capacity(8);
        let mut client = Client::default();
        watchers.open(STREAM, mailbox.clone());
        for _ in 0..400 {
            match random.below(12) {
                0..=4 => {
                    let mut write = store.write();
                    let key =
                        |random: &mut Rng| Bytes::from(["a", "aa", "b", "c"][random.below(4)]);
                    if random.one_in(3) {
                        let (from, to) = (key(&mut random), key(&mut random));
                        write.delete_range(&KeyRange::from_wire(from, to));
                    } else {
                        write.put(key(&mut random), random.below(1000).to_string().into(), 0);
                    }
                    let (revision, changes) = write.commit();
                    if past.revision == watchers.position() && !random.one_in(3) {
                        watchers.deliver(&changes, revision);
                    }
                    past.revision = revision;
                    past.all.extend(changes);
                }
                5 if random.one_in(4) => {
                    let revision = past.revision - random.below(past.revision as usize) as i64;
                    if store.compact(revision).is_ok() {
                        past.compact_revision = revision;
                    }
                }
                6 => {
                    store.compact_step(i64::MAX, 3);
                }
                7 if mailbox.has_room() => {
                    let request = create_at_random(&mut random, past.revision);
                    client.creates(&request, past.compact_revision);
                    watchers.create(STREAM, request, store.revision(), store.compact_revision());
                }
                8 => {
                    watchers.advance(&store);
                }
                9 => {
                    watchers.catch_up(&store);
                }
                _ => {
                    for response in mailbox.take_all() {
                        client.got(response, &past);
                    }
                    if mailbox.unblock() {
                        watchers.room(STREAM);
                    }
                }
            }
        }
        while watchers.advance(&store)
            | watchers.catch_up(&store)
            | !mailbox.0.borrow().responses.is_empty()
        {
            for response in mailbox.take_all() {
                client.got(response, &past);
            }
            if mailbox.unblock() {
                watchers.room(STREAM);
            }
        }
        client.finished(&past, store.revision());
        seen.add(client.seen);
    }
    println!("{seen:?}");
    assert!(seen.events > 5000 && seen.compacted > 20);
}

// Tests of single cases.

struct Bench {
    past: Past,
    watchers: Watchers<Mailbox>,
    mailbox: Mailbox,
}

const STREAM: StreamId = StreamId(1);

impl Bench {
    fn new() -> Bench {
        let mut watchers = Watchers::new(1, 2 << 20);
        let mailbox = Mailbox::with_capacity(100);
        watchers.open(STREAM, mailbox.clone());
        Bench { past: Past::new(), watchers, mailbox }
    }

    fn put(&mut self, key: &str, value: &[u8]) {
        let changes = self.past.write(&[(key, Some(value))]);
        self.watchers.deliver(&changes, self.past.revision);
    }

    fn create(&mut self, request: WatchCreateRequest) -> Vec<WatchResponse> {
        let Past { revision, compact_revision, .. } = self.past;
        self.watchers.create(STREAM, request, revision, compact_revision);
        while self.watchers.catch_up(&self.past) {}
        self.mailbox.take_all()
    }

    fn progress(&mut self) -> Vec<WatchResponse> {
        self.watchers.progress(STREAM, self.past.revision);
        self.mailbox.take_all()
    }
}

fn watch(key: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), start_revision, ..WatchCreateRequest::default() }
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    let events = response.events.iter().map(|event| Event::decode(event.clone()).unwrap());
    events.map(|event| event.kv.unwrap().mod_revision).collect()
}

#[test]
fn ids_are_counted_from_zero_and_skip_those_in_use() {
    let mut bench = Bench::new();
    let mut create = |watch_id| {
        let request = WatchCreateRequest { watch_id, ..watch("a", 0) };
        let responses = bench.create(request);
        let [response] = &responses[..] else { panic!("{responses:?}") };
        assert!(response.created);
        (response.watch_id, response.canceled, response.cancel_reason.clone())
    };
    let ok = |id| (id, false, String::new());
    assert_eq!(create(0), ok(0));
    assert_eq!(create(1), ok(1));
    assert_eq!(create(7), ok(7));
    assert_eq!(create(0), ok(2));
    let reason = "mvcc: duplicate watch ID provided on the WatchStream".to_owned();
    assert_eq!(create(7), (-1, true, reason));
    bench.watchers.cancel(STREAM, 7, 1);
    let canceled = bench.mailbox.take_all();
    assert_eq!((canceled.len(), canceled[0].watch_id, canceled[0].canceled), (1, 7, true));
    bench.watchers.cancel(STREAM, 7, 1);
    assert_eq!(bench.mailbox.take_all(), [], "silent about an unknown id");
}

#[test]
fn what_cannot_be_watched_is_refused_with_the_reason() {
    let mut bench = Bench::new();
    bench.put("a", b"1");
    let range = |start: &'static str, end: &'static str| WatchCreateRequest {
        range_end: end.into(),
        ..watch(start, 0)
    };
    let cases = [
        (range("b", "b"), "mvcc: watcher range is empty"),
        (range("b", "a"), "mvcc: watcher range is empty"),
        (watch("a", -1), "etcdserver: mvcc: required revision has been compacted"),
    ];
    for (request, reason) in cases {
        let expected = WatchResponse {
            header: header(2),
            watch_id: -1,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        assert_eq!(bench.create(request), [expected]);
    }
    assert_eq!(bench.watchers.watcher_count(), 0);
}

// etcd #20221: a watcher that starts at a future revision gets older events and progress
// notifications.
#[test]
fn a_start_in_the_future_waits_for_it_without_a_word() {
    let mut bench = Bench::new();
    let request = WatchCreateRequest { progress_notify: true, ..watch("a", 4) };
    assert_eq!(bench.create(request).len(), 1);
    bench.put("a", b"2");
    assert_eq!(bench.progress(), [], "a bookmark below the start would be wrong");
    assert!(bench.watchers.tick(STREAM));
    assert_eq!(bench.mailbox.take_all(), []);
    bench.put("a", b"3");
    assert_eq!(bench.progress(), [], "just before the start is before it");
    bench.put("a", b"4");
    let responses = bench.mailbox.take_all();
    assert_eq!(responses.iter().map(revisions).collect::<Vec<_>>(), [[4]]);
    assert_eq!(bench.progress().len(), 1);
}

// etcd #18089: watchers miss a delete at the compacted revision.
#[test]
fn compaction_ends_those_who_want_what_is_gone() {
    let mut bench = Bench::new();
    bench.put("a", b"2");
    bench.put("a", b"3");
    let gone = bench.past.write(&[("a", None)]);
    bench.watchers.deliver(&gone, 4);
    bench.past.compact_revision = 4;

    let responses = bench.create(watch("a", 3));
    assert!(responses[0].created && !responses[0].canceled);
    let canceled = WatchResponse {
        header: header(0),
        watch_id: 0,
        canceled: true,
        compact_revision: 4,
        ..WatchResponse::default()
    };
    assert_eq!(responses[1..], [canceled]);

    // The compact revision itself can still be read.
    let responses = bench.create(watch("a", 4));
    assert_eq!(responses.len(), 2);
    assert_eq!(revisions(&responses[1]), [4]);
}

#[test]
fn a_compaction_counts_before_its_changes_are_delivered() {
    let mut bench = Bench::new();
    bench.past.write(&[("a", Some(b"2"))]);
    bench.past.write(&[("a", Some(b"3"))]);
    bench.past.compact_revision = 3;
    let responses = bench.create(watch("a", 2));
    assert_eq!(
        responses.iter().map(|response| response.compact_revision).collect::<Vec<_>>(),
        [0, 3]
    );
}

#[test]
fn a_watcher_that_compaction_ended_is_there_until_the_client_cancels_it() {
    let mut bench = Bench::new();
    for value in [b"2", b"3", b"4"] {
        bench.put("a", value);
    }
    bench.past.compact_revision = 4;
    bench.create(watch("a", 0));
    assert_eq!(bench.progress().len(), 1);
    let asked =
        |watch_id, start_revision| WatchCreateRequest { watch_id, ..watch("a", start_revision) };
    assert_eq!(bench.create(asked(1, 2)).len(), 2, "created and cancelled");
    assert_eq!(bench.progress(), [], "not all watchers are known to be up to date");
    assert!(bench.create(asked(1, 0))[0].cancel_reason.contains("duplicate"));
    assert_eq!(bench.create(watch("a", 0))[0].watch_id, 2, "1 is taken");

    bench.watchers.cancel(STREAM, 1, 4);
    let canceled = WatchResponse {
        header: header(4),
        watch_id: 1,
        canceled: true,
        ..WatchResponse::default()
    };
    assert_eq!(bench.mailbox.take_all(), [canceled]);
    bench.watchers.cancel(STREAM, 1, 4);
    assert_eq!(bench.mailbox.take_all(), []);
    assert_eq!(bench.progress().len(), 1);
    assert!(!bench.create(asked(1, 0))[0].canceled);
}

#[test]
fn what_was_compacted_before_a_watcher_began_is_no_previous_value() {
    let previous = |response: &WatchResponse| {
        let events = response.events.iter().map(|event| Event::decode(event.clone()).unwrap());
        let previous = events.map(|event| event.prev_kv.map(|kv| kv.value));
        previous.collect::<Vec<_>>()
    };
    let from = |revision| WatchCreateRequest { prev_kv: true, ..watch("a", revision) };
    let mut bench = Bench::new();
    bench.put("a", b"2");
    bench.put("a", b"3");
    // A watcher that was created before the compaction and reads after it.
    bench.watchers.create(STREAM, from(3), 3, -1);
    bench.past.compact_revision = 3;
    while bench.watchers.catch_up(&bench.past) {}
    assert_eq!(previous(&bench.mailbox.take_all()[1]), [Some("2".into())]);
    bench.watchers.cancel(STREAM, 0, 3);
    bench.mailbox.take_all();

    bench.past.write(&[("a", Some(b"4"))]);
    bench.watchers.advance(&bench.past);
    assert_eq!(previous(&bench.create(from(3))[1]), [None, Some("3".into())]);
    bench.watchers.cancel(STREAM, 1, 4);
    bench.mailbox.take_all();

    // A watcher that gets the change by delivery, because the position is behind the store.
    let put = bench.past.write(&[("a", Some(b"5"))]);
    bench.past.compact_revision = 5;
    assert_eq!(bench.create(from(5)).len(), 1);
    bench.watchers.deliver(&put, 5);
    bench.put("a", b"6");
    let responses = bench.mailbox.take_all();
    assert_eq!(responses.iter().map(previous).collect::<Vec<_>>(), [[None], [Some("5".into())]]);
}

#[test]
fn a_live_watcher_is_not_ended_by_compaction() {
    let mut bench = Bench::new();
    bench.create(watch("z", 0));
    for _ in 0..5 {
        bench.put("a", b"");
    }
    bench.past.compact_revision = 6;
    bench.put("z", b"");
    let responses = bench.mailbox.take_all();
    assert_eq!(responses.iter().map(revisions).collect::<Vec<_>>(), [[7]]);
}

// etcd #17612: a slow watcher loses events when the changes it needs are compacted.
#[test]
fn a_gap_over_a_compaction_ends_only_those_it_concerns() {
    let mut bench = Bench::new();
    bench.create(watch("a", 0));
    bench.create(watch("a", 5));
    for _ in 2..=6 {
        bench.past.write(&[("a", Some(b""))]);
    }
    bench.past.compact_revision = 5;
    while bench.watchers.advance(&bench.past) | bench.watchers.catch_up(&bench.past) {}
    let responses = bench.mailbox.take_all();
    assert_eq!(bench.watchers.position(), 6);
    let (canceled, events): (Vec<_>, Vec<_>) = responses.iter().partition(|r| r.canceled);
    assert_eq!((canceled.len(), canceled[0].watch_id, canceled[0].compact_revision), (1, 0, 5));
    assert_eq!(
        events.iter().map(|r| (r.watch_id, revisions(r))).collect::<Vec<_>>(),
        [(1, vec![5]), (1, vec![6])]
    );
}

#[test]
fn a_page_of_history_has_all_changes_of_a_revision_however_many_they_are() {
    let keys: Vec<String> = (0..2 * READ_CHANGES).map(|key| key.to_string()).collect();
    let puts: Vec<_> = keys.iter().map(|key| (key.as_str(), Some(&b""[..]))).collect();
    let mut past = Past::new();
    past.write(&puts);
    past.write(&[("later", Some(b""))]);
    let page = past.changes(2, READ_CHANGES, usize::MAX).unwrap();
    assert_eq!((page.changes.len(), page.through), (keys.len(), 2));
}

#[test]
fn a_watcher_that_misses_a_previous_value_loses_none_of_the_events_before_it() {
    let mut bench = Bench::new();
    bench.put("a", &vec![0; super::large::LARGE_PREV_BYTES]);
    bench.create(WatchCreateRequest { prev_kv: true, ..watch("a", 0) });
    // After the first of these, a live watcher gets no more previous values.
    let changes = [(); 2].map(|()| bench.past.write(&[("a", Some(b""))])).concat();
    bench.watchers.deliver(&changes, bench.past.revision);
    assert_eq!(bench.watchers.behind, 1);
    while bench.watchers.catch_up(&bench.past) {}
    assert_eq!(bench.mailbox.take_all().iter().flat_map(revisions).collect::<Vec<_>>(), [3, 4]);
}

/// The revision in the header of each response, and those of its events.
fn shapes(responses: &[WatchResponse]) -> Vec<(i64, Vec<i64>)> {
    responses.iter().map(|one| (one.header.unwrap().revision, revisions(one))).collect()
}

#[test]
fn revisions_that_were_applied_together_have_a_response_each_in_their_order() {
    let mut bench = Bench::new();
    bench.create(watch("a", 0));
    bench.create(WatchCreateRequest { range_end: "\0".into(), ..watch("", 0) });
    let put = |key| (key, Some(&b""[..]));
    let writes: [&[_]; 3] = [&[put("a")], &[put("b"), put("c")], &[put("b")]];
    let changes = writes.map(|write| bench.past.write(write)).concat();
    bench.watchers.deliver(&changes, bench.past.revision);
    let expected = [(2, vec![2]), (2, vec![2]), (3, vec![3, 3]), (4, vec![4])];
    assert_eq!(shapes(&bench.mailbox.take_all()), expected);
}

#[test]
fn revisions_are_merged_only_for_a_watcher_that_is_far_behind() {
    for (lag, responses) in [(MERGED_LAG_MIN - 1, MERGED_LAG_MIN), (MERGED_LAG_MIN, 1)] {
        let mut bench = Bench::new();
        bench.create(watch("a", 0));
        // The first 100 fill the outbox.
        (0..101 + lag).for_each(|_| bench.put("a", b""));
        assert_eq!(bench.mailbox.take_all().len(), 100);
        let mut got = Vec::new();
        while bench.mailbox.unblock() {
            bench.watchers.room(STREAM);
            while bench.watchers.catch_up(&bench.past) {}
            got.extend(bench.mailbox.take_all());
        }
        assert_eq!(got.len() as i64, responses);
        assert!(got.iter().flat_map(revisions).eq(102..=bench.past.revision));
    }
}

#[test]
fn the_header_of_a_page_of_history_is_not_ahead_of_the_next_page() {
    let mut bench = Bench::new();
    let page = history::EXAMINED_MAX as i64;
    for revision in 2..=2 * page + 10 {
        bench.put(if revision % page == 2 { "a" } else { "b" }, b"");
    }
    let responses = bench.create(watch("a", 2));
    let expected =
        [(page + 1, vec![2]), (2 * page + 1, vec![page + 2]), (2 * page + 10, vec![2 * page + 2])];
    assert_eq!(shapes(&responses[1..]), expected);
}

#[test]
fn progress_waits_behind_events_and_for_those_who_lag() {
    let mut bench = Bench::new();
    assert_eq!(bench.progress(), [], "silent without watchers");
    bench.put("a", b"2");
    bench.create(watch("b", 0));
    bench.watchers.create(STREAM, watch("a", 2), 2, -1);
    bench.watchers.progress(STREAM, 2);
    assert_eq!(bench.mailbox.take_all().len(), 1, "created, and no progress yet");
    while bench.watchers.catch_up(&bench.past) {}
    let responses = bench.mailbox.take_all();
    assert_eq!(responses.iter().map(revisions).collect::<Vec<_>>(), [vec![2], vec![]]);
    let expected = WatchResponse { header: header(2), watch_id: -1, ..WatchResponse::default() };
    assert_eq!(responses[1], expected);

    // The store is ahead of the registry's position. The response must contain the position.
    let changes = bench.past.write(&[("a", Some(b"3"))]);
    bench.watchers.progress(STREAM, 3);
    assert_eq!(bench.mailbox.take_all(), []);
    bench.watchers.deliver(&changes, 3);
    let responses = bench.mailbox.take_all();
    assert_eq!(responses.len(), 2);
    assert_eq!((responses[1].watch_id, responses[1].header), (-1, header(3)));
}

// etcd #17507: a new watcher gets no progress notification before its first event.
#[test]
fn a_watch_of_the_past_that_finds_nothing_is_told_progress() {
    let mut bench = Bench::new();
    bench.put("a", b"2");
    bench.put("a", b"3");
    bench.watchers.create(STREAM, watch("b", 2), 3, -1);
    bench.watchers.progress(STREAM, 3);
    while bench.watchers.catch_up(&bench.past) {}
    let responses = bench.mailbox.take_all();
    assert_eq!((responses.len(), responses[0].created), (2, true));
    assert_eq!((responses[1].watch_id, responses[1].header), (-1, header(3)));
}

#[test]
fn periodic_progress_is_for_the_quiet() {
    let mut bench = Bench::new();
    bench.create(WatchCreateRequest { progress_notify: true, ..watch("a", 0) });
    bench.create(watch("b", 0));
    let mut tick = |put: bool| {
        if put {
            bench.put("a", b"");
        }
        bench.mailbox.take_all();
        assert!(bench.watchers.tick(STREAM));
        let responses = bench.mailbox.take_all();
        responses.iter().map(|r| (r.watch_id, r.header)).collect::<Vec<_>>()
    };
    assert_eq!(tick(false), [(0, header(1))]);
    assert_eq!(tick(true), []);
    assert_eq!(tick(false), [(0, header(2))]);
    bench.watchers.cancel(STREAM, 0, 2);
    assert!(!bench.watchers.tick(STREAM), "nobody asks any more");
}

#[test]
fn responses_end_at_a_revision_before_they_are_too_large() {
    let mut bench = Bench::new();
    let value = vec![1; 300 << 10];
    for _ in 0..3 {
        bench.past.write(&[("a", Some(&value)), ("b", Some(&value)), ("c", Some(&value))]);
    }
    for _ in 0..5 {
        bench.past.write(&[("a", Some(&value))]);
    }
    while bench.watchers.advance(&bench.past) {}
    let all = WatchCreateRequest { range_end: "\0".into(), ..watch("", 1) };
    let responses = bench.create(all.clone());
    let parts: Vec<_> = responses[1..].iter().map(revisions).collect();
    assert_eq!(parts, [vec![2, 2, 2], vec![3, 3, 3], vec![4, 4, 4], vec![5, 6, 7], vec![8, 9]]);
}

// etcd #15274: a watcher that had fallen behind gets events twice.
#[test]
fn what_finds_no_room_in_the_middle_of_a_page_is_read_again() {
    let mut bench = Bench::new();
    let value = vec![1; 700 << 10];
    for _ in 0..5 {
        bench.past.write(&[("a", Some(&value))]);
    }
    while bench.watchers.advance(&bench.past) {}
    let (id, mailbox) = (StreamId(2), Mailbox::with_capacity(3));
    bench.watchers.open(id, mailbox.clone());
    bench.watchers.create(id, watch("a", 1), 6, -1);
    let mut got = Vec::new();
    for _ in 0..3 {
        while bench.watchers.catch_up(&bench.past) {}
        let responses = mailbox.take_all();
        assert!(responses.len() <= 3);
        got.extend(responses.iter().skip(usize::from(got.is_empty())).map(revisions));
        if mailbox.unblock() {
            bench.watchers.room(id);
        }
    }
    assert_eq!(got, [[2], [3], [4], [5], [6]]);
}

#[test]
fn catching_up_stops_at_the_position() {
    let mut bench = Bench::new();
    bench.put("a", b"2");
    bench.watchers.create(STREAM, watch("a", 2), 2, -1);
    bench.watchers.progress(STREAM, 2);
    let changes = bench.past.write(&[("a", Some(b"3"))]);
    while bench.watchers.catch_up(&bench.past) {}
    let responses = bench.mailbox.take_all();
    assert_eq!(responses[1..].iter().map(|r| r.header).collect::<Vec<_>>(), [header(2), header(2)]);
    bench.watchers.deliver(&changes, 3);
    assert_eq!(bench.mailbox.take_all().iter().map(revisions).collect::<Vec<_>>(), [[3]]);
}

#[test]
fn fragments_are_smaller_than_the_limit_and_marked() {
    let mut bench = Bench::new();
    let (large, small) = (vec![1; 900 << 10], vec![1; 10]);
    bench.past.write(&[
        ("a", Some(&large)),
        ("b", Some(&large)),
        ("c", Some(&large)),
        ("d", Some(&small)),
    ]);
    while bench.watchers.advance(&bench.past) {}
    let all = WatchCreateRequest { range_end: "\0".into(), fragment: true, ..watch("", 1) };
    let responses = bench.create(all.clone());
    let parts: Vec<_> = responses[1..].iter().map(|r| (r.fragment, r.events.len())).collect();
    assert_eq!(parts, [(true, 2), (false, 2)]);
    for response in &responses[1..] {
        assert!(response.encoded_len() < 2 << 20);
        assert_eq!((response.watch_id, response.header), (0, header(2)));
    }
    let responses = bench.create(WatchCreateRequest { fragment: false, ..all });
    assert_eq!(responses.len(), 2, "whole, unless asked for");
}

#[test]
fn a_read_of_history_is_shared_by_those_on_the_way() {
    struct Counted<'a>(&'a Past, std::cell::Cell<usize>);
    impl History for Counted<'_> {
        fn revision(&self) -> i64 {
            self.0.revision()
        }
        fn compact_revision(&self) -> i64 {
            self.0.compact_revision()
        }
        fn changes_of(
            &self,
            watched: &Watched<'_>,
            from: i64,
            changes: usize,
            bytes: usize,
        ) -> Result<Page, Compacted> {
            self.1.set(self.1.get() + 1);
            self.0.changes_of(watched, from, changes, bytes)
        }
    }
    let mut bench = Bench::new();
    for _ in 0..50 {
        bench.put("a", b"");
    }
    for stream in 2..40 {
        let (id, mailbox) = (StreamId(stream), Mailbox::with_capacity(100));
        bench.watchers.open(id, mailbox);
        bench.watchers.create(id, watch("a", 2 + stream as i64), 51, -1);
    }
    assert_eq!(bench.watchers.behind, 38);
    let history = Counted(&bench.past, std::cell::Cell::new(0));
    while bench.watchers.catch_up(&history) {}
    assert_eq!(bench.watchers.behind, 0);
    assert_eq!(history.1.get(), 1);
}

#[test]
fn many_watchers_of_one_stream_catch_up_without_collecting_events_in_vain() {
    const WATCHERS: usize = 200;
    let mut bench = Bench::new();
    bench.put("a", b"");
    let (id, mailbox) = (StreamId(2), Mailbox::with_capacity(4));
    bench.watchers.open(id, mailbox.clone());
    for _ in 0..WATCHERS {
        bench.watchers.create(id, watch("a", 1), bench.past.revision, -1);
        mailbox.take_all();
    }
    let mut events = 0;
    while bench.watchers.behind > 0 {
        while bench.watchers.catch_up(&bench.past) {}
        events += mailbox.take_all().iter().flat_map(revisions).count();
        bench.watchers.room(id);
    }
    assert_eq!(events, WATCHERS);
    let refusals = mailbox.0.borrow().refusals;
    assert!(refusals <= 3 * WATCHERS, "{refusals}");
}

#[test]
fn watchers_of_one_stream_that_are_a_little_behind_get_their_revisions_in_order() {
    let mut bench = Bench::new();
    let (id, mailbox) = (StreamId(2), Mailbox::with_capacity(4));
    bench.watchers.open(id, mailbox.clone());
    for _ in 0..2 {
        bench.watchers.create(id, watch("a", 0), bench.past.revision, -1);
    }
    mailbox.take_all();
    let changes = [(); 20].map(|()| bench.past.write(&[("a", Some(b""))])).concat();
    bench.watchers.deliver(&changes, bench.past.revision);
    let mut received = Vec::new();
    while received.len() < 2 * changes.len() {
        received.extend(mailbox.take_all().iter().flat_map(revisions));
        bench.watchers.room(id);
        while bench.watchers.catch_up(&bench.past) {}
    }
    assert!(received.is_sorted(), "{received:?}");
}

#[test]
fn a_stream_far_behind_does_not_keep_the_others_waiting() {
    let mut bench = Bench::new();
    for _ in 0..10 * READ_CHANGES {
        bench.past.write(&[("a", Some(b""))]);
    }
    while bench.watchers.advance(&bench.past) {}
    let other = Mailbox::with_capacity(100);
    bench.watchers.open(StreamId(2), other.clone());
    bench.watchers.create(STREAM, watch("a", 1), bench.past.revision, -1);
    bench.watchers.create(StreamId(2), watch("a", bench.past.revision), bench.past.revision, -1);
    bench.watchers.catch_up(&bench.past);
    bench.watchers.catch_up(&bench.past);
    assert_eq!(other.take_all().len(), 2, "created and events, in the second turn");
    assert_eq!(bench.watchers.behind, 1);
}

fn page_of(store: &Store, ranges: &[KeyRange], from: i64, max_changes: usize) -> Page {
    let has = &|key: &[u8]| ranges.iter().any(|range| range.contains(key));
    store
        .changes_of(&Watched { ranges, has, with_prev: true }, from, max_changes, usize::MAX)
        .unwrap()
}

#[test]
fn changes_that_nobody_watches_end_a_page_only_after_many_and_only_for_many_watched_keys() {
    let mut store = Store::new();
    let mut write = store.write();
    for number in 0..FROM_TREE_MAX {
        write.put(format!("quiet {number}").into(), Bytes::new(), 0);
    }
    write.commit();
    let count = EXAMINED_MAX as i64;
    for number in 0..count + 10 {
        let key = if number % 5000 == 0 { "quiet" } else { "busy" };
        store.write().put(key.into(), Bytes::new(), 0);
    }
    let found = |range: &KeyRange, from| {
        let page = page_of(&store, std::slice::from_ref(range), from, READ_CHANGES);
        (Vec::from_iter(page.changes.iter().map(|change| change.revision.main)), page.through)
    };
    let revisions = vec![3, 5003, 10_003, 15_003];
    let many = KeyRange::from_wire("quiet".into(), "r".into());
    assert_eq!(found(&many, 3), (revisions.clone(), count + 2));
    assert_eq!(found(&many, count + 3), (Vec::new(), store.revision()));
    assert_eq!(found(&KeyRange::single("quiet".into()), 3), (revisions, store.revision()));
}

#[test]
fn the_tree_and_the_history_have_the_same_pages() {
    for seed in 0..20 {
        let (mut random, mut store) = (Rng::new(seed), Store::new());
        let key = |random: &mut Rng| Bytes::from(vec![b'a' + random.below(20) as u8]);
        for _ in 0..300 {
            let mut write = store.write();
            for _ in 0..=random.below(3) {
                if random.below(3) == 0 {
                    write.delete_range(&KeyRange::single(key(&mut random)));
                } else {
                    write.put(key(&mut random), "value".into(), 0);
                }
            }
        }
        store.compact(100).unwrap();
        store.compact_step(i64::MAX, random.below(300));
        for from in 100..store.revision() + 2 {
            let range = KeyRange::from_wire(key(&mut random), key(&mut random));
            let ranges = [KeyRange::single(key(&mut random)), range];
            let has = &|key: &[u8]| ranges.iter().any(|range| range.contains(key));
            let [expected, without_prev] = [true, false].map(|with_prev| {
                let history = store.history_from(from, has, with_prev);
                Page::collect(history, store.revision(), 9, usize::MAX)
            });
            assert_eq!(without_prev.changes, Vec::from_iter(expected.changes.iter().map(bare)));
            let page = page_of(&store, &ranges, from, 9);
            assert_eq!(page.changes, expected.changes, "seed {seed}, from {from}");
            // Only the tree knows that no other watched change follows.
            let later = page_of(&store, &ranges, expected.through + 1, 1).changes;
            assert_eq!(page_of(&store, &ranges, page.through + 1, 1).changes, later, "seed {seed}");
        }
    }
}
