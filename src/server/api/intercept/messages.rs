//! Counts the messages and bytes of a body, and refuses messages that are too large.
//!
//! Only the prefixes of the messages are read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame};
use kvorum_member::metrics::GrpcMethod;
use parking_lot::Mutex;
use tonic::Status;

use super::InterceptorState;
use super::received::{PREFIX_BYTES, Received};

/// The body of a request. It counts messages and bytes. A message above the limit fails with
/// grpc-go's error before it is read into memory.
pub(in crate::api) struct RequestBody {
    pub(super) body: axum::body::Body,
    pub(super) messages: Messages,
    pub(super) shared: Arc<InterceptorState>,
    pub(super) method: Arc<GrpcMethod>,
    /// What [`RequestBody::peek_only_message`] has read. The body returns it first.
    pub(super) peeked: VecDeque<Polled>,
    pub(super) received: Arc<Mutex<Received>>,
}

/// A frame, an error, or the end of a body.
type Polled = Option<Result<Frame<Bytes>, Status>>;

/// A usual request has a frame with its message, perhaps an empty one, and its end.
const PEEKED_MAX: usize = 3;

impl RequestBody {
    /// Returns the message if the body is one uncompressed message in one frame. The body can still be
    /// read from its beginning.
    pub(in crate::api) async fn peek_only_message(&mut self) -> Option<Bytes> {
        let mut message = None;
        for _ in 0..PEEKED_MAX {
            let polled = poll_fn(|cx| self.poll_counted(cx)).await;
            self.peeked.push_back(polled);
            let Some(frame) = self.peeked.back()? else { return message };
            let data = frame.as_ref().ok()?.data_ref()?;
            if !data.is_empty() {
                let ([flags, len @ ..], payload) = data.split_first_chunk::<PREFIX_BYTES>()?;
                if message.is_some()
                    || *flags != 0
                    || u32::from_be_bytes(*len) as usize != payload.len()
                {
                    return None;
                }
                message = Some(data.slice(PREFIX_BYTES..));
            }
            if self.body.is_end_stream() {
                return message;
            }
        }
        None
    }

    fn poll_counted(&mut self, cx: &mut Context<'_>) -> Poll<Polled> {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            None => None,
            Some(Err(error)) => Some(Err(Status::from_error(error.into()))),
            Some(Ok(frame)) => {
                let limit = self.shared.settings.max_message_bytes;
                let data = frame.data_ref().map_or(&[][..], |data| data);
                match self.messages.pass(data, limit) {
                    Ok(passed) => {
                        let metrics = &self.shared.metrics;
                        self.method.msg_received.inc_by(passed.messages);
                        metrics.network_client_grpc_received_bytes_total.inc_by(passed.bytes);
                        if let Some(data) = frame.data_ref() {
                            // A stream would keep the buffer of its first message for as long as it runs.
                            let kept = if self.method.streaming { &Bytes::new() } else { data };
                            self.received.lock().add(kept, passed.bytes);
                        }
                        Some(Ok(frame))
                    }
                    Err(size) => Some(Err(Status::resource_exhausted(format!(
                        "grpc: received message larger than max ({size} vs. {limit})"
                    )))),
                }
            }
        })
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Polled> {
        self.peeked.pop_front().map_or_else(|| self.poll_counted(cx), Poll::Ready)
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_empty() && self.body.is_end_stream()
    }
}

/// Finds gRPC messages in the chunks of a body. A message is one byte of flags, four bytes of
/// length (big endian) and the payload.
#[derive(Default)]
pub(super) struct Messages {
    /// The bytes of the current prefix that were received; the others are zero.
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    /// Remaining payload bytes of the current message.
    rest: u32,
}

/// The result of [`Messages::pass`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Passed {
    /// Number of completed messages.
    pub(super) messages: u64,
    /// Payload bytes, without prefixes.
    pub(super) bytes: u64,
}

impl Messages {
    /// Whether the last chunk ended with a message.
    pub(super) fn is_between(&self) -> bool {
        self.rest == 0 && self.prefix_len == 0
    }

    /// Processes a chunk. The error is the size of a message above `limit`.
    pub(super) fn pass(&mut self, mut piece: &[u8], limit: u32) -> Result<Passed, u32> {
        let mut passed = Passed::default();
        loop {
            if self.rest > 0 {
                let take = piece.len().min(self.rest as usize);
                piece = piece.split_at_checked(take).map_or(&[], |(_, later)| later);
                passed.bytes += take as u64;
                self.rest -= u32::try_from(take).unwrap_or(self.rest);
                if self.rest > 0 {
                    return Ok(passed);
                }
                passed.messages += 1;
            }
            let Some((byte, later)) = piece.split_first() else { return Ok(passed) };
            piece = later;
            if let Some(slot) = self.prefix.get_mut(self.prefix_len) {
                *slot = *byte;
            }
            self.prefix_len += 1;
            if self.prefix_len == PREFIX_BYTES {
                let [_flags, length @ ..] = self.prefix;
                let length = u32::from_be_bytes(length);
                if length > limit {
                    return Err(length);
                }
                self.prefix_len = 0;
                self.rest = length;
                passed.messages += u64::from(length == 0);
            }
        }
    }
}
