//! The two ends of a watch stream, and the flow control between them.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::Stream;

use super::permissions::{Check, Permissions};
use super::state::{HubState, Limits, WatchStats};
use crate::error::Error;
use crate::mvcc::watch::{Outbox, StreamId};
use crate::os::memory::{self, Priority, Reservation, SMALL_BYTES, Uncounted};
use crate::pb::etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse};

/// Maximum queued requests per stream.
pub(crate) const STREAM_REQUESTS: usize = 16;

/// A remote client's queue also counts as full when responses for this many batches of writes were queued since its
/// last read. Queueing more for a stalled client would only cost memory and time. etcd queues 128 responses. One batch
/// can have more revisions than that, and no client can read between them.
pub(crate) const UNREAD_BATCHES: usize = 128;

/// Approximate size of a queued response in addition to its events, in bytes.
const RESPONSE_OVERHEAD_BYTES: usize = 256;

/// Creates the response header for a revision, with the cluster, member and term. Called once per
/// response, so it must be fast and must not block.
pub(crate) type HeaderSource = Arc<dyn Fn(i64) -> ResponseHeader + Send + Sync>;

/// Opens streams on the hub, and closes it. Clones refer to the same hub.
#[derive(Debug, Clone)]
pub struct HubHandle {
    pub(super) control: mpsc::UnboundedSender<Control>,
    pub(super) shared: Arc<HubState>,
}

impl HubHandle {
    /// Opens a stream without watchers. On a closed hub, the stream has already ended. Without a
    /// `check`, every watch is allowed.
    pub fn open_stream(&self, check: Option<Box<dyn Check>>) -> WatchStream {
        let (stream, hub_end) = self.new_stream(check);
        // Fails when the hub has ended. Then the stream finds its channels closed.
        let _ = self.control.send(Control::Open(hub_end));
        self.shared.wake.notify_one();
        stream
    }

    /// Whether the hub's task no longer exists.
    pub(crate) fn has_ended(&self) -> bool {
        self.control.is_closed()
    }

    /// Creates the client's end and the hub's end of a stream.
    pub(super) fn new_stream(&self, check: Option<Box<dyn Check>>) -> (WatchStream, HubEnd) {
        let gate = Arc::new(Gate {
            stream: StreamId(self.shared.next_stream.fetch_add(1, Ordering::Relaxed)),
            responses: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            uncounted: Mutex::default(),
            published: AtomicI64::new(0),
            unread: AtomicUsize::new(0),
            unread_max: AtomicUsize::new(usize::MAX),
            blocked: AtomicBool::new(false),
            attention: AtomicBool::new(false),
            denial: OnceLock::new(),
            control: self.control.clone(),
            shared: Arc::clone(&self.shared),
        });
        let (request_sender, requests) = mpsc::channel(STREAM_REQUESTS);
        // Unbounded, because the gate limits it.
        let (responses, response_receiver) = mpsc::unbounded_channel();
        let stream = WatchStream {
            requests: Requests { queue: request_sender, gate: Arc::clone(&gate) },
            responses: Responses { queue: response_receiver, gate: Arc::clone(&gate) },
        };
        (stream, HubEnd { gate, requests, responses, check })
    }

    /// Stops the hub and ends all streams. Queued responses can still be read.
    pub fn close(&self) {
        self.shared.close();
    }

    /// The hub's counts.
    pub fn stats(&self) -> &WatchStats {
        &self.shared.stats
    }
}

/// The watches of one client stream.
#[derive(Debug)]
pub struct WatchStream {
    /// Sends the client's requests. If it is dropped before `responses`, the watches continue.
    pub requests: Requests,
    /// Receives the responses. Dropping it ends the stream.
    pub responses: Responses,
}

/// Sends a stream's requests to the hub.
#[derive(Debug, Clone)]
pub struct Requests {
    pub(super) queue: mpsc::Sender<WatchRequest>,
    pub(super) gate: Arc<Gate>,
}

/// The stream has ended: the hub was closed, or the responses were dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the watch stream was closed")]
pub struct StreamEnded;

impl Requests {
    /// Sends a request. Waits while the queue is full because the client does not read its
    /// responses.
    ///
    /// Cancel-safe: if the future is dropped, the request was not sent.
    pub async fn send(&self, request: WatchRequest) -> Result<(), StreamEnded> {
        self.queue.send(request).await.map_err(|_| StreamEnded)?;
        self.gate.notify_hub();
        Ok(())
    }
}

/// The responses of a stream, each with its header complete.
#[derive(Debug)]
pub struct Responses {
    pub(super) queue: mpsc::UnboundedReceiver<Queued>,
    pub(super) gate: Arc<Gate>,
}

impl Responses {
    /// Enables the limit [`UNREAD_BATCHES`], for a remote client, whose connection has buffers of its own. Events then
    /// count in the memory budget until they are dropped.
    #[doc(hidden)]
    pub fn set_remote(&self) {
        self.gate.unread_max.store(UNREAD_BATCHES, Ordering::SeqCst);
    }

    /// The next response; `None` when the hub was closed. Cancel-safe.
    pub async fn recv(&mut self) -> Option<WatchResponse> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// The next response, if one is queued.
    pub fn try_recv(&mut self) -> Option<WatchResponse> {
        self.queue.try_recv().ok().map(|queued| self.gate.on_dequeued(queued))
    }

    /// Polls for the next response.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchResponse>> {
        let queued = std::task::ready!(self.queue.poll_recv(context));
        Poll::Ready(queued.map(|queued| self.gate.on_dequeued(queued)))
    }
}

impl Stream for Responses {
    type Item = WatchResponse;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_recv(context)
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.queue.close();
        // Drain the queue, so that its events are subtracted from `pending_events`.
        while self.try_recv().is_some() {}
        self.gate.close();
    }
}

/// A response queued for the reader.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) response: WatchResponse,
    /// The approximate size of the response.
    pub(super) bytes: usize,
    /// Counts it in the memory budget, or the small responses up to it.
    reservation: Option<Arc<Reservation>>,
}

/// Flow control for one stream: counts the queued responses, and wakes the hub when there is space again.
#[derive(Debug)]
pub(super) struct Gate {
    pub(super) stream: StreamId,
    pub(super) responses: AtomicUsize,
    pub(super) bytes: AtomicUsize,
    uncounted: Mutex<Uncounted>,
    /// The latest published revision when the last response was queued. It changes once for each batch of writes.
    published: AtomicI64,
    /// The batches for which responses were queued since the reader last took a response.
    unread: AtomicUsize,
    unread_max: AtomicUsize,
    /// The hub found the queue full and waits for space.
    pub(super) blocked: AtomicBool,
    /// The hub was notified about the stream, but has not handled it yet.
    pub(super) attention: AtomicBool,
    /// See [`permissions`](super::permissions).
    pub(super) denial: OnceLock<Error>,
    pub(super) control: mpsc::UnboundedSender<Control>,
    pub(super) shared: Arc<HubState>,
}

impl Gate {
    /// Whether the queue is below `1 / divisor` of its count and size limits, and fewer than `unread_max` batches
    /// were queued since the reader last took a response.
    fn is_below(&self, divisor: usize) -> bool {
        let Limits { responses, bytes } = self.shared.limits;
        self.responses.load(Ordering::SeqCst) < responses.div_ceil(divisor)
            && self.bytes.load(Ordering::SeqCst) < bytes.div_ceil(divisor)
            && self.unread.load(Ordering::SeqCst) < self.unread_max.load(Ordering::SeqCst)
    }

    /// Whether enough space is free to make a turn of the hub worthwhile.
    pub(super) fn is_half_empty(&self) -> bool {
        self.is_below(2)
    }

    /// Tells the hub to handle the stream: its requests, and its free queue space.
    pub(super) fn notify_hub(&self) {
        // `attention` stays set until the hub serves the stream, so at most one such message is queued.
        if !self.attention.swap(true, Ordering::SeqCst) {
            let _ = self.control.send(Control::Serve(self.stream));
            self.shared.wake.notify_one();
        }
    }

    /// Tells the hub to end the stream.
    fn close(&self) {
        let _ = self.control.send(Control::Close(self.stream));
        self.shared.wake.notify_one();
    }

    /// Updates the counts after the reader took a response, and returns that response. Wakes the hub if it waits for
    /// space and the queue is now half empty.
    fn on_dequeued(&self, queued: Queued) -> WatchResponse {
        let events = queued.response.events.len();
        self.shared.stats.pending_events.fetch_sub(events, Ordering::Relaxed);
        self.responses.fetch_sub(1, Ordering::SeqCst);
        self.bytes.fetch_sub(queued.bytes, Ordering::SeqCst);
        self.unread.store(0, Ordering::SeqCst);
        // The hub sets `blocked` and then reads the counts. This side updates the counts and then
        // reads `blocked`. So at least one of them sees the other's change.
        if self.blocked.load(Ordering::SeqCst)
            && self.is_half_empty()
            && self.blocked.swap(false, Ordering::SeqCst)
        {
            self.notify_hub();
        }
        let Queued { mut response, reservation, bytes } = queued;
        // The connection of a remote client keeps the events until they are read, and sends the last one last.
        if let Some(reservation) = reservation
            && bytes >= SMALL_BYTES
            && self.unread_max.load(Ordering::Relaxed) == UNREAD_BATCHES
            && let Some(last) = response.events.last_mut()
        {
            *last = reservation.hold_shared(std::mem::take(last));
        }
        response
    }

    /// Counts a response of this size in the memory budget.
    fn reserve(&self, response: &WatchResponse, bytes: usize) -> Option<Arc<Reservation>> {
        if bytes >= SMALL_BYTES {
            return Some(self.shared.last_events.lock().reserve(&response.events, bytes));
        }
        // A reader that keeps up has no queue to count.
        if self.responses.load(Ordering::Relaxed) == 0 {
            return None;
        }
        self.uncounted.lock().add(bytes).map(Arc::new)
    }
}

/// The hub's sender for a stream's responses.
#[derive(Clone)]
pub(super) struct StreamOutbox {
    pub(super) queue: mpsc::UnboundedSender<Queued>,
    pub(super) gate: Arc<Gate>,
    pub(super) header: HeaderSource,
    /// `None` if every watch is allowed.
    pub(super) permissions: Option<Arc<Permissions>>,
}

impl Outbox for StreamOutbox {
    /// Whether the queue is below its limits. After `false`, the reader wakes the hub when the queue is half empty.
    fn has_room(&self) -> bool {
        if self.gate.is_below(1) {
            return true;
        }
        // Request a wake-up, then check again: the reader may have drained the queue before the flag was set.
        self.gate.blocked.store(true, Ordering::SeqCst);
        self.gate.is_half_empty()
    }

    /// The longer the queue, the earlier the stream stops when the memory is low. The hub resumes it later.
    fn has_room_for_events(&self, bytes: usize) -> bool {
        if !self.has_room() {
            return false;
        }
        let priority = || Priority::of(self.gate.bytes.load(Ordering::SeqCst) + bytes);
        if !memory::is_low(priority()) {
            return true;
        }
        // The events may also pass once the queue is shorter. As in `has_room`, the reader may have drained it already.
        self.gate.blocked.store(true, Ordering::SeqCst);
        self.gate.shared.starved.lock().add(self.gate.stream, priority());
        false
    }

    /// Queues a response, and counts it against the stream's limits without enforcing them. The caller sets only the
    /// revision in the header, and this function adds the cluster, member and term.
    fn push(&self, mut response: WatchResponse) {
        // Nothing may follow an event that was withheld, or the client would resume after it.
        if self.gate.denial.get().is_some() {
            return;
        }
        if let Some(permissions) = &self.permissions
            && let Err(denial) = permissions.check_events(&response, &self.gate.shared)
        {
            self.gate.denial.get_or_init(|| denial);
            self.gate.close();
            return;
        }
        let revision = response.header.map_or(0, |header| header.revision);
        response.header = Some((self.header)(revision));
        let events = response.events.len();
        let event_bytes: usize = response.events.iter().map(|event| event.len()).sum();
        let bytes = RESPONSE_OVERHEAD_BYTES + event_bytes;
        let gate = &self.gate;
        let reservation = gate.reserve(&response, bytes);
        gate.shared.stats.pending_events.fetch_add(events, Ordering::Relaxed);
        gate.responses.fetch_add(1, Ordering::SeqCst);
        gate.bytes.fetch_add(bytes, Ordering::SeqCst);
        // `unread` is incremented before the send, so that the read of this response resets it.
        let published = gate.shared.latest.load(Ordering::Relaxed);
        if gate.published.load(Ordering::Relaxed) != published
            || gate.unread.load(Ordering::SeqCst) == 0
        {
            gate.published.store(published, Ordering::Relaxed);
            gate.unread.fetch_add(1, Ordering::SeqCst);
        }
        if let Err(unsent) = self.queue.send(Queued { response, bytes, reservation }) {
            // The reader is gone, so the counts are undone. The message that closes the stream is on its way to the
            // hub.
            gate.on_dequeued(unsent.0);
        }
    }
}

/// The hub's side of a new stream.
pub(super) struct HubEnd {
    pub(super) gate: Arc<Gate>,
    pub(super) requests: mpsc::Receiver<WatchRequest>,
    pub(super) responses: mpsc::UnboundedSender<Queued>,
    pub(super) check: Option<Box<dyn Check>>,
}

/// Messages from the streams to the hub. A stream has at most two messages of each kind in the
/// queue, so the number of streams limits the queue.
pub(super) enum Control {
    Open(HubEnd),
    /// The stream has new requests, or its response queue has space again.
    Serve(StreamId),
    Close(StreamId),
}
