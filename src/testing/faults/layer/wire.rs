//! gRPC's messages in the bytes of a body. A *frame* is a message with its prefix of five bytes.

use std::io::Read as _;

use axum::body::Body;
use axum::response::Response;
use bytes::{BufMut as _, Bytes, BytesMut};
use http::HeaderMap;
use http_body::Frame;
use prost::Message;
use tonic::Status;

const PREFIX_BYTES: usize = 5;

/// Larger requests are passed on unread, and larger compressed messages are not decoded.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Splits the data of a body into frames.
#[derive(Default)]
pub(super) struct Frames(BytesMut);

impl Frames {
    pub(super) fn push(&mut self, data: &[u8]) {
        self.0.extend_from_slice(data);
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The bytes after the last complete frame.
    pub(super) fn rest(&mut self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| self.0.split().freeze())
    }

    /// The next frame, if it is complete.
    pub(super) fn next(&mut self) -> Option<Bytes> {
        let &[_, a, b, c, d] = self.0.first_chunk()?;
        let len = PREFIX_BYTES.saturating_add(u32::from_be_bytes([a, b, c, d]) as usize);
        (self.0.len() >= len).then(|| self.0.split_to(len).freeze())
    }
}

/// The message in a frame; `None` if it is invalid.
pub(super) fn decode<M: Message + Default>(frame: &Bytes) -> Option<M> {
    let payload = frame.get(PREFIX_BYTES..)?;
    if frame.starts_with(&[0]) {
        return M::decode(frame.slice(PREFIX_BYTES..)).ok();
    }
    let mut plain = Vec::new();
    let mut gzip = flate2::read::GzDecoder::new(payload).take(MESSAGE_BYTES_MAX as u64);
    gzip.read_to_end(&mut plain).ok()?;
    M::decode(Bytes::from(plain)).ok()
}

/// The frame of a message.
pub(super) fn encode(message: &impl Message) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(u32::try_from(message.encoded_len()).unwrap_or(u32::MAX));
    frame.extend(message.encode_to_vec());
    frame.into()
}

/// The response of a call that fails before its first message.
pub(crate) fn failure(status: Status) -> Response {
    status.into_http::<Body>()
}

/// The last part of a response that ends with this status.
pub(super) fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // This fails only for metadata that is no valid header, and these statuses have none.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

/// The error in headers or trailers.
pub(super) fn error_in(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != tonic::Code::Ok)
}
