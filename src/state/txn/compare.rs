//! Evaluates the compares of transactions.

use std::cmp::Ordering;

use super::store::{Reads, value_of};
use crate::error::Error;
use crate::mvcc::{KeyRange, RangeEnd, Version};
use crate::pb::etcdserverpb::Compare;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

/// Number of keys that a compare over a range reads before it checks whether the compare failed.
pub(super) const COMPARE_STEP_KEYS: usize = 256;

/// Whether a compare is true for every key in its range. If there are no keys, it is evaluated once
/// for a missing key.
///
/// # Errors
/// [`Error::Unreadable`]: a value is on disk and cannot be read.
pub(super) fn holds(store: &impl Reads, compare: &Compare) -> Result<bool, Error> {
    let at = store.revision();
    let mut range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
    if range.end == RangeEnd::Single {
        return holds_for(compare, store.get(&compare.key));
    }
    let mut found = false;
    loop {
        let mut all = Ok(true);
        // The visitor cannot stop a scan, so the range is read in batches to end soon after a mismatch. `resume` is the
        // key at which the next batch starts.
        let resume = store.scan(&range, at, COMPARE_STEP_KEYS, usize::MAX, &mut |_, version| {
            found = true;
            if all == Ok(true) {
                all = holds_for(compare, Some(version));
            }
        });
        if all != Ok(true) {
            return all;
        }
        match resume {
            Some(key) => range.start = key,
            None => return if found { all } else { holds_for(compare, None) },
        }
    }
}

/// Evaluates a compare for one key. All numbers of a missing key are 0. A value compare with a missing key is
/// always false, even "not equal".
fn holds_for(compare: &Compare, version: Option<&Version>) -> Result<bool, Error> {
    let compared =
        |number: fn(&Version) -> i64| version.map_or(0, number).cmp(&given_number(compare));
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let Some(version) = version else { return Ok(false) };
            let given = match &compare.target_union {
                Some(TargetUnion::Value(value)) => &value[..],
                _ => &[],
            };
            value_of(version)?[..].cmp(given)
        }
        Ok(CompareTarget::Lease) => compared(|version| version.lease),
        Ok(CompareTarget::Create) => compared(|version| version.create_revision),
        Ok(CompareTarget::Mod) => compared(|version| version.revision.main),
        Ok(CompareTarget::Version) => compared(|version| version.version),
        // An unknown target compares as equal.
        Err(_) => Ordering::Equal,
    };
    Ok(has_result(compare, ordering))
}

/// The number to compare with; 0 if it is missing or belongs to another target.
fn given_number(compare: &Compare) -> i64 {
    match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(number)))
        | (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
        | (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
        | (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

/// Whether `ordering` satisfies the compare's operator. An unknown operator is always satisfied.
fn has_result(compare: &Compare, ordering: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
