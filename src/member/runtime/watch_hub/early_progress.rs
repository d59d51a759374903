//! Progress notifications that a Kubernetes API server would otherwise wait for.
//!
//! For a consistent read, the API server waits until its watch cache of the resource reaches the store's revision.
//! If only other resources were written, it sends a progress request at once, but then no other for 100 ms. So for
//! a short window after a request, the hub notifies the stream's watch caches of each new revision. This works
//! whichever member serves the read.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::mvcc::watch::{Outbox, StreamId, Watchers};

/// How long a stream gets early notifications after a progress request.
pub(super) const WINDOW: Duration = Duration::from_millis(150);
/// Maximum notifications per watcher and request, which bounds the cost on a busy store.
pub(super) const NOTIFICATIONS_MAX: u32 = 100;

/// The streams that have just asked for progress.
#[derive(Default)]
pub(super) struct EarlyProgress(BTreeMap<StreamId, LastRequest>);

/// A stream's last progress request.
struct LastRequest {
    received_at: Instant,
    /// The latest revision that the stream was sent, or will get in the response to its request.
    revision: i64,
    sent: u32,
}

impl EarlyProgress {
    /// Starts a new window for a stream that has requested progress at `revision`.
    pub(super) fn on_request(&mut self, stream: StreamId, revision: i64) {
        self.0.insert(stream, LastRequest { received_at: Instant::now(), revision, sent: 0 });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    /// Sends a progress notification for the revision `watchers.position()` to each stream that has not got that
    /// revision yet. The events up to it must have been sent. A stream is dropped from the set when its window has
    /// ended, when it has had `NOTIFICATIONS_MAX` notifications, or if it has no watch cache.
    pub(super) fn send(&mut self, watchers: &Watchers<impl Outbox>) {
        self.0.retain(|stream, request| {
            if request.received_at.elapsed() >= WINDOW || request.sent == NOTIFICATIONS_MAX {
                return false;
            }
            if watchers.position() <= request.revision {
                return true;
            }
            request.revision = watchers.position();
            request.sent += 1;
            // The call returns whether the stream has a watcher that looks like a watch cache.
            watchers.notify_caches(*stream)
        });
    }
}
