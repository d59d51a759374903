//! A streaming call over each transport, read in the units in which a client's library receives it.

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message as _;
use prost_reflect::DynamicMessage;
use serde_json::Value;
use test_common::grpc::Wire;
use test_common::mask::Identity;
use test_support::wait::soon;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::differential::lockstep::Side;

/// gRPC's flag and length before a message.
const PREFIX_BYTES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    /// Without a known `user-agent`. The unit is an HTTP/2 frame.
    Grpc,
    /// The unit is an HTTP chunk.
    Json,
    /// The unit is a WebSocket frame.
    WebSocket,
}

/// A gRPC method, and its path in the gateway.
#[derive(Clone, Copy)]
pub(super) struct Method(pub(super) &'static str, pub(super) &'static str);

/// How messages were divided into units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Framing {
    /// A chunk or a WebSocket frame was not one whole message. HTTP/2 frames have a size limit, and do not count.
    pub(super) splits_messages: bool,
    /// A unit had parts of several messages.
    pub(super) joins_messages: bool,
}

enum Source {
    /// The sender keeps the request stream open.
    Frames {
        responses: h2::RecvStream,
        _requests: h2::SendStream<Bytes>,
    },
    Chunks(BufReader<TcpStream>),
    WebSocket(BufReader<TcpStream>),
}

pub(super) struct Stream {
    source: Source,
    method: Method,
    wire: Wire,
    identity: Identity,
    /// What has arrived of the next messages.
    buffer: BytesMut,
    pub(super) framing: Framing,
}

impl Stream {
    /// Sends all requests at once.
    pub(super) async fn open(
        side: &Side,
        transport: Transport,
        method: Method,
        requests: &[Value],
    ) -> Stream {
        let (wire, address) = (Wire::new(), side.server.client_address());
        let socket = TcpStream::connect(&address).await.unwrap();
        let opened = async {
            match transport {
                Transport::Grpc => open_grpc(socket, &wire, method, requests).await,
                Transport::Json => open_json(socket, &address, method, requests).await,
                Transport::WebSocket => open_websocket(socket, &address, method, requests).await,
            }
        };
        let source = soon("the head of a response", opened).await;
        let (identity, buffer) = (side.identity.clone(), BytesMut::new());
        Stream { source, method, wire, identity, buffer, framing: Framing::default() }
    }

    /// The next message, with its IDs masked. `None` at the end.
    pub(super) async fn next(&mut self) -> Option<Value> {
        let mut message = soon("a message", self.next_unmasked()).await?;
        if let Some(header) = message.get_mut("header") {
            self.identity.mask(header);
        }
        Some(message)
    }

    async fn next_unmasked(&mut self) -> Option<Value> {
        loop {
            if let Some(message) = self.take_message() {
                self.framing.joins_messages |= !self.buffer.is_empty();
                return Some(message);
            }
            let is_json = !matches!(self.source, Source::Frames { .. });
            self.framing.splits_messages |= is_json && !self.buffer.is_empty();
            let unit = self.source.read_unit().await?;
            // etcd sends the newline after a large message in a chunk of its own, which clients skip.
            self.buffer.extend_from_slice(if is_json { unit.trim_ascii_end() } else { &unit });
        }
    }

    fn take_message(&mut self) -> Option<Value> {
        if let Source::Frames { .. } = self.source {
            let length = self.buffer.get(1..PREFIX_BYTES)?.get_u32() as usize;
            let message = self.buffer.get(PREFIX_BYTES..PREFIX_BYTES + length)?;
            let message = self.wire.response(self.method.0, message);
            self.buffer.advance(PREFIX_BYTES + length);
            return Some(message);
        }
        let mut lines = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
        let mut line = lines.next()?.ok()?;
        self.buffer.advance(lines.byte_offset());
        assert!(line.get("result").is_some(), "{line}");
        Some(line["result"].take())
    }
}

impl Source {
    async fn read_unit(&mut self) -> Option<Bytes> {
        match self {
            Source::Frames { responses, .. } => {
                let data = responses.data().await?.unwrap();
                responses.flow_control().release_capacity(data.len()).unwrap();
                Some(data)
            }
            Source::Chunks(socket) => {
                let length = usize::from_str_radix(&read_line(socket).await, 16).unwrap();
                let chunk = read_bytes(socket, length).await;
                read_line(socket).await;
                (length > 0).then_some(chunk)
            }
            Source::WebSocket(socket) => {
                const CLOSE: u8 = 8;
                // etcd closes the connection without a close frame.
                let opcode = socket.read_u8().await.ok()? & 0xf;
                let length = match socket.read_u8().await.unwrap() {
                    126 => socket.read_u16().await.unwrap().into(),
                    127 => socket.read_u64().await.unwrap(),
                    length => length.into(),
                };
                let payload = read_bytes(socket, length as usize).await;
                (opcode != CLOSE).then_some(payload)
            }
        }
    }
}

async fn open_grpc(socket: TcpStream, wire: &Wire, method: Method, requests: &[Value]) -> Source {
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let head = http::Request::post(format!("http://localhost/{}", method.0));
    let head = head.header("content-type", "application/grpc").header("te", "trailers");
    let (response, mut sender) = client.send_request(head.body(()).unwrap(), false).unwrap();
    let descriptor = wire.method(method.0).unwrap();
    for request in requests {
        let message = DynamicMessage::deserialize(descriptor.input(), request).unwrap();
        let length = (message.encoded_len() as u32).to_be_bytes();
        let framed = [&[0][..], &length, &message.encode_to_vec()].concat();
        sender.send_data(framed.into(), !descriptor.is_client_streaming()).unwrap();
    }
    Source::Frames { responses: response.await.unwrap().into_body(), _requests: sender }
}

async fn open_json(socket: TcpStream, address: &str, method: Method, requests: &[Value]) -> Source {
    let body: String = requests.iter().map(Value::to_string).collect();
    let head = format!("POST {} HTTP/1.1\r\nhost: {address}", method.1);
    let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    Source::Chunks(exchange_heads(socket, &request, "200").await)
}

async fn open_websocket(
    socket: TcpStream,
    address: &str,
    method: Method,
    requests: &[Value],
) -> Source {
    let request = format!(
        "GET {} HTTP/1.1\r\nhost: {address}\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        method.1
    );
    let mut socket = exchange_heads(socket, &request, "101").await;
    for request in requests.iter().map(Value::to_string) {
        assert!(request.len() < 126, "a longer frame has another head");
        // A final text frame, whose mask of zeros changes nothing.
        let head = [0x81, 0x80 | request.len() as u8, 0, 0, 0, 0];
        socket.write_all(&[&head, request.as_bytes()].concat()).await.unwrap();
    }
    Source::WebSocket(socket)
}

async fn exchange_heads(socket: TcpStream, request: &str, status: &str) -> BufReader<TcpStream> {
    let mut socket = BufReader::new(socket);
    socket.write_all(request.as_bytes()).await.unwrap();
    let line = read_line(&mut socket).await;
    assert_eq!(line.split(' ').nth(1), Some(status), "{line}");
    while !read_line(&mut socket).await.is_empty() {}
    socket
}

async fn read_line(socket: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    socket.read_line(&mut line).await.unwrap();
    line.trim_end().to_owned()
}

async fn read_bytes(socket: &mut BufReader<TcpStream>, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    socket.read_exact(&mut bytes).await.unwrap();
    bytes.into()
}
