//! Converts streams: JSON objects in a request to gRPC frames, and gRPC frames in a response to
//! JSON.
//!
//! ```text
//! request: {"a":1}{"a" :2}… ─ JsonObjects ─▶ objects ─ Requests ─▶ frames ─▶ call
//! reply:   frames ─ Deframer ─▶ messages ─ Lines ─▶ {"result":…}\n…
//! ```
//!
//! Each direction has one message in memory and reads the next one on demand, so a slow receiver
//! slows the sender.

use super::*;
use crate::api::status::status;
use http_body::Frame;

/// Limit of bytes that are read and discarded after the first object of a body or after an error.
/// After that, the response is sent. A client that continues to write may not receive it.
const DISCARDED_BYTES: usize = 1 << 30;

/// Size of gRPC's prefix: one byte for compression and four for the length.
const PREFIX_BYTES: usize = 5;

/// Splits a body into JSON objects.
pub(super) struct JsonObjects {
    body: Body,
    buffer: BytesMut,
    scan: Scan,
    max_object_bytes: usize,
    ended: bool,
}

/// The position and the parser state in the buffer. Each byte is scanned only once, even if the
/// body arrives in small pieces.
#[derive(Default)]
struct Scan {
    position: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl Scan {
    /// Returns the length of the object at the start of `buffer` if the object is complete. The
    /// buffer must start with a brace.
    fn end_of_object(&mut self, buffer: &[u8]) -> Option<usize> {
        for &byte in buffer.get(self.position..)? {
            self.position += 1;
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth = self.depth.saturating_sub(1);
                    if self.depth == 0 {
                        return Some(std::mem::take(self).position);
                    }
                }
                _ => {}
            }
        }
        None
    }
}

impl JsonObjects {
    pub(super) fn new(body: Body, max_object_bytes: usize) -> JsonObjects {
        let (buffer, scan) = (BytesMut::new(), Scan::default());
        JsonObjects { body, buffer, scan, max_object_bytes, ended: false }
    }

    /// Returns the next object, or `None` at the end. After an error there are no more objects.
    pub(super) fn poll_object(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            match self.buffered() {
                Ok(Some(object)) => return Poll::Ready(Some(Ok(object))),
                Ok(None) if self.ended && self.buffer.is_empty() => return Poll::Ready(None),
                Ok(None) if self.ended => {
                    self.buffer.clear();
                    return Poll::Ready(Some(Err(Status::invalid_argument("unexpected EOF"))));
                }
                Ok(None) => {}
                Err(status) => {
                    self.ended = true;
                    self.buffer.clear();
                    return Poll::Ready(Some(Err(status)));
                }
            }
            match std::task::ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(error)) => {
                    self.ended = true;
                    self.buffer.clear();
                    return Poll::Ready(Some(Err(Status::cancelled(error.to_string()))));
                }
                None => self.ended = true,
            }
        }
    }

    /// Returns the next object if it is completely in the buffer.
    fn buffered(&mut self) -> Result<Option<Bytes>, Status> {
        if self.scan.position == 0 {
            let blank = self.buffer.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            let _ = self.buffer.split_to(blank);
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(&byte) => return Err(unexpected(byte)),
            }
        }
        let end = self.scan.end_of_object(&self.buffer);
        let length = end.unwrap_or(self.buffer.len());
        if length > self.max_object_bytes {
            return Err(Status::resource_exhausted(format!(
                "grpc: received message larger than max ({length} vs. {})",
                self.max_object_bytes
            )));
        }
        Ok(end.map(|end| self.buffer.split_to(end).freeze()))
    }

    /// Reads and discards the rest of the body, up to [`DISCARDED_BYTES`].
    pub(super) async fn discard(mut self) {
        let mut left = DISCARDED_BYTES;
        while let Some(Ok(frame)) = self.body.frame().await {
            let length = frame.data_ref().map_or(0, Bytes::len);
            left = left.saturating_sub(length);
            if left == 0 {
                break;
            }
        }
    }
}

/// Returns the same error as etcd's gateway. The text depends on whether `byte` can start a JSON
/// value.
fn unexpected(byte: u8) -> Status {
    let character = char::from(byte);
    Status::invalid_argument(match byte {
        b'[' | b'"' | b'-' | b'0'..=b'9' | b't' | b'f' | b'n' => {
            format!("proto: syntax error (line 1:1): unexpected token {character}")
        }
        _ => format!("invalid character {character:?} looking for beginning of value"),
    })
}

/// The request body of a streaming call. It converts JSON objects as they arrive.
///
/// An invalid object ends the request, as in etcd. The objects before it are still processed.
pub(super) struct Requests {
    objects: JsonObjects,
    input: MessageDescriptor,
    ended: bool,
}

impl Requests {
    pub(super) fn new(objects: JsonObjects, input: MessageDescriptor) -> Requests {
        Requests { objects, input, ended: false }
    }
}

impl http_body::Body for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let object = std::task::ready!(self.objects.poll_object(cx));
        let message = object.map(|object| to_proto(&self.input, &object?));
        match message {
            Some(Ok(message)) => Poll::Ready(Some(Ok(Frame::data(frame(&message))))),
            Some(Err(status)) if status.code() == Code::Cancelled => {
                self.ended = true;
                Poll::Ready(Some(Err(status)))
            }
            Some(Err(status)) => {
                tracing::debug!(
                    reason = status.message(),
                    "ended a streaming request because of invalid JSON"
                );
                self.ended = true;
                Poll::Ready(None)
            }
            None => {
                self.ended = true;
                Poll::Ready(None)
            }
        }
    }
}

/// Splits a gRPC response into messages. Reserves the memory to convert a large one.
#[derive(Default)]
pub(super) struct Deframer(BytesMut, Option<Reservation>);

impl Deframer {
    /// Returns the message of a response that contains exactly one.
    pub(super) fn only(reply: Bytes) -> Result<Bytes, Status> {
        let mut deframer = Deframer(reply.into(), None);
        let message = deframer.next()?;
        message
            .filter(|_| deframer.0.is_empty())
            .ok_or_else(|| Status::internal("the reply is not one gRPC message"))
    }

    fn push(&mut self, data: &[u8]) {
        self.0.extend_from_slice(data);
    }

    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some((&[compressed, a, b, c, d], _)) = self.0.split_first_chunk::<PREFIX_BYTES>()
        else {
            return Ok(None);
        };
        if compressed != 0 {
            return Err(Status::internal("the reply is compressed, which was not asked for"));
        }
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).map_err(broken)?;
        if self.0.len() - PREFIX_BYTES < length {
            if length >= LARGE_BYTES && self.1.is_none() {
                let reserved = Reservation::new(length * JSON_COPIES);
                self.1 = Some(reserved.map_err(|error| status(error.into()))?);
            }
            self.0.reserve(PREFIX_BYTES + length - self.0.len());
            return Ok(None);
        }
        let _ = self.0.split_to(PREFIX_BYTES);
        Ok(Some(self.0.split_to(length).freeze()))
    }
}

/// The response to a streaming call, with one line of JSON per message.
pub(super) struct Lines {
    reply: Body,
    deframer: Deframer,
    output: MessageDescriptor,
    deadline: Option<Pin<Box<tokio::time::Sleep>>>,
    first: Option<Bytes>,
    ended: bool,
}

impl Lines {
    pub(super) fn new(
        reply: Body,
        output: MessageDescriptor,
        deadline: Option<Pin<Box<tokio::time::Sleep>>>,
    ) -> Lines {
        let deframer = Deframer::default();
        Lines { reply, deframer, output, deadline, first: None, ended: false }
    }

    /// Returns a line that was read in advance, so that it is read again.
    pub(super) fn put_back(&mut self, line: Bytes) {
        self.first = Some(line);
    }

    /// Returns the next line, the error that ends the response, or `None` after a successful call.
    pub(super) fn poll_line(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        if let Some(line) = self.first.take() {
            return Poll::Ready(Some(Ok(line)));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        let result = std::task::ready!(self.poll_message(cx));
        let line = result.and_then(|message| message.map(|message| self.line(message)).transpose());
        self.ended = !matches!(line, Ok(Some(_)));
        if self.deframer.1.take().is_some() {
            // The rest would keep the buffer of the large message.
            self.deframer.0 = BytesMut::from(&self.deframer.0[..]);
        }
        Poll::Ready(line.transpose())
    }

    fn line(&self, message: Bytes) -> Result<Bytes, Status> {
        let mut line = b"{\"result\":".to_vec();
        write_json(&self.output, message, &mut line)?;
        line.extend_from_slice(b"}\n");
        Ok(line.into())
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(deadline_exceeded()));
        }
        loop {
            if let Some(message) = self.deframer.next()? {
                return Poll::Ready(Ok(Some(message)));
            }
            match std::task::ready!(Pin::new(&mut self.reply).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.deframer.push(&data),
                    Err(frame) => {
                        if let Ok(trailers) = frame.into_trailers() {
                            return Poll::Ready(ended(&trailers).map(|()| None));
                        }
                    }
                },
                Some(Err(error)) => return Poll::Ready(Err(broken(error))),
                None => return Poll::Ready(Ok(None)),
            }
        }
    }
}

impl http_body::Body for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let line = std::task::ready!(self.poll_line(cx));
        Poll::Ready(line.map(|line| {
            let line = line.unwrap_or_else(|status| error_line(&status).into());
            Ok(Frame::data(line))
        }))
    }
}
