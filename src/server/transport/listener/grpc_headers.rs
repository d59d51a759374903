//! Gives gRPC responses the headers and trailers that grpc-go, and therefore etcd, writes. Clients without a
//! gRPC library compare them byte for byte.
//!
//! - The headers wait for the first message. A call that ends without one has its status in its only HEADERS frame.
//! - `content-type` has the subtype of the request.
//! - `grpc-message` follows `grpc-status`, also if it is empty. Printable ASCII is not escaped, except for `%`.
//!
//! A call of tonic returns only with the headers, so a program that sends its first request after that would
//! wait for ever. tonic therefore gets the headers of watches, renewals and `Observe` at once.
//!
//! With TLS on a port that also serves HTTP, etcd writes every status in trailers. Here that port has the same
//! form as the others, because clients retry a failed call only if its status is in the headers.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use http_body::Frame;
use http_body_util::BodyExt as _;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use tonic::Status;

static MESSAGE_KEY: HeaderName = HeaderName::from_static("grpc-message");

/// Bytes outside ASCII are always escaped.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The `content-type` of the response to a request with these headers, if it has a subtype.
fn content_type(request: &HeaderMap) -> Option<HeaderValue> {
    match request.get(CONTENT_TYPE)?.as_bytes().strip_prefix(b"application/grpc")? {
        [b'+' | b';', subtype @ ..] if !subtype.is_empty() => {
            HeaderValue::from_bytes(&[b"application/grpc+", subtype].concat()).ok()
        }
        _ => None,
    }
}

/// What a request decides about the headers of its response.
pub(super) struct Form {
    content_type: Option<HeaderValue>,
    /// Whether they do not wait for the first message.
    is_early: bool,
}

impl Form {
    pub(super) fn of<B>(request: &Request<B>) -> Form {
        let (path, headers) = (request.uri().path(), request.headers());
        let agent = || headers.get(USER_AGENT)?.to_str().ok();
        let is_early =
            ["/Watch", "/LeaseKeepAlive", "/Observe"].iter().any(|end| path.ends_with(end))
                && agent().is_some_and(|agent| agent.contains("tonic/"));
        Form { content_type: content_type(headers), is_early }
    }
}

/// Waits for the first frame of the response, and adjusts its headers and trailers.
pub(super) async fn adjust(mut response: Response, form: Form) -> Response {
    if let Some(content_type) = form.content_type {
        response.headers_mut().insert(CONTENT_TYPE, content_type);
    }
    if !response.headers().contains_key(Status::GRPC_STATUS) {
        if form.is_early {
            return Rest::after(None, response);
        }
        match response.body_mut().frame().await.map(|first| first.map(Frame::into_trailers)) {
            Some(Ok(Ok(trailers))) => response.headers_mut().extend(trailers),
            Some(Ok(Err(data))) => return Rest::after(Some(Ok(data)), response),
            Some(Err(error)) => return Rest::after(Some(Err(error)), response),
            None => {}
        }
    }
    write_message(response.headers_mut());
    response.map(|_| Body::empty())
}

fn write_message(status: &mut HeaderMap) {
    let message = status.get(&MESSAGE_KEY).and_then(|message| {
        let text: Vec<u8> = percent_decode(message.as_bytes()).collect();
        HeaderValue::try_from(percent_encode(&text, ESCAPED).to_string()).ok()
    });
    status.insert(&MESSAGE_KEY, message.unwrap_or(const { HeaderValue::from_static("") }));
}

type Polled = Result<Frame<Bytes>, axum::Error>;

/// A body, and its first frame if that was read.
struct Rest {
    first: Option<Polled>,
    body: Body,
}

impl Rest {
    fn after(first: Option<Polled>, response: Response) -> Response {
        response.map(|body| Body::new(Rest { first, body }))
    }
}

impl http_body::Body for Rest {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Polled>> {
        if self.first.is_some() {
            return Poll::Ready(self.first.take());
        }
        Pin::new(&mut self.body).poll_frame(cx).map_ok(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                write_message(trailers);
            }
            frame
        })
    }
}
