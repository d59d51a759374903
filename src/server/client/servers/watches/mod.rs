//! All watches of a client, on one stream.
//!
//! ```text
//! Subscription ── commands ──▶ task ── create, cancel ──▶ server
//! Subscription ◀── its queue ── task ◀──── responses ──── server
//! ```
//!
//! The task always reads the stream, so a watcher that nobody reads delays nothing else. If such a watcher has used
//! its share of the client's budget, the task cancels its watch at the server. It creates the watch again, after the
//! last queued event, when the queue has been read. After a failure, it does the same for all watches on a new stream.
//!
//! | Module | Job |
//! |---|---|
//! | `task` | opens the stream, reads and writes it, and decides when to replace it |
//! | `monitor` | checks the health of the stream's connection, and whether its server reports progress |
//! | `table` | the state of each watch, and the requests that follow from it |
//! | `queue` | the responses of one watch that have not been read |

mod monitor;
mod queue;
mod table;
mod task;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::mpsc::{self, UnboundedSender};

pub use self::queue::WatchEnd;
use self::queue::{Budget, Item};
use self::table::{Command, Key, Watch};
pub use self::table::{OnLeaderLoss, UNREAD_TOO_LONG};
use super::calls::Calls;

/// The handle of the task.
#[derive(Debug)]
pub(super) struct Watches {
    /// It needs no limit: a watch has at most three commands in it, and the task always reads it.
    commands: UnboundedSender<Command>,
    next_key: AtomicU64,
    budget: Budget,
}

impl Watches {
    pub(super) fn start(calls: Calls) -> Watches {
        let (commands, received) = mpsc::unbounded_channel();
        task::start(calls, received);
        Watches { commands, next_key: AtomicU64::new(0), budget: Budget::default() }
    }

    pub(super) fn add(&self, create: WatchCreateRequest, on_loss: OnLeaderLoss) -> Subscription {
        let key = Key(self.next_key.fetch_add(1, Ordering::Relaxed));
        let (sender, queue) = queue::new(&self.budget);
        // If the task has ended, this closes the queue.
        let _ =
            self.commands.send(Command::Add(key, Box::new(Watch::new(create, on_loss, sender))));
        Subscription { key, queue, commands: self.commands.clone() }
    }

    pub(super) fn request_progress(&self) {
        // If the task has ended, the watches report that.
        let _ = self.commands.send(Command::RequestProgress);
    }
}

/// The responses of one watch, as if its server never failed. Dropping it ends the watch.
#[derive(Debug)]
pub struct Subscription {
    key: Key,
    queue: queue::Receiver,
    commands: UnboundedSender<Command>,
}

impl Subscription {
    /// Returns the next response. The last one has `canceled`, unless there is an error. Cancel-safe.
    ///
    /// # Errors
    /// The watch has ended without a response of a server.
    pub async fn next(&mut self) -> Result<WatchResponse, WatchEnd> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// See [`Subscription::next`].
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, WatchEnd>> {
        loop {
            match ready!(self.queue.poll_recv(context)) {
                Some(Item::Response(response)) => return Poll::Ready(Ok(response)),
                Some(Item::End(end)) => return Poll::Ready(Err(end)),
                // If the task has ended, the queue is closed too.
                Some(Item::Paused) => _ = self.commands.send(Command::Resume(self.key)),
                None => return Poll::Ready(Err(WatchEnd::Error(runtime_ended()))),
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // If the task has ended, so has the stream.
        let _ = self.commands.send(Command::Remove(self.key));
    }
}

fn runtime_ended() -> Error {
    Error::Unreachable(crate::client::remote::Unusable::runtime_ended().for_library())
}
