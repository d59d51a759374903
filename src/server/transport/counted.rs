//! Counts the bytes that arrive on connections. They tell a slow link from one that is stuck, or a server that hangs.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::task::AtomicWaker;
use tokio::io::{AsyncRead, ReadBuf};

use super::writes_pass::writes_pass;

/// The bytes that some connections have received. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedBytes(Arc<Count>);

#[derive(Debug, Default)]
struct Count {
    bytes: AtomicU64,
    watcher: AtomicWaker,
}

impl ReceivedBytes {
    pub(crate) fn get(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Returns the count, and wakes `waker` when it next grows. Only the last waker is kept.
    pub(crate) fn get_and_watch(&self, waker: &Waker) -> u64 {
        self.0.watcher.register(waker);
        self.get()
    }

    /// The result adds to this count.
    pub(super) fn of<S>(&self, stream: S) -> Counted<S> {
        Counted { stream, received: self.clone() }
    }
}

pub(super) struct Counted<S> {
    stream: S,
    received: ReceivedBytes,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        let read = buf.filled().len() - before;
        if read > 0 {
            self.received.0.bytes.fetch_add(read as u64, Ordering::Relaxed);
            self.received.0.watcher.wake();
        }
        polled
    }
}

writes_pass!(Counted);
