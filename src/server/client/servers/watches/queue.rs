//! The responses of one watch that its reader has not taken yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::WatchResponse;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tonic::Status;

use crate::client::remote::{Failed, error_of};
use crate::client::servers::calls::error_of_failed;

/// The budget for the unread responses of all watches of a client, in bytes. A paused watch can lose its place to a
/// compaction, so ordinary programs must not reach it.
const CLIENT_UNREAD_BYTES_MAX: usize = 256 << 20;
/// A queue with fewer bytes is never full, so that a watcher which is read does not depend on the others. It takes a
/// response of any size, because a revision cannot be split.
pub(super) const OWN_UNREAD_BYTES: usize = 1 << 20;
/// The memory of a response beside its events.
const RESPONSE_OVERHEAD_BYTES: usize = 256;

/// Why a watch has ended, if the server has not cancelled it.
#[derive(Debug, Clone)]
pub enum WatchEnd {
    /// A server has refused the login or the stream.
    Unopened(Failed),
    /// The stream has ended, and a new one would not help.
    Broken(Status),
    /// The client has found this error itself.
    Error(Error),
}

impl From<WatchEnd> for Error {
    fn from(end: WatchEnd) -> Error {
        match end {
            WatchEnd::Unopened(failed) => error_of_failed(failed),
            WatchEnd::Broken(status) => error_of(&status),
            WatchEnd::Error(error) => error,
        }
    }
}

#[derive(Debug)]
pub(super) enum Item {
    Response(WatchResponse),
    /// The queue was full at this point. The reader must ask for more.
    Paused,
    End(WatchEnd),
}

impl Item {
    fn size_bytes(&self) -> usize {
        match self {
            Item::Response(response) => {
                RESPONSE_OVERHEAD_BYTES + response.events.iter().map(Bytes::len).sum::<usize>()
            }
            Item::Paused | Item::End(_) => 0,
        }
    }
}

/// The unread bytes of all queues of a client, and their limit.
#[derive(Debug, Clone)]
pub(super) struct Budget {
    unread_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl Budget {
    pub(super) fn of_bytes(bytes_max: usize) -> Budget {
        Budget { unread_bytes: Arc::default(), bytes_max }
    }
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::of_bytes(CLIENT_UNREAD_BYTES_MAX)
    }
}

/// The unread bytes of one queue, and those of its client.
#[derive(Debug)]
struct Unread {
    own_bytes: AtomicUsize,
    budget: Budget,
}

/// Counts an item as unread until it is taken from its queue, or dropped with it.
#[derive(Debug)]
struct Charge {
    bytes: usize,
    unread: Arc<Unread>,
}

impl Charge {
    fn new(bytes: usize, unread: &Arc<Unread>) -> Charge {
        unread.own_bytes.fetch_add(bytes, Ordering::Relaxed);
        unread.budget.unread_bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { bytes, unread: Arc::clone(unread) }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.unread.own_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.unread.budget.unread_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(super) struct Sender {
    items: UnboundedSender<(Item, Charge)>,
    unread: Arc<Unread>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    items: UnboundedReceiver<(Item, Charge)>,
}

pub(super) fn new(budget: &Budget) -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let unread = Arc::new(Unread { own_bytes: AtomicUsize::new(0), budget: budget.clone() });
    (Sender { items: sender, unread }, Receiver { items: receiver })
}

impl Sender {
    pub(super) fn is_full(&self) -> bool {
        let Unread { own_bytes, budget } = &*self.unread;
        let free_bytes =
            budget.bytes_max.saturating_sub(budget.unread_bytes.load(Ordering::Relaxed));
        // A queue leaves as much free as it takes, so a forgotten watcher cannot use up the budget of the others.
        own_bytes.load(Ordering::Relaxed) >= free_bytes.max(OWN_UNREAD_BYTES)
    }

    pub(super) fn push(&self, mut item: Item) {
        // Events are slices of the stream's buffers, which also have the events of other watches. A queue
        // that grows must not keep all of these in memory.
        if self.unread.own_bytes.load(Ordering::Relaxed) > 0
            && let Item::Response(response) = &mut item
        {
            for event in &mut response.events {
                *event = Bytes::copy_from_slice(event);
            }
        }
        let charge = Charge::new(item.size_bytes(), &self.unread);
        // A reader that was dropped has asked to remove its watch.
        let _ = self.items.send((item, charge));
    }
}

impl Receiver {
    pub(super) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Item>> {
        let received = ready!(self.items.poll_recv(context));
        Poll::Ready(received.map(|(item, _charge)| item))
    }
}
