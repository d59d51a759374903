//! Combines small writes, so that one system call sends several responses.
//!
//! Responses that become ready together, for example those of one raft batch or of many keepalives,
//! are written by the task of their connection. This task wakes up for the first response. If it
//! flushed immediately, each response would be sent separately. The first flush therefore returns
//! `Pending` once, so that the calls of the connection run again and add their responses. If there are
//! none, almost no time is lost. gRPC's transport in Go, and therefore etcd, does similarly
//! (`loopyWriter.run` in internal/transport/controlbuf.go yields when it has little to write).
//!
//! The HTTP/2 library also flushes after each DATA frame of 256 bytes or more, before it takes the next frame.
//! Such frames are sent together too, because a copy costs less than a system call that wakes the client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size limit of the buffer in bytes. Larger writes are neither delayed nor copied.
const GATHERED_BYTES_MAX: usize = 16 << 10;
/// The same for HTTP/2: eight full frames with their headers.
const GATHERED_FRAMES_BYTES_MAX: usize = 129 << 10;

/// A stream that buffers small writes until the second flush.
pub(super) struct Gather<S> {
    stream: S,
    gathered: BytesMut,
    /// Whether a flush has already returned `Pending`.
    yielded: bool,
    is_http2: bool,
    /// Whether the next flush only ends a DATA frame.
    ends_frame: bool,
}

impl<S: AsyncWrite + Unpin> Gather<S> {
    pub(super) fn new(stream: S) -> Gather<S> {
        let gathered = BytesMut::new();
        Gather { stream, gathered, yielded: false, is_http2: false, ends_frame: false }
    }

    /// For the HTTP/2 library, which flushes each time that its connection is polled.
    pub(super) fn for_http2(stream: S) -> Gather<S> {
        Gather { is_http2: true, ..Gather::new(stream) }
    }

    /// Writes the buffered data.
    fn poll_write_gathered(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.gathered.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.gathered))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.gathered.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    fn is_worth_gathering(&self, length: usize) -> bool {
        // A client can allow larger frames than the usual 16 KiB.
        length <= GATHERED_BYTES_MAX * if self.is_http2 { 2 } else { 1 }
    }

    fn has_space_for(&self, length: usize) -> bool {
        let limit = if self.is_http2 { GATHERED_FRAMES_BYTES_MAX } else { GATHERED_BYTES_MAX };
        self.gathered.len().saturating_add(length) <= limit
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gather<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gather<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = bufs.iter().map(|buf| buf.len()).sum();
        let is_gathered = self.is_worth_gathering(length);
        if !is_gathered || !self.has_space_for(length) {
            ready!(self.poll_write_gathered(cx))?;
        }
        if !is_gathered {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        }
        // The library passes the payload of such a frame in a slice of its own.
        self.ends_frame = self.is_http2 && bufs.len() > 1;
        if length > GATHERED_BYTES_MAX && self.gathered.is_empty() {
            self.gathered.reserve(GATHERED_FRAMES_BYTES_MAX);
        }
        bufs.iter().for_each(|buf| self.gathered.extend_from_slice(buf));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.is_http2 || self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.ends_frame) {
            // The next poll flushes the frame, if no other follows.
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        if !self.gathered.is_empty() && !self.yielded {
            self.yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_write_gathered(cx))?;
        self.yielded = false;
        if self.gathered.try_reclaim(2 * GATHERED_BYTES_MAX) {
            // An idle connection does not keep a large buffer.
            self.gathered = BytesMut::new();
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_gathered(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Records each write and accepts at most `room` bytes per write.
    #[derive(Default)]
    struct Wire {
        writes: Vec<Vec<u8>>,
        room: usize,
    }

    impl AsyncWrite for Wire {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = buf.len().min(self.room);
            self.writes.push(buf[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn flush_once(stream: &mut Gather<Wire>) -> bool {
        poll_fn(|cx| Poll::Ready(Pin::new(&mut *stream).poll_flush(cx).is_ready())).await
    }

    #[tokio::test]
    async fn what_is_written_before_the_flush_has_yielded_goes_along() {
        let mut stream = Gather::new(Wire { room: usize::MAX, ..Wire::default() });
        stream.write_all(b"a").await.unwrap();
        assert!(!flush_once(&mut stream).await, "the others first");
        stream.write_all(b"b").await.unwrap();
        assert!(flush_once(&mut stream).await, "they have had their turn");
        assert_eq!(stream.stream.writes, [b"ab".to_vec()]);
        assert!(flush_once(&mut stream).await, "there is nothing to wait with");
        stream.write_all(b"c").await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(stream.stream.writes, [b"ab".to_vec(), b"c".to_vec()]);
    }

    #[tokio::test]
    async fn large_writes_go_out_at_once_and_in_order() {
        let mut stream = Gather::new(Wire { room: 10_000, ..Wire::default() });
        let large = vec![2; GATHERED_BYTES_MAX];
        stream.write_all(&[1; 100]).await.unwrap();
        stream.write_all(&large).await.unwrap();
        assert!(!stream.stream.writes.is_empty(), "no room for both");
        stream.shutdown().await.unwrap();
        let written = stream.stream.writes.concat();
        assert_eq!(written, [vec![1; 100], large].concat());
    }

    #[tokio::test]
    async fn full_frames_are_sent_together_and_their_buffer_is_freed() {
        let mut stream = Gather::for_http2(Wire { room: usize::MAX, ..Wire::default() });
        let frames: Vec<_> = (0..10).map(|number| vec![number; 9 + (16 << 10)]).collect();
        for frame in &frames {
            stream.write_all_buf(&mut bytes::Buf::chain(&frame[..9], &frame[9..])).await.unwrap();
            assert!(flush_once(&mut stream).await);
        }
        stream.flush().await.unwrap();
        assert!(stream.stream.writes == [frames[..8].concat(), frames[8..].concat()]);
        assert!(!stream.gathered.try_reclaim(1));
    }

    #[tokio::test]
    async fn frames_of_any_size_that_the_library_has_queued_share_writes() {
        for size in [30, 255, 256, 300, 2_000, 16_000] {
            let mut wire = Wire { room: usize::MAX, ..Wire::default() };
            let (silent, _peer) = tokio::io::duplex(1);
            let stream = Gather::for_http2(tokio::io::join(silent, &mut wire));
            let (mut client, mut connection) = h2::client::handshake(stream).await.unwrap();
            let request = http::Request::post("http://server/").body(()).unwrap();
            let (_response, mut body) = client.send_request(request, false).unwrap();
            let frames = 48_000 / size;
            (0..frames).for_each(|_| body.send_data(vec![0; size].into(), false).unwrap());
            for _ in 0..2 * frames {
                assert!(futures_util::FutureExt::now_or_never(&mut connection).is_none());
            }
            drop(connection);
            let bytes = wire.writes.concat().len();
            assert!(bytes > frames * (9 + size), "{size}: {bytes} bytes");
            let writes = wire.writes.len();
            assert!(writes <= bytes.div_ceil(GATHERED_BYTES_MAX), "{size}: {writes} writes");
        }
    }

    #[tokio::test]
    async fn a_closed_wire_is_an_error() {
        let mut stream = Gather::new(Wire::default());
        stream.write_all(b"a").await.unwrap();
        let error = stream.flush().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }

    #[tokio::test]
    async fn reads_pass() {
        let (near, mut far) = tokio::io::duplex(64);
        far.write_all(b"hello").await.unwrap();
        let mut read = [0; 5];
        Gather::new(near).read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"hello");
    }
}
