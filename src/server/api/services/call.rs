//! A gRPC call as a method sees it: its requests, and an engine that acts for its client.
//!
//! Most requests arrive as one uncompressed message in one frame, and are decoded in place. tonic reads the
//! others.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt as _;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use kvorum_member::engine::{Credentials, Engine};
use kvorum_member::runtime::drain::RefusableCall;
use kvorum_member::trace::Trace;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, CompressionEncoding, DecodeBuf, Decoder};
use tonic::codegen::BoxFuture;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Status, Streaming};
use tonic_prost::ProstDecoder;

use crate::api::intercept::{Proof, RequestBody, Response};
use crate::api::max_message_bytes;
use crate::transport::half_closed::Answering;
use crate::transport::listener::Connection;

static ENCODING_KEY: HeaderName = HeaderName::from_static("grpc-encoding");

/// Parts of the `user-agent` of gRPC libraries that find messages anywhere in HTTP/2 frames.
const LIBRARIES: [&str; 5] = ["grpc-go/", "grpc-java-", "grpc-c/", "grpc-node-js/", "tonic/"];

/// A method of a service.
pub(super) type Method = fn(Call) -> BoxFuture<Response, Infallible>;

/// A [`Method`] that passes its request to a method of the engine, and returns the response unchanged. The second
/// argument can name another function of `pieces` than `encode`.
macro_rules! forward {
    ($method:ident) => {
        forward!($method, encode)
    };
    ($method:ident, $encode:ident) => {
        |call| {
            $crate::api::services::call::answer(async {
                let (engine, request) = call.request().await?;
                let response =
                    engine.$method(request).await.map_err(kvorum_member::error::status::status)?;
                $crate::api::services::pieces::$encode(&response)
            })
        }
    };
}

pub(super) use forward;

/// The result of a [`Method`] that responds with this body.
pub(super) fn answer(
    body: impl Future<Output = Result<Body, Status>> + Send + 'static,
) -> BoxFuture<Response, Infallible> {
    // An async block would have space for the future twice.
    Box::pin(body.map(|body| Ok(response(body))))
}

fn response(body: Result<Body, Status>) -> Response {
    body.map_or_else(Status::into_http, |body| {
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        response
    })
}

pub(super) struct Call {
    pub(super) http: http::Request<RequestBody>,
    /// Acts for a client that has proved nothing.
    pub(super) engine: Arc<Engine>,
}

/// The connection of a JSON call. Such a call usually goes on for some seconds after its client has disconnected.
pub(crate) struct Disconnect(Option<Answering>);

impl Disconnect {
    /// From now on, a disconnect ends the call at once, as it does with gRPC.
    pub(crate) fn ends_call(self) {
        if let Some(connection) = self.0 {
            connection.end_on_disconnect();
        }
    }
}

impl Call {
    pub(super) fn disconnect(&self) -> Disconnect {
        Disconnect(self.http.extensions().get::<Answering>().cloned())
    }

    /// Whether the client is known to read several messages from one frame. etcd never sends such frames, and
    /// Erlang's client reads only their first message.
    pub(super) fn accepts_shared_frames(&self) -> bool {
        let agent = self.http.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        agent.is_some_and(|agent| LIBRARIES.iter().any(|library| agent.contains(library)))
    }

    /// Reads the only request of the call. The engine acts for the client.
    pub(super) async fn request<Q: Message + Default>(self) -> Result<(Engine, Q), Status> {
        let (parts, body) = self.http.into_parts();
        let request = decode(only_message(&self.engine, &parts, body).await?)?;
        Ok((acting_for(&self.engine, &parts).await, request))
    }

    /// Like [`Call::request`], but does not find out who calls, which can wait for raft.
    pub(super) async fn anonymous_request<Q: Message + Default>(self) -> Result<Q, Status> {
        let (parts, body) = self.http.into_parts();
        decode(only_message(&self.engine, &parts, body).await?)
    }

    /// Returns the requests of a call that has a stream of them. The engine acts for the client.
    pub(super) async fn requests<Q: Message + Default + 'static>(
        self,
    ) -> Result<(Engine, Streaming<Q>), Status> {
        let (parts, body) = self.http.into_parts();
        let (encoding, limit) =
            (encoding(&parts.headers)?, max_message_bytes(self.engine.limits()));
        let decoder = ProstDecoder::new(BufferSettings::default());
        let requests = Streaming::new_request(decoder, body, encoding, Some(limit));
        Ok((acting_for(&self.engine, &parts).await, requests))
    }
}

fn decode<Q: Message + Default>(message: Bytes) -> Result<Q, Status> {
    Q::decode(message).map_err(|error| Status::internal(error.to_string()))
}

async fn only_message(
    engine: &Engine,
    parts: &Parts,
    mut body: RequestBody,
) -> Result<Bytes, Status> {
    let encoding = encoding(&parts.headers)?;
    if let Some(message) = body.peek_only_message().await {
        return Ok(message);
    }
    let limit = max_message_bytes(engine.limits());
    // Boxed, so that the usual call stays small.
    Box::pin(first(Streaming::new_request(Undecoded, body, encoding, Some(limit)))).await
}

/// Compressed requests are accepted, as in etcd. Responses are not compressed, which would cost more than
/// it saves.
fn encoding(headers: &HeaderMap) -> Result<Option<CompressionEncoding>, Status> {
    match headers.get(&ENCODING_KEY).map(|name| name.as_bytes()) {
        None | Some(b"identity") => Ok(None),
        Some(b"gzip") => Ok(Some(CompressionEncoding::Gzip)),
        Some(name) => Err(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding {:?}",
            String::from_utf8_lossy(name)
        ))),
    }
}

/// Reads the stream to its end, and returns its first message.
async fn first(mut messages: Streaming<Bytes>) -> Result<Bytes, Status> {
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("Missing request message."))?;
    messages.trailers().await?;
    Ok(message)
}

/// Returns the bytes of each message.
struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}

/// Finds out who calls, from the token in the headers and the client's certificate.
async fn acting_for(engine: &Engine, parts: &Parts) -> Engine {
    let Parts { uri, headers, extensions, .. } = parts;
    let connection = extensions.get::<Arc<Connection>>().map(Arc::as_ref);
    let credentials = Credentials {
        method: uri.path_and_query().cloned(),
        ..Proof::of(headers).credentials(connection)
    };
    // `intercept` adds the call's span. Looking for it takes time on every call.
    let trace = engine.tracer().and_then(|_| extensions.get::<Trace>().cloned());
    match extensions.get::<Arc<RefusableCall>>() {
        None => engine.for_client(credentials, trace).await,
        // Boxed, so that the usual call stays small.
        Some(call) => {
            let engine = engine.in_call(Arc::clone(call));
            Box::pin(engine.for_client(credentials, trace)).await
        }
    }
}
