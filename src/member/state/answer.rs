//! Responses whose records may still be on disk.
//!
//! Applying a command, and reading the state under its lock, must not wait for the disk. So the
//! responses refer to records ([`Kv`]). The member that sends a response to a client reads them first
//! ([`Answer::response`]). Other members that apply the same command do not.
//!
//! A *record* is one version of a key, as an encoded `KeyValue`. The `Allowance` reads records within the memory budget
//! of the response.

use bytes::Bytes;
use prost::Message as _;

use super::allowance::Allowance;
use super::by_value::ByValue;
use crate::error::Error;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use crate::values::Kv;

/// A response whose records may still be on disk.
pub(crate) trait Answer {
    /// The message for the client.
    type Response;

    /// Visits all records of the response.
    fn visit(&mut self, visit: &mut dyn FnMut(&mut Kv));

    /// The message for the client. Blocks if records are on disk.
    ///
    /// # Errors
    /// [`Error::Unreadable`], [`Error::ResponseTooLarge`].
    fn response(self, allowance: &mut Allowance) -> Result<Self::Response, Error>;
}

/// The answer to a range request.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RangeAnswer {
    /// The header.
    pub(crate) header: Option<ResponseHeader>,
    /// The keys that were found.
    pub(crate) kvs: Vec<Kv>,
    /// Whether there are more keys than the limit.
    pub(crate) more: bool,
    /// The number of keys in the range.
    pub(crate) count: i64,
    /// Set if `kvs` are yet to be sorted by their values and cut to the limit.
    pub(crate) by_value: Option<Box<ByValue>>,
}

/// The answer to a range request that is not part of a transaction.
pub(crate) struct ListAnswer {
    pub(crate) range: RangeAnswer,
    /// Whether the response may have [`List::encoded_kvs`].
    pub(crate) may_encode: bool,
}

/// The response of a [`ListAnswer`].
pub struct List {
    pub response: RangeResponse,
    /// The field `kvs` in wire format; empty if `response` holds the records instead. Records from disk are read
    /// into this buffer, so that a connection sends them without a second copy.
    pub encoded_kvs: Bytes,
}

impl List {
    /// The number of the field `kvs`.
    pub const KVS: u32 = 2;

    /// The length of the whole `RangeResponse` in wire format.
    pub fn encoded_len(&self) -> usize {
        self.response.encoded_len() + self.encoded_kvs.len()
    }
}

/// The answer to a put.
#[derive(Debug, Clone, PartialEq)]
pub struct PutAnswer {
    /// The header.
    pub(crate) header: Option<ResponseHeader>,
    /// The version that was replaced, if the client asked for it.
    pub(crate) prev_kv: Option<Kv>,
}

/// The answer to a delete.
#[derive(Debug, Clone, PartialEq)]
pub struct DeleteAnswer {
    /// The header.
    pub(crate) header: Option<ResponseHeader>,
    /// The number of deleted keys.
    pub(crate) deleted: i64,
    /// The versions that were deleted, if the client asked for them.
    pub(crate) prev_kvs: Vec<Kv>,
}

/// The answer to a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct TxnAnswer {
    /// The header.
    pub(crate) header: Option<ResponseHeader>,
    /// Whether all comparisons were true.
    pub(crate) succeeded: bool,
    /// The answers to the operations.
    pub(crate) operations: Vec<OpAnswer>,
}

/// The answer to an operation of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum OpAnswer {
    /// To a range.
    Range(RangeAnswer),
    /// To a put.
    Put(PutAnswer),
    /// To a delete.
    Delete(DeleteAnswer),
    /// To a nested transaction.
    Txn(TxnAnswer),
    /// To an operation without content.
    Nothing,
}

impl RangeAnswer {
    /// The memory that the response needs, at most.
    pub(crate) fn cost(&self) -> usize {
        let from_disk = match &self.by_value {
            Some(order) => order.cost(),
            None => self.kvs.iter().map(Allowance::cost).sum(),
        };
        from_disk.max(Allowance::least_cost(self.kvs.len(), self.kvs.iter().map(Kv::len).sum()))
    }
}

impl TxnAnswer {
    /// Whether the branches that ran have a put or a delete.
    pub(crate) fn has_writes(&self) -> bool {
        self.operations.iter().any(|operation| match operation {
            OpAnswer::Put(_) | OpAnswer::Delete(_) => true,
            OpAnswer::Txn(txn) => txn.has_writes(),
            OpAnswer::Range(_) | OpAnswer::Nothing => false,
        })
    }
}

impl Answer for RangeAnswer {
    type Response = RangeResponse;

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Kv)) {
        let versions = self.by_value.iter_mut().flat_map(|order| &mut order.versions);
        self.kvs.iter_mut().chain(versions).for_each(visit);
    }

    fn response(self, allowance: &mut Allowance) -> Result<RangeResponse, Error> {
        Ok(ListAnswer { range: self, may_encode: false }.response(allowance)?.response)
    }
}

impl Answer for ListAnswer {
    type Response = List;

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Kv)) {
        self.range.visit(visit);
    }

    /// Finishes a pending sort by value, and reads the records. They go either into `encoded_kvs`, in wire format, or
    /// into the response's `kvs`; the other stays empty.
    fn response(self, allowance: &mut Allowance) -> Result<List, Error> {
        let RangeAnswer { header, kvs, more, count, by_value } = self.range;
        let kvs = match by_value {
            Some(order) => {
                // The memory for the values stays reserved during the sort.
                let _values = allowance.take(order.cost())?;
                order.sort(kvs)?
            }
            None => kvs,
        };
        let encoded = if self.may_encode { allowance.encode(List::KVS, &kvs)? } else { None };
        let kvs = if encoded.is_some() { Vec::new() } else { allowance.read(kvs)? };
        let response = RangeResponse { header, kvs, more, count };
        Ok(List { response, encoded_kvs: encoded.unwrap_or_default() })
    }
}

impl Answer for PutAnswer {
    type Response = PutResponse;

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Kv)) {
        self.prev_kv.iter_mut().for_each(visit);
    }

    fn response(self, _: &mut Allowance) -> Result<PutResponse, Error> {
        let prev_kv = self.prev_kv.map(Kv::into_bytes).transpose()?.unwrap_or_default();
        Ok(PutResponse { header: self.header, prev_kv })
    }
}

impl Answer for DeleteAnswer {
    type Response = DeleteRangeResponse;

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Kv)) {
        self.prev_kvs.iter_mut().for_each(visit);
    }

    fn response(self, allowance: &mut Allowance) -> Result<DeleteRangeResponse, Error> {
        let DeleteAnswer { header, deleted, prev_kvs } = self;
        Ok(DeleteRangeResponse { header, deleted, prev_kvs: allowance.read(prev_kvs)? })
    }
}

impl Answer for TxnAnswer {
    type Response = TxnResponse;

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Kv)) {
        for operation in &mut self.operations {
            match operation {
                OpAnswer::Range(range) => range.visit(visit),
                OpAnswer::Put(put) => put.visit(visit),
                OpAnswer::Delete(delete) => delete.visit(visit),
                OpAnswer::Txn(txn) => txn.visit(visit),
                OpAnswer::Nothing => {}
            }
        }
    }

    /// Builds the response of each operation in order. All operations share one memory budget.
    fn response(self, allowance: &mut Allowance) -> Result<TxnResponse, Error> {
        let responses = self.operations.into_iter().map(|operation| {
            let response = match operation {
                OpAnswer::Range(range) => Some(Response::ResponseRange(range.response(allowance)?)),
                OpAnswer::Put(put) => Some(Response::ResponsePut(put.response(allowance)?)),
                OpAnswer::Delete(delete) => {
                    Some(Response::ResponseDeleteRange(delete.response(allowance)?))
                }
                OpAnswer::Txn(txn) => Some(Response::ResponseTxn(txn.response(allowance)?)),
                OpAnswer::Nothing => None,
            };
            Ok(ResponseOp { response })
        });
        let (header, succeeded) = (self.header, self.succeeded);
        Ok(TxnResponse { header, succeeded, responses: responses.collect::<Result<_, Error>>()? })
    }
}
