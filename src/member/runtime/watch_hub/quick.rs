//! Delivers a small write on the thread that has applied it, like a quick turn of a [mailbox](crate::runtime::mailbox).
//!
//! The events are then queued before the write is answered, so a connection can send both with one system call.

use super::{FeedMessage, WatchHub};
use crate::mvcc::Change;
use crate::mvcc::watch::{History, change_bytes};
use crate::runtime::mailbox::{QUICK_BYTES_MAX, QUICK_ITEMS_MAX};

/// Maximum number of events of such a write, for all watchers together. Each can wake a task, which delays the answer.
pub(super) const EVENTS_MAX: usize = 4;
/// With more watchers than this, even counting the events could take long.
const WATCHERS_MAX: usize = 512;

/// The result of an attempt to deliver a write without the hub's task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Complete,
    /// The events are queued, but the task has further work because of the write.
    NeedsTurn,
    /// Nothing was delivered.
    Declined,
}

/// A hub with any history.
pub(super) trait QuickDelivery: Send {
    /// Does not block.
    fn deliver_if_quick(&mut self, message: &FeedMessage) -> Delivery;
}

impl<H: History + Send + 'static> QuickDelivery for WatchHub<H> {
    fn deliver_if_quick(&mut self, message: &FeedMessage) -> Delivery {
        // At any other position, earlier changes still wait, or the hub has read these from the history.
        if message.previous != self.watchers.position() || !self.is_quick(&message.changes) {
            return Delivery::Declined;
        }
        self.watchers.deliver(message.changes.iter(), message.revision);
        self.update_stats();
        if self.watchers.has_turns() || !self.early_progress.is_empty() {
            return Delivery::NeedsTurn;
        }
        Delivery::Complete
    }
}

impl<H: History + Send + 'static> WatchHub<H> {
    /// Makes the task deliver all writes. The hub must not run yet.
    #[cfg(test)]
    pub(crate) fn decline_quick_deliveries(&self) {
        self.shared.hub.get_or_init(|| std::sync::Weak::<parking_lot::Mutex<Self>>::new());
    }

    fn is_quick(&self, changes: &[Change]) -> bool {
        if changes.len() > QUICK_ITEMS_MAX || self.needs_prev_from_disk(changes) {
            return false;
        }
        // A delivery also examines each stream that has an open progress request.
        if self.watchers.watcher_count() > WATCHERS_MAX || self.watchers.has_progress_requests() {
            return false;
        }
        let bytes: usize = changes.iter().map(change_bytes).sum();
        let events: usize =
            changes.iter().map(|change| self.watchers.live_count_of(&change.key)).sum();
        bytes <= QUICK_BYTES_MAX && events <= EVENTS_MAX
    }
}
