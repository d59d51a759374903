//! Validates requests before they are proposed, like etcd.
//!
//! These checks use only the request. Whether a lease exists or a revision is still readable
//! depends on the state; [`super::txn`] checks that when it executes the request.
//!
//! The most complex check finds duplicate keys. A transaction may change a key at most once. So
//! within one branch, all puts must have different keys, and no put may be in a range that the
//! branch deletes. A nested transaction belongs to the branch that contains it, but only one of its
//! own two branches runs:
//!
//! ```text
//! success: put a, txn { success: put b   failure: put b }    fine: only one of the two runs
//! success: put a, txn { success: put a   failure:       }    duplicate key
//! success: delete [a, c), put b                              duplicate key
//! success: delete [a, c), delete b                           fine: the second finds nothing
//! ```
//!
//! Two gaps of etcd's check are kept, so that programs that work with etcd are not refused: a delete whose `range_end`
//! is `"\0"` (all keys from `key` on) does not count as a duplicate, and a nested transaction may delete
//! a key that an *earlier* nested transaction of the same branch has put. [`super::txn`] executes
//! both correctly. Only the case that has no correct result is refused: see [`open_deletes`].
//!
//! Cost: the smaller set of keys or intervals is always compared with, or merged into, the larger
//! one. So a request with `n` operations takes O(n log² n), however it is nested.

mod open_deletes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use crate::error::Error;
use crate::pb::etcdserverpb::compare::CompareTarget;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Maximum depth of nested transactions: the default of `--max-txn-ops`. It is less than
/// `pb::txn::DECODED_DEPTH_MAX`, because members must be able to decode every transaction in the
/// log.
pub(crate) const TXN_DEPTH_MAX: usize = 128;
/// Size that the quota check adds for each stored key, besides its key and value, in bytes.
const KEY_OVERHEAD_BYTES: u64 = 256;
/// Size of a lease in the quota check, in bytes.
pub(crate) const LEASE_COST_BYTES: u64 = 64;

/// Checks a range: the key must not be empty and the sort options must exist.
pub(crate) fn check_range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Checks a streamed range: it must be ascending by key and have no revision filters. As in etcd, any sort target is
/// accepted with the sort order `NONE`.
pub(crate) fn check_range_stream(request: &RangeRequest) -> Result<(), Error> {
    check_range(request)?;
    if request.sort_order != SortOrder::None as i32 && !is_in_key_order(request) {
        return Err(Error::StreamSortUnsupported);
    }
    if has_revision_filters(request) {
        return Err(Error::StreamFilterUnsupported);
    }
    Ok(())
}

/// Checks a put: the key must not be empty, and a value or lease to be ignored must not be given.
pub(crate) fn check_put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Checks a delete: the key must not be empty.
pub(crate) fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Checks a transaction and everything in it.
///
/// `max_ops` limits the number of compares and the number of operations in each branch. A nested
/// transaction may use what the enclosing one has left. [`TXN_DEPTH_MAX`] limits the nesting depth.
pub(crate) fn check_txn(request: &TxnRequest, max_ops: usize) -> Result<(), Error> {
    check_txn_ops(request, max_ops, TXN_DEPTH_MAX)?;
    // Collecting the changes of a branch fails on a duplicate key. The changes themselves are not needed.
    branch_changes(&request.success)?;
    branch_changes(&request.failure)?;
    open_deletes::check(request)
}

/// Whether a transaction can be answered without a log entry: every operation in both branches is a
/// range. A transaction with a nested transaction never qualifies.
pub(crate) fn is_txn_read_only(request: &TxnRequest) -> bool {
    both_branches(request).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether a transaction has comparisons, and no operation in either branch.
pub fn txn_only_compares(request: &TxnRequest) -> bool {
    !request.compare.is_empty() && both_branches(request).next().is_none()
}

/// Whether a read-only transaction may be answered from this member's local state: every range is
/// serializable. An empty transaction qualifies too, because it reads no key.
pub(crate) fn is_txn_serializable(request: &TxnRequest) -> bool {
    // Unlike in etcd, comparisons are serializable only beside a range that asks for it.
    if txn_only_compares(request) {
        return false;
    }
    both_branches(request)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

/// Whether a transaction may need space: a branch contains a put, at any depth. Such transactions
/// are refused while the NOSPACE alarm is active.
pub(crate) fn txn_has_put(request: &TxnRequest) -> bool {
    // Only puts have a cost, and it is never 0.
    txn_write_cost(request) > 0
}

/// Whether a transaction has few operations, each of one key, and needs no stored value. Applying such a transaction is
/// fast and cannot block on the disk, so it need not run on the apply thread.
pub(crate) fn is_txn_quick(request: &TxnRequest) -> bool {
    const OPERATIONS_MAX: usize = 16;
    let is_quick = |op: &RequestOp| match &op.request {
        Some(Request::RequestPut(put)) => !put.ignore_value,
        Some(Request::RequestRange(range)) => range.range_end.is_empty(),
        Some(Request::RequestDeleteRange(delete)) => delete.range_end.is_empty(),
        Some(Request::RequestTxn(_)) | None => false,
    };
    let is_quick_compare =
        |one: &Compare| one.range_end.is_empty() && one.target != CompareTarget::Value as i32;
    request.compare.len() + both_branches(request).count() <= OPERATIONS_MAX
        && request.compare.iter().all(is_quick_compare)
        && both_branches(request).all(is_quick)
}

/// Size of a put in the quota check, in bytes.
pub(crate) fn put_cost(request: &PutRequest) -> u64 {
    KEY_OVERHEAD_BYTES
        .saturating_add(request.key.len() as u64)
        .saturating_add(request.value.len() as u64)
}

/// Size of a transaction in the quota check, in bytes: that of its larger branch.
pub(crate) fn txn_write_cost(request: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(put)) => put_cost(put),
                Some(Request::RequestTxn(txn)) => txn_write_cost(txn),
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
            })
            .fold(0, u64::saturating_add)
    };
    branch(&request.success).max(branch(&request.failure))
}

/// Whether the sort options let the range use the store's order, ascending by key, and stop at `limit`.
pub(crate) fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Whether a range filters keys by revision.
pub(crate) fn has_revision_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

fn both_branches(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

/// Checks the size and nesting depth of a transaction, and the fields of its compares and operations, recursively.
/// Duplicate keys are checked separately. `max_ops` limits the length of each of its three lists, and `depth_left` is
/// the number of levels that may still be nested in it.
fn check_txn_ops(request: &TxnRequest, max_ops: usize, depth_left: usize) -> Result<(), Error> {
    // As in etcd, only the longest list counts against `max_ops`. Each nested transaction gets all that is left as its
    // own limit; siblings do not share it.
    let widest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(budget) = max_ops.checked_sub(widest) else {
        return Err(Error::TooManyOps);
    };
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    both_branches(request).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(range)) => check_range(range),
        Some(Request::RequestPut(put)) => check_put(put),
        Some(Request::RequestDeleteRange(delete)) => check_delete_range(delete),
        Some(Request::RequestTxn(txn)) => {
            check_txn_ops(txn, budget, depth_left.checked_sub(1).ok_or(Error::TooManyOps)?)
        }
        // etcd returns this error for an operation without a request.
        None => Err(Error::KeyNotFound),
    })
}

/// The keys that the operations of one branch may change, at any depth.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals,
}

/// Collects the changes of a branch, or returns an error if it changes a key twice.
fn branch_changes(ops: &[RequestOp]) -> Result<Changes<'_>, Error> {
    // The three passes follow etcd's order: deletes, nested transactions, puts. A put thus conflicts with a delete of
    // this branch even if the delete comes later.
    let mut all = Changes::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            all.deletes.insert_wire(&delete.key, &delete.range_end);
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(txn)) = &op.request else { continue };
        // Only one of the two branches runs, so compare each with everything before them, but not
        // with each other.
        let success = branch_changes(&txn.success)?;
        let failure = branch_changes(&txn.failure)?;
        for nested in [&success, &failure] {
            if !disjoint(&all.puts, &nested.puts) || all.deletes.intersects(&nested.puts) {
                return Err(Error::DuplicateKey);
            }
        }
        for nested in [success, failure] {
            absorb(&mut all.puts, nested.puts);
            all.deletes.absorb(nested.deletes);
        }
    }
    for op in ops {
        let Some(Request::RequestPut(put)) = &op.request else { continue };
        if all.deletes.contains(&put.key) || !all.puts.insert(&put.key) {
            return Err(Error::DuplicateKey);
        }
    }
    Ok(all)
}

/// Whether two sets are disjoint. `BTreeSet::is_disjoint` iterates over both sets; this function
/// iterates only over the smaller one.
fn disjoint(left: &BTreeSet<&[u8]>, right: &BTreeSet<&[u8]>) -> bool {
    let (small, large) = if left.len() < right.len() { (left, right) } else { (right, left) };
    !small.iter().any(|key| large.contains(key))
}

/// Sets `into` to the union of both sets. The cost depends only on the smaller set.
fn absorb<'a>(into: &mut BTreeSet<&'a [u8]>, mut other: BTreeSet<&'a [u8]>) {
    if into.len() < other.len() {
        std::mem::swap(into, &mut other);
    }
    into.extend(other);
}

/// A set of keys, stored as intervals from start (included) to end (excluded). The intervals
/// neither overlap nor touch, so only the last interval that starts at or before a key can contain
/// it.
#[derive(Default)]
struct Intervals(BTreeMap<Bytes, Bytes>);

impl Intervals {
    /// Adds the keys of a delete request. An empty `range_end` means only `key`. As in etcd's
    /// check, the `range_end` `"\0"` is taken literally, so the interval is empty.
    fn insert_wire(&mut self, key: &Bytes, range_end: &Bytes) {
        if range_end.is_empty() {
            let mut next = Vec::with_capacity(key.len() + 1);
            next.extend_from_slice(key);
            next.push(0);
            self.insert(key.clone(), next.into());
        } else if key < range_end {
            self.insert(key.clone(), range_end.clone());
        }
    }

    /// Adds `[start, end)`, merged with all intervals that it overlaps or touches.
    fn insert(&mut self, mut start: Bytes, mut end: Bytes) {
        // Each pass merges the last interval that starts at or before `end`, until one ends before `start`. Every
        // removed interval was inserted once, so the amortized cost is O(log n).
        while let Some((at, until)) = self.0.range::<Bytes, _>(..=&end).next_back() {
            if *until < start {
                break;
            }
            if *until > end {
                end = until.clone();
            }
            let at = at.clone();
            self.0.remove(&at);
            if at < start {
                start = at;
            }
        }
        self.0.insert(start, end);
    }

    /// Whether an interval contains `key`. Intervals are disjoint, so only the last that starts at or before it can.
    fn contains(&self, key: &[u8]) -> bool {
        self.0
            .range::<[u8], _>((Unbounded, Included(key)))
            .next_back()
            .is_some_and(|(_, end)| key < &end[..])
    }

    /// Whether any of `keys` lies in an interval. The search iterates over the smaller of the two collections.
    fn intersects(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() <= self.0.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.0.iter().any(|(start, end)| {
            keys.range::<[u8], _>((Included(&start[..]), Excluded(&end[..]))).next().is_some()
        })
    }

    /// Adds all intervals of `other`, by inserting the smaller set into the larger one.
    fn absorb(&mut self, mut other: Intervals) {
        if self.0.len() < other.0.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.0 {
            self.insert(start, end);
        }
    }
}

#[cfg(test)]
mod tests;
