//! Passes a stream of watchers on, and holds, delays or cancels their responses.
//!
//! A watcher with a fault looks like one that is behind in etcd:
//!
//! - It gets its responses in order, progress notifications included. Other watchers do not wait.
//! - The stream gets no progress notification for all watchers meanwhile.
//! - If an event that it lacks is compacted, it is cancelled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::pb::etcdserverpb::watch_create_request::FilterType;
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_member::pb::mvccpb::Event;
use kvorum_server::client::remote::error_of;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::rules::Rules;
use super::wire::{Frames, decode, encode, error_in, trailers};
use super::{Passing, quietly, requires_leader};
use crate::actions::Action;
use crate::actions::selector::Selector;
use crate::trace::seen::{Interruption, Seen, quoted};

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
    /// When the next response of each watcher passes, unless it has none or is held.
    due: BTreeSet<(Instant, i64)>,
    /// The size of the responses in all queues.
    held_bytes: usize,
    rules: watch::Receiver<Rules>,
    cancels: broadcast::Receiver<(Selector, Action)>,
    requires_leader: bool,
    /// The error with which it has ended.
    error: Option<Error>,
}

struct Watcher {
    /// Identifies it in the report.
    number: u64,
    range: [(Bytes, Bytes); 1],
    queue: VecDeque<(Instant, Bytes, WatchResponse)>,
    /// The client has all events up to this revision.
    seen: i64,
    /// Its entry in [`Stream::due`].
    due: Option<Instant>,
    /// The number of the last rule that it has met.
    met: u64,
    was_held: bool,
    /// Whether it has asked for no puts.
    is_filtered: bool,
    /// Whether this layer has cancelled it. The server goes on sending its events.
    is_lost: bool,
}

pub(super) async fn pass(passing: Passing, request: Request) -> Response {
    let asked = Asked::default();
    let requires_leader = requires_leader(request.headers());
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
            due: BTreeSet::new(),
            held_bytes: 0,
            requires_leader,
            error: None,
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
            while let Some((watchers, action)) = cancel.take().or_else(|| self.unread_cancel()) {
                let Passing { client, layer, .. } = &self.passing;
                if let Some(one) = self
                    .watchers
                    .values()
                    .find(|one| !one.is_lost && watchers.concerns(client, &one.range))
                {
                    layer.met(&action, one.title(), None);
                    return Some(Ok(self.end_with(trailers(&self.cancellation()))));
                }
            }
            if self.rules.has_changed().unwrap_or_default() {
                self.rules.mark_unchanged();
                let behind = self.watchers.iter().filter(|(_, one)| !one.queue.is_empty());
                behind
                    .map(|(id, _)| *id)
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|id| self.plan(id));
            }
            if let Some(frame) = self.release() {
                return Some(Ok(Frame::data(frame)));
            }
            let due = self.due.first().map(|(due, _)| *due);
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
                watchers = self.cancels.recv() => cancel = Some(watchers.unwrap_or_else(|_| all_watchers())),
                _ = self.rules.changed() => self.rules.mark_changed(),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    fn unread_cancel(&mut self) -> Option<(Selector, Action)> {
        match self.cancels.try_recv() {
            Err(broadcast::error::TryRecvError::Lagged(_)) => Some(all_watchers()),
            other => other.ok(),
        }
    }

    /// The errors with which etcd ends a stream while its connection is open.
    fn cancellation(&self) -> Status {
        status(if self.requires_leader { Error::NoLeader } else { Error::Stopped })
    }

    fn end_with(&mut self, last: Frame<Bytes>) -> Frame<Bytes> {
        self.responses = None;
        self.error = last.trailers_ref().and_then(error_in).map(|error| error_of(&error));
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
            let progress = response.header.filter(|_| self.held_bytes == 0)?.revision;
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
            self.held_bytes += frame.len();
            watcher.queue.push_back((Instant::now(), frame, response));
            if watcher.queue.len() == 1 {
                self.plan(id);
            }
        }
        None
    }

    fn created(&self, asked: WatchCreateRequest, response: &WatchResponse) -> Watcher {
        let WatchCreateRequest { key, range_end, start_revision, filters, .. } = asked;
        let now = response.header.as_ref().map_or(0, |header| header.revision);
        let seen = if start_revision > 0 { start_revision - 1 } else { now };
        let number = self.passing.layer.watchers[0].fetch_add(1, Relaxed);
        // They refer to the buffer of all requests.
        let range = (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&range_end));
        let is_from_present = start_revision <= 0;
        self.passing.record(Seen::Watching {
            number,
            range: range.clone(),
            after: seen,
            is_from_present,
        });
        Watcher {
            number,
            range: [range],
            queue: VecDeque::new(),
            seen,
            due: None,
            met: 0,
            was_held: false,
            is_filtered: filters.contains(&(FilterType::Noput as i32)),
            is_lost: false,
        }
    }

    /// Finds the time at which the next response of a watcher passes.
    fn plan(&mut self, id: i64) {
        let Passing { client, layer, .. } = &self.passing;
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        if let Some(due) = watcher.due.take() {
            self.due.remove(&(due, id));
        }
        let Some((came, _, response)) = watcher.queue.front() else {
            watcher.was_held = false;
            return;
        };
        let (mut met, revision) = (Vec::new(), revision_of(response.events.first()));
        let meets = |number, action: &Arc<Action>| {
            met.extend((number > watcher.met).then(|| (number, Arc::clone(action))))
        };
        let delay =
            quietly(&layer.rules, |rules| rules.delay(client, &watcher.range, revision, meets));
        watcher.was_held |= delay.is_none();
        watcher.due = delay.and_then(|delay| came.checked_add(delay));
        self.due.extend(watcher.due.map(|due| (due, id)));
        for (number, action) in met {
            watcher.met = number;
            layer.met(&action, watcher.title(), None);
        }
    }

    /// Takes a response whose time has come.
    fn release(&mut self) -> Option<Bytes> {
        let (_, id) = *self.due.first().filter(|(due, _)| *due <= Instant::now())?;
        let watcher = self.watchers.get_mut(&id)?;
        let (_, frame, response) = watcher.queue.front()?;
        let (mut frame, compact_revision) = (frame.clone(), self.rules.borrow().compacted);
        let is_passed = watcher.was_held
            && revision_of(response.events.first()).is_some_and(|first| first < compact_revision);
        if is_passed {
            let (header, watch_id, canceled) = (response.header, id, true);
            frame = encode(&WatchResponse {
                header,
                watch_id,
                canceled,
                compact_revision,
                ..Default::default()
            });
        }
        if is_passed || response.canceled {
            self.end_watcher(id, Some(Interruption::Compacted));
            if !is_passed {
                self.watchers.remove(&id);
            }
            return Some(frame);
        }
        let progress = response.header.map(|header| header.revision);
        watcher.seen = revision_of(response.events.last()).or(progress).unwrap_or(watcher.seen);
        watcher.queue.pop_front();
        self.held_bytes -= frame.len();
        self.plan(id);
        Some(frame)
    }

    /// Lets a watcher get nothing more. Without an interruption, its client has cancelled it.
    fn end_watcher(&mut self, id: i64, interruption: Option<Interruption>) {
        let Some(watcher) = self.watchers.get_mut(&id).filter(|one| !one.is_lost) else { return };
        watcher.is_lost = true;
        let lacks =
            watcher.queue.iter().find_map(|(.., response)| revision_of(response.events.first()));
        self.held_bytes -= watcher.queue.drain(..).map(|(_, frame, _)| frame.len()).sum::<usize>();
        self.passing.layer.watchers[1].fetch_add(1, Relaxed);
        let Watcher { number, seen, is_filtered, range: [range], .. } = &*watcher;
        let seen = (!is_filtered).then_some(*seen);
        self.passing.record(Seen::WatchEnded {
            number: *number,
            range: range.clone(),
            seen,
            lacks,
            interruption,
        });
        self.plan(id);
    }
}

impl Watcher {
    fn title(&self) -> String {
        format!("a watch of {}", quoted(&self.range[0].0))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let error = self.error.take();
        for id in self.watchers.keys().copied().collect::<Vec<_>>() {
            self.end_watcher(
                id,
                Some(error.clone().map_or(Interruption::Closed, Interruption::Failed)),
            );
        }
    }
}

/// What a stream assumes if it has missed a `cancel-watch`.
fn all_watchers() -> (Selector, Action) {
    (Selector::default(), Action::CancelWatch(Selector::default()))
}

fn revision_of(event: Option<&Bytes>) -> Option<i64> {
    Some(Event::decode(event?.clone()).ok()?.kv?.mod_revision)
}
