//! Converts streams: JSON objects in a request to gRPC frames, and gRPC frames in a response to
//! JSON.
//!
//! ```text
//! request: {"a":1}{"a" :2}… ─ JsonObjects ─▶ objects ─ Requests ─▶ frames ─▶ call
//! reply:   frames ─ Replies ─▶ {"result":…}\n…
//! ```
//!
//! Each direction has at most one message in memory and reads the next one on demand, so a slow receiver
//! slows the sender.

use http_body::Frame;
use kvorum_member::os::memory::{LARGE_BYTES, Reservation, SMALL_BYTES};

use super::convert::{Converter, IN_PARTS_BYTES};
use super::*;
use crate::api::intercept::PREFIX_BYTES;

/// Limit of bytes that are read and discarded after the first object of a body or after an error.
/// After that, the response is sent. A client that continues to write may not receive it.
const DISCARDED_BYTES: usize = 1 << 30;

/// A frame of a reply is converted in steps of this many bytes, which limits the size of each part of the JSON.
const STEP_BYTES: usize = 64 << 10;

/// Memory that a line needs for each byte of its message. Values grow by a third in base64, and a WebSocket copies the
/// line. Deletes of short keys grow by about as much through the names of their fields.
const JSON_GROWTH: usize = 3;

/// A message of a stream up to this size, in bytes, waits until the memory for its line is free. A larger one may never
/// fit, so it ends the stream instead.
const WAITING_MESSAGE_BYTES_MAX: usize = 4 * LARGE_BYTES;
/// The interval at which a waiting message checks the memory.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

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
                "grpc: received message larger than max ({length} vs. {}), in bytes of JSON read so \
                 far; split the request, or raise --max-request-bytes",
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

/// The JSON of a gRPC response. A large response of a unary call is sent in parts.
///
/// A streaming call has one line per message, and each line is one frame, whatever its size. A frame becomes an HTTP
/// chunk or a WebSocket frame, and many clients parse each of those by itself.
pub(super) struct Replies {
    reply: Body,
    /// The rest of the last frame, which follows `input`.
    unread: Bytes,
    input: BytesMut,
    call: Arc<Call>,
    /// The message that has begun.
    converter: Option<Converter>,
    /// Its length in bytes.
    length: usize,
    /// JSON that is not returned yet.
    json: Vec<u8>,
    /// The memory for `json`, unless the message is small.
    reservation: Option<Reservation>,
    /// Set while the next line or part waits for memory.
    memory_retry: Option<Pin<Box<tokio::time::Sleep>>>,
    /// Whether a part of this message was returned.
    is_within_message: bool,
    deadline: Option<Pin<Box<tokio::time::Sleep>>>,
    first: Option<Bytes>,
    ended: bool,
}

impl Replies {
    pub(super) fn new(
        reply: Body,
        call: Arc<Call>,
        deadline: Option<Pin<Box<tokio::time::Sleep>>>,
    ) -> Replies {
        Replies {
            reply,
            unread: Bytes::new(),
            input: BytesMut::new(),
            call,
            converter: None,
            length: 0,
            json: Vec::new(),
            reservation: None,
            memory_retry: None,
            is_within_message: false,
            deadline,
            first: None,
            ended: false,
        }
    }

    /// Returns a frame that was read in advance, so that it is read again.
    pub(super) fn put_back(&mut self, frame: Bytes) {
        self.first = Some(frame);
    }

    /// Whether the last frame was a part of a message, and not its end.
    pub(super) fn is_within_message(&self) -> bool {
        self.is_within_message
    }

    /// Returns the next frame, the error that ends the response, or `None` after a successful call.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if self.first.is_some() || self.ended {
            return Poll::Ready(Ok(self.first.take()));
        }
        let result = std::task::ready!(self.poll_reply(cx));
        self.ended = !matches!(result, Ok(Some(_)));
        Poll::Ready(result)
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if let Some(deadline) = self.deadline.as_mut().filter(|_| !self.is_within_message)
            && deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(deadline_exceeded()));
        }
        let converted_before = self.json.len();
        loop {
            if let Some(retry) = &mut self.memory_retry {
                std::task::ready!(retry.as_mut().poll(cx));
                self.memory_retry = None;
            }
            if let Some(json) = self.convert()? {
                return Poll::Ready(Ok(Some(json)));
            }
            if self.memory_retry.is_some() {
                continue;
            }
            if self.json.len() >= converted_before + IN_PARTS_BYTES {
                // A large line must not delay the other tasks of this thread.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if !self.unread.is_empty() {
                let step = self.unread.split_to(self.unread.len().min(STEP_BYTES));
                self.input.extend_from_slice(&step);
                continue;
            }
            match std::task::ready!(Pin::new(&mut self.reply).poll_frame(cx)) {
                Some(frame) => match frame.map_err(broken)?.into_data() {
                    Ok(data) => self.unread = data,
                    Err(frame) => frame.trailers_ref().map_or(Ok(()), ended)?,
                },
                None if self.converter.is_none() && self.input.is_empty() => {
                    return Poll::Ready(Ok(None));
                }
                None => return Poll::Ready(Err(broken("the reply ends within a message"))),
            }
        }
    }

    /// Reserves the memory for the next line or part of the message, or sets `memory_retry`.
    fn reserve(&mut self) -> Result<(), Status> {
        let length = self.length;
        if length < SMALL_BYTES || self.reservation.is_some() {
            return Ok(());
        }
        // A part has whole values, so it can be larger than usual.
        let length =
            if self.call.server_streaming { length } else { length.min(2 * IN_PARTS_BYTES) };
        match Reservation::for_admitted(length.saturating_mul(JSON_GROWTH)) {
            Ok(reservation) => self.reservation = Some(reservation),
            Err(error) if self.call.is_list && self.converter.is_none() => {
                return Err(Status::resource_exhausted(format!(
                    "kvorum: {error}. Try again later, read fewer keys at once, or use gRPC"
                )));
            }
            Err(_) if length <= WAITING_MESSAGE_BYTES_MAX => {
                self.memory_retry = Some(Box::pin(tokio::time::sleep(MEMORY_RETRY_INTERVAL)));
            }
            Err(error) => {
                return Err(Status::resource_exhausted(format!(
                    "kvorum: {error}. Watch with fragment, or without prev_kv, or use gRPC"
                )));
            }
        }
        Ok(())
    }

    /// Converts the input that has arrived. Returns a frame if there is enough for one.
    fn convert(&mut self) -> Result<Option<Bytes>, Status> {
        let is_line = self.call.server_streaming;
        if self.converter.is_none() {
            let Some(&[compressed, a, b, c, d]) = self.input.first_chunk::<PREFIX_BYTES>() else {
                return Ok(None);
            };
            if compressed != 0 {
                return Err(broken("the reply is compressed, which was not asked for"));
            }
            self.length = usize::try_from(u32::from_be_bytes([a, b, c, d])).map_err(broken)?;
        }
        self.reserve()?;
        if self.memory_retry.is_some() {
            return Ok(None);
        }
        let converter = self.converter.get_or_insert_with(|| {
            self.input.advance(PREFIX_BYTES);
            if is_line {
                self.json.extend_from_slice(b"{\"result\":");
            }
            Converter::new(self.call.output.clone(), self.length)
        });
        if converter.convert(&mut self.input, &mut self.json)? {
            self.converter = None;
            if is_line {
                self.json.extend_from_slice(b"}\n");
            }
        } else if is_line || self.json.len() < IN_PARTS_BYTES {
            return Ok(None);
        }
        self.is_within_message = self.converter.is_some();
        let mut json = std::mem::take(&mut self.json);
        let Some(_estimate) = self.reservation.take() else { return Ok(Some(json.into())) };
        // A slow client keeps both buffers, so they must not stay larger than needed.
        self.input = BytesMut::from(&self.input[..]);
        json.shrink_to_fit();
        Ok(Some(Reservation::allocated(json.len()).hold(json)))
    }
}

impl http_body::Body for Replies {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let json = match std::task::ready!(self.poll_next(cx)) {
            Err(status) if self.call.server_streaming && !self.is_within_message => {
                Ok(Some(error_line(&status).into()))
            }
            other => other,
        };
        Poll::Ready(json.map(|json| json.map(Frame::data)).transpose())
    }
}
