//! Inspects HTTP/2 frames between a client's socket and the HTTP/2 library.
//!
//! ```text
//! socket ──▶ preface │ SETTINGS │ HEADERS │ DATA │ PING │ … ──▶ hyper
//!                                   │               └ Pings: GOAWAY for a client that sends too many
//!                                   └ Authorities: an authority that the library would refuse
//! ```
//!
//! Frames stay in the buffer into which they were read. Only the nine header bytes of each frame
//! are read, and header blocks are searched. Data is copied only if a read ended within a frame
//! header or a header block. The incomplete part then waits here for the rest.
//!
//! Sent frames are inspected only if pings are counted, because sent data resets the count.
//!
//! The library validates the frames. Unknown or invalid frames are passed on unchanged.

mod calls;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use self::calls::Calls;
use super::authority::Authorities;
use super::pings::Pings;

/// The start of an HTTP/2 connection, before the first frame.
pub(in crate::transport) const HTTP2_PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The largest frame with headers that is searched, in bytes. The library refuses larger frames, except from
/// peers, whose headers need no change.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Maximum number of frames of a header block that are searched together. This limits the buffered
/// data to 128 KiB. Later frames are not searched; the authority is at the beginning.
const BLOCK_FRAMES_MAX: usize = 8;
/// Bytes per read while incomplete data is buffered.
const READ_BYTES: usize = 4 << 10;

/// Size of a frame header: length, type, flags and stream.
const HEADER_BYTES: usize = 9;
const TYPE_DATA: u8 = 0;
const TYPE_HEADERS: u8 = 1;
const TYPE_RST_STREAM: u8 = 3;
const TYPE_PING: u8 = 6;
const TYPE_GOAWAY: u8 = 7;
const TYPE_CONTINUATION: u8 = 9;
const FLAG_ACK: u8 = 0x1;
const FLAG_END_STREAM: u8 = 0x1;
const FLAG_END_HEADERS: u8 = 0x4;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;

/// The error code and text of the GOAWAY for too many pings, as in grpc-go. grpc-go's clients
/// detect the text and then ping less often.
const ENHANCE_YOUR_CALM: u32 = 11;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";
/// Time for a client to disconnect after a GOAWAY. If the socket were closed with unread data, the
/// client might not receive the GOAWAY.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An HTTP/2 connection from which the library reads.
pub(in crate::transport) struct Frames<S> {
    stream: S,
    /// Remaining bytes of the preface or the current frame, which are passed on unchanged.
    passing: usize,
    /// Incomplete data that waits for the next read.
    held: BytesMut,
    /// Number of bytes at the start of `held` that the library can read.
    released: usize,
    authorities: Authorities,
    /// `None` if pings are not limited.
    calls: Option<Box<Calls>>,
    /// Set if the client pinged too often. After that, only the GOAWAY is sent.
    closing: Option<Closing>,
}

/// The state of a connection that is being closed because of too many pings.
struct Closing {
    goaway: BytesMut,
    linger: Option<Pin<Box<Sleep>>>,
    /// The task to wake when the library has finished sending the current frame.
    reader: Option<Waker>,
}

impl<S> Frames<S> {
    /// `pings` is `None` if clients can ping without a limit.
    pub(in crate::transport) fn new(stream: S, pings: Option<Pings>) -> Frames<S> {
        Frames {
            stream,
            passing: HTTP2_PREFACE.len(),
            held: BytesMut::new(),
            released: 0,
            authorities: Authorities::default(),
            calls: pings.map(|pings| Box::new(Calls::new(pings))),
            closing: None,
        }
    }

    /// Inspects the data that was read, and returns how many bytes can be passed on. The rest
    /// starts with an incomplete frame.
    fn look(&mut self, read: &mut [u8]) -> usize {
        let mut at = 0;
        loop {
            let step = self.passing.min(read.len() - at);
            (at, self.passing) = (at + step, self.passing - step);
            let rest = read.get_mut(at..).unwrap_or_default();
            let Some(frame) = Frame::at(rest, 0) else { return at };
            self.passing = frame.whole;
            if frame.kind == TYPE_HEADERS && frame.whole <= HEADER_BYTES + FRAME_BYTES_MAX {
                let mut fragments = [const { 0..0 }; BLOCK_FRAMES_MAX];
                let Some(count) = block(rest, &mut fragments) else {
                    self.passing = 0;
                    return at;
                };
                self.rewrite(rest, fragments.get(..count).unwrap_or_default());
            }
            if let Some(calls) = &mut self.calls
                && calls.is_one_too_many(&frame)
            {
                self.closing = Some(Closing::new(calls.last_stream));
                return at;
            }
        }
    }

    fn rewrite(&mut self, frames: &mut [u8], fragments: &[Range<usize>]) {
        if let [fragment] = fragments {
            self.authorities.rewrite(frames.get_mut(fragment.clone()).unwrap_or_default());
            return;
        }
        let mut block = Vec::new();
        for fragment in fragments {
            block.extend_from_slice(frames.get(fragment.clone()).unwrap_or_default());
        }
        self.authorities.rewrite(&mut block);
        if fragments.len() == BLOCK_FRAMES_MAX {
            self.authorities.forget();
        }
        // The length has not changed.
        let mut block = &block[..];
        for fragment in fragments {
            block.copy_to_slice(frames.get_mut(fragment.clone()).unwrap_or_default());
        }
    }
}

impl Closing {
    /// `last_stream` is the last stream that was processed. The client can retry calls of later
    /// streams.
    fn new(last_stream: u32) -> Closing {
        let mut goaway = BytesMut::new();
        let length = u32::try_from(8 + TOO_MANY_PINGS.len()).unwrap_or_default();
        goaway.put_uint(u64::from(length), 3);
        goaway.put_slice(&[TYPE_GOAWAY, 0, 0, 0, 0, 0]);
        goaway.put_u32(last_stream);
        goaway.put_u32(ENHANCE_YOUR_CALM);
        goaway.put_slice(TOO_MANY_PINGS);
        Closing { goaway, linger: None, reader: None }
    }
}

/// A frame header.
struct Frame {
    /// Size of the frame including its header, in bytes.
    whole: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl Frame {
    fn at(frames: &[u8], at: usize) -> Option<Frame> {
        let header = frames.get(at..)?.first_chunk::<HEADER_BYTES>()?;
        let &[high, middle, low, kind, flags, stream @ ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let stream = u32::from_be_bytes(stream) & 0x7fff_ffff;
        Some(Frame { whole: HEADER_BYTES + length, kind, flags, stream })
    }
}

/// Finds the fragments of the header block at the start of `frames` and returns their number.
/// Returns `None` if the block is incomplete.
fn block(frames: &[u8], fragments: &mut [Range<usize>; BLOCK_FRAMES_MAX]) -> Option<usize> {
    let mut at = 0;
    for (count, fragment) in fragments.iter_mut().enumerate() {
        let frame = Frame::at(frames, at)?;
        let is_first = count == 0;
        let goes_on =
            frame.kind == TYPE_CONTINUATION && frame.whole <= HEADER_BYTES + FRAME_BYTES_MAX;
        if !is_first && !goes_on {
            // This is an error, which the library detects too.
            return Some(count);
        }
        let (start, end) = (at + HEADER_BYTES, at + frame.whole);
        let payload = frames.get(start..end)?;
        let has = |flag| is_first && frame.flags & flag != 0;
        let before = usize::from(has(FLAG_PADDED)) + if has(FLAG_PRIORITY) { 5 } else { 0 };
        let after = payload.first().filter(|_| has(FLAG_PADDED)).copied().map_or(0, usize::from);
        // If the padding is longer than the payload, the fragment is empty.
        *fragment = start + before..(end.saturating_sub(after)).max(start + before);
        if frame.flags & FLAG_END_HEADERS != 0 {
            return Some(count + 1);
        }
        at = end;
    }
    Some(BLOCK_FRAMES_MAX)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    /// Sends the GOAWAY and waits until the client disconnects or [`CLOSE_TIMEOUT`] has passed.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(closing) = &mut self.closing else { return Poll::Ready(Ok(())) };
        let stream = &mut self.stream;
        if self.calls.as_ref().is_some_and(|calls| !calls.sent.is_between_frames()) {
            closing.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        while !closing.goaway.is_empty() {
            let written = ready!(Pin::new(&mut *stream).poll_write(cx, &closing.goaway))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            closing.goaway.advance(written);
        }
        if closing.linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
        }
        let linger = closing.linger.get_or_insert_with(|| Box::pin(sleep(CLOSE_TIMEOUT)));
        if linger.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        loop {
            let mut chunk = [0; READ_BYTES];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut *stream).poll_read(cx, &mut chunk))?;
            if chunk.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Frames<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.released == 0 {
            if this.closing.is_some() {
                return this.poll_close(cx);
            }
            if this.held.is_empty() {
                let before = buf.filled().len();
                ready!(Pin::new(&mut this.stream).poll_read(cx, buf))?;
                let read = buf.filled_mut().get_mut(before..).unwrap_or_default();
                let passed = this.look(read);
                let is_over = read.is_empty();
                this.held.extend_from_slice(read.get(passed..).unwrap_or_default());
                buf.set_filled(before + passed);
                if passed > 0 || is_over {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let mut chunk = [0; READ_BYTES];
                let mut chunk = ReadBuf::new(&mut chunk);
                ready!(Pin::new(&mut this.stream).poll_read(cx, &mut chunk))?;
                let mut held = std::mem::take(&mut this.held);
                held.extend_from_slice(chunk.filled());
                // At the end of the stream, pass on the incomplete data.
                let is_over = chunk.filled().is_empty();
                this.released = if is_over { held.len() } else { this.look(&mut held) };
                this.held = held;
            }
        }
        let length = this.released.min(buf.remaining());
        buf.put_slice(&this.held.split_to(length));
        this.released -= length;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Frames<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let Some(calls) = &mut this.calls else {
            return Pin::new(&mut this.stream).poll_write(cx, buf);
        };
        let Some(closing) = &mut this.closing else {
            let written = ready!(Pin::new(&mut this.stream).poll_write(cx, buf))?;
            calls.sent(buf.get(..written).unwrap_or_default());
            return Poll::Ready(Ok(written));
        };
        if calls.sent.is_between_frames() {
            // Discard all data after the GOAWAY.
            return Poll::Ready(Ok(buf.len()));
        }
        let rest = buf.get(..calls.sent.step(buf)).unwrap_or_default();
        let written = ready!(Pin::new(&mut this.stream).poll_write(cx, rest))?;
        calls.sent(buf.get(..written).unwrap_or_default());
        if calls.sent.is_between_frames()
            && let Some(reader) = closing.reader.take()
        {
            reader.wake();
        }
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.closing.is_some() {
            let first = bufs.iter().find(|buf| !buf.is_empty()).map_or(&[][..], |buf| buf);
            return self.poll_write(cx, first);
        }
        let this = &mut *self;
        let written = ready!(Pin::new(&mut this.stream).poll_write_vectored(cx, bufs))?;
        if let Some(calls) = &mut this.calls {
            let mut rest = written;
            for buf in bufs {
                let step = buf.len().min(rest);
                calls.sent(buf.get(..step).unwrap_or_default());
                rest -= step;
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
