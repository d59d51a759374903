//! Refuses a put that keeps the value or lease of a key after an *open delete* of its transaction has removed the key.
//!
//! An open delete has the `range_end` `"\0"`, and removes all keys from its `key` on. etcd's check for duplicate keys
//! overlooks it, and etcd then crashes at such a put. The put has nothing to keep, so it must not succeed.

use crate::error::Error;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{RequestOp, TxnRequest};

/// The lowest key from which the operations so far may have deleted all keys.
type DeletedFrom<'a> = Option<&'a [u8]>;

/// Checks both branches of a transaction whose depth has been checked.
///
/// # Errors
/// [`Error::DuplicateKey`], as after any other delete of the key.
pub(super) fn check(request: &TxnRequest) -> Result<(), Error> {
    check_branches(request, None).map(drop)
}

/// Only one of the branches runs, so neither sees the deletes of the other. Later operations see those of both.
fn check_branches<'a>(
    request: &'a TxnRequest,
    before: DeletedFrom<'a>,
) -> Result<DeletedFrom<'a>, Error> {
    let success = check_branch(&request.success, before)?;
    let failure = check_branch(&request.failure, before)?;
    Ok(lowest(success, failure))
}

fn check_branch<'a>(
    operations: &'a [RequestOp],
    mut deleted_from: DeletedFrom<'a>,
) -> Result<DeletedFrom<'a>, Error> {
    for operation in operations {
        match &operation.request {
            Some(Request::RequestDeleteRange(delete)) if delete.range_end == b"\0".as_slice() => {
                deleted_from = lowest(deleted_from, Some(&delete.key));
            }
            Some(Request::RequestPut(put)) => {
                let is_deleted = deleted_from.is_some_and(|first| first <= put.key.as_ref());
                if is_deleted && (put.ignore_value || put.ignore_lease) {
                    return Err(Error::DuplicateKey);
                }
            }
            Some(Request::RequestTxn(nested)) => {
                deleted_from = check_branches(nested, deleted_from)?;
            }
            Some(Request::RequestDeleteRange(_) | Request::RequestRange(_)) | None => {}
        }
    }
    Ok(deleted_from)
}

fn lowest<'a>(left: DeletedFrom<'a>, right: DeletedFrom<'a>) -> DeletedFrom<'a> {
    left.into_iter().chain(right).min()
}
