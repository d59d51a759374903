//! Makes a range with a negative revision read the newest keys, also in a transaction.
//!
//! etcd documents this for every range, but fails such a transaction with "compacted". Entries in existing logs
//! must still be applied in that way, so the request is changed before it is proposed.

use crate::pb::etcdserverpb::TxnRequest;
use crate::pb::etcdserverpb::request_op::Request;

/// Replaces each negative revision in the ranges of a transaction with 0, at any depth. The depth must have been
/// checked.
pub(crate) fn replace_negative_revisions(request: &mut TxnRequest) {
    for operation in request.success.iter_mut().chain(&mut request.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => range.revision = range.revision.max(0),
            Some(Request::RequestTxn(nested)) => replace_negative_revisions(nested),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
}
