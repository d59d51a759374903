//! Answers the usual form of a unary call without tonic's codec.
//!
//! tonic treats each call as two streams, with a buffer of 8 KiB for each, and copies the messages
//! through them. Most requests arrive as one uncompressed message in one frame. They are decoded in
//! place, and the response is encoded into a buffer of its size. All other requests, and so all invalid
//! ones, go to the generated service unchanged.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Body, Frame};
use prost::Message;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};

use super::pieces;
use crate::api::intercept::{PREFIX_BYTES, RequestBody, Response};
use crate::api::status::status;
use crate::error::Error;

static ENCODING_KEY: HeaderName = HeaderName::from_static("grpc-encoding");

/// Runs long work in its own task, so that it does not delay the other calls of the connection. Dropping
/// the future cancels it.
pub(super) async fn apart<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let mut task = JoinSet::new();
    task.spawn(work);
    match task.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) if error.is_panic() => {
            Err(Status::internal(format!("{error}; please report this bug")))
        }
        _ => Err(status(Error::Stopped)),
    }
}

/// Answers a call with `method`, or else with the `generated` service.
pub(super) fn answer<Q, A, F, S>(
    mut request: http::Request<RequestBody>,
    generated: S,
    method: impl FnOnce(tonic::Request<Q>) -> F + Send + 'static,
) -> BoxFuture<Response, Infallible>
where
    Q: Message + Default,
    A: Message + 'static,
    F: Future<Output = Result<tonic::Response<A>, Status>> + Send,
    S: Service<http::Request<RequestBody>, Future = BoxFuture<Response, Infallible>>
        + Send
        + 'static,
{
    if request.headers().contains_key(&ENCODING_KEY) {
        return pieces::call(generated, request);
    }
    Box::pin(async move {
        let message = request.body_mut().peek_only_message().await;
        let Some(message) = message.and_then(|message| Q::decode(message).ok()) else {
            return pieces::call(generated, request).await;
        };
        let (parts, _) = request.into_parts();
        let metadata = MetadataMap::from_headers(parts.headers);
        let answer = method(tonic::Request::from_parts(metadata, parts.extensions, message)).await;
        let response = answer.and_then(|mut answer| {
            let body = pieces::detach(answer.extensions_mut());
            let mut response = Response::new(body.map_or_else(|| encode(answer.get_ref()), Ok)?);
            response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
            Ok(response)
        });
        Ok(response.unwrap_or_else(Status::into_http))
    })
}

fn encode(message: &impl Message) -> Result<tonic::body::Body, Status> {
    let len = message.encoded_len();
    let mut data = Vec::with_capacity(PREFIX_BYTES + len);
    pieces::put_prefix(&mut data, len)?;
    message.encode_raw(&mut data);
    Ok(tonic::body::Body::new(OneMessage::Data(data.into())))
}

/// What the body of a successful response sends next.
enum OneMessage {
    Data(Bytes),
    Trailers,
    Nothing,
}

impl Body for OneMessage {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match std::mem::replace(&mut *self, OneMessage::Nothing) {
            OneMessage::Data(data) => {
                *self = OneMessage::Trailers;
                Frame::data(data)
            }
            OneMessage::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Frame::trailers(trailers)
            }
            OneMessage::Nothing => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}
