//! gRPC calls as HTTP/2 requests on a channel.
//!
//! tonic's own client treats each call as a stream, with two buffers, an extra frame and copies of all headers.
//! It also tells only in a text that a server does not speak gRPC.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, Version};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost::Message;
use tokio_stream::{Stream, StreamExt as _};
use tonic::body::Body;
use tonic::codec::{BufferSettings, EncodeBody};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_prost::{ProstDecoder, ProstEncoder};
use tower::ServiceExt as _;

/// A message begins with a flag for compression, and its length in four bytes.
const PREFIX_BYTES: usize = 5;

/// The source of a [`Status`] whose response was no gRPC, such as an error page of a proxy.
#[derive(Debug, thiserror::Error)]
#[error("the server answers with the HTTP status {0}, not with gRPC")]
pub(super) struct NotGrpc(pub(super) StatusCode);

/// A call that has not been sent yet.
pub(super) struct Outgoing {
    pub(super) channel: Channel,
    pub(super) method: &'static str,
    pub(super) headers: HeaderMap,
    /// A larger response is an error with the code `OutOfRange`.
    pub(super) response_bytes_max: usize,
}

impl Outgoing {
    /// Sends one encoded request, and returns the one encoded response.
    pub(super) async fn unary(self, request: Bytes) -> Result<Bytes, Status> {
        let bytes_max = self.response_bytes_max;
        let response = self.send(Body::new(OneFrame::of(&request)?)).await?;
        read_message(response.into_body(), bytes_max).await
    }

    /// Sends a stream of requests. It returns when the server has begun to answer, which etcd does with its
    /// first response.
    pub(super) async fn streaming<Q, A>(
        self,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let bytes_max = self.response_bytes_max;
        let encoder = ProstEncoder::new(BufferSettings::default());
        let body = EncodeBody::new_client(encoder, requests.map(Ok), None, None);
        let response = self.send(Body::new(body)).await?;
        let decoder = ProstDecoder::new(BufferSettings::default());
        if response.headers().contains_key(Status::GRPC_STATUS) {
            // The stream has ended without a message or an error.
            return Ok(Streaming::new_empty(decoder, response.into_body()));
        }
        let body = response.into_body();
        Ok(Streaming::new_response(decoder, body, StatusCode::OK, None, Some(bytes_max)))
    }

    async fn send(self, body: Body) -> Result<Response<Body>, Status> {
        let mut request = http::Request::new(body);
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::from_static(self.method);
        *request.headers_mut() = self.headers;
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        request.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        let response = self.channel.oneshot(request).await;
        let response = response.map_err(|error| Status::from_error(error.into()))?;
        // A server that refuses a call at once puts its status into the headers.
        match outcome(response.headers()) {
            Some(Err(status)) => Err(status),
            None if !is_grpc(&response) => Err(not_grpc(response.status())),
            Some(Ok(())) | None => Ok(response),
        }
    }
}

/// How the call has ended, if these headers or trailers say so.
fn outcome(headers: &HeaderMap) -> Option<Result<(), Status>> {
    if headers.get(Status::GRPC_STATUS)? == "0" {
        return Some(Ok(()));
    }
    Status::from_header_map(headers).map(Err)
}

fn is_grpc(response: &Response<Body>) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE);
    response.status() == StatusCode::OK
        && content_type.is_some_and(|text| text.as_bytes().starts_with(b"application/grpc"))
}

/// The codes are those that gRPC's specification assigns to HTTP statuses.
fn not_grpc(http_status: StatusCode) -> Status {
    let code = match http_status.as_u16() {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    let cause = NotGrpc(http_status);
    let mut status = Status::new(code, cause.to_string());
    status.set_source(Arc::new(cause));
    status
}

/// Reads the body of a unary response to its end.
async fn read_message(mut body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    // Most responses arrive in one frame. They are not copied.
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let data = match frame?.into_data() {
            Ok(data) => data,
            Err(frame) => {
                let Some(ended) = frame.trailers_ref().and_then(outcome) else { break };
                ended?;
                return without_prefix(if all.is_empty() { first } else { all.freeze() });
            }
        };
        if first.is_empty() && all.is_empty() {
            first = data;
        } else {
            all.put(std::mem::take(&mut first));
            all.put(data);
        }
        if (first.len() + all.len()).saturating_sub(PREFIX_BYTES) > bytes_max {
            return Err(Status::out_of_range(format!(
                "the response is larger than the limit of {bytes_max} bytes"
            )));
        }
    }
    Err(Status::unavailable("the server has ended the call without a status"))
}

fn without_prefix(mut message: Bytes) -> Result<Bytes, Status> {
    // The request does not allow compression.
    let is_plain = message.try_get_u8().is_ok_and(|flag| flag == 0);
    match message.try_get_u32() {
        Ok(length) if is_plain && length as usize == message.len() => Ok(message),
        _ => Err(Status::internal("the response is not one gRPC message")),
    }
}

/// The body of a unary request. Its only frame also ends the stream.
struct OneFrame(Option<Bytes>);

impl OneFrame {
    fn of(message: &[u8]) -> Result<OneFrame, Status> {
        let Ok(length) = u32::try_from(message.len()) else {
            return Err(Status::invalid_argument(
                kvorum_member::error::Error::RequestTooLarge.to_string(),
            ));
        };
        let mut frame = Vec::with_capacity(PREFIX_BYTES + message.len());
        frame.put_u8(0);
        frame.put_u32(length);
        frame.put_slice(message);
        Ok(OneFrame(Some(frame.into())))
    }
}

impl http_body::Body for OneFrame {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|data| Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;

    /// Reads a response with these frames and this status, with a limit of three bytes.
    async fn read(frames: &[&'static [u8]], status: Option<Status>) -> Result<Bytes, Code> {
        let mut frames: Vec<_> =
            frames.iter().map(|data| Frame::data(Bytes::from(*data))).collect();
        if let Some(status) = status {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            frames.push(Frame::trailers(trailers));
        }
        let body = StreamBody::new(tokio_stream::iter(frames).map(Ok::<_, Infallible>));
        read_message(Body::new(body), 3).await.map_err(|status| status.code())
    }

    #[tokio::test]
    async fn a_response_is_one_whole_message_and_a_status() {
        let ok = || Some(Status::ok(""));
        assert_eq!(read(&[b"\0\0\0\0\x03abc"], ok()).await, Ok("abc".into()));
        assert_eq!(read(&[b"", b"\0\0", b"\0\0\x03a", b"bc"], ok()).await, Ok("abc".into()));
        assert_eq!(read(&[b"\0\0\0\0\0"], ok()).await, Ok("".into()));
        assert_eq!(read(&[b"\0\0\0\0\x04abcd"], ok()).await, Err(Code::OutOfRange));
        assert_eq!(read(&[b"\0\0\0\0\x03ab"], ok()).await, Err(Code::Internal));
        assert_eq!(read(&[b"\x01\0\0\0\x03abc"], ok()).await, Err(Code::Internal));
        assert_eq!(read(&[], ok()).await, Err(Code::Internal));
        assert_eq!(read(&[b"\0\0\0\0\x03abc"], None).await, Err(Code::Unavailable));
        let aborted = Some(Status::aborted(""));
        assert_eq!(read(&[b"\0\0\0\0\x03abc"], aborted).await, Err(Code::Aborted));
    }
}
