//! WebSockets: the gateway's calls for browsers, which cannot send and receive at the same time over
//! HTTP.
//!
//! ```text
//! GET /v3/watch with Upgrade: websocket
//! message {"create_request":{…}} ─▶ request body ──▶ call
//! message {"result":{…}}         ◀─ response line ◀──┘
//! ```
//!
//! As in etcd's proxy:
//!
//! - Every path of the gateway can be used. The call is the same as with `POST`, whatever the
//!   parameter `method` says.
//! - Messages are joined to a request body, so one can contain several objects or a part of one.
//! - Headers are ignored, because browsers cannot set them. The token is in the cookie `token`, or
//!   in `Sec-WebSocket-Protocol: Bearer, <token>`.
//! - The WebSocket ends with the call, and the call is cancelled when the client closes it.
//!
//! etcd ends a connection without closing the WebSocket, and never answers calls that take a single
//! request, because it waits for the end of the request.

use std::convert::Infallible;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{
    CONNECTION, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use sha1::{Digest as _, Sha1};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use super::*;
use crate::api::http::error;
use crate::transport::listener::NextProtocol;

/// The only version of the protocol (RFC 6455).
const VERSION: HeaderValue = HeaderValue::from_static("13");
/// RFC 6455 appends this to the client's key before it is hashed.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const KEY_BYTES: usize = 16;
/// Each WebSocket has a buffer of this size.
const READ_BUFFER_BYTES: usize = 4096;
/// How long a client may take to close the connection after the end of the WebSocket.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// Answers the handshake and hands the connection over to [`converse`].
pub(super) fn accept(gateway: Arc<Gateway>, mut request: Request) -> Response {
    let next = request.extensions_mut().remove::<NextProtocol>();
    let (next, accepted) = match (next, accepted_key(&request)) {
        (Some(next), Ok(accepted)) => (next, accepted),
        (_, refusal) => {
            let status = refusal.err().unwrap_or(StatusCode::BAD_REQUEST);
            let mut response = error(status, status.canonical_reason().unwrap_or_default());
            response.headers_mut().insert(SEC_WEBSOCKET_VERSION, VERSION);
            return response;
        }
    };
    let mut response = StatusCode::SWITCHING_PROTOCOLS.into_response();
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accepted);
    let protocol = request.headers().get(SEC_WEBSOCKET_PROTOCOL);
    if protocol.is_some_and(|protocol| protocol.as_bytes().starts_with(b"Bearer")) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    let authorization = authorization(request.headers()).map(|token| (AUTHORIZATION, token));
    *request.headers_mut() = authorization.into_iter().collect();
    next.set(converse(gateway, request, upgrade));
    response
}

/// Checks the handshake. Returns the value that proves to the client that it was understood.
fn accepted_key(request: &Request) -> Result<HeaderValue, StatusCode> {
    if request.method() != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let headers = request.headers();
    let is_key = |key: &&HeaderValue| {
        BASE64_STANDARD.decode(key).is_ok_and(|decoded| decoded.len() == KEY_BYTES)
    };
    let key = headers.get(SEC_WEBSOCKET_KEY).filter(is_key);
    let key = key.filter(|_| headers.get(SEC_WEBSOCKET_VERSION) == Some(&VERSION));
    let key = key.ok_or(StatusCode::BAD_REQUEST)?;
    let hash = Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize();
    HeaderValue::try_from(BASE64_STANDARD.encode(hash)).map_err(|_| StatusCode::BAD_REQUEST)
}

/// The `Authorization` that a client sends in the headers that a browser lets it set. As in etcd, a
/// protocol without a token counts as an invalid token.
fn authorization(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut cookies = cookies.flat_map(|line| line.split(';'));
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));
    let token = match cookie {
        Some(token) => Some(token.trim_matches('"')),
        None => {
            let protocol = headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().unwrap_or_default();
            protocol.split_once("Bearer,").map(|(_, token)| token.trim())
        }
    };
    let value = token.map(|token| format!("Bearer {token}")).unwrap_or_default();
    HeaderValue::try_from(value).ok()
}

/// Makes the call that `request` names, with the client's messages as its body.
async fn converse(gateway: Arc<Gateway>, request: Request, upgrade: OnUpgrade) {
    // This fails if the client has disconnected.
    let Ok(connection) = upgrade.await else { return };
    let message_bytes_max = Some(gateway.max_object_bytes);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_message_size(message_bytes_max)
        .max_frame_size(message_bytes_max);
    let connection = TokioIo::new(connection);
    let socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
    let (mut sink, mut stream) = socket.split();
    let (messages, body) = mpsc::channel(1);

    let receive = async {
        // The library answers pings and the client's close message. After that, the stream ends.
        while let Some(message) = stream.next().await {
            match message {
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                    let line = [&message.into_data()[..], b"\n"].concat();
                    // This fails if the call needs no further requests. They are ignored.
                    let _ = messages.send(Ok::<_, Infallible>(Bytes::from(line))).await;
                }
                Ok(_) => {}
                Err(Error::Capacity(_)) => return CloseCode::Size,
                Err(Error::Utf8(_)) => return CloseCode::Invalid,
                Err(_) => return CloseCode::Protocol,
            }
        }
        CloseCode::Normal
    };
    let respond = async {
        let body = Body::from_stream(ReceiverStream::new(body));
        let mut response = answer(&gateway, request.map(|_| body)).await.into_body();
        // Each frame of the gateway's responses is a line or a part of one. A line is one message.
        let mut kind = Data::Text;
        loop {
            let (part, is_last) = match response.frame().await {
                Some(Ok(frame)) => {
                    (frame.into_data().unwrap_or_default(), response.is_end_stream())
                }
                None if kind == Data::Continue => (Bytes::new(), true),
                _ => break,
            };
            let text = part.slice(..part.strip_suffix(b"\n").map_or(part.len(), <[u8]>::len));
            let is_final = is_last || text.len() < part.len();
            let frame = Frame::message(text, OpCode::Data(kind), is_final);
            if sink.send(Message::Frame(frame)).await.is_err() {
                break;
            }
            kind = if is_final { Data::Text } else { Data::Continue };
        }
    };
    let code = tokio::select! {
        code = receive => code,
        () = respond => CloseCode::Normal,
    };

    let close = async {
        // Errors mean that the client has closed the connection.
        let frame = CloseFrame { code, reason: Utf8Bytes::default() };
        let _ = sink.send(Message::Close(Some(frame))).await;
        let Ok(socket) = sink.reunite(stream) else { return };
        let mut connection = socket.into_inner();
        let _ = connection.shutdown().await;
        // If a connection is closed with unread data, the client may not receive the last messages.
        let _ = tokio::io::copy(&mut connection, &mut tokio::io::sink()).await;
    };
    let _ = tokio::time::timeout(CLOSE_MAX, close).await;
}

async fn answer(gateway: &Gateway, request: Request) -> Response {
    let Some(call) = gateway.call_at(request.uri().path()) else {
        return failure(&Status::not_found("Not Found"));
    };
    if call.client_streaming {
        return gateway.answer(&call, request).await;
    }
    // The call would wait for the end of the body, which comes only when the client cancels it.
    let (parts, body) = request.into_parts();
    let mut objects = JsonObjects::new(body, gateway.max_object_bytes);
    match std::future::poll_fn(|cx| objects.poll_object(cx)).await.transpose() {
        Ok(object) => {
            drop(objects);
            let body = Body::from(object.unwrap_or_default());
            gateway.answer(&call, Request::from_parts(parts, body)).await
        }
        Err(status) => failure(&status),
    }
}
