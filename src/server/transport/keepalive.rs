//! Closes a connection between members when it is dead, but not when it is slow.
//!
//! hyper closes a connection if the response to its ping is late. On a thin link, a ping waits for seconds behind a
//! large message, which then has to be sent again. So hyper only sends the pings here, and any progress counts like
//! their response: bytes that arrive, or a blocked write that continues.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// hyper's own timeout for a ping is this many times longer. It ends a connection that makes progress in vain.
pub(super) const LATE_PING_FACTOR: u32 = 100;
/// Maximum number of bytes that are read while hyper does not read.
const READ_AHEAD_BYTES_MAX: usize = 16 * 1024;

/// The result fails when `stream` has made no progress for `interval`, after which hyper sends a ping, and then for
/// `timeout`.
pub(super) fn watched<S>(stream: S, interval: Duration, timeout: Duration) -> Watched<S> {
    Watched {
        stream,
        interval,
        timeout,
        progress_at: Instant::now(),
        timer: Box::pin(sleep(interval)),
        is_pinged: false,
        is_write_blocked: false,
        read_ahead: BytesMut::new(),
    }
}

pub(super) struct Watched<S> {
    stream: S,
    interval: Duration,
    timeout: Duration,
    progress_at: Instant,
    timer: Pin<Box<Sleep>>,
    /// Whether `interval` has passed without progress, so that the timer runs for `timeout`.
    is_pinged: bool,
    is_write_blocked: bool,
    /// Bytes that have arrived, and that hyper has yet to read.
    read_ahead: BytesMut,
}

impl<S: AsyncRead + Unpin> Watched<S> {
    fn note_progress(&mut self) {
        self.progress_at = Instant::now();
        // A busy connection does not move its timer for each read.
        if std::mem::take(&mut self.is_pinged) {
            self.timer.as_mut().reset(self.progress_at + self.interval);
        }
    }

    /// Whether bytes have arrived that hyper has not read. It reads nothing while it cannot write a ping, and the
    /// kernel lets a blocked write continue only when a third of its buffer is free.
    fn reads_ahead(&mut self, cx: &mut Context<'_>) -> bool {
        let mut room = vec![0; READ_AHEAD_BYTES_MAX - self.read_ahead.len()];
        let mut room = ReadBuf::new(&mut room);
        // After an error nothing has arrived, so the connection fails anyway.
        let _ = Pin::new(&mut self.stream).poll_read(cx, &mut room);
        self.read_ahead.extend_from_slice(room.filled());
        !room.filled().is_empty()
    }

    /// Returns the error once the connection counts as dead.
    fn poll_dead<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        while self.timer.as_mut().poll(cx).is_ready() {
            if self.is_pinged && self.reads_ahead(cx) {
                self.note_progress();
                // hyper may be waiting for these bytes after all.
                cx.waker().wake_by_ref();
                continue;
            }
            if self.is_pinged {
                let text = format!("no response to a ping within {:?}", self.timeout);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
            }
            let (now, ping_at) = (Instant::now(), self.progress_at + self.interval);
            self.is_pinged = ping_at <= now;
            // The timeout begins now and not at `ping_at`, because this process may have been paused.
            let deadline = if self.is_pinged { now + self.timeout } else { ping_at };
            self.timer.as_mut().reset(deadline);
        }
        Poll::Pending
    }

    /// Passes on the result of a write. One that was not blocked shows nothing, because a buffer takes it.
    fn after_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let was_blocked = std::mem::replace(&mut self.is_write_blocked, written.is_pending());
        if written.is_pending() {
            return self.poll_dead(cx);
        }
        if was_blocked {
            self.note_progress();
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let length = self.read_ahead.len().min(buf.remaining());
            self.read_ahead.copy_to_slice(buf.initialize_unfilled_to(length));
            buf.advance(length);
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if read.is_pending() {
            return self.poll_dead(cx);
        }
        self.note_progress();
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.after_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.after_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// A flush that succeeds shows nothing: that of a socket always does, even while writes are blocked.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        if flushed.is_pending() { self.after_write(cx, flushed) } else { flushed }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(cx);
        if closed.is_pending() { self.poll_dead(cx) } else { closed }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn connection() -> (Watched<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(1);
        (watched(near, SECOND, 3 * SECOND), far)
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_lives_while_bytes_arrive() {
        let (mut near, mut far) = connection();
        let began = Instant::now();
        let trickle = async {
            for _ in 0..5 {
                sleep(3 * SECOND).await;
                far.write_u8(7).await.unwrap();
            }
        };
        let mut bytes = [0; 6];
        let (read, ()) = tokio::join!(near.read_exact(&mut bytes), trickle);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 5 * 3 + 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_lives_while_a_blocked_write_continues() {
        let (mut near, mut far) = connection();
        let began = Instant::now();
        let trickle = async {
            for _ in 0..5 {
                sleep(3 * SECOND).await;
                far.read_u8().await.unwrap();
            }
        };
        let (written, ()) = tokio::join!(near.write_all(&[7; 10]), trickle);
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 5 * 3 + 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_lives_while_bytes_arrive_that_nobody_reads() {
        let (mut near, mut far) = connection();
        let began = Instant::now();
        let trickle = async {
            for byte in 0..3 {
                far.write_u8(byte).await.unwrap();
            }
        };
        let write = async { near.write_all(&[7; 10]).await.unwrap_err() };
        let (error, _) = tokio::join!(write, tokio::time::timeout(60 * SECOND, trickle));
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 3 * 4 + 4);
        for byte in 0..3 {
            assert_eq!(near.read_u8().await.unwrap(), byte);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_was_paused_waits_for_the_response_to_its_ping() {
        let (mut near, _far) = connection();
        tokio::time::advance(60 * SECOND).await;
        let resumed = Instant::now();
        near.write_u8(7).await.unwrap();
        near.read_u8().await.unwrap_err();
        assert_eq!(resumed.elapsed().as_secs(), 3);
    }
}
