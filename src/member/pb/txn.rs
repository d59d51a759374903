//! Hand-written `TxnRequest` and `TxnResponse`, because transactions can be nested.
//!
//! prost decodes at most 100 nested messages, which is 50 nested transactions. etcd accepts as many
//! as `--max-txn-ops` allows. So these two messages are written by hand. They match the generated
//! code, with two differences: each nested transaction restarts prost's depth count, and
//! [`DECODED_DEPTH_MAX`] limits the number of nested transactions and so the stack that a request
//! can use.

use std::cell::Cell;

use prost::bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType, message, skip_field};
use prost::{DecodeError, Message};

use super::etcdserverpb::{Compare, RequestOp, ResponseHeader, ResponseOp};

/// Maximum depth of nested transactions. Decoding fails for a deeper request.
pub const DECODED_DEPTH_MAX: u32 = 160;

thread_local! {
    /// Current depth of nested transactions being decoded on this thread.
    static DECODING: Cell<u32> = const { Cell::new(0) };
}

/// Decodes operations, which may contain transactions.
fn deeper(
    decode: impl FnOnce(DecodeContext) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let depth = DECODING.get();
    if depth == DECODED_DEPTH_MAX {
        #[expect(deprecated, reason = "prost keeps it for implementations of Message")]
        return Err(DecodeError::new("transactions are nested too deeply"));
    }
    DECODING.set(depth + 1);
    let decoded = decode(DecodeContext::default());
    DECODING.set(depth);
    decoded
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<RequestOp>,
    pub failure: Vec<RequestOp>,
}

impl Message for TxnRequest {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        message::encode_repeated(1, &self.compare, buf);
        message::encode_repeated(2, &self.success, buf);
        message::encode_repeated(3, &self.failure, buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 => message::merge_repeated(wire_type, &mut self.compare, buf, ctx),
            2 => deeper(|ctx| message::merge_repeated(wire_type, &mut self.success, buf, ctx)),
            3 => deeper(|ctx| message::merge_repeated(wire_type, &mut self.failure, buf, ctx)),
            _ => skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encoded_len(&self) -> usize {
        message::encoded_len_repeated(1, &self.compare)
            + message::encoded_len_repeated(2, &self.success)
            + message::encoded_len_repeated(3, &self.failure)
    }

    fn clear(&mut self) {
        *self = TxnRequest::default();
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnResponse {
    pub header: Option<ResponseHeader>,
    pub succeeded: bool,
    pub responses: Vec<ResponseOp>,
}

impl Message for TxnResponse {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if let Some(header) = &self.header {
            message::encode(1, header, buf);
        }
        if self.succeeded {
            encoding::bool::encode(2, &self.succeeded, buf);
        }
        message::encode_repeated(3, &self.responses, buf);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 => message::merge(wire_type, self.header.get_or_insert_default(), buf, ctx),
            2 => encoding::bool::merge(wire_type, &mut self.succeeded, buf, ctx),
            3 => deeper(|ctx| message::merge_repeated(wire_type, &mut self.responses, buf, ctx)),
            _ => skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encoded_len(&self) -> usize {
        self.header.as_ref().map_or(0, |header| message::encoded_len(1, header))
            + if self.succeeded { encoding::bool::encoded_len(2, &self.succeeded) } else { 0 }
            + message::encoded_len_repeated(3, &self.responses)
    }

    fn clear(&mut self) {
        *self = TxnResponse::default();
    }
}

#[cfg(test)]
mod tests {
    use super::super::etcdserverpb::request_op::Request;
    use super::super::etcdserverpb::response_op::Response;
    use super::super::etcdserverpb::{RangeRequest, RangeResponse};
    use super::*;

    /// The messages as prost generates them.
    #[derive(Clone, PartialEq, Message)]
    struct GeneratedRequest {
        #[prost(message, repeated, tag = "1")]
        compare: Vec<Compare>,
        #[prost(message, repeated, tag = "2")]
        success: Vec<RequestOp>,
        #[prost(message, repeated, tag = "3")]
        failure: Vec<RequestOp>,
    }

    #[derive(Clone, PartialEq, Message)]
    struct GeneratedResponse {
        #[prost(message, optional, tag = "1")]
        header: Option<ResponseHeader>,
        #[prost(bool, tag = "2")]
        succeeded: bool,
        #[prost(message, repeated, tag = "3")]
        responses: Vec<ResponseOp>,
    }

    fn request(depth: u32) -> TxnRequest {
        let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        let range = RequestOp { request: Some(Request::RequestRange(range)) };
        let compare = Compare { key: "k".into(), ..Compare::default() };
        let first = TxnRequest {
            compare: vec![compare],
            success: vec![range.clone()],
            failure: vec![range],
        };
        (1..depth).fold(first, |txn, level| {
            let ops = vec![RequestOp { request: Some(Request::RequestTxn(txn)) }];
            let (success, failure) = if level % 2 == 0 { (ops, vec![]) } else { (vec![], ops) };
            TxnRequest { success, failure, ..TxnRequest::default() }
        })
    }

    fn response(depth: u32) -> TxnResponse {
        let range = Response::ResponseRange(RangeResponse { count: 7, ..Default::default() });
        let responses = vec![ResponseOp { response: Some(range) }];
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let first = TxnResponse { header, succeeded: true, responses };
        (1..depth).fold(first, |txn, _| {
            let responses = vec![ResponseOp { response: Some(Response::ResponseTxn(txn)) }];
            TxnResponse { responses, ..TxnResponse::default() }
        })
    }

    #[test]
    fn they_are_what_the_generator_makes_of_them() {
        for depth in [1, 2, 5] {
            let message = request(depth);
            let TxnRequest { compare, success, failure } = message.clone();
            let bytes = message.encode_to_vec();
            assert_eq!(bytes, GeneratedRequest { compare, success, failure }.encode_to_vec());
            assert_eq!(bytes.len(), message.encoded_len());
            assert_eq!(TxnRequest::decode(bytes.as_slice()), Ok(message));

            let message = response(depth);
            let TxnResponse { header, succeeded, responses } = message.clone();
            let bytes = message.encode_to_vec();
            assert_eq!(bytes, GeneratedResponse { header, succeeded, responses }.encode_to_vec());
            assert_eq!(bytes.len(), message.encoded_len());
            assert_eq!(TxnResponse::decode(bytes.as_slice()), Ok(message));
        }
        assert_eq!(TxnRequest::decode([].as_slice()), Ok(TxnRequest::default()));
    }

    #[test]
    fn they_nest_as_deep_as_the_limit() {
        let (deep, deeper) = (request(DECODED_DEPTH_MAX), request(DECODED_DEPTH_MAX + 1));
        for _ in 0..2 {
            assert_eq!(TxnRequest::decode(deep.encode_to_vec().as_slice()), Ok(deep.clone()));
            assert!(TxnRequest::decode(deeper.encode_to_vec().as_slice()).is_err());
        }
        let deep = response(DECODED_DEPTH_MAX);
        assert_eq!(TxnResponse::decode(deep.encode_to_vec().as_slice()), Ok(deep));
    }
}
