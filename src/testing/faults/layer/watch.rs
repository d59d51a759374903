//! Passes a stream of watchers on, and holds, delays or cancels their responses.
//!
//! A watcher with a fault looks like one that is behind in etcd:
//!
//! - It gets its responses in order, progress notifications included. Other watchers do not wait.
//! - The stream gets no progress notification for all watchers meanwhile.
//! - If an event that it lacks is compacted, it is cancelled.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::Passing;
use super::rules::Rules;
use super::wire::{Frames, decode, encode, error_in, trailers};
use crate::api::status::status;
use crate::error::Error;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::pb::mvccpb::Event;
use crate::testing::faults::selector::Selector;
use crate::testing::timeline::clients::Seen;

/// A stream that holds so many bytes reads no more responses, so all its watchers wait.
const HELD_BYTES_MAX: usize = 16 << 20;

/// The ID in a progress notification for all watchers of a stream.
const ALL_WATCHERS: i64 = -1;

/// The requests for watchers that the server has not answered. It answers them in order.
type Asked = Arc<Mutex<VecDeque<WatchCreateRequest>>>;

struct Stream {
    passing: Passing,
    /// `None` after its end.
    responses: Option<Body>,
    frames: Frames,
    asked: Asked,
    watchers: BTreeMap<i64, Watcher>,
    /// The watchers that have responses in their queues.
    behind: Vec<i64>,
    held_bytes: usize,
    rules: watch::Receiver<Rules>,
    cancels: broadcast::Receiver<Selector>,
    requires_leader: bool,
    /// Why it has ended, for the report.
    end: String,
}

struct Watcher {
    /// Identifies it in the report.
    number: u64,
    range: [(Bytes, Bytes); 1],
    queue: VecDeque<(Instant, Bytes, WatchResponse)>,
    /// The client has all events up to this revision.
    seen: i64,
    was_held: bool,
    /// Whether this layer has cancelled it. The server goes on sending its events.
    is_lost: bool,
}

pub(super) async fn pass(passing: Passing, request: Request) -> Response {
    let asked = Asked::default();
    let requires_leader = request.headers().get("hasleader").is_some_and(|value| value == "true");
    let (mut frames, noted) = (Frames::default(), Arc::clone(&asked));
    let note = move |part: Frame<Bytes>| {
        part.data_ref().iter().for_each(|data| frames.push(data));
        while let Some(frame) = frames.next() {
            let request = decode(&frame).and_then(|request: WatchRequest| request.request_union);
            if let Some(RequestUnion::CreateRequest(create)) = request {
                noted.lock().push_back(create);
            }
        }
        part
    };
    let response = passing.send(request.map(|body| Body::new(body.map_frame(note)))).await;
    if error_in(response.headers()).is_some() {
        return response;
    }
    response.map(|responses| {
        let stream = Stream {
            rules: passing.layer.rules.subscribe(),
            cancels: passing.layer.cancels.subscribe(),
            passing,
            responses: Some(responses),
            frames: Frames::default(),
            asked,
            watchers: BTreeMap::new(),
            behind: Vec::new(),
            held_bytes: 0,
            requires_leader,
            end: "its stream ended".to_owned(),
        };
        let next = async |mut stream: Stream| Some((stream.next().await?, stream));
        Body::new(StreamBody::new(futures_util::stream::unfold(stream, next)))
    })
}

impl Stream {
    /// The next part of the response for the client.
    async fn next(&mut self) -> Option<Result<Frame<Bytes>, axum::Error>> {
        self.responses.as_ref()?;
        let mut cancel = None;
        loop {
            // First, because a `heal` that follows must not let the events pass.
            while let Some(watchers) = cancel.take().or_else(|| self.unread_cancel()) {
                let client = &self.passing.client;
                if self.watchers.values().any(|one| watchers.concerns(client, &one.range)) {
                    return Some(Ok(self.end_with(trailers(&self.cancellation()))));
                }
            }
            let wait = match self.release() {
                Ok(frame) => return Some(Ok(Frame::data(frame))),
                Err(wait) => wait,
            };
            if let Some(frame) = self.frames.next() {
                match self.receive(frame) {
                    Some(frame) => return Some(Ok(Frame::data(frame))),
                    None => continue,
                }
            }
            tokio::select! {
                part = self.responses.as_mut()?.frame(), if self.held_bytes < HELD_BYTES_MAX => {
                    match part?.map(Frame::into_data) {
                        Ok(Ok(data)) => self.frames.push(&data),
                        Ok(Err(last)) => return Some(Ok(self.end_with(last))),
                        Err(error) => return Some(Err(error)),
                    }
                }
                watchers = self.cancels.recv() => cancel = Some(watchers.unwrap_or_default()),
                _ = self.rules.changed() => {}
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
    }

    fn unread_cancel(&mut self) -> Option<Selector> {
        match self.cancels.try_recv() {
            Err(broadcast::error::TryRecvError::Lagged(_)) => Some(Selector::default()),
            other => other.ok(),
        }
    }

    /// The errors with which etcd ends a stream while its connection is open.
    fn cancellation(&self) -> Status {
        status(if self.requires_leader { Error::NoLeader } else { Error::Stopped })
    }

    fn end_with(&mut self, last: Frame<Bytes>) -> Frame<Bytes> {
        self.responses = None;
        if let Some(error) = last.trailers_ref().and_then(error_in) {
            error.message().clone_into(&mut self.end);
        }
        last
    }

    /// Takes a response of the server. Returns it if it passes at once.
    fn receive(&mut self, frame: Bytes) -> Option<Bytes> {
        let Some(response) = decode::<WatchResponse>(&frame) else { return Some(frame) };
        let id = response.watch_id;
        if response.created {
            let asked = self.asked.lock().pop_front();
            if let Some(asked) = asked.filter(|_| !response.canceled) {
                self.watchers.insert(id, self.created(asked, &response));
            }
            return Some(frame);
        }
        if id == ALL_WATCHERS {
            let progress = response.header.filter(|_| self.behind.is_empty())?.revision;
            self.watchers.values_mut().for_each(|one| one.seen = one.seen.max(progress));
            return Some(frame);
        }
        let Some(watcher) = self.watchers.get_mut(&id) else { return Some(frame) };
        if response.canceled && response.compact_revision == 0 {
            // The client has asked for this.
            self.end_watcher(id, None);
            self.watchers.remove(&id);
            return Some(frame);
        }
        if !watcher.is_lost {
            self.behind.extend(watcher.queue.is_empty().then_some(id));
            self.held_bytes += frame.len();
            watcher.queue.push_back((Instant::now(), frame, response));
        }
        None
    }

    fn created(&self, asked: WatchCreateRequest, response: &WatchResponse) -> Watcher {
        let WatchCreateRequest { key, range_end, start_revision, .. } = asked;
        let now = response.header.as_ref().map_or(0, |header| header.revision);
        let seen = if start_revision > 0 { start_revision - 1 } else { now };
        let number = self.passing.layer.journal.number();
        self.passing.record(&Seen::Watching { number, key: &key, after: seen });
        let (range, queue) = ([(key, range_end)], VecDeque::new());
        Watcher { number, range, queue, seen, was_held: false, is_lost: false }
    }

    /// Takes a response whose time has come. The error is the time until there may be one.
    fn release(&mut self) -> Result<Bytes, Option<Duration>> {
        let rules = self.rules.borrow_and_update();
        let mut wait: Option<Duration> = None;
        let due = self.behind.iter().copied().find(|id| {
            let Some(watcher) = self.watchers.get_mut(id) else { return false };
            let delay = rules.delay(&self.passing.client, &watcher.range);
            watcher.was_held |= delay.is_none();
            let left = delay.zip(watcher.queue.front());
            let left = left.map(|(delay, (came, ..))| delay.saturating_sub(came.elapsed()));
            wait = wait.into_iter().chain(left).min();
            left == Some(Duration::ZERO)
        });
        let compact_revision = rules.compacted;
        drop(rules);
        let id = due.ok_or(wait)?;
        let watcher = self.watchers.get_mut(&id).ok_or(wait)?;
        let (_, mut frame, mut response) = watcher.queue.pop_front().ok_or(wait)?;
        self.held_bytes -= frame.len();
        let is_compacted =
            revision_of(response.events.first()).is_some_and(|first| first < compact_revision);
        if watcher.was_held && is_compacted {
            let header = response.header;
            response = WatchResponse {
                header,
                watch_id: id,
                canceled: true,
                compact_revision,
                ..Default::default()
            };
            frame = encode(&response);
        }
        if response.canceled {
            self.end_watcher(id, Some(&Error::Compacted.to_string()));
            return Ok(frame);
        }
        let progress = response.header.map(|header| header.revision);
        watcher.seen = revision_of(response.events.last()).or(progress).unwrap_or(watcher.seen);
        if watcher.queue.is_empty() {
            watcher.was_held = false;
            self.behind.retain(|other| *other != id);
        }
        Ok(frame)
    }

    /// Lets a watcher get nothing more. `reason` is `None` if its client has cancelled it.
    fn end_watcher(&mut self, id: i64, reason: Option<&str>) {
        let Some(watcher) = self.watchers.get_mut(&id).filter(|one| !one.is_lost) else { return };
        watcher.is_lost = true;
        self.held_bytes -= watcher.queue.drain(..).map(|(_, frame, _)| frame.len()).sum::<usize>();
        self.behind.retain(|other| *other != id);
        let (number, seen) = (watcher.number, watcher.seen);
        self.passing.record(&Seen::WatchEnded { number, seen, reason });
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let reason = std::mem::take(&mut self.end);
        for id in self.watchers.keys().copied().collect::<Vec<_>>() {
            self.end_watcher(id, Some(&reason));
        }
    }
}

fn revision_of(event: Option<&Bytes>) -> Option<i64> {
    Some(Event::decode(event?.clone()).ok()?.kv?.mod_revision)
}
