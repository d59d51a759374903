//! Watchers on both servers.
//!
//! Here the distribution of events over responses depends on timing, so events are collected for each
//! watcher and compared as sequences; `observed` compares that distribution. `created` and `canceled` are compared directly. A watcher of
//! all keys is the reference: its events show how many events every other watcher must get, and so
//! when the comparison can start.
//!
//! A stream answers a progress request only when all its watchers are up to date. So the watchers
//! are on three streams, by their start revision:
//!
//! * `present`: from now, or from an existing revision. A progress request is answered when all
//!   watchers have caught up. It is the barrier before a compaction.
//! * `ahead`: from a future revision. A progress request must not be answered before all watchers
//!   have reached their start revisions.
//! * `refused`: from before the compacted revision.
//!
//! Users have streams of their own, opened with their tokens. `half.rs` checks every response by itself.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use kvorum::pb::mvccpb::Event;
use prost::Message as _;
use serde_json::{Value, json};
use test_common::grpc::Wire;
use test_common::mask::Identity;

use crate::differential::generate::Known;
use crate::differential::half::{Half, METHOD, revision_of};
use crate::differential::lockstep::{Mismatch, Side, WAIT_TIMEOUT, same};
use crate::differential::report::readable;

/// Watchers per stream; beyond, none are created.
const MAX_WATCHERS: usize = 32;
/// Streams of users; beyond, the oldest is closed.
const MAX_USER_STREAMS: usize = 6;

/// All watchers of a run.
pub(crate) struct Watches {
    present: Stream,
    ahead: Stream,
    refused: Stream,
    users: Vec<Stream>,
    /// All events so far, as the reference watcher of the judge got them.
    log: Vec<Event>,
    /// How much of it is from before the reference watcher.
    log_before: usize,
    reference: i64,
    /// The revision up to which all watchers of the present are known to have
    /// everything.
    settled: i64,
}

/// One stream on each server.
struct Stream {
    name: &'static str,
    sides: [Half; 2],
    watchers: BTreeMap<i64, Watcher>,
}

struct Watcher {
    request: WatchCreateRequest,
    /// The first revision it is to see.
    first: i64,
    /// The revision when it was created.
    born: i64,
    /// How much of the log was looked at, and how many events of it are its own.
    looked_at: usize,
    expected: usize,
    /// How many of its events were compared.
    compared: usize,
}

impl Watches {
    /// Opens the streams and creates the reference watcher.
    pub(crate) async fn open(
        wire: &Wire,
        left: &Side,
        right: &Side,
        log: Vec<Event>,
    ) -> Result<Watches, Mismatch> {
        let mut watches = Watches {
            present: Stream::open("present", left, right),
            ahead: Stream::open("ahead", left, right),
            refused: Stream::open("refused", left, right),
            users: Vec::new(),
            log_before: log.len(),
            log,
            reference: 0,
            settled: 0,
        };
        let everything = WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            prev_kv: true,
            ..Default::default()
        };
        let created = watches.present.create(wire, left, right, &everything).await?;
        watches.reference = created.watch_id;
        let watcher = Watcher::new(everything, &created);
        watches.present.watchers.insert(created.watch_id, watcher);
        Ok(watches)
    }

    /// Creates a watcher on the stream that is for its kind.
    pub(crate) async fn create(
        &mut self,
        wire: &Wire,
        left: &Side,
        right: &Side,
        known: &Known,
        request: &WatchCreateRequest,
    ) -> Result<(), Mismatch> {
        let start = request.start_revision;
        let refused = start < 0 || (start > 0 && start < known.compacted);
        let stream = if refused {
            &mut self.refused
        } else if start > known.revision {
            &mut self.ahead
        } else {
            &mut self.present
        };
        if stream.watchers.len() >= MAX_WATCHERS {
            return Ok(());
        }
        let mut request = request.clone();
        if refused {
            // What becomes of an explicit id after the refusal is compared in `refused.rs`.
            request.watch_id = 0;
        }
        let created = stream.create(wire, left, right, &request).await?;
        if created.canceled {
            return Ok(());
        }
        if refused {
            let canceled = stream.control(wire, left, right, &format!("{request:?}")).await?;
            return if canceled.canceled {
                Ok(())
            } else {
                Err(stream.mismatch("a watcher in the past is to be refused", &request))
            };
        }
        let watcher = Watcher::new(request, &created);
        stream.watchers.insert(created.watch_id, watcher);
        Ok(())
    }

    /// Creates a watcher on one of the users' streams, chosen by a number, or on a new one with the
    /// present clients. `request` must not start in the future, nor before the compacted revision.
    pub(crate) async fn create_for_user(
        &mut self,
        wire: &Wire,
        left: &Side,
        right: &Side,
        choice: Option<u64>,
        request: &WatchCreateRequest,
    ) -> Result<(), Mismatch> {
        let at = match choice {
            Some(choice) if !self.users.is_empty() => choice as usize % self.users.len(),
            _ => {
                if self.users.len() == MAX_USER_STREAMS {
                    self.users.remove(0);
                }
                self.users.push(Stream::open("user", left, right));
                self.users.len() - 1
            }
        };
        let stream = &mut self.users[at];
        let created = stream.create(wire, left, right, request).await?;
        if !created.canceled {
            let watcher = Watcher::new(request.clone(), &created);
            stream.watchers.insert(created.watch_id, watcher);
        }
        Ok(())
    }

    /// Cancels one of the watchers, or one that does not exist.
    pub(crate) async fn cancel(
        &mut self,
        wire: &Wire,
        left: &Side,
        right: &Side,
        choice: u64,
    ) -> Result<(), Mismatch> {
        let stream = if choice.is_multiple_of(3) { &mut self.ahead } else { &mut self.present };
        let ids: Vec<i64> =
            stream.watchers.keys().copied().filter(|id| *id != self.reference).collect();
        // One past the end: a watcher that never was, which is not answered.
        let choice = (choice / 3) as usize % (ids.len() + 1);
        let id = ids.get(choice).copied().unwrap_or(4_711);
        if stream.name == "ahead" && self.reference == id {
            return Ok(());
        }
        stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })).await;
        if choice < ids.len() {
            stream.control(wire, left, right, &format!("cancel {id}")).await?;
            stream.watchers.remove(&id);
            for half in &mut stream.sides {
                half.watchers.remove(&id);
            }
        }
        Ok(())
    }

    /// Asks for progress on the stream that must not give any while one of its
    /// watchers is ahead of time.
    pub(crate) async fn progress_ahead(&mut self, known: &Known) -> Result<(), Mismatch> {
        let watchers = &self.ahead.watchers;
        let answered = !watchers.is_empty()
            && watchers.values().all(|watcher| watcher.first <= known.revision);
        let before = self.ahead.sides.each_ref().map(|half| half.progress.len());
        self.ahead.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
        if !answered {
            return Ok(());
        }
        self.ahead.wait(|half| before.iter().all(|before| half.progress.len() > *before)).await;
        let [left, right] = [0, 1].map(|side| {
            let half = &self.ahead.sides[side];
            json!({ "progress": half.progress, "fault": half.fault })
        });
        same(|| "progress of watchers that were ahead of time".to_owned(), left, right).map(drop)
    }

    /// Whether progress to `revision` would not tell that all watchers of the
    /// present have caught up: one was created at that revision, and the progress
    /// may answer a request from before it.
    pub(crate) fn may_lag(&self, revision: i64) -> bool {
        let streams = std::iter::once(&self.present).chain(&self.users);
        let watchers = streams.flat_map(|stream| stream.watchers.values());
        let mut past = watchers.filter(|watcher| watcher.first <= watcher.born);
        past.any(|watcher| watcher.born >= revision)
    }

    /// Whether all watchers of the present are known to have caught up.
    pub(crate) fn settled(&self) -> bool {
        !self.may_lag(self.settled)
    }

    /// Waits until every watcher has all events up to the current revision, then
    /// compares what they got.
    pub(crate) async fn settle(&mut self, known: &Known) -> Result<(), Mismatch> {
        let reference = self.reference;
        let reached = |half: &Half| {
            let events = half.watchers.get(&reference).map(|delivered| &delivered.events);
            let last = events.and_then(|events| events.last()).map_or(0, revision_of);
            last >= known.revision
        };
        if known.revision > self.log.last().map_or(1, revision_of) {
            self.present.wait(reached).await;
            let delivered = self.present.sides[0].watchers.get(&reference);
            let events = delivered.map_or(&[][..], |delivered| &delivered.events);
            let new = self.log.len() - self.log_before;
            self.log.extend_from_slice(events.get(new..).unwrap_or_default());
        }
        self.present.settle(&self.log).await?;
        self.ahead.settle(&self.log).await?;
        self.present.barrier(known.revision).await?;
        for stream in &mut self.users {
            stream.settle(&self.log).await?;
            // Without a watcher there is nothing to wait for.
            if !stream.watchers.is_empty() {
                stream.barrier(known.revision).await?;
            }
        }
        self.settled = known.revision;
        Ok(())
    }

    /// The end of the streams: nothing may have come that was not asked for.
    pub(crate) fn finish(&self) -> Result<(), Mismatch> {
        for stream in [&self.present, &self.ahead, &self.refused].into_iter().chain(&self.users) {
            let left = stream.sides[0].summary();
            let right = stream.sides[1].summary();
            same(|| format!("watch stream {:?} at its end", stream.name), left, right)?;
        }
        Ok(())
    }

    /// The events so far, for the watches after a restart.
    pub(crate) fn take_log(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.log)
    }
}

impl Watcher {
    fn new(request: WatchCreateRequest, created: &WatchResponse) -> Watcher {
        let now = created.header.as_ref().map_or(0, |header| header.revision);
        let first = if request.start_revision > 0 { request.start_revision } else { now + 1 };
        Watcher { request, first, born: now, looked_at: 0, expected: 0, compared: 0 }
    }

    fn wants(&self, event: &Event) -> bool {
        let Some(kv) = &event.kv else { return false };
        let start: &[u8] = if self.request.key.is_empty() { b"\0" } else { &self.request.key };
        let end = &self.request.range_end;
        let inside = match end.as_ref() {
            b"" => kv.key == start,
            b"\0" => kv.key >= start,
            end => kv.key >= start && kv.key < end,
        };
        inside && kv.mod_revision >= self.first && !self.request.filters.contains(&event.r#type)
    }

    fn count(&mut self, log: &[Event]) {
        let new = log.get(self.looked_at..).unwrap_or_default();
        self.expected += new.iter().filter(|event| self.wants(event)).count();
        self.looked_at = log.len();
    }
}

impl Stream {
    fn open(name: &'static str, left: &Side, right: &Side) -> Stream {
        let sides = [Half::open(left), Half::open(right)];
        Stream { name, sides, watchers: BTreeMap::new() }
    }

    async fn send(&mut self, request: RequestUnion) {
        let request = Bytes::from(WatchRequest { request_union: Some(request) }.encode_to_vec());
        for half in &mut self.sides {
            half.send(request.clone()).await;
        }
    }

    async fn create(
        &mut self,
        wire: &Wire,
        left: &Side,
        right: &Side,
        request: &WatchCreateRequest,
    ) -> Result<WatchResponse, Mismatch> {
        self.send(RequestUnion::CreateRequest(request.clone())).await;
        self.control(wire, left, right, &format!("create {request:?}")).await
    }

    /// The next `created` or `canceled` of both sides, compared.
    async fn control(
        &mut self,
        wire: &Wire,
        left: &Side,
        right: &Side,
        operation: &str,
    ) -> Result<WatchResponse, Mismatch> {
        self.wait(|half| !half.control.is_empty()).await;
        let responses = [0, 1].map(|side| self.sides[side].control.pop_front());
        let shown = [&left.identity, &right.identity];
        let [shown_left, shown_right] = [0, 1].map(|side| match &responses[side] {
            Some(response) => shown_response(wire, shown[side], response),
            None => self.sides[side].summary(),
        });
        same(|| format!("watch stream {:?}: {operation}", self.name), shown_left, shown_right)?;
        let [Some(response), _] = responses else {
            return Err(self.mismatch("a watch request is not answered", operation));
        };
        Ok(WatchResponse::decode(response).expect("it was decoded before"))
    }

    /// Reads from both sides until `done` holds for both, or nothing comes.
    async fn wait(&mut self, done: impl Fn(&Half) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let [left, right] = &mut self.sides;
        tokio::join!(left.wait(&done, deadline), right.wait(&done, deadline));
    }

    async fn settle(&mut self, log: &[Event]) -> Result<(), Mismatch> {
        for watcher in self.watchers.values_mut() {
            watcher.count(log);
        }
        let watchers = std::mem::take(&mut self.watchers);
        self.wait(|half| watchers.iter().all(|(id, watcher)| half.count(*id) >= watcher.expected))
            .await;
        self.watchers = watchers;
        let name = self.name;
        for (id, watcher) in &mut self.watchers {
            let [left, right] = [0, 1].map(|side| {
                let half = &self.sides[side];
                let events = half.watchers.get(id).map_or(&[][..], |watcher| &watcher.events);
                let new = events.get(watcher.compared..).unwrap_or_default();
                let new: Vec<Value> = new.iter().map(|event| json!(format!("{event:?}"))).collect();
                json!({ "events": new, "count": events.len(), "fault": half.fault })
            });
            let request = &watcher.request;
            let expected = watcher.expected;
            let operation =
                || format!("watch stream {name:?}: events of watcher {id}, {request:?}");
            if left["count"] != json!(expected) && left == right {
                let operation = operation();
                return Err(Mismatch { operation, left, right: json!({ "expected": expected }) });
            }
            same(operation, left, right)?;
            watcher.compared = expected;
        }
        Ok(())
    }

    /// Waits until both sides say that all watchers have everything up to
    /// `revision`.
    async fn barrier(&mut self, revision: i64) -> Result<(), Mismatch> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let request = Bytes::from(WatchRequest { request_union: Some(request) }.encode_to_vec());
        let [left, right] = &mut self.sides;
        tokio::join!(
            left.barrier(&request, revision, deadline),
            right.barrier(&request, revision, deadline)
        );
        let [left, right] = [0, 1].map(|side| {
            let half = &self.sides[side];
            json!({ "progress": half.progress.last(), "fault": half.fault })
        });
        let wanted = json!({ "progress": revision, "fault": null });
        let operation = || format!("watch stream {:?}: progress to {revision}", self.name);
        if left == right && left != wanted {
            return Err(Mismatch { operation: operation(), left, right: wanted });
        }
        same(operation, left, right).map(drop)
    }

    fn mismatch(&self, what: &str, request: impl std::fmt::Debug) -> Mismatch {
        Mismatch {
            operation: format!("watch stream {:?}: {what}: {request:?}", self.name),
            left: self.sides[0].summary(),
            right: self.sides[1].summary(),
        }
    }
}

pub(crate) fn shown_response(wire: &Wire, identity: &Identity, response: &Bytes) -> Value {
    let mut shown = wire.response(METHOD, response);
    identity.mask(&mut shown);
    readable(shown)
}
