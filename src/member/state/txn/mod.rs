//! Executes ranges, puts, deletes and transactions like etcd.
//!
//! ```text
//! Txn ──▶ evaluate all compares, nested ones too, on the state before ──▶ branches that run
//!     ──▶ check their operations on the state before ──▶ on error, nothing changes
//!     ──▶ execute the operations in order; each sees the effects of earlier ones
//! ```
//!
//! Nothing can fail after the checks, so a transaction has either all of its effects or none. A
//! request that did not pass [`super::check`] does no harm here either.
//!
//! Inner headers match etcd: range, put and delete responses contain only the revision, and a
//! nested transaction has an empty header.
//!
//! [`RangeScan`] reads a range in steps, and [`TxnScan`] a read-only transaction.
//!
//! A *path* is the branch that the compares choose, together with the paths of its nested transactions. A put with
//! `ignore_value` *keeps* the key's current value. Reading that value can fail, so the checks do it, and pass it on as
//! `kept`.

mod compare;
mod needed;
mod newest;
mod range;
mod rows;
mod store;

use bytes::Bytes;

use self::compare::holds;
pub(crate) use self::needed::NeededValues;
pub(crate) use self::newest::replace_negative_revisions;
pub(crate) use self::range::{RangeScan, ScanProgress};
use self::store::decode;
use self::store::value_of;
pub(crate) use self::store::{Reads, Writes};
use super::answer::{DeleteAnswer, OpAnswer, PutAnswer, TxnAnswer};
use super::header;
use crate::error::Error;
use crate::invariant::Must as _;
use crate::mvcc::KeyRange;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
};
use crate::values::Kv;

const HAS_PATH: &str = "each nested transaction has a path";

/// Executes a put. `lease_exists` tells whether a lease id exists.
///
/// # Errors
/// `LeaseNotFound`, or `KeyNotFound` if the request keeps the value or lease of a key that does not
/// exist; `Unreadable` if the value to keep cannot be read. Nothing was changed then.
pub(crate) fn apply_put(
    write: &mut impl Writes,
    request: &PutRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<PutAnswer, Error> {
    let kept = check_put(write.store(), request, lease_exists)?;
    Ok(put(write, request, &kept))
}

/// Executes a delete. If there is nothing to delete, it succeeds without a new revision.
pub(crate) fn apply_delete_range(
    write: &mut impl Writes,
    request: &DeleteRangeRequest,
) -> DeleteAnswer {
    let range = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    let previous = write.delete_range(&range);
    DeleteAnswer {
        header: header(write.store().revision()),
        deleted: i64::try_from(previous.len()).unwrap_or(i64::MAX),
        prev_kvs: if request.prev_kv { previous } else { Vec::new() },
    }
}

/// Executes a transaction.
///
/// # Errors
/// The first error of an operation in the branches that run: a compacted or future revision, a
/// missing lease, a missing key whose value or lease is to be kept, or a value that is needed and
/// cannot be read. Nothing was changed then.
pub(crate) fn apply_txn(
    write: &mut impl Writes,
    request: &TxnRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<TxnAnswer, Error> {
    let mut path = choose_path(write.store(), request)?;
    check_path(write.store(), &mut path, lease_exists)?;
    let mut response = execute(write, &path);
    response.header = header(write.store().revision());
    Ok(response)
}

/// A read-only transaction that is read in steps (see [`super::check::is_txn_read_only`]). All its
/// compares and ranges see the store as it was at the start.
#[derive(Debug)]
pub(crate) struct TxnScan {
    header_revision: i64,
    succeeded: bool,
    /// The ranges in the branch that runs.
    scans: Vec<RangeScan>,
}

impl TxnScan {
    /// Evaluates the compares and starts the ranges.
    ///
    /// # Errors
    /// A range in the branch that runs has a compacted or future revision, or a value to compare
    /// cannot be read.
    pub(crate) fn new(store: &impl Reads, request: &TxnRequest) -> Result<TxnScan, Error> {
        let mut path = choose_path(store, request)?;
        // A read-only transaction has no puts, so the callback that checks whether a lease exists is never called.
        check_path(store, &mut path, &|_| true)?;
        let ranges = path.operations.iter().filter_map(|op| match &op.request {
            Some(Request::RequestRange(range)) => Some(begin_checked(store, range)),
            _ => None,
        });
        Ok(TxnScan {
            header_revision: store.revision(),
            succeeded: path.succeeded,
            scans: ranges.collect(),
        })
    }

    /// The oldest revision that is read. It must not be compacted before the last step.
    pub(crate) fn at(&self) -> i64 {
        self.scans.iter().map(RangeScan::at).min().unwrap_or(self.header_revision)
    }

    /// Reads about `max_keys` more keys, divided equally among the unfinished ranges; see
    /// [`RangeScan::step`].
    pub(crate) fn step(&mut self, store: &impl Reads, max_keys: usize) -> ScanProgress {
        let unfinished = self.scans.iter().filter(|scan| !scan.done).count();
        let share = max_keys / unfinished.max(1);
        let mut step = ScanProgress::Done;
        for scan in &mut self.scans {
            if scan.step(store, share) == ScanProgress::More {
                step = ScanProgress::More;
            }
        }
        step
    }

    /// See [`RangeScan::size_bytes`].
    pub(crate) fn size_bytes(&self) -> usize {
        self.scans.iter().map(RangeScan::size_bytes).sum()
    }

    /// Returns the response, after the last step.
    pub(crate) fn finish(self) -> TxnAnswer {
        let operations = self.scans.into_iter().map(|scan| OpAnswer::Range(scan.finish()));
        TxnAnswer {
            header: header(self.header_revision),
            succeeded: self.succeeded,
            operations: operations.collect(),
        }
    }
}

/// The branches of a transaction that run.
struct Path<'a> {
    succeeded: bool,
    operations: &'a [RequestOp],
    /// The paths of the nested transactions in `operations`, in order.
    nested: Vec<Path<'a>>,
    /// The value that each put in `operations` keeps, in order: see [`check_put`].
    kept: Vec<Bytes>,
}

/// Evaluates the compares of a transaction, and of the nested ones in the chosen branch, before anything changes.
fn choose_path<'a>(store: &impl Reads, request: &'a TxnRequest) -> Result<Path<'a>, Error> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !holds(store, compare)? {
            succeeded = false;
            break;
        }
    }
    let operations = if succeeded { &request.success } else { &request.failure };
    let nested = operations.iter().filter_map(|op| match &op.request {
        Some(Request::RequestTxn(txn)) => Some(choose_path(store, txn)),
        _ => None,
    });
    let nested = nested.collect::<Result<_, _>>()?;
    Ok(Path { succeeded, operations, nested, kept: Vec::new() })
}

/// Runs all checks that can fail for the operations of `path`, and fills `path.kept`.
fn check_path(
    store: &impl Reads,
    path: &mut Path<'_>,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<(), Error> {
    let mut nested = path.nested.iter_mut();
    let kept = &mut path.kept;
    path.operations.iter().try_for_each(|op| match &op.request {
        Some(Request::RequestRange(range)) => check_revision(store, range.revision),
        Some(Request::RequestPut(put)) => {
            kept.push(check_put(store, put, lease_exists)?);
            Ok(())
        }
        Some(Request::RequestTxn(_)) => {
            check_path(store, nested.next().must(HAS_PATH), lease_exists)
        }
        Some(Request::RequestDeleteRange(_)) | None => Ok(()),
    })
}

/// Checks the revision of a range in a transaction; 0 means the newest. Unlike in a plain range, a negative revision is
/// compared with the compact revision, which starts at -1. So only -1 passes, and only until the first compaction. Such
/// revisions come only from entries that earlier versions have proposed: see [`replace_negative_revisions`].
fn check_revision(store: &impl Reads, revision: i64) -> Result<(), Error> {
    if revision == 0 {
        Ok(())
    } else if revision > store.revision() {
        Err(Error::FutureRevision)
    } else if revision < store.compact_revision() || store.is_lost(revision) {
        Err(Error::Compacted)
    } else {
        Ok(())
    }
}

/// Checks a put against the state. Returns the value that it keeps with `ignore_value`, and otherwise an empty one.
/// The value is read before anything changes, because the read can fail.
fn check_put(
    store: &impl Reads,
    request: &PutRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<Bytes, Error> {
    if request.lease != 0 && !lease_exists(request.lease) {
        return Err(Error::LeaseNotFound);
    }
    if !request.ignore_value && !request.ignore_lease {
        return Ok(Bytes::new());
    }
    let previous = store.get(&request.key).ok_or(Error::KeyNotFound)?;
    if request.ignore_value { value_of(previous) } else { Ok(Bytes::new()) }
}

/// Executes the operations of a path that has passed [`check_path`].
fn execute(write: &mut impl Writes, path: &Path<'_>) -> TxnAnswer {
    let mut nested = path.nested.iter();
    let mut kept = path.kept.iter();
    let mut operations = Vec::with_capacity(path.operations.len());
    for op in path.operations {
        operations.push(match &op.request {
            Some(Request::RequestRange(range)) => {
                OpAnswer::Range(begin_checked(write.store(), range).run(write.store()))
            }
            Some(Request::RequestPut(request)) => {
                OpAnswer::Put(put(write, request, kept.next().must("each put was checked")))
            }
            Some(Request::RequestDeleteRange(delete)) => {
                OpAnswer::Delete(apply_delete_range(write, delete))
            }
            Some(Request::RequestTxn(_)) => {
                OpAnswer::Txn(execute(write, nested.next().must(HAS_PATH)))
            }
            None => OpAnswer::Nothing,
        });
    }
    TxnAnswer { header: Some(ResponseHeader::default()), succeeded: path.succeeded, operations }
}

/// Executes a put that has passed [`check_put`], which returned `kept`. If the same transaction has
/// deleted the key since then, there is no value or lease to keep, and both are empty. (Only earlier
/// versions propose such a transaction, and all members must apply it in the same way.)
fn put(write: &mut impl Writes, request: &PutRequest, kept: &Bytes) -> PutAnswer {
    let mut value = request.value.clone();
    let mut lease = request.lease;
    if request.ignore_value || request.ignore_lease {
        let previous = write.store().get(&request.key);
        if request.ignore_value {
            // A version that this transaction wrote is in memory. So a version on disk is still the one that `kept`
            // was read from.
            value = match previous.map(|version| &version.kv) {
                Some(Kv::Memory(record)) => decode(record).value,
                Some(Kv::Disk(_)) => kept.clone(),
                None => Bytes::new(),
            };
        }
        if request.ignore_lease {
            lease = previous.map_or(0, |version| version.lease);
        }
    }
    let previous = write.put(request.key.clone(), value, lease);
    PutAnswer {
        header: header(write.store().revision()),
        prev_kv: if request.prev_kv { previous } else { None },
    }
}

/// Starts a range whose revision has passed [`check_revision`].
fn begin_checked(store: &impl Reads, request: &RangeRequest) -> RangeScan {
    // `i64::MIN` disables the compaction check: `check_revision` has already accepted the revision.
    RangeScan::new(request.clone(), store.revision(), i64::MIN).must("the revision was checked")
}

#[cfg(test)]
mod tests;
