//! The queue of messages for one peer.
//!
//! ```text
//! push ─────▶ urgent    ┬─▶ Overtaking, during a bypass
//! push ─────▶ responses ┤
//! push ─────▶ bulk      ┼─▶ Outgoing: all waiting messages as one, up to BATCH_BYTES
//! propose ──▶ commands  ┘
//! ```
//!
//! The raft thread pushes and never blocks: a full lane drops new messages. The stream of a
//! connection ([`Outgoing`]) takes messages from the queue. Only one stream is active at a time.
//! [`Queue::connect`] creates it and ends the stream of an earlier connection, which could
//! otherwise still take messages. [`Queue::disconnect`] drops all waiting messages: raft sends the
//! ones that still matter again, and commands are returned so that they can be proposed again.
//!
//! Each stream has a number, and ends when `Waiting::connection` no longer equals it. So incrementing that counter ends
//! the current stream. A *probe* is a number that the peer echoes, which measures the round-trip time; 0 means none.
//!
//! During a [`Bypass`], a second stream ([`Overtaking`]) takes the small messages instead. It is numbered likewise.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_stream::Stream;

use super::Lane;
use super::transit::Transit;
use crate::metrics::PeerMetrics;
use crate::pb::kvorumpb::{Proposal, RaftMessages};

/// Maximum size of messages and commands that are sent as one, in bytes. A single one may be
/// larger.
pub(crate) const BATCH_BYTES: usize = 1024 * 1024;
/// Maximum number of appends that wait for one peer, and of responses to appends. Further ones are
/// dropped. After a dropped message, raft treats the peer as unreachable.
pub(crate) const BULK_QUEUE_MESSAGES: usize = 4096;
/// Maximum size of these messages in bytes. An empty lane accepts a message of any size.
pub const BULK_QUEUE_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of urgent messages that wait for one peer. Further ones are dropped.
pub(crate) const URGENT_QUEUE_MESSAGES: usize = 1024;
/// Maximum size of these messages in bytes.
pub(crate) const URGENT_QUEUE_BYTES: usize = 1024 * 1024;

/// The queue for one peer.
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
}

struct Waiting {
    urgent: LaneQueue,
    responses: LaneQueue,
    bulk: LaneQueue,
    /// Commands for the leader.
    proposals: VecDeque<Proposal>,
    /// A probe to send, or 0.
    probe: u64,
    /// The number of the active connection.
    connection: u64,
    /// Whether the queue is closed: nothing more is pushed, and the stream ends after the last
    /// message.
    closed: bool,
    /// Wakes the stream while it waits for messages.
    waker: Option<Waker>,
    /// The batches that the stream has taken.
    transit: Transit,
    /// The number of the active bypass.
    bypass: u64,
    /// Whether the bypass takes the small messages.
    is_diverted: bool,
    /// Wakes the stream of the bypass.
    bypass_waker: Option<Waker>,
}

impl Waiting {
    /// The number of messages that a bypass can take.
    fn small_count(&self) -> usize {
        self.urgent.messages.len() + self.responses.messages.len()
    }

    /// Moves these messages to `batch` while there is room, the urgent ones first.
    fn take_small(&mut self, batch: &mut Vec<Bytes>, budget: &mut BatchBudget) {
        self.urgent.take(batch, budget);
        self.responses.take(batch, budget);
    }
}

impl Queue {
    pub(super) fn new() -> Queue {
        let waiting = Waiting {
            urgent: LaneQueue::new(URGENT_QUEUE_MESSAGES, URGENT_QUEUE_BYTES),
            responses: LaneQueue::new(BULK_QUEUE_MESSAGES, BULK_QUEUE_BYTES),
            bulk: LaneQueue::new(BULK_QUEUE_MESSAGES, BULK_QUEUE_BYTES),
            proposals: VecDeque::new(),
            probe: 0,
            connection: 0,
            closed: false,
            waker: None,
            transit: Transit::default(),
            bypass: 0,
            is_diverted: false,
            bypass_waker: None,
        };
        Queue { waiting: Mutex::new(waiting) }
    }

    /// Updates the queue under its lock, and then wakes the streams.
    fn update_and_wake<T>(&self, update: impl FnOnce(&mut Waiting) -> T) -> T {
        let mut waiting = self.waiting.lock();
        let result = update(&mut waiting);
        let wakers = [waiting.bypass_waker.take(), waiting.waker.take()];
        // The lock is released first, because the woken task needs it.
        drop(waiting);
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
        result
    }

    /// Queues a message. Returns `false` if the lane is full.
    pub(super) fn push(&self, message: Bytes, lane: Lane) -> bool {
        match lane {
            Lane::Urgent => self.update_and_wake(|waiting| waiting.urgent.push(message)),
            Lane::Bulk => self.update_and_wake(|waiting| waiting.bulk.push(message)),
            Lane::Responses => self.update_and_wake(|waiting| waiting.responses.push(message)),
        }
    }

    /// Queues a command. Removes and returns the commands of earlier terms, whose leaders no longer lead. The caller
    /// limits the number of commands in flight in one term.
    pub(super) fn propose(&self, proposal: Proposal) -> Vec<Proposal> {
        self.update_and_wake(|waiting| {
            let stale_count = waiting.proposals.partition_point(|old| old.term < proposal.term);
            let stale = waiting.proposals.drain(..stale_count).collect();
            waiting.proposals.push_back(proposal);
            stale
        })
    }

    /// Sends `probe`, which must not be 0, with the next messages or alone.
    pub(super) fn probe(&self, probe: u64) {
        self.update_and_wake(|waiting| waiting.probe = probe);
    }

    /// Returns the stream for a new connection, and ends the previous stream. The new stream ends as soon as `end_flag`
    /// becomes true, and leaves the queued messages for the next one.
    pub(super) fn connect(
        self: &Arc<Queue>,
        metrics: PeerMetrics,
        end_flag: Option<Arc<AtomicBool>>,
    ) -> Outgoing {
        let connection = self.update_and_wake(|waiting| {
            waiting.transit = Transit::default();
            waiting.connection += 1;
            waiting.connection
        });
        Outgoing { queue: Arc::clone(self), connection, metrics, end_flag }
    }

    /// How long the oldest batch has been on its way, if the first `arrived` batches of the stream have arrived.
    pub(super) fn delay(&self, arrived: u64) -> Duration {
        self.waiting.lock().transit.delay(arrived, Instant::now())
    }

    /// Returns a bypass and its stream, which stays idle until [`Bypass::divert`]. The previous one must have ended.
    pub(super) fn bypass(self: &Arc<Queue>, metrics: PeerMetrics) -> (Bypass, Overtaking) {
        let number = self.waiting.lock().bypass;
        let bypass = Bypass { queue: Arc::clone(self), number };
        (bypass, Overtaking { queue: Arc::clone(self), number, metrics })
    }

    /// Ends the stream, and leaves the waiting messages for the next one.
    pub(super) fn interrupt(&self) {
        self.update_and_wake(|waiting| waiting.connection += 1);
    }

    /// Wakes the stream, so that it checks its end flag.
    pub(super) fn wake(&self) {
        self.update_and_wake(|_| ());
    }

    /// Ends the stream of the connection, and empties the queue. Returns the number of dropped raft messages, and the
    /// commands, which were never sent and can be proposed again.
    pub(super) fn disconnect(&self) -> Dropped {
        self.update_and_wake(|waiting| {
            waiting.connection += 1;
            waiting.probe = 0;
            let messages =
                waiting.urgent.clear() + waiting.responses.clear() + waiting.bulk.clear();
            Dropped { messages, proposals: std::mem::take(&mut waiting.proposals) }
        })
    }

    /// Ends the stream after all waiting messages are sent.
    pub(super) fn close(&self) {
        self.update_and_wake(|waiting| waiting.closed = true);
    }
}

/// Messages and commands that were never sent.
pub(super) struct Dropped {
    /// Number of messages.
    pub(super) messages: usize,
    /// The commands.
    pub(super) proposals: VecDeque<Proposal>,
}

/// The bounded queue of one lane.
struct LaneQueue {
    messages: VecDeque<Bytes>,
    bytes: usize,
    max_messages: usize,
    max_bytes: usize,
}

impl LaneQueue {
    fn new(max_messages: usize, max_bytes: usize) -> LaneQueue {
        LaneQueue { messages: VecDeque::new(), bytes: 0, max_messages, max_bytes }
    }

    /// Queues a message. Returns `false` if the lane is full. An empty lane accepts a message of any size.
    fn push(&mut self, message: Bytes) -> bool {
        let full = self.messages.len() >= self.max_messages
            || self.bytes.saturating_add(message.len()) > self.max_bytes;
        if full && !self.messages.is_empty() {
            return false;
        }
        self.bytes += message.len();
        self.messages.push_back(message);
        true
    }

    /// Moves messages to `batch` while there is room.
    fn take(&mut self, batch: &mut Vec<Bytes>, budget: &mut BatchBudget) {
        while self.messages.front().is_some_and(|message| budget.try_reserve(message.len())) {
            let Some(message) = self.messages.pop_front() else { break };
            self.bytes -= message.len();
            batch.push(message);
        }
    }

    /// Drops all messages, and returns their number.
    fn clear(&mut self) -> usize {
        let dropped = self.messages.len();
        // This also frees the memory, because a peer can be away for a long time.
        self.messages = VecDeque::new();
        self.bytes = 0;
        dropped
    }
}

/// The remaining space in a batch.
struct BatchBudget {
    /// Size of the batch so far, in bytes.
    taken: usize,
    /// Whether a message did not fit and must wait for the next batch.
    full: bool,
}

impl BatchBudget {
    /// Whether a message of this size fits into the batch; if so, its size is added. The first
    /// message always fits. After one did not fit, no other does, so that the order is kept.
    fn try_reserve(&mut self, bytes: usize) -> bool {
        self.full |= self.taken > 0 && self.taken.saturating_add(bytes) > BATCH_BYTES;
        if !self.full {
            self.taken += bytes;
        }
        !self.full
    }
}

/// The messages that one connection sends, as soon as they can be written.
pub(super) struct Outgoing {
    queue: Arc<Queue>,
    connection: u64,
    metrics: PeerMetrics,
    end_flag: Option<Arc<AtomicBool>>,
}

impl Stream for Outgoing {
    type Item = RaftMessages;

    /// Takes the next batch from the queue. The stream ends if it is no longer the current one, if its end flag is set,
    /// or if the queue is closed and empty.
    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<RaftMessages>> {
        let mut budget = BatchBudget { taken: 0, full: false };
        let batch = {
            let waiting = &mut *self.queue.waiting.lock();
            // A stream that was opened without the ID of this member's data directory must not carry a message that
            // peers rely on. The flag is set before such a message is queued, and is read here under the queue's lock,
            // so the message stays for the next stream.
            let is_over =
                self.end_flag.as_ref().is_some_and(|end_flag| end_flag.load(Ordering::SeqCst));
            if is_over || waiting.connection != self.connection {
                return Poll::Ready(None);
            }
            // The bypass ends with this stream, so this one must not leave it the last messages of a closed queue.
            let takes_small = !waiting.is_diverted || waiting.closed;
            let small_count = if takes_small { waiting.small_count() } else { 0 };
            let message_count = small_count + waiting.bulk.messages.len();
            if message_count == 0 && waiting.proposals.is_empty() && waiting.probe == 0 {
                if waiting.closed {
                    return Poll::Ready(None);
                }
                waiting.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            // Fill the batch in order of priority: urgent messages, responses, bulk messages, commands.
            let mut messages = Vec::with_capacity(message_count);
            if takes_small {
                waiting.take_small(&mut messages, &mut budget);
            }
            waiting.bulk.take(&mut messages, &mut budget);
            let mut proposals = Vec::new();
            while waiting
                .proposals
                .front()
                .is_some_and(|next| budget.try_reserve(next.command.len()))
            {
                proposals.extend(waiting.proposals.pop_front());
            }
            waiting.transit.note_sent(Instant::now());
            RaftMessages { messages, proposals, probe: std::mem::take(&mut waiting.probe) }
        };
        self.metrics.sent_bytes.inc_by(u64::try_from(budget.taken).unwrap_or(u64::MAX));
        Poll::Ready(Some(batch))
    }
}

/// Controls a second stream for the small messages. Dropping it ends that stream.
pub(super) struct Bypass {
    queue: Arc<Queue>,
    number: u64,
}

impl Bypass {
    /// Gives the small messages to the stream of this bypass from now on, unless it has ended.
    pub(super) fn divert(&self) {
        self.queue.update_and_wake(|waiting| waiting.is_diverted = waiting.bypass == self.number);
    }

    /// Ends the stream of this bypass, and leaves the waiting messages for [`Outgoing`].
    pub(super) fn end(&self) {
        self.queue.update_and_wake(|waiting| {
            waiting.bypass = self.number + 1;
            waiting.is_diverted = false;
        });
    }
}

impl Drop for Bypass {
    fn drop(&mut self) {
        self.end();
    }
}

/// The messages that a [`Bypass`] sends.
pub(super) struct Overtaking {
    queue: Arc<Queue>,
    number: u64,
    metrics: PeerMetrics,
}

impl Stream for Overtaking {
    type Item = RaftMessages;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<RaftMessages>> {
        let mut waiting = self.queue.waiting.lock();
        if waiting.bypass != self.number {
            return Poll::Ready(None);
        }
        if !waiting.is_diverted || waiting.small_count() == 0 {
            waiting.bypass_waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        let mut batch = RaftMessages::default();
        let mut budget = BatchBudget { taken: 0, full: false };
        waiting.take_small(&mut batch.messages, &mut budget);
        self.metrics.sent_bytes.inc_by(u64::try_from(budget.taken).unwrap_or(u64::MAX));
        Poll::Ready(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;

    use super::*;
    use crate::metrics::Metrics;
    use crate::os::task;

    fn metrics() -> PeerMetrics {
        Metrics::new().unwrap().peer(1, 2)
    }

    fn bytes(length: usize) -> Bytes {
        Bytes::from(vec![7; length])
    }

    #[tokio::test]
    async fn what_waits_is_one_message_and_the_urgent_part_comes_first() {
        let queue = Arc::new(Queue::new());
        let mut outgoing = queue.connect(metrics(), None);
        assert!(queue.push("entry 1".into(), Lane::Bulk));
        assert!(queue.push("heartbeat".into(), Lane::Urgent));
        assert!(queue.push("entry 2".into(), Lane::Bulk));
        let proposal =
            Proposal { command: "command".into(), sequence: 1, term: 2, ..Proposal::default() };
        queue.propose(proposal.clone());
        queue.probe(9);
        let sent = outgoing.next().await.unwrap();
        assert_eq!(sent.messages, ["heartbeat", "entry 1", "entry 2"]);
        assert_eq!(sent.proposals, [proposal]);
        assert_eq!(sent.probe, 9);
        assert_eq!(outgoing.metrics.sent_bytes.get(), 9 + 7 + 7 + 7);
        queue.close();
        assert_eq!(outgoing.next().await, None);
    }

    #[tokio::test]
    async fn a_bypass_takes_the_small_messages_from_its_acceptance_to_its_end() {
        let queue = Arc::new(Queue::new());
        let mut outgoing = queue.connect(metrics(), None);
        let (bypass, mut overtaking) = queue.bypass(metrics());
        let push_all = || {
            assert!(queue.push("entry".into(), Lane::Bulk));
            assert!(queue.push("response".into(), Lane::Responses));
            assert!(queue.push("heartbeat".into(), Lane::Urgent));
        };
        push_all();
        assert!(futures_util::FutureExt::now_or_never(overtaking.next()).is_none());
        assert_eq!(outgoing.next().await.unwrap().messages, ["heartbeat", "response", "entry"]);

        bypass.divert();
        push_all();
        assert_eq!(outgoing.next().await.unwrap().messages, ["entry"]);
        assert_eq!(overtaking.next().await.unwrap().messages, ["heartbeat", "response"]);

        push_all();
        bypass.end();
        // The peer's acceptance can come after the end.
        bypass.divert();
        assert_eq!(overtaking.next().await, None);
        assert_eq!(outgoing.next().await.unwrap().messages, ["heartbeat", "response", "entry"]);
    }

    #[tokio::test]
    async fn a_batch_has_a_bound_and_a_single_message_has_none() {
        let queue = Arc::new(Queue::new());
        let mut outgoing = queue.connect(metrics(), None);
        for length in [BATCH_BYTES / 2, BATCH_BYTES / 2, 1, 3 * BATCH_BYTES, 1] {
            assert!(queue.push(bytes(length), Lane::Bulk));
        }
        for length in [BATCH_BYTES - 1, 1, 2 * BATCH_BYTES, 1] {
            queue.propose(Proposal { command: bytes(length), ..Proposal::default() });
        }
        let mut sizes = Vec::new();
        for _ in 0..7 {
            let sent = outgoing.next().await.unwrap();
            let messages = sent.messages.iter().map(Bytes::len).sum::<usize>();
            sizes.push((messages, sent.proposals.iter().map(|p| p.command.len()).sum::<usize>()));
        }
        let expected = [
            (BATCH_BYTES, 0),
            (1, 0),
            (3 * BATCH_BYTES, 0),
            (1, BATCH_BYTES - 1),
            (0, 1),
            (0, 2 * BATCH_BYTES),
            (0, 1),
        ];
        assert_eq!(sizes, expected);
    }

    #[test]
    fn a_full_lane_drops_what_comes_and_leaves_the_other_alone() {
        let queue = Arc::new(Queue::new());
        let large = bytes(BULK_QUEUE_BYTES / 4);
        for _ in 0..4 {
            assert!(queue.push(large.clone(), Lane::Bulk));
        }
        assert!(!queue.push("one more".into(), Lane::Bulk), "bytes");
        assert!(queue.push("heartbeat".into(), Lane::Urgent));
        let proposal = Proposal { sequence: 3, ..Proposal::default() };
        queue.propose(proposal.clone());
        let Dropped { messages, proposals } = queue.disconnect();
        assert_eq!((messages, proposals.into()), (5, vec![proposal]));
        for _ in 0..BULK_QUEUE_MESSAGES {
            assert!(queue.push(Bytes::new(), Lane::Bulk));
        }
        assert!(!queue.push(Bytes::new(), Lane::Bulk), "messages");
    }

    #[test]
    fn commands_of_earlier_terms_go_when_there_is_a_later_one() {
        let queue = Queue::new();
        let proposal = |sequence, term| Proposal { sequence, term, ..Proposal::default() };
        for sequence in 1..=2 {
            assert_eq!(queue.propose(proposal(sequence, 4)), []);
        }
        assert_eq!(queue.propose(proposal(3, 5)), [proposal(1, 4), proposal(2, 4)]);
        assert_eq!(queue.disconnect().proposals, [proposal(3, 5)]);
    }

    #[tokio::test]
    async fn a_new_connection_ends_the_stream_of_the_one_before() {
        let queue = Arc::new(Queue::new());
        let mut old = queue.connect(metrics(), None);
        let waiting = task::spawn(async move { old.next().await });
        let mut new = queue.connect(metrics(), None);
        queue.push("message".into(), Lane::Bulk);
        assert_eq!(waiting.await.unwrap(), None);
        assert_eq!(new.next().await.unwrap().messages, ["message"]);
    }
}
