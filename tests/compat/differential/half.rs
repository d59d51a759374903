//! A watch stream of one server, and what came from it.
//!
//! Every response is checked by itself: `created` comes before events, revisions are ascending, a
//! revision is split over responses only if fragments were requested, and reported progress is not
//! ahead of the delivered events.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum::pb::etcdserverpb::WatchResponse;
use kvorum::pb::mvccpb::Event;
use prost::Message as _;
use serde_json::{Value, json};
use test_common::grpc::RawStream;

use crate::differential::lockstep::Side;

/// The method of all watch streams.
pub(crate) const METHOD: &str = "etcdserverpb.Watch/Watch";
/// How long a progress request is given before the next one.
const PROGRESS_RETRY: Duration = Duration::from_millis(20);

/// A stream of one server, and what came from it.
pub(crate) struct Half {
    stream: RawStream,
    pub(crate) control: VecDeque<Bytes>,
    pub(crate) watchers: BTreeMap<i64, Delivered>,
    pub(crate) progress: Vec<i64>,
    pub(crate) fault: Option<String>,
}

/// What one watcher got.
#[derive(Default)]
pub(crate) struct Delivered {
    pub(crate) events: Vec<Event>,
    fragment_open: bool,
    /// Whether progress, given since it was created, includes it.
    in_progress: bool,
}

impl Half {
    /// Opens the stream with the side's present client.
    pub(crate) fn open(side: &Side) -> Half {
        Half {
            stream: side.client.open(METHOD),
            control: VecDeque::new(),
            watchers: BTreeMap::new(),
            progress: Vec::new(),
            fault: None,
        }
    }

    /// Sends a request.
    pub(crate) async fn send(&mut self, request: Bytes) {
        if self.stream.requests.send(request).await.is_err() {
            // Why is in what comes from it.
            self.wait(|_| false, Instant::now() + PROGRESS_RETRY).await;
            self.fault("the stream takes no requests".to_owned());
        }
    }

    /// Reads until `done` holds, or nothing comes before the deadline.
    pub(crate) async fn wait(&mut self, done: impl Fn(&Half) -> bool, deadline: Instant) {
        while self.fault.is_none() && !done(self) {
            let message =
                tokio::time::timeout_at(deadline.into(), self.stream.responses.recv()).await;
            match message {
                Ok(Some(Ok(response))) => self.receive(response),
                Ok(None) => self.fault("the stream ended".to_owned()),
                Ok(Some(Err(status))) => self.fault(format!("the stream ended with {status}")),
                Err(_) => return,
            }
        }
    }

    /// Asks for progress until all watchers have everything up to `revision`.
    pub(crate) async fn barrier(&mut self, request: &Bytes, revision: i64, deadline: Instant) {
        let reached = |half: &Half| half.progress.last().is_some_and(|last| *last >= revision);
        while self.fault.is_none() && !reached(self) && Instant::now() < deadline {
            self.send(request.clone()).await;
            self.wait(reached, deadline.min(Instant::now() + PROGRESS_RETRY)).await;
        }
        for delivered in self.watchers.values_mut() {
            delivered.in_progress = true;
        }
    }

    fn receive(&mut self, raw: Bytes) {
        let response = match WatchResponse::decode(raw.clone()) {
            Ok(response) => response,
            Err(error) => return self.fault(format!("not a WatchResponse: {error}")),
        };
        let Some(header) = &response.header else {
            return self.fault(format!("a response without header: {response:?}"));
        };
        if response.created || response.canceled {
            if response.created && !response.canceled {
                self.watchers.insert(response.watch_id, Delivered::default());
            }
            if !response.events.is_empty() {
                self.fault(format!("events in a control response: {response:?}"));
            }
            self.control.push_back(raw);
        } else if response.events.is_empty() {
            if response.watch_id != -1 {
                self.fault(format!("progress for one watcher: {response:?}"));
            }
            if self.progress.last().is_some_and(|last| *last > header.revision) {
                self.fault(format!("progress goes back: {response:?}"));
            }
            self.progress.push(header.revision);
        } else if let Err(fault) = self.deliver(&response) {
            self.fault(format!("{fault}: {response:?}"));
        }
    }

    fn deliver(&mut self, response: &WatchResponse) -> Result<(), String> {
        let progress = self.progress.last().copied().unwrap_or(0);
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        let delivered = self.watchers.get_mut(&response.watch_id);
        let delivered = delivered.ok_or("events for a watcher that is not")?;
        let before = delivered.events.last().map_or(0, revision_of);
        for (index, event) in response.events.iter().enumerate() {
            let event = Event::decode(event.clone()).map_err(|error| error.to_string())?;
            let last = delivered.events.last().map_or(0, revision_of);
            let revision = revision_of(&event);
            if revision < last {
                return Err("events go back".to_owned());
            }
            if index == 0 && revision == before && !delivered.fragment_open {
                return Err("a revision is split over responses".to_owned());
            }
            if revision <= progress && delivered.in_progress {
                return Err("an event comes after progress has passed it".to_owned());
            }
            if header < revision {
                return Err("the header is older than the event".to_owned());
            }
            delivered.events.push(event);
        }
        delivered.fragment_open = response.fragment;
        Ok(())
    }

    /// How many events a watcher got.
    pub(crate) fn count(&self, id: i64) -> usize {
        self.watchers.get(&id).map_or(0, |delivered| delivered.events.len())
    }

    fn fault(&mut self, fault: String) {
        self.fault.get_or_insert(fault);
    }

    /// What there is to compare at the end.
    pub(crate) fn summary(&self) -> Value {
        let watchers: BTreeMap<String, usize> = self
            .watchers
            .iter()
            .map(|(id, watcher)| (id.to_string(), watcher.events.len()))
            .collect();
        let unread = self.control.len();
        json!({ "watchers": watchers, "unread": unread, "fault": self.fault })
    }
}

/// The revision at which the event happened.
pub(crate) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
