//! Passes applied changes to the hub, without ever waiting for it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use tokio::sync::mpsc;

use super::quick::Delivery;
use super::state::HubState;
use crate::mvcc::Change;

/// The changes that led from revision `previous` to `revision`, sent by the apply thread to the hub.
pub(super) struct FeedMessage {
    pub(super) previous: i64,
    pub(super) revision: i64,
    pub(super) changes: Arc<[Change]>,
}

/// The apply thread's handle to the hub. Dropping it closes the hub.
#[derive(Debug)]
pub struct Feed {
    pub(super) queue: mpsc::Sender<FeedMessage>,
    pub(super) shared: Arc<HubState>,
}

impl Feed {
    /// Publishes `changes`, which led from revision `previous` to `revision`.
    ///
    /// The store that the hub's [`History`](crate::mvcc::watch::History) reads must already show `revision`. To publish that the
    /// whole store was replaced, pass the new revision twice and no changes: the hub then reads the
    /// missed events from the history.
    ///
    /// Never blocks and never fails. If the queue is full the message is dropped, and the hub reads
    /// the changes from the history.
    pub(crate) fn publish(&self, previous: i64, revision: i64, changes: Arc<[Change]>) {
        // Without streams, only the revision is recorded, and the hub is not woken.
        if !self.shared.has_streams.load(Ordering::SeqCst) {
            // This side sets `latest` and then reads `has_streams`. The hub sets `has_streams` and then reads
            // `latest`. So if a stream opens meanwhile, at least one of them sees the other's change.
            self.shared.latest.fetch_max(revision, Ordering::SeqCst);
            if !self.shared.has_streams.load(Ordering::SeqCst) {
                return;
            }
        }
        let message = FeedMessage { previous, revision, changes };
        let delivery = self.deliver_if_quick(&message);
        if delivery == Delivery::Declined && self.queue.try_send(message).is_err() {
            self.shared.stats.feed_dropped_total.fetch_add(1, Ordering::Relaxed);
        }
        // Set after queueing the message: otherwise the hub would see a gap, and read the history.
        self.shared.latest.fetch_max(revision, Ordering::SeqCst);
        if delivery != Delivery::Complete {
            self.shared.wake.notify_one();
        }
    }

    fn deliver_if_quick(&self, message: &FeedMessage) -> Delivery {
        let Some(hub) = self.shared.hub.get().and_then(Weak::upgrade) else {
            return Delivery::Declined;
        };
        // The hub holds its lock during each turn.
        let Some(mut hub) = hub.try_lock() else { return Delivery::Declined };
        hub.deliver_if_quick(message)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.shared.close();
    }
}
