//! The responses of one watch that its reader has not taken yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tonic::Status;

use crate::client::remote::{Failed, error_of};
use crate::client::servers::calls::error_of_failed;
use crate::error::Error;
use crate::pb::etcdserverpb::WatchResponse;

/// A queue with this many bytes is full. It takes a response of any size before that, because a revision
/// cannot be split.
pub(super) const UNREAD_BYTES_MAX: usize = 1 << 20;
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

#[derive(Debug)]
pub(super) struct Sender {
    items: UnboundedSender<Item>,
    unread_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    items: UnboundedReceiver<Item>,
    unread_bytes: Arc<AtomicUsize>,
}

pub(super) fn new() -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let unread_bytes = Arc::new(AtomicUsize::new(0));
    let sender = Sender { items: sender, unread_bytes: Arc::clone(&unread_bytes) };
    (sender, Receiver { items: receiver, unread_bytes })
}

impl Sender {
    pub(super) fn is_full(&self) -> bool {
        self.unread_bytes.load(Ordering::Relaxed) >= UNREAD_BYTES_MAX
    }

    pub(super) fn push(&self, mut item: Item) {
        let unread_before = self.unread_bytes.fetch_add(item.size_bytes(), Ordering::Relaxed);
        // Events are slices of the stream's buffers, which also have the events of other watches. A queue
        // that grows must not keep all of these in memory.
        if unread_before > 0
            && let Item::Response(response) = &mut item
        {
            for event in &mut response.events {
                *event = Bytes::copy_from_slice(event);
            }
        }
        // A reader that was dropped has asked to remove its watch.
        let _ = self.items.send(item);
    }
}

impl Receiver {
    pub(super) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Item>> {
        let item = ready!(self.items.poll_recv(context));
        if let Some(item) = &item {
            self.unread_bytes.fetch_sub(item.size_bytes(), Ordering::Relaxed);
        }
        Poll::Ready(item)
    }
}
