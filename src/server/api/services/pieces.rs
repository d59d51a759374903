//! The bodies of responses. Large messages are encoded piece by piece, as the connection takes them.
//!
//! tonic's codec is not used: it encodes a whole message into one buffer, which doubles the memory of a
//! response, and it allocates 8 KiB for the smallest one.
//!
//! What waits for a client counts in the memory budget until it is sent. Only [`encode_read`] refuses a response here.
//! The engine has admitted the others.

use std::iter::once;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use kvorum_member::os::memory::{
    self, LARGE_BYTES, Priority, Reservation, SMALL_BYTES, keep_buffers,
};
use kvorum_member::pb::etcdserverpb::response_op::Response as Op;
use kvorum_member::pb::etcdserverpb::{
    DeleteRangeResponse, RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use kvorum_member::state::answer::List;
use prost::Message;
use prost::encoding::{self, WireType};
use tokio_stream::Stream;
use tonic::Status;
use tonic::body::Body;

use super::unsent::Unsent;
use crate::api::intercept::PREFIX_BYTES;

/// Messages and records are copied into a frame until it is this large, in bytes. A larger record is not copied.
const FRAME_BYTES: usize = 64 << 10;
/// The same while the memory is low. The watchers of a large event then share it, instead of having a copy each.
const LOW_MEMORY_FRAME_BYTES: usize = SMALL_BYTES;

/// A part of an encoded message.
pub(super) enum Piece {
    /// Encoded fields.
    Fields(Vec<u8>),
    /// The number and the length of a field whose content follows.
    Begin(u32, usize),
    /// The number and the content of a field.
    Record(u32, Bytes),
    /// Encoded fields that are sent without a copy.
    Shared(Bytes),
}

pub(super) type Pieces = Box<dyn Iterator<Item = Piece> + Send>;

/// A message of a stream, or one that can be large. The numbers in the implementations are those of its fields.
pub(super) trait InPieces: Message + Sized + 'static {
    /// The default is one piece with a copy of the whole message. A message with many records needs its own.
    fn pieces(self) -> Pieces {
        let encoded = self.encode_to_vec();
        Box::new(once(Piece::Shared(Reservation::allocated(encoded.len()).hold(encoded))))
    }

    /// Whether it has a frame of its own for all clients.
    fn is_alone(&self) -> bool {
        false
    }
}

fn with_records(rest: &impl Message, field: u32, records: Vec<Bytes>) -> Pieces {
    let records = records.into_iter().map(move |record| Piece::Record(field, record));
    Box::new(once(Piece::Fields(rest.encode_to_vec())).chain(records))
}

fn nested(field: u32, message: impl InPieces) -> Pieces {
    Box::new(once(Piece::Begin(field, message.encoded_len())).chain(message.pieces()))
}

impl InPieces for RangeResponse {
    fn pieces(self) -> Pieces {
        list_pieces(List { response: self, encoded_kvs: Bytes::new() })
    }
}

impl InPieces for DeleteRangeResponse {
    fn pieces(mut self) -> Pieces {
        let records = std::mem::take(&mut self.prev_kvs);
        with_records(&self, 3, records)
    }
}

impl InPieces for WatchResponse {
    fn pieces(mut self) -> Pieces {
        let records = std::mem::take(&mut self.events);
        with_records(&self, 11, records)
    }

    fn is_alone(&self) -> bool {
        self.created
    }
}

impl InPieces for TxnResponse {
    fn pieces(mut self) -> Pieces {
        let operations = std::mem::take(&mut self.responses).into_iter();
        let operations = operations.flat_map(|operation| nested(3, operation));
        Box::new(once(Piece::Fields(self.encode_to_vec())).chain(operations))
    }
}

impl InPieces for ResponseOp {
    fn pieces(self) -> Pieces {
        match self.response {
            Some(Op::ResponseRange(range)) => nested(1, range),
            Some(Op::ResponseDeleteRange(delete)) => nested(3, delete),
            Some(Op::ResponseTxn(txn)) => nested(4, txn),
            Some(Op::ResponsePut(_)) | None => Box::new(once(Piece::Fields(self.encode_to_vec()))),
        }
    }
}

/// A message of a body.
pub(super) trait Sent: 'static {
    /// Writes the prefix to `frame`, and the message too unless it returns its pieces. A message of `frame_bytes` or
    /// more has pieces.
    fn begin(self, frame: &mut BytesMut, frame_bytes: usize) -> Result<Option<Pieces>, Status>;

    /// See [`InPieces::is_alone`].
    fn needs_own_frame(&self) -> bool {
        false
    }
}

impl<M: InPieces> Sent for M {
    fn begin(self, frame: &mut BytesMut, frame_bytes: usize) -> Result<Option<Pieces>, Status> {
        let len = self.encoded_len();
        if len >= frame_bytes {
            return put_prefix(frame, len).map(|()| Some(self.pieces()));
        }
        let start = frame.len();
        frame.resize(start + PREFIX_BYTES + len, 0);
        // prost writes numbers byte by byte, and `BytesMut` takes a function call for each byte.
        let (_, mut space) = frame.split_at_mut(start);
        put_prefix(&mut space, len)?;
        self.encode_raw(&mut space);
        Ok(None)
    }

    fn needs_own_frame(&self) -> bool {
        self.is_alone()
    }
}

/// The pieces of a list as a `RangeResponse`. The JSON gateway keeps the order of the fields.
fn list_pieces(List { response, encoded_kvs }: List) -> Pieces {
    let RangeResponse { header, kvs, more, count } = response;
    let before = RangeResponse { header, ..RangeResponse::default() };
    let after = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
    let rest = [Piece::Shared(encoded_kvs), Piece::Fields(after)];
    Box::new(with_records(&before, List::KVS, kvs).chain(rest))
}

impl Sent for List {
    fn begin(self, frame: &mut BytesMut, _: usize) -> Result<Option<Pieces>, Status> {
        put_prefix(frame, self.encoded_len()).map(|()| Some(list_pieces(self)))
    }
}

/// A list as a `RangeStreamResponse`.
pub(super) struct Chunk(List);

impl Chunk {
    pub(super) fn counted(list: List) -> Counted<Chunk> {
        Counted::new(list.response.encoded_len(), Chunk(list))
    }
}

impl Sent for Chunk {
    fn begin(self, frame: &mut BytesMut, _: usize) -> Result<Option<Pieces>, Status> {
        let len = self.0.encoded_len();
        put_prefix(frame, encoding::key_len(1) + encoding::encoded_len_varint(len as u64) + len)?;
        Ok(Some(Box::new(once(Piece::Begin(1, len)).chain(list_pieces(self.0)))))
    }
}

/// A message that counts in the memory budget until its last piece is taken.
pub(super) struct Counted<M> {
    message: M,
    reservation: Reservation,
}

impl<M> Counted<M> {
    /// `len` is the length of its records. Beyond [`LARGE_BYTES`], they are the store's or have a reservation.
    fn new(len: usize, message: M) -> Counted<M> {
        Counted { message, reservation: Reservation::allocated(len.min(LARGE_BYTES)) }
    }
}

impl<M: Sent> Sent for Counted<M> {
    fn begin(self, frame: &mut BytesMut, frame_bytes: usize) -> Result<Option<Pieces>, Status> {
        let Counted { message, reservation } = self;
        let Some(mut pieces) = message.begin(frame, frame_bytes)? else { return Ok(None) };
        Ok(Some(Box::new(std::iter::from_fn(move || {
            let _kept = &reservation;
            pieces.next()
        }))))
    }
}

/// The body of a unary call with one buffer of the message's size.
pub(super) fn encode(message: &impl Message) -> Result<Body, Status> {
    let len = message.encoded_len();
    let mut data = Vec::with_capacity(PREFIX_BYTES + len);
    put_prefix(&mut data, len)?;
    message.encode_raw(&mut data);
    Ok(Body::new(OneMessage::Data(Reservation::allocated(len).hold(data))))
}

/// Like [`encode`], but fails if the memory is low. The call must have changed nothing.
pub(super) fn encode_read(message: &impl Message) -> Result<Body, Status> {
    // `encode` counts the buffer itself.
    drop(Reservation::new(message.encoded_len()).map_err(|error| {
        Status::resource_exhausted(format!(
            "kvorum: {error}. Try again later, or give the member more memory"
        ))
    })?);
    encode(message)
}

/// The body of a unary call whose message can be large.
pub(super) fn respond(message: impl InPieces + Unpin) -> Result<Body, Status> {
    let len = message.encoded_len();
    if len >= LARGE_BYTES {
        return Ok(stream(tokio_stream::once(Ok(Counted::new(len, message)))));
    }
    if len >= FRAME_BYTES {
        keep_buffers();
    }
    encode(&message)
}

/// The body of a range.
pub(super) fn respond_with_list(list: List) -> Result<Body, Status> {
    if list.encoded_kvs.is_empty() {
        return respond(list.response);
    }
    if list.encoded_kvs.len() >= FRAME_BYTES {
        keep_buffers();
    }
    Ok(stream(tokio_stream::once(Ok(list))))
}

/// A body with these messages. No frame has parts of two, as in etcd.
pub(super) fn stream<M: Sent>(
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
) -> Body {
    busy_stream(messages, false)
}

/// A body with many small messages. With `shares_frames`, those that are ready together are sent in one frame,
/// which is faster.
pub(super) fn busy_stream<M: Sent>(
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
    shares_frames: bool,
) -> Body {
    let (encoded, messages) = (Bytes::new(), Some(messages));
    let unsent = Unsent::default();
    Body::new(Messages { encoded, messages, pieces: None, end: None, shares_frames, unsent })
}

/// Writes gRPC's prefix for a message of this length.
fn put_prefix(data: &mut impl BufMut, len: usize) -> Result<(), Status> {
    let too_large =
        |_| Status::resource_exhausted(format!("grpc: message too large ({len} bytes)"));
    let len = u32::try_from(len).map_err(too_large)?;
    data.put_u8(0);
    data.put_u32(len);
    Ok(())
}

fn put_field_header(frame: &mut BytesMut, field: u32, len: usize) {
    encoding::encode_key(field, WireType::LengthDelimited, frame);
    encoding::encode_varint(len as u64, frame);
}

/// What the body of a successful response sends next.
enum OneMessage {
    Data(Bytes),
    Trailers,
    Nothing,
}

impl http_body::Body for OneMessage {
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
                // The listener adds `grpc-message`.
                let mut trailers = HeaderMap::with_capacity(2);
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
                Frame::trailers(trailers)
            }
            OneMessage::Nothing => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

/// The body of a response with these messages.
struct Messages<S> {
    /// What is sent next, without a copy.
    encoded: Bytes,
    /// `None` after the last one.
    messages: Option<S>,
    /// The rest of the message that is being sent.
    pieces: Option<Pieces>,
    /// The status that follows the last message, until it is sent.
    end: Option<Status>,
    shares_frames: bool,
    unsent: Unsent,
}

impl<M: Sent, S: Stream<Item = Result<M, Status>> + Unpin> http_body::Body for Messages<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut frame = BytesMut::new();
        let mut frame_bytes = FRAME_BYTES;
        if memory::is_low(Priority::Optional) {
            std::task::ready!(self.unsent.poll_sent(cx));
            frame_bytes = LOW_MEMORY_FRAME_BYTES;
        }
        while frame.len() < frame_bytes && self.encoded.is_empty() {
            match self.pieces.as_mut().and_then(Iterator::next) {
                Some(Piece::Fields(fields)) => frame.put_slice(&fields),
                Some(Piece::Shared(fields)) => self.encoded = fields,
                Some(Piece::Record(field, record)) if record.len() >= frame_bytes => {
                    put_field_header(&mut frame, field, record.len());
                    self.encoded = record;
                }
                Some(Piece::Record(field, record)) => {
                    // A frame that grows would copy its records again. The last one ends after the limit.
                    if frame.capacity() < frame_bytes {
                        frame.reserve(frame_bytes + 2 * record.len());
                    }
                    encoding::bytes::encode(field, &record, &mut frame)
                }
                Some(Piece::Begin(field, len)) => put_field_header(&mut frame, field, len),
                None => {
                    // A call can end early only after a frame that ends with a message.
                    if self.pieces.take().is_some() && !frame.is_empty() {
                        break;
                    }
                    let Some(messages) = &mut self.messages else { break };
                    let Poll::Ready(next) = Pin::new(messages).poll_next(cx) else { break };
                    let next = next.unwrap_or_else(|| Err(Status::ok("")));
                    let is_alone =
                        !self.shares_frames || next.as_ref().is_ok_and(M::needs_own_frame);
                    let start = frame.len();
                    match next.and_then(|message| message.begin(&mut frame, frame_bytes)) {
                        // To split the buffer would need another allocation.
                        Ok(None) if is_alone && start == 0 => break,
                        Ok(None) if is_alone => self.encoded = frame.split_off(start).freeze(),
                        Ok(pieces) => self.pieces = pieces,
                        Err(end) => (self.messages, self.end) = (None, Some(end)),
                    }
                }
            }
        }
        // h2 accepts at most 2 GiB at once, and a list can be larger. Any size below that would do.
        let len = self.encoded.len().min(LARGE_BYTES);
        let frame =
            if frame.is_empty() { self.encoded.split_to(len) } else { self.unsent.add(frame) };
        if !frame.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        if self.messages.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(self.end.take().map(|end| {
            let mut trailers = HeaderMap::new();
            end.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use kvorum_member::pb::etcdserverpb::{PutResponse, RangeStreamResponse, ResponseHeader};

    use super::*;

    const RECORD_BYTES: usize = 30_000;

    fn records() -> Vec<Bytes> {
        let len = |number| if number % 9 == 0 { FRAME_BYTES } else { RECORD_BYTES };
        (0..40).map(|number| vec![number; len(number)].into()).collect()
    }

    /// Sends the messages and an error, and checks what arrives.
    async fn send<M: InPieces + Default + Clone + PartialEq + std::fmt::Debug + Unpin>(sent: &[M]) {
        let messages = sent.iter().cloned().map(Ok).chain([Err(Status::aborted("the end"))]);
        let mut body = busy_stream(tokio_stream::iter(messages.collect::<Vec<_>>()), true);
        let mut data = BytesMut::new();
        let trailers = loop {
            match body.frame().await.unwrap().unwrap().into_data() {
                Ok(frame) => {
                    assert!(frame.len() < FRAME_BYTES + RECORD_BYTES + 100, "{}", frame.len());
                    data.put(frame);
                }
                Err(frame) => break frame.into_trailers().unwrap(),
            }
        };
        for message in sent {
            let len = bytes::Buf::get_uint(&mut data, PREFIX_BYTES) as usize;
            assert!(M::decode(data.split_to(len)).unwrap() == *message);
        }
        assert!(data.is_empty() && body.frame().await.is_none());
        assert_eq!(Status::from_header_map(&trailers).unwrap().message(), "the end");
    }

    #[tokio::test]
    async fn a_confirmation_never_shares_its_frame() {
        for (shares_frames, expected) in [(true, &[1, 2, 1, 1, 1][..]), (false, &[1; 6])] {
            // All have the same size.
            let messages = [true, false, false, true, true, false].map(|created| {
                Ok(WatchResponse { created, fragment: !created, ..Default::default() })
            });
            let mut body = busy_stream(tokio_stream::iter(messages), shares_frames);
            let mut counts = Vec::new();
            while let Ok(frame) = body.frame().await.unwrap().unwrap().into_data() {
                counts.push(frame.len() / (PREFIX_BYTES + 2));
            }
            assert_eq!(counts, expected);
        }
    }

    #[tokio::test]
    async fn an_event_that_fills_a_frame_is_sent_without_a_copy() {
        let event = Bytes::from(vec![7; FRAME_BYTES]);
        let response = WatchResponse { events: vec![event.clone()], ..WatchResponse::default() };
        let mut body = stream(tokio_stream::once(Ok(response)));
        body.frame().await.unwrap().unwrap();
        let frame = body.frame().await.unwrap().unwrap().into_data().unwrap_or_default();
        assert_eq!(frame.as_ptr_range(), event.as_ptr_range());
    }

    #[tokio::test]
    async fn encoded_records_are_sent_without_a_copy() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let response = RangeResponse { header, kvs: Vec::new(), more: true, count: 41 };
        let encoded = RangeResponse { kvs: records(), ..RangeResponse::default() }.encode_to_vec();
        let encoded = Bytes::from(encoded);
        let list = || List { response: response.clone(), encoded_kvs: encoded.clone() };
        let receive = async |mut body: Body| {
            let (mut data, mut shared_bytes) = (BytesMut::new(), 0);
            while let Ok(frame) = body.frame().await.unwrap().unwrap().into_data() {
                assert!(frame.len() <= LARGE_BYTES);
                let is_shared = encoded.as_ptr_range().contains(&frame.as_ptr());
                shared_bytes += if is_shared { frame.len() } else { 0 };
                data.put(frame);
            }
            assert_eq!(shared_bytes, encoded.len());
            assert_eq!(bytes::Buf::get_uint(&mut data, PREFIX_BYTES) as usize, data.len());
            data
        };
        let expected = RangeResponse { kvs: records(), ..response.clone() };
        let data = receive(respond_with_list(list()).unwrap()).await;
        assert!(data == expected.encode_to_vec());
        let data = receive(stream(tokio_stream::once(Ok(Chunk(list()))))).await;
        assert!(RangeStreamResponse::decode(data).unwrap().range_response == Some(expected));
    }

    #[tokio::test]
    async fn large_messages_arrive_unchanged_in_small_frames() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let range = RangeResponse { header, kvs: records(), more: true, count: 41 };
        let delete = DeleteRangeResponse { header, deleted: 40, prev_kvs: records() };
        let txn = |responses: Vec<Op>| {
            let responses = responses.into_iter().map(|op| ResponseOp { response: Some(op) });
            TxnResponse { header, succeeded: true, responses: responses.collect() }
        };
        let put = Op::ResponsePut(PutResponse { header, prev_kv: "previous".into() });
        let inner =
            txn(vec![Op::ResponseDeleteRange(delete), Op::ResponseRange(RangeResponse::default())]);
        send(&[txn(vec![Op::ResponseRange(range), put, Op::ResponseTxn(inner)])]).await;
        let small = WatchResponse { header, watch_id: 3, ..WatchResponse::default() };
        send(&[small.clone(), WatchResponse { events: records(), ..small.clone() }, small]).await;
    }
}
