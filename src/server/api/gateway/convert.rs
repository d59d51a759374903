//! Converts a response from protobuf to JSON. A large one is converted field by field, while it
//! arrives, so that it is never decoded as a whole.
//!
//! This relies on two properties of the server's messages: the elements of a list follow each other,
//! and no field has a fixed width.

use bytes::{Buf as _, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, SerializeOptions};
use tonic::Status;

/// Messages of this size or more, in bytes, are converted field by field.
pub(super) const IN_PARTS_BYTES: usize = 256 << 10;

/// The conversion of one message.
pub(super) struct Converter {
    /// The message, and the large messages in it that have begun.
    open: Vec<Open>,
}

/// A message whose JSON is not complete.
struct Open {
    kind: MessageDescriptor,
    left_bytes: usize,
    /// The field that was written last.
    last: Option<FieldDescriptor>,
}

impl Converter {
    /// For a message of this kind and length.
    pub(super) fn new(kind: MessageDescriptor, left_bytes: usize) -> Converter {
        Converter { open: vec![Open { kind, left_bytes, last: None }] }
    }

    /// Takes what it can convert from `input`. Returns whether the message is complete.
    pub(super) fn convert(
        &mut self,
        input: &mut BytesMut,
        json: &mut Vec<u8>,
    ) -> Result<bool, Status> {
        while let Some(open) = self.open.last_mut() {
            if open.last.is_none() && open.left_bytes < IN_PARTS_BYTES {
                if input.len() < open.left_bytes {
                    return Ok(false);
                }
                write_json(&open.kind, input.split_to(open.left_bytes).freeze(), json)?;
                self.open.pop();
                continue;
            }
            if open.left_bytes == 0 {
                open.end_list(json);
                json.push(b'}');
                self.open.pop();
                continue;
            }
            let Some((number, head_bytes, content_bytes)) = next_field(input) else {
                return Ok(false);
            };
            let field = open.kind.get_field(number).ok_or_else(|| broken("unknown field"))?;
            let inner = field.kind().as_message().cloned();
            let field_bytes = head_bytes.saturating_add(content_bytes);
            if inner.is_none() && input.len() < field_bytes {
                return Ok(false);
            }
            let left_bytes = open.left_bytes.checked_sub(field_bytes);
            open.left_bytes = left_bytes.ok_or_else(|| broken("a field is too long"))?;
            open.begin(&field, json);
            if let Some(kind) = inner {
                input.advance(head_bytes);
                self.open.push(Open { kind, left_bytes: content_bytes, last: None });
            } else {
                write_value(&field, input.split_to(field_bytes).freeze(), json)?;
            }
        }
        Ok(true)
    }
}

impl Open {
    /// Writes what stands before the value of a field.
    fn begin(&mut self, field: &FieldDescriptor, json: &mut Vec<u8>) {
        if self.last.as_ref() == Some(field) {
            return json.push(b',');
        }
        self.end_list(json);
        json.push(if self.last.is_none() { b'{' } else { b',' });
        let list = if field.is_list() { "[" } else { "" };
        json.extend_from_slice(format!("\"{}\":{list}", field.name()).as_bytes());
        self.last = Some(field.clone());
    }

    fn end_list(&self, json: &mut Vec<u8>) {
        if self.last.as_ref().is_some_and(FieldDescriptor::is_list) {
            json.push(b']');
        }
    }
}

/// The number of the first field, and the lengths of its head and its content. The head of an integer
/// includes its value. `None` if the head is incomplete.
fn next_field(input: &[u8]) -> Option<(u32, usize, usize)> {
    let mut rest = input;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    let value = decode_varint(&mut rest).ok()?;
    let content_bytes = if wire_type == WireType::LengthDelimited { value } else { 0 };
    Some((number, input.len() - rest.len(), usize::try_from(content_bytes).ok()?))
}

/// Writes the value of an encoded field that is no message.
fn write_value(field: &FieldDescriptor, encoded: Bytes, json: &mut Vec<u8>) -> Result<(), Status> {
    // `{"name":value}` or `{"name":[value]}`
    let mut object = Vec::new();
    write_json(field.parent_message(), encoded, &mut object)?;
    let brackets = usize::from(field.is_list());
    let value = field.name().len() + r#"{"":"#.len() + brackets..object.len() - 1 - brackets;
    json.extend_from_slice(object.get(value).ok_or_else(|| broken("a field is empty"))?);
    Ok(())
}

/// Writes a whole message.
pub(super) fn write_json(
    kind: &MessageDescriptor,
    message: Bytes,
    json: &mut Vec<u8>,
) -> Result<(), Status> {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let message = DynamicMessage::decode(kind.clone(), message).map_err(broken)?;
    let mut serializer = serde_json::Serializer::new(json);
    message.serialize_with_options(&mut serializer, &options).map_err(broken)
}

fn broken(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("cannot convert the response to JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use kvorum_member::pb::etcdserverpb::response_op::Response as Op;
    use kvorum_member::pb::etcdserverpb::{
        AuthUserListResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
    };
    use kvorum_member::pb::mvccpb::KeyValue;
    use prost::Message;
    use prost_reflect::DescriptorPool;

    use super::*;

    /// Converts a message that arrives in pieces. Returns the most input that had to wait.
    fn assert_same(name: &str, message: &impl Message, piece_bytes: usize) -> usize {
        let pool = DescriptorPool::decode(kvorum_member::pb::DESCRIPTORS).unwrap();
        let kind = pool.get_message_by_name(&format!("etcdserverpb.{name}")).unwrap();
        let encoded = message.encode_to_vec();
        let mut converter = Converter::new(kind.clone(), encoded.len());
        let (mut input, mut json, mut is_done, mut most) = (BytesMut::new(), Vec::new(), false, 0);
        for piece in encoded.chunks(piece_bytes) {
            assert!(!is_done);
            input.extend_from_slice(piece);
            is_done = converter.convert(&mut input, &mut json).unwrap();
            most = most.max(input.len());
        }
        let mut whole = Vec::new();
        write_json(&kind, encoded.into(), &mut whole).unwrap();
        assert!(is_done && input.is_empty() && json == whole);
        most
    }

    #[test]
    fn a_message_in_parts_has_the_json_of_the_whole() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let kv = |bytes| {
            let value = vec![7; bytes].into();
            KeyValue { key: "k".into(), value, lease: -1, ..KeyValue::default() }.encode_to_vec()
        };
        let kvs = [0, 100_000, IN_PARTS_BYTES, 200_000, 9].map(|bytes| kv(bytes).into()).to_vec();
        let range = Op::ResponseRange(RangeResponse { header, kvs, more: true, count: 300 });
        let txn = |responses: Vec<Op>| {
            let responses = responses.into_iter().map(|op| ResponseOp { response: Some(op) });
            TxnResponse { header, succeeded: true, responses: responses.collect() }
        };
        let inner = txn(vec![Op::ResponseRange(RangeResponse::default()), range.clone()]);
        let outer = txn(vec![range, Op::ResponseTxn(inner)]);
        for piece_bytes in [3, 65_536] {
            assert!(assert_same("TxnResponse", &outer, piece_bytes) < IN_PARTS_BYTES + 10);
        }
        let users = ["\"".repeat(IN_PARTS_BYTES), String::new(), "root".to_owned()].to_vec();
        assert_same("AuthUserListResponse", &AuthUserListResponse { header, users }, 1000);
    }
}
