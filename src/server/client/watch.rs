//! Watches: the stream of changes of some keys.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::watch_create_request::FilterType;
use kvorum_member::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_member::pb::mvccpb::event::EventType;
use kvorum_member::pb::mvccpb::{self, KeyValue};
use prost::Message as _;
use tokio_stream::Stream;

use super::connection::{Connection, Responses};
use super::kv::GetPrefix;
use super::remote::error_in;
use super::revision;
use super::servers::UNREAD_TOO_LONG;

request! {
    /// The request of [`Client::watch`](super::Client::watch),
    /// [`Client::watch_prefix`](super::Client::watch_prefix) and
    /// [`Client::watch_range`](super::Client::watch_range).
    Watch(Options) -> Watcher
}

#[derive(Debug, Clone)]
pub(super) struct Options {
    pub(super) create: WatchCreateRequest,
    pub(super) requires_leader: bool,
}

impl Watch {
    pub(super) fn new(connection: &Connection, (key, range_end): (Bytes, Bytes)) -> Watch {
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        Watch {
            connection: connection.clone(),
            request: Options { create, requires_leader: false },
        }
    }

    /// Starts with the changes of this revision, which can be in the past or in the future. 0, the
    /// default, starts with the next revision.
    pub fn start_revision(mut self, revision: i64) -> Watch {
        self.request.create.start_revision = revision;
        self
    }

    /// Returns the previous key-value pair with every event.
    pub fn prev_kv(mut self) -> Watch {
        self.request.create.prev_kv = true;
        self
    }

    /// While there are no events, periodically (`--watch-progress-notify-interval`) reports the
    /// revision up to which all events were sent, as [`Changes`] without events.
    pub fn progress_notify(mut self) -> Watch {
        self.request.create.progress_notify = true;
        self
    }

    /// Leaves out puts.
    pub fn no_put(mut self) -> Watch {
        self.request.create.filters.push(FilterType::Noput.into());
        self
    }

    /// Leaves out deletes.
    pub fn no_delete(mut self) -> Watch {
        self.request.create.filters.push(FilterType::Nodelete.into());
        self
    }

    /// Fails with [`Error::NoLeader`] if the member has no leader, and ends with that error when it has had
    /// none for three election timeouts. Otherwise a watch on an isolated member just gets no events. With
    /// [`Client::connect`](super::Client::connect), a watch moves to another endpoint, and ends only if none works.
    pub fn require_leader(mut self) -> Watch {
        self.request.requires_leader = true;
        self
    }

    /// A read of the keys that it watches.
    pub(super) fn keys(&self) -> GetPrefix {
        let WatchCreateRequest { key, range_end, .. } = &self.request.create;
        GetPrefix::new(&self.connection, (key.clone(), range_end.clone()))
    }

    async fn run(self) -> Result<Watcher, Error> {
        let Options { create, requires_leader } = self.request;
        let (created, responses) = self.connection.watch(create, requires_leader).await?;
        if created.canceled {
            let reason = created.cancel_reason;
            return Err(error_in(&reason).unwrap_or(Error::Other(reason)));
        }
        let revision = revision(created.header);
        Ok(Watcher { responses, revision, ready: VecDeque::new(), end: None, is_told: false })
    }
}

/// A running watch. Use it as a [`Stream`] or call [`Watcher::recv`]. Dropping it ends the watch.
///
/// It gets every change of its keys exactly once and in order. A watcher that is read slowly, or not at all,
/// delays nothing else. It has a bounded queue, and reads the events that do not fit from the history later. With
/// [`Client::connect`](super::Client::connect), all watchers share 256 MiB, of which one gets at most half.
#[derive(Debug)]
pub struct Watcher {
    responses: Responses,
    revision: i64,
    ready: VecDeque<Changes>,
    end: Option<Error>,
    is_told: bool,
}

/// The changes that one revision made to the watched keys.
#[derive(Debug, Clone, PartialEq)]
pub struct Changes {
    /// The revision. All events up to and including this revision have been received.
    pub revision: i64,
    /// The events. Empty if this is a progress notification (see [`Watch::progress_notify`]).
    pub events: Vec<Event>,
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The key was put.
    Put {
        /// The new key-value pair.
        kv: KeyValue,
        /// The previous key-value pair, if it was requested and the key existed.
        prev_kv: Option<KeyValue>,
    },
    /// The key was deleted, by a request or because its lease ended.
    Delete {
        /// The key.
        key: Bytes,
        /// The deleted key-value pair, if it was requested and is not compacted.
        prev_kv: Option<KeyValue>,
    },
}

impl Event {
    /// The key that changed.
    pub fn key(&self) -> &Bytes {
        match self {
            Event::Put { kv, .. } => &kv.key,
            Event::Delete { key, .. } => key,
        }
    }

    /// Decodes an event and returns its revision with it.
    fn decode(encoded: Bytes) -> Result<(i64, Event), Error> {
        let mvccpb::Event { r#type, kv, prev_kv } =
            mvccpb::Event::decode(encoded).map_err(|_| Error::Corrupt)?;
        let kv = kv.ok_or(Error::Corrupt)?;
        let revision = kv.mod_revision;
        let is_delete = r#type == i32::from(EventType::Delete);
        let event = if is_delete {
            Event::Delete { key: kv.key, prev_kv }
        } else {
            Event::Put { kv, prev_kv }
        };
        Ok((revision, event))
    }
}

impl Watcher {
    /// The newest revision at the time when the watch was created.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the next changes. Cancel-safe: dropping the future loses no changes.
    ///
    /// # Errors
    /// The watch has ended; every further call returns the same error. [`Error::Compacted`]: the
    /// revision at which it must start or continue is compacted, or the store was restored or replaced. Read the
    /// keys again, and watch from the next revision. A server can also refuse the user when the watch continues there.
    /// [`Error::Stopped`]: the server has stopped. [`Error::NoLeader`]: see [`Watch::require_leader`].
    pub async fn recv(&mut self) -> Result<Changes, Error> {
        tokio::task::coop::consume_budget().await;
        poll_fn(|context| self.poll_recv(context)).await
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Changes, Error>> {
        loop {
            if let Some(changes) = self.ready.pop_front() {
                return Poll::Ready(Ok(changes));
            }
            if let Some(end) = &self.end {
                return Poll::Ready(Err(end.clone()));
            }
            let response = ready!(self.responses.poll_next(context));
            if let Err(end) = response.and_then(|response| self.take(response)) {
                self.end = Some(end);
            }
        }
    }

    /// Splits a response, which can contain the events of several revisions.
    fn take(&mut self, response: WatchResponse) -> Result<(), Error> {
        if response.compact_revision > 0 {
            // Programs decide by this error to read their keys again, so only the log has the cause.
            if response.cancel_reason == UNREAD_TOO_LONG {
                tracing::warn!("{UNREAD_TOO_LONG}");
            }
            return Err(Error::Compacted);
        }
        if response.canceled {
            // A server can refuse to resume a watch, for example because a permission was revoked.
            return Err(error_in(&response.cancel_reason).unwrap_or(Error::Stopped));
        }
        if response.events.is_empty() {
            let revision = revision(response.header);
            self.ready.push_back(Changes { revision, events: Vec::new() });
        }
        for encoded in response.events {
            let (revision, event) = Event::decode(encoded)?;
            match self.ready.back_mut().filter(|changes| changes.revision == revision) {
                Some(changes) => changes.events.push(event),
                None => self.ready.push_back(Changes { revision, events: vec![event] }),
            }
        }
        Ok(())
    }
}

/// The stream returns the error of [`Watcher::recv`] once and then ends.
impl Stream for Watcher {
    type Item = Result<Changes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_told {
            return Poll::Ready(None);
        }
        let changes = ready!(self.poll_recv(context));
        self.is_told = changes.is_err();
        Poll::Ready(Some(changes))
    }
}
