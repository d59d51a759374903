//! Progress notifications that a Kubernetes API server would otherwise wait for.
//!
//! For a consistent read, it waits until its cache of the resource has the store's revision. If only other resources
//! were written, it asks for progress: at once, but then not again for 100 ms. So after such a request, the caches of the
//! stream are told of each new revision for that time. This works whichever member answers the read.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::mvcc::watch::{Outbox, StreamId, Watchers};

/// How long after a request this lasts.
pub(super) const WINDOW: Duration = Duration::from_millis(150);
/// The most notifications of a watcher for one request, so that they cost a busy store little.
pub(super) const NOTIFICATIONS_MAX: u32 = 100;

/// The streams that have just asked for progress.
#[derive(Default)]
pub(super) struct EarlyProgress(BTreeMap<StreamId, LastRequest>);

struct LastRequest {
    received_at: Instant,
    /// The stream knows this revision, or will get it as the answer to its request.
    revision: i64,
    sent: u32,
}

impl EarlyProgress {
    pub(super) fn on_request(&mut self, stream: StreamId, revision: i64) {
        self.0.insert(stream, LastRequest { received_at: Instant::now(), revision, sent: 0 });
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    /// Call this after the events up to the position of `watchers` were sent.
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
            watchers.notify_caches(*stream)
        });
    }
}
