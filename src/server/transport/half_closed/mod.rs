//! Supports HTTP/1.1 clients that close their sending side after the request, as `nc -N` does.
//!
//! The HTTP library interprets the end of the received data as a disconnect and drops the request.
//! If this check is disabled, the library does not detect disconnected clients, and their watches
//! and locks would remain. This module therefore hides the end of the data from the library while a
//! request is being answered, but for at most [`HALF_CLOSED_MAX`] after the last write, because it
//! does not know whether the client still reads.
//!
//! The calls of locks must not act for a client that has left. So for them, a [`Probe`] finds that out. Other requests
//! get no probe, because a client may send a write and close its connection without reading the response.

mod probe;

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use self::probe::Probe;

/// Time limit for a response after the client has closed its sending side. After that, the client
/// counts as disconnected and its request is dropped.
/// etcd tells its handlers at once, and they may give up.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(10);
/// Maximum data after a request that is read to find out whether its client has closed the connection.
const READ_AHEAD_BYTES_MAX: usize = 16 << 10;

/// Marks a response that never ends by itself, such as that of a watch. As in etcd, it ends as soon as its client has
/// closed its sending side: such a client has nearly always gone.
#[derive(Clone, Copy)]
pub(crate) struct Endless;

/// Counts the requests of a connection that are being answered.
#[derive(Clone, Default)]
pub(crate) struct Answering(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    requests: usize,
    /// The last response may not be written yet. Until then, the library would treat the end of the
    /// data as an error.
    is_unsent: bool,
    /// The current request needs a client that reads, and its response has not begun.
    needs_probe: bool,
    /// The task to wake when all requests are answered.
    reader: Option<Waker>,
}

impl Answering {
    /// Registers a request. It counts as answered when the returned value is dropped.
    pub(super) fn begin(&self) -> Request {
        self.0.lock().requests += 1;
        Request(self.clone())
    }

    /// Lets the current request end as soon as its client has closed the whole connection. Its handler must call this.
    pub(crate) fn end_on_disconnect(&self) {
        self.0.lock().needs_probe = true;
    }

    /// After a pipelined request, a probe could fall into the previous response.
    fn may_probe(&self) -> bool {
        let state = self.0.lock();
        state.needs_probe && !state.is_unsent
    }

    /// Records that the library has written all its data.
    fn flushed(&self) {
        let mut state = self.0.lock();
        if state.requests == 0 {
            state.is_unsent = false;
            if let Some(reader) = state.reader.take() {
                reader.wake();
            }
        }
    }

    /// Whether there are unanswered requests. If so, `cx` is woken when all are answered.
    fn poll_is_busy(&self, cx: &Context<'_>) -> bool {
        let mut state = self.0.lock();
        let is_busy = state.requests > 0 || state.is_unsent;
        state.reader = is_busy.then(|| cx.waker().clone());
        is_busy
    }
}

/// A request that is being answered.
pub(super) struct Request(Answering);

impl Request {
    /// Counts the request as answered at the end of this response, or at once if it is [`Endless`].
    pub(super) fn answer(self, response: http::Response<Body>) -> http::Response<Body> {
        self.0.0.lock().needs_probe = false;
        match response.extensions().get::<Endless>() {
            Some(Endless) => response,
            None => response.map(|body| self.until_sent(body)),
        }
    }

    /// Keeps the request registered until the body of its response is sent or dropped.
    fn until_sent(self, body: Body) -> Body {
        // The closure owns the request, so both are dropped with the body.
        Body::new(body.map_err(move |error| {
            let _request = &self;
            error
        }))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.requests -= 1;
        state.is_unsent = true;
    }
}

/// A connection that hides the end of the received data while requests are being answered.
pub(super) struct HalfClosed<S> {
    stream: S,
    answering: Answering,
    /// The client has closed its sending side.
    is_closed: bool,
    timeout: Option<Pin<Box<Sleep>>>,
    /// Data that was read in search of its end, and that the library has yet to get.
    read_ahead: VecDeque<u8>,
    probe: Probe,
}

impl<S> HalfClosed<S> {
    pub(super) fn new(stream: S, answering: Answering) -> HalfClosed<S> {
        HalfClosed {
            stream,
            answering,
            is_closed: false,
            timeout: None,
            read_ahead: VecDeque::new(),
            probe: Probe::default(),
        }
    }

    /// Restarts the timeout after a write, because the client may still read.
    fn postpone(&mut self) {
        if let Some(timeout) = &mut self.timeout {
            timeout.as_mut().reset(tokio::time::Instant::now() + HALF_CLOSED_MAX);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> HalfClosed<S> {
    /// Fails if the client has closed the whole connection. Otherwise `cx` is woken when that may have changed.
    fn check_disconnect(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.is_closed && self.read_ahead.len() < READ_AHEAD_BYTES_MAX {
            let mut bytes = [0; 512];
            let mut read = ReadBuf::new(&mut bytes);
            if Pin::new(&mut self.stream).poll_read(cx, &mut read)?.is_pending() {
                return Ok(());
            }
            self.is_closed = read.filled().is_empty();
            self.read_ahead.extend(read.filled());
            // The library may wait for this data.
            cx.waker().wake_by_ref();
        }
        if self.is_closed
            && let Poll::Ready(error) = self.probe.poll_error(cx, Pin::new(&mut self.stream))
        {
            return Err(error);
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HalfClosed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if !this.read_ahead.is_empty() {
            let count = io::Read::read(&mut this.read_ahead, buf.initialize_unfilled())?;
            buf.advance(count);
            return Poll::Ready(Ok(()));
        }
        if !this.is_closed {
            let before = buf.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
            this.is_closed = buf.filled().len() == before && buf.remaining() > 0;
        }
        if this.is_closed && this.answering.poll_is_busy(cx) {
            let timeout = this.timeout.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSED_MAX)));
            ready!(timeout.as_mut().poll(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for HalfClosed<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let skipped = self.probe.skip_sent(bufs.iter().map(|buf| buf.len()).sum());
        let written = if skipped > 0 {
            Ok(skipped)
        } else {
            ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))
        };
        self.postpone();
        Poll::Ready(written)
    }

    // Without this method, the HTTP library copies every response.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.answering.flushed();
        // The library stops reading if any byte follows a request, but it flushes whenever it is polled. After a flush,
        // it is also not in the middle of an interim response.
        if self.answering.may_probe() {
            self.check_disconnect(cx)?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
