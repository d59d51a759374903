//! A minimal gRPC client. It takes requests that are already encoded, and does not decode
//! responses.

use std::future::poll_fn;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version};

use crate::error::Failure;

/// The flow control window. It is larger than any response, so that it does not limit the server.
const WINDOW_BYTES: u32 = 256 << 20;
/// The header gRPC puts before a message: not compressed, and its length.
pub const FRAME_HEADER_BYTES: usize = 5;

/// A connection. Clones share it.
#[derive(Clone)]
pub struct Connection {
    requests: SendRequest<Bytes>,
    authority: String,
    token: Option<HeaderValue>,
    /// Whether its streams have the `user-agent` of a gRPC library, or none.
    is_known: bool,
}

/// The URL of a method.
#[derive(Clone)]
pub struct Path(Uri);

/// Puts gRPC's header before `message`.
pub fn frame(message: &impl prost::Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(FRAME_HEADER_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(length as u32);
    // A BytesMut grows as needed.
    let _never_full = message.encode(&mut frame);
    frame.freeze()
}

impl Connection {
    /// Connects to `endpoint` (`host:port`).
    pub async fn open(endpoint: &str) -> Result<Connection, Failure> {
        let stream = tokio::net::TcpStream::connect(endpoint).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .enable_push(false)
            .handshake::<_, Bytes>(stream)
            .await?;
        tokio::task::spawn_local(async move {
            // Each call in flight gets its own error.
            let _closed = connection.await;
        });
        Ok(Connection { requests, authority: endpoint.to_owned(), token: None, is_known: true })
    }

    /// Calls as the user that `token` is for.
    pub fn with_token(self, token: &str) -> Result<Connection, Failure> {
        Ok(Connection { token: Some(token.parse()?), ..self })
    }

    /// Calls as a gRPC library that kvorum knows, or as an unknown client.
    pub fn known(self, is_known: bool) -> Connection {
        Connection { is_known, ..self }
    }

    /// The URL of `method`, such as `etcdserverpb.KV/Put`, on this server.
    pub fn path(&self, method: &str) -> Result<Path, Failure> {
        Ok(Path(format!("http://{}{method}", self.authority).parse()?))
    }

    /// Calls `path` with one framed message; the answer is one message, without
    /// its frame.
    pub async fn unary(&mut self, path: &Path, message: Bytes) -> Result<Bytes, Failure> {
        let (_requests, mut body) = self.start(path, message, true).await?;
        let mut data = match body.data().await {
            Some(data) => data?,
            None => Bytes::new(),
        };
        body.flow_control().release_capacity(data.len())?;
        let mut rest: Option<BytesMut> = None;
        while let Some(more) = body.data().await {
            let more = more?;
            body.flow_control().release_capacity(more.len())?;
            rest.get_or_insert_with(|| BytesMut::from(data.as_ref())).extend_from_slice(&more);
        }
        if let Some(rest) = rest {
            data = rest.freeze();
        }
        end(&mut body).await?;
        if data.len() < FRAME_HEADER_BYTES {
            return Err("an answer without a message".into());
        }
        data.advance(FRAME_HEADER_BYTES);
        Ok(data)
    }

    /// Calls `path` with one framed message and discards the response.
    pub async fn discard(&mut self, path: &Path, message: Bytes) -> Result<(), Failure> {
        let (_requests, mut body) = self.start(path, message, true).await?;
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
        }
        end(&mut body).await
    }

    /// Opens a stream in both directions and sends its first message.
    pub async fn open_stream(&mut self, path: &Path, first: Bytes) -> Result<Stream, Failure> {
        let (requests, responses) = self.start(path, first, false).await?;
        Ok(Stream { requests, responses, buffer: BytesMut::new() })
    }

    /// Sends the first message of a call, and waits for the headers of the response.
    async fn start(
        &mut self,
        path: &Path,
        message: Bytes,
        is_last: bool,
    ) -> Result<(SendStream<Bytes>, RecvStream), Failure> {
        poll_fn(|context| self.requests.poll_ready(context)).await?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = path.0.clone();
        *request.version_mut() = Version::HTTP_2;
        let headers = request.headers_mut();
        headers.insert(http::header::TE, HeaderValue::from_static("trailers"));
        let grpc = HeaderValue::from_static("application/grpc");
        headers.insert(http::header::CONTENT_TYPE, grpc);
        if !is_last && self.is_known {
            // kvorum puts several messages into one frame for gRPC libraries, which this client stands for.
            let agent = HeaderValue::from_static("kvorum-bench (like grpc-go/1)");
            headers.insert(http::header::USER_AGENT, agent);
        }
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }
        let (response, mut requests) = self.requests.send_request(request, false)?;
        requests.send_data(message, is_last)?;
        let response = response.await?;
        check_status(response.headers())?;
        Ok((requests, response.into_body()))
    }
}

/// A stream in both directions.
pub struct Stream {
    requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
}

impl Stream {
    /// Sends a framed message.
    pub fn send(&mut self, message: Bytes) -> Result<(), Failure> {
        Ok(self.requests.send_data(message, false)?)
    }

    /// The next message, without its frame.
    pub async fn next(&mut self) -> Result<Bytes, Failure> {
        loop {
            if let Some(header) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() {
                let [_, length @ ..] = *header;
                let length = FRAME_HEADER_BYTES + u32::from_be_bytes(length) as usize;
                if self.buffer.len() >= length {
                    let mut message = self.buffer.split_to(length).freeze();
                    message.advance(FRAME_HEADER_BYTES);
                    return Ok(message);
                }
            }
            match self.responses.data().await {
                Some(data) => {
                    let data = data?;
                    self.responses.flow_control().release_capacity(data.len())?;
                    self.buffer.extend_from_slice(&data);
                }
                None => {
                    end(&mut self.responses).await?;
                    return Err("the stream ended".into());
                }
            }
        }
    }
}

async fn end(body: &mut RecvStream) -> Result<(), Failure> {
    match body.trailers().await? {
        Some(trailers) => check_status(&trailers),
        None => Ok(()),
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Failure> {
    match headers.get("grpc-status") {
        None => Ok(()),
        Some(code) if code == "0" => Ok(()),
        Some(code) => {
            let message = headers.get("grpc-message").and_then(|text| text.to_str().ok());
            Err(format!("status {code:?}: {}", message.unwrap_or_default()).into())
        }
    }
}
