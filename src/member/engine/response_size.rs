//! Reserves the memory for the response of a write, before the write is proposed.
//!
//! The size is that of the records that the write would return now. Other writes can add records
//! before it is applied. If the response does not fit then, the error says that the write happened.
//!
//! A *record* is an encoded `KeyValue`.

use bytes::Bytes;

use super::Engine;
use crate::error::Error;
use crate::mvcc::Store;
use crate::os::memory::{self, Priority};
use crate::pb::etcdserverpb::{RangeRequest, RequestOp, request_op};
use crate::pb::kvorumpb::Identity;
use crate::pb::kvorumpb::command::Request;
use crate::state::Access;
use crate::state::allowance::Allowance;
use crate::state::answer::Answer;
use crate::state::txn::RangeScan;

/// Writes that return up to this many single keys are measured only while the memory is low, because that would
/// slow down the usual transaction. `--max-request-bytes` limits the size of each key.
const SINGLE_KEYS_UNMEASURED: usize = 4;

impl Engine {
    /// Measures the records that a write would return now, and reserves their memory. Returns the
    /// reservation as an `Allowance`, or fails with `ResponseTooLarge` before anything is written.
    pub(super) async fn reserve_response(
        &self,
        identity: Option<&Identity>,
        request: &Request,
    ) -> Result<Allowance, Error> {
        let mut allowance = Allowance::default();
        let single;
        // Which branch of a transaction runs is known only when it is applied, so the larger one counts. A put or a
        // delete is treated as a transaction with one operation.
        let mut branches: [&[RequestOp]; 2] = match request {
            Request::DeleteRange(delete) if delete.prev_kv => {
                let request = Some(request_op::Request::RequestDeleteRange(delete.clone()));
                single = [RequestOp { request }];
                [&single, &[]]
            }
            Request::Put(put) if put.prev_kv => {
                single =
                    [RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }];
                [&single, &[]]
            }
            Request::Txn(txn) => [&txn.success, &txn.failure],
            _ => return Ok(allowance),
        };
        if branches.into_iter().all(is_small) {
            if !memory::is_low(Priority::Optional) {
                return Ok(allowance);
            }
            // An update of Kubernetes reads its key only if the comparison fails, and must not be refused for that.
            let [success, _] = branches;
            branches = [success, &[]];
        }
        // An unauthorized client must not learn the size of the data. Its write fails when it is applied.
        let allowed = self.parts.shared.read(|state| state.authorize_command(identity, request));
        if allowed.await.is_err() {
            return Ok(allowance);
        }
        let mut largest = 0;
        for operations in branches {
            let mut ranges = Vec::new();
            for_each_returned_range(operations, &mut |range| ranges.push(range.clone()));
            let mut bytes = 0;
            for range in ranges {
                bytes += Box::pin(self.range_bytes(range)).await?;
            }
            largest = largest.max(bytes);
        }
        allowance.reserve(largest)?;
        Ok(allowance)
    }

    /// Scans a range, and returns the memory that its records need. The caller has checked the client's permission for
    /// the keys.
    async fn range_bytes(&self, range: RangeRequest) -> Result<usize, Error> {
        let begin = |store: &Store| RangeScan::of(range, store);
        let scanning = self.run_scan(
            Access::User,
            begin,
            RangeScan::at,
            RangeScan::step,
            RangeScan::size_bytes,
        );
        match scanning.await {
            Ok(scan) => Ok(scan.finish().cost()),
            Err(error @ Error::ResponseTooLarge { .. }) => Err(error),
            // The write itself reports other errors, such as a compacted revision.
            Err(_) => Ok(0),
        }
    }

    /// Builds the response to an applied write. If the response is too large, the error says that the write
    /// happened.
    pub(super) async fn respond_to_write<A>(
        &self,
        answer: A,
        allowance: Allowance,
    ) -> Result<A::Response, Error>
    where
        A: Answer + Send + 'static,
        A::Response: Send + 'static,
    {
        self.read_records_within(answer, allowance).await.map_err(|error| match error {
            Error::ResponseTooLarge { sizes, .. } => {
                Error::ResponseTooLarge { sizes, is_applied: true }
            }
            other => other,
        })
    }
}

fn range(key: &Bytes, range_end: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() }
}

/// Whether the operations return only single keys, and at most [`SINGLE_KEYS_UNMEASURED`] of them.
fn is_small(operations: &[RequestOp]) -> bool {
    let mut count = 0;
    let mut has_interval = false;
    for_each_returned_range(operations, &mut |range| {
        count += 1;
        has_interval |= !range.range_end.is_empty();
    });
    count <= SINGLE_KEYS_UNMEASURED && !has_interval
}

/// Visits the ranges whose records these operations return, in both branches of nested transactions.
fn for_each_returned_range(operations: &[RequestOp], visit: &mut impl FnMut(&RangeRequest)) {
    for request in operations.iter().filter_map(|operation| operation.request.as_ref()) {
        match request {
            request_op::Request::RequestRange(read) if !read.count_only => visit(read),
            request_op::Request::RequestPut(put) if put.prev_kv => {
                visit(&range(&put.key, &Bytes::new()));
            }
            request_op::Request::RequestDeleteRange(delete) if delete.prev_kv => {
                visit(&range(&delete.key, &delete.range_end));
            }
            request_op::Request::RequestTxn(txn) => {
                for_each_returned_range(&txn.success, visit);
                for_each_returned_range(&txn.failure, visit);
            }
            _ => {}
        }
    }
}
