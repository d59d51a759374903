//! The size and the beginning of a unary request, in which the log finds its key.

use bytes::Bytes;
use kvorum_member::pb::rpc;
use prost::encoding::{WireType, decode_key, decode_varint};

/// The size of the flags and the length before a message.
pub(in crate::api) const PREFIX_BYTES: usize = 5;
/// Further chunks of a body are kept until there are so many bytes.
const KEPT_BYTES: usize = 1024;

#[derive(Default)]
pub(super) struct Received {
    pub(super) bytes: u64,
    start: Bytes,
}

impl Received {
    /// Notes a chunk of the body, of which `bytes` belong to messages.
    pub(super) fn add(&mut self, chunk: &Bytes, bytes: u64) {
        self.bytes += bytes;
        if self.start.is_empty() {
            self.start = chunk.clone();
        } else if self.start.len() < KEPT_BYTES && !chunk.is_empty() {
            self.start = [&self.start, chunk.get(..KEPT_BYTES).unwrap_or(chunk)].concat().into();
        }
    }

    /// The key and the range end; empty if there is none, or if the request is compressed. For a transaction,
    /// those of its first operation, or else of its first comparison.
    pub(super) fn range(&self, path: &str) -> [&[u8]; 2] {
        const RANGE_PATH: &str = rpc::RANGE.path;
        const DELETE_PATH: &str = rpc::DELETE_RANGE.path;
        const PUT_PATH: &str = rpc::PUT.path;
        const TXN_PATH: &str = rpc::TXN.path;
        let message = self.start.get(PREFIX_BYTES..).filter(|_| self.start.starts_with(&[0]));
        let range = |message| match path {
            RANGE_PATH | DELETE_PATH => fields(message, 1, Some(2)),
            PUT_PATH => fields(message, 1, None),
            TXN_PATH => {
                let operation = field(message, 2).or_else(|| field(message, 3)).unwrap_or_default();
                let put = || fields(field(operation, 2)?, 1, None);
                let other =
                    || fields(field(operation, 1).or_else(|| field(operation, 3))?, 1, Some(2));
                put().or_else(other).or_else(|| fields(field(message, 1)?, 3, Some(64)))
            }
            _ => None,
        };
        message.and_then(range).unwrap_or_default()
    }
}

fn fields(message: &[u8], key: u32, end: Option<u32>) -> Option<[&[u8]; 2]> {
    Some([field(message, key)?, end.and_then(|end| field(message, end)).unwrap_or_default()])
}

/// The first field with this number, as far as the message has arrived.
fn field(mut message: &[u8], number: u32) -> Option<&[u8]> {
    loop {
        let (found, kind) = decode_key(&mut message).ok()?;
        let len = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        match kind {
            WireType::Varint => {}
            WireType::LengthDelimited if found == number => {
                return Some(message.get(..len).unwrap_or(message));
            }
            WireType::LengthDelimited => message = message.get(len..)?,
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::pb::etcdserverpb::request_op::Request;
    use kvorum_member::pb::etcdserverpb::{
        Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
    };
    use prost::Message;

    use super::*;

    fn range(method: &str, message: &impl Message, chunk_bytes: usize) -> [String; 2] {
        let mut received = Received::default();
        for chunk in [vec![0; PREFIX_BYTES], message.encode_to_vec()].concat().chunks(chunk_bytes) {
            received.add(&Bytes::copy_from_slice(chunk), 0);
        }
        received.range(&format!("/etcdserverpb.{method}")).map(|key| key.escape_ascii().to_string())
    }

    #[test]
    fn keys_are_found_and_values_are_not() {
        let put =
            PutRequest { key: "k".into(), value: vec![7; 50_000].into(), ..Default::default() };
        let list = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        let compare = vec![Compare { key: "c".into(), target: 2, ..Default::default() }];
        let txn = |request| {
            let success = vec![RequestOp { request }];
            TxnRequest { compare: compare.clone(), success, failure: Vec::new() }
        };
        for size in [1, 5, 16 << 10] {
            assert_eq!(range("KV/Put", &put, size), ["k", ""]);
            assert_eq!(range("KV/Range", &list, size), ["a", "b"]);
            assert_eq!(
                range("KV/Txn", &txn(Some(Request::RequestPut(put.clone()))), size),
                ["k", ""]
            );
            let read = txn(Some(Request::RequestRange(list.clone())));
            assert_eq!(range("KV/Txn", &read, size), ["a", "b"]);
            assert_eq!(range("KV/Txn", &txn(None), size), ["c", ""]);
            assert_eq!(range("Auth/Authenticate", &list, size), ["", ""]);
            let without_key = PutRequest { key: Bytes::new(), ..put.clone() };
            assert_eq!(range("KV/Put", &without_key, size), ["", ""]);
        }
    }
}
