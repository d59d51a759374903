//! Counts the bytes that arrive on outgoing connections. They tell a slow link from a server that hangs.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use super::connector::{Connecting, Wire};
use super::listener::Io;
use super::writes_pass::writes_pass;

/// The bytes that some connections have received. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedBytes(Arc<AtomicU64>);

impl ReceivedBytes {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Connections that pass through the result add to this count.
    pub(crate) fn wire(&self) -> Wire {
        let received = self.clone();
        Arc::new(move |_, connecting| received.clone().count(connecting))
    }

    fn count(self, connecting: Connecting) -> Connecting {
        Box::pin(async move {
            let stream = connecting.await?;
            Ok(Box::new(Counted { stream, received: self }) as Box<dyn Io>)
        })
    }
}

struct Counted<S> {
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
            self.received.0.fetch_add(read as u64, Ordering::Relaxed);
        }
        polled
    }
}

writes_pass!(Counted);
