//! Inspects the first bytes of a connection, to detect its protocol. They are read again by the
//! protocol that is chosen.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use super::super::writes_pass::writes_pass;
use crate::transport::http2::frames::HTTP2_PREFACE;

/// A stream that can inspect the first bytes before they are read.
pub(super) struct Sniffed<S> {
    stream: S,
    first: [u8; HTTP2_PREFACE.len()],
    filled: usize,
    replayed: usize,
}

impl<S: AsyncRead + Unpin> Sniffed<S> {
    pub(super) fn new(stream: S) -> Sniffed<S> {
        Sniffed { stream, first: [0; HTTP2_PREFACE.len()], filled: 0, replayed: 0 }
    }

    /// The bytes that were inspected so far.
    pub(super) fn seen(&self) -> &[u8] {
        self.first.get(..self.filled).unwrap_or_default()
    }

    /// Reads more of the first bytes. Returns false at the end of the stream.
    pub(super) async fn sniff(&mut self) -> io::Result<bool> {
        let space = self.first.get_mut(self.filled..).unwrap_or_default();
        let read = self.stream.read(space).await?;
        self.filled += read;
        Ok(read > 0)
    }

    /// Whether the client uses HTTP/2. Reads only as many bytes as necessary.
    pub(super) async fn is_http2(&mut self) -> io::Result<bool> {
        loop {
            let seen = self.seen();
            if seen == HTTP2_PREFACE || !HTTP2_PREFACE.starts_with(seen) {
                return Ok(seen == HTTP2_PREFACE);
            }
            if !self.sniff().await? {
                return Ok(false);
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Sniffed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.replayed == self.filled {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let this = &mut *self;
        let rest = this.first.get(this.replayed..this.filled).unwrap_or_default();
        let step = rest.get(..rest.len().min(buf.remaining())).unwrap_or_default();
        buf.put_slice(step);
        this.replayed += step.len();
        Poll::Ready(Ok(()))
    }
}

writes_pass!(Sniffed);
