//! Evaluates the compares of transactions.

use std::cmp::Ordering;

use super::store::{Reads, value_of};
use crate::error::Error;
use crate::mvcc::{KeyRange, RangeEnd, Version};
use crate::pb::etcdserverpb::Compare;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::state::by_value::value_in;
use crate::values::{Kv, read_each};

/// Number of keys that a compare over a range reads before it first checks whether the compare failed.
pub(super) const COMPARE_STEP_KEYS: usize = 256;
/// Factor by which the steps grow while values are on disk. Each step may read every block of the version file, so
/// there should be few.
const STEP_GROWTH: usize = 32;
/// The longest step. Its list of versions takes about 15 MiB.
const STEP_KEYS_MAX: usize = 1 << 18;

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
    let compares_values = compare.target == CompareTarget::Value as i32;
    let mut found = false;
    let mut step_keys = COMPARE_STEP_KEYS;
    loop {
        let mut all = Ok(true);
        let mut on_disk = Vec::new();
        // The visitor cannot stop a scan, so the range is read in batches to end soon after a mismatch. `resume` is the
        // key at which the next batch starts.
        let resume = store.scan(&range, at, step_keys, usize::MAX, &mut |_, version| {
            found = true;
            if compares_values && version.kv.in_memory().is_none() {
                on_disk.push(version.kv.clone());
            } else if all == Ok(true) {
                all = holds_for(compare, Some(version));
            }
        });
        if !all? || !holds_for_values(compare, &on_disk)? {
            return Ok(false);
        }
        if !on_disk.is_empty() {
            step_keys = STEP_KEYS_MAX.min(step_keys * STEP_GROWTH);
        }
        match resume {
            Some(key) => range.start = key,
            None => return if found { Ok(true) } else { holds_for(compare, None) },
        }
    }
}

/// Evaluates a value compare for all these versions. Blocks.
fn holds_for_values(compare: &Compare, versions: &[Kv]) -> Result<bool, Error> {
    let mut all = Ok(true);
    read_each(versions, &mut |_, kv| {
        if all == Ok(true) {
            all =
                value_in(kv).map(|value| has_result(compare, value[..].cmp(given_value(compare))));
        }
    })?;
    all
}

/// Evaluates a compare for one key. All numbers of a missing key are 0. A value compare with a missing key is
/// always false, even "not equal".
fn holds_for(compare: &Compare, version: Option<&Version>) -> Result<bool, Error> {
    let compared =
        |number: fn(&Version) -> i64| version.map_or(0, number).cmp(&given_number(compare));
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let Some(version) = version else { return Ok(false) };
            value_of(version)?[..].cmp(given_value(compare))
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

/// The value to compare with; empty if it is missing or belongs to another target.
fn given_value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => &[],
    }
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
