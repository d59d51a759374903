//! What the hub shares with its feed and its streams.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::memory::{LastEvents, Starved};
use super::quick::QuickDelivery;

/// Maximum queued responses per stream. When it is reached, the stream's watchers fall behind.
pub(crate) const STREAM_RESPONSES: usize = 4096;

/// Maximum bytes of queued responses per stream. When it is reached, the stream's watchers fall
/// behind. The last response may exceed it.
pub(crate) const STREAM_BYTES: usize = 2 << 20;

/// Counts for metrics. The gauges are updated after every turn of the hub.
#[derive(Debug, Default)]
pub struct WatchStats {
    /// Current number of watchers.
    pub watchers: AtomicUsize,
    /// Current number of open streams.
    pub streams: AtomicUsize,
    /// Current number of watchers that are behind and have to read the history.
    pub slow_watchers: AtomicUsize,
    /// Current number of events queued for the streams' readers.
    pub pending_events: AtomicUsize,
    /// Total events sent; an event counts once per watcher that received it.
    pub events_total: AtomicU64,
    /// Total feed messages dropped because the feed queue was full.
    pub feed_dropped_total: AtomicU64,
}

/// Limits for the responses queued per stream.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) responses: usize,
    pub(super) bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { responses: STREAM_RESPONSES, bytes: STREAM_BYTES }
    }
}

/// Data shared by the hub, its handles and its streams.
#[derive(Debug, Default)]
pub(super) struct HubState {
    pub(super) limits: Limits,
    /// Wakes the hub when it has work.
    pub(super) wake: Notify,
    pub(super) closed: AtomicBool,
    /// The latest published revision, even if its feed message was dropped.
    pub(super) latest: AtomicI64,
    /// Whether the hub has a stream. Otherwise the feed only sets `latest`.
    pub(super) has_streams: AtomicBool,
    /// Counts the changes of users and roles, for [`permissions`](super::permissions).
    pub(super) auth_changes: AtomicU64,
    /// The hub, once its task runs. The reference is weak, because the end of that task must end the streams.
    pub(super) hub: OnceLock<Weak<Mutex<dyn QuickDelivery>>>,
    pub(super) starved: Mutex<Starved>,
    pub(super) last_events: Mutex<LastEvents>,
    pub(super) next_stream: AtomicU64,
    pub(super) stats: WatchStats,
}

impl HubState {
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.wake.notify_one();
    }
}
