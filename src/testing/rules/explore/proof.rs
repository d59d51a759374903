//! Tells whether the requests of a run prove that a difference of its data is a bug.
//!
//! After an error, a correct program can store other data: it records the failure, counts its attempts, or chooses
//! another way. So a difference needs a cause at the request of the fault.

use super::case::Case;
use crate::comparison::calls::Call;
use crate::comparison::difference::{Change, Difference};
use crate::comparison::fault::PlannedFault;
use crate::comparison::test_run::TestRun;

pub(super) fn is_proven(case: Case<'_>, difference: &Difference) -> bool {
    // These faults let no request fail.
    if case.fault.is_of_watch() || case.fault == PlannedFault::ExpireLease {
        return false;
    }
    if is_changed_twice(case, difference) {
        return true;
    }
    if !case.site.call.is_write {
        return is_read_ignored(case, difference);
    }
    match case.fault {
        // The write had no effect.
        PlannedFault::FailRequest | PlannedFault::FailRead => is_put_ignored(case, difference),
        // The write had its effect, and the client does not know that.
        _ => is_created_twice(case, difference) || is_deleted_twice(case, difference),
    }
}

/// The put was applied, and the client has repeated it under another name. So one object exists twice.
fn is_created_twice(case: Case<'_>, difference: &Difference) -> bool {
    let has_more_keys = difference.is_of_keys && difference.change == Change::More;
    if !has_more_keys || !is_fault_at_similar_put(case, difference) {
        return false;
    }
    let mut later = case.later_calls();
    let Some(next_put) = later.find(|one| one.has_put() && has_similar_key(case, one, difference))
    else {
        return false;
    };
    let first_put = case.site.call;
    !next_put.is_like(first_put) && words(next_put).eq(words(first_put))
}

/// The delete was applied, and the client has repeated it with the next key. So it has taken two items for one.
fn is_deleted_twice(case: Case<'_>, difference: &Difference) -> bool {
    let first_delete = case.site.call;
    let has_more_deletes =
        difference.change == Change::More && case.run.deleted.has_key(&difference.key);
    if !first_delete.is_removal() || !has_more_deletes {
        return false;
    }
    let Some(next_write) = case.later_calls().find(|one| one.is_write) else { return false };
    next_write.is_removal()
        && next_write.key != first_delete.key
        && has_similar_key(case, next_write, difference)
}

/// A put was applied. After the error, the client has read its result and has changed it in the same way again, such as
/// a counter that is increased twice.
fn is_changed_twice(case: Case<'_>, difference: &Difference) -> bool {
    if !difference.is_step {
        return false;
    }
    let affected = case.site.call;
    let was_affected_put_applied =
        case.fault != PlannedFault::FailRequest && is_fault_at_similar_put(case, difference);
    if !was_affected_put_applied && !repeats_earlier_put(case, difference) {
        return false;
    }
    // A difference names only one key of its family, which need not be that of the put.
    let key = if was_affected_put_applied && !affected.has_key(&difference.key) {
        &affected.key
    } else {
        &difference.key
    };
    let mut successes = case.later_calls().filter(|one| one.has_key(key) && one.error.is_none());
    let reads_first = successes.next().is_some_and(Call::has_read);
    reads_first && successes.any(Call::has_put)
}

/// The client has put the key before the fault, and more often than usual in all. It has repeated a whole operation.
fn repeats_earlier_put(case: Case<'_>, difference: &Difference) -> bool {
    let mut before_fault = case.run.calls.iter().rev().skip(case.site.later.len() + 1);
    if !before_fault.any(|one| one.has_put() && one.has_key(&difference.key)) {
        return false;
    }
    let puts = count_similar_puts(case, case.run, difference);
    case.clean.runs.iter().all(|clean| count_similar_puts(case, clean, difference) < puts)
}

/// The put has failed, and the client has gone on as if it had succeeded. So its data is lost without an error.
fn is_put_ignored(case: Case<'_>, difference: &Difference) -> bool {
    if difference.missing.is_empty() || !is_fault_at_similar_put(case, difference) {
        return false;
    }
    if !case.has_gone_on() || case.is_repeated() || is_failure_recorded(case) {
        return false;
    }
    // With the usual number of puts, another one has taken its place.
    let puts = count_similar_puts(case, case.run, difference);
    case.clean.runs.iter().all(|clean| puts < count_similar_puts(case, clean, difference))
}

/// The next put goes to keys that a clean run never writes, such as a list of failed jobs.
fn is_failure_recorded(case: Case<'_>) -> bool {
    let Some(next_put) = case.later_calls().find(|one| one.has_put()) else { return false };
    let mut usual_puts = case.clean.usual_calls().iter().filter(|one| one.has_put());
    !usual_puts.any(|usual| case.is_same_family(&usual.key, &next_put.key))
}

/// The read has failed, and the client has overwritten the value that it has not seen. It took the error for a missing key.
fn is_read_ignored(case: Case<'_>, difference: &Difference) -> bool {
    let read = case.site.call;
    let has_other_value = !difference.is_of_keys && !difference.extra.is_empty();
    if !has_other_value || !read.reads_value || !read.has_key(&difference.key) {
        return false;
    }
    let next = case.later_calls().find(|one| one.has_key(&difference.key) && one.error.is_none());
    next.is_some_and(|next| next.has_put() && !next.has_comparison)
}

/// Whether the fault has affected a put to the keys that differ.
fn is_fault_at_similar_put(case: Case<'_>, difference: &Difference) -> bool {
    case.site.call.value.is_some() && has_similar_key(case, case.site.call, difference)
}

fn count_similar_puts(case: Case<'_>, run: &TestRun, difference: &Difference) -> usize {
    run.calls.iter().filter(|one| one.has_put() && has_similar_key(case, one, difference)).count()
}

fn has_similar_key(case: Case<'_>, call: &Call, difference: &Difference) -> bool {
    call.ranges.iter().any(|(key, _)| case.is_same_family(key, &difference.key))
}

/// The words of the value of a put, without those that can be IDs or times.
fn words(put: &Call) -> impl Iterator<Item = &[u8]> {
    let all = put.value.as_deref().unwrap_or_default().split(|byte| !byte.is_ascii_alphanumeric());
    all.filter(|word| {
        !word.iter().any(u8::is_ascii_digit) && !word.iter().all(u8::is_ascii_hexdigit)
    })
}
