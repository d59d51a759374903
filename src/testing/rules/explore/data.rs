//! The rules about which differences of the data count. The [proofs](super::proof) decide whether they are bugs.

use super::case::Case;
use crate::comparison::difference::{Change, Difference};
use crate::comparison::fault::PlannedFault;
use crate::trace::seen::overlap;

/// The differences that count, each with its sentence.
pub(super) fn counted_differences(case: Case<'_>) -> Vec<(Difference, String)> {
    // A correct program stores other data after it has lost its lease.
    if case.fault == PlannedFault::ExpireLease {
        return Vec::new();
    }
    let mut all = at_the_end(case);
    if are_writes_comparable(case) {
        all.extend(in_puts(case));
        all.extend(in_deletes(case));
    }
    // A test that has lost a part of its fixed time has written less.
    if case.is_ended_by_timer() {
        all.retain(|(difference, _)| !difference.extra.is_empty());
    }
    all
}

/// A run that has succeeded must leave the data of the clean runs. Only such a run has data at the end.
fn at_the_end(case: Case<'_>) -> Vec<(Difference, String)> {
    let mut counted = Vec::new();
    for difference in case.clean.differences(case.run, |run| run.data.as_ref()) {
        if is_failed_clean_up(case, &difference) {
            continue;
        }
        let text = if difference.is_of_keys {
            final_keys_text(&difference)
        } else {
            final_value_text(&difference)
        };
        counted.push((difference, text));
    }
    counted
}

fn final_keys_text(Difference { missing, extra, .. }: &Difference) -> String {
    if extra.is_empty() {
        format!("Missing at the end: {missing}.")
    } else if missing.is_empty() {
        format!("Unlike the clean runs, it leaves {extra}.")
    } else {
        format!("It leaves {extra} instead of {missing}.")
    }
}

fn final_value_text(Difference { name, missing, extra, .. }: &Difference) -> String {
    if missing.is_empty() {
        format!("At the end, {name} has {extra}. No clean run has that.")
    } else if extra.is_empty() {
        format!("At the end, {name} lacks {missing}.")
    } else {
        format!("At the end, {name} is {extra}. In the clean runs it is {missing}.")
    }
}

/// A test that deletes its keys rarely checks that this has worked, so the keys that it leaves are no bug.
fn is_failed_clean_up(case: Case<'_>, difference: &Difference) -> bool {
    // The second start should find and remove what the first one has left.
    if case.fault == PlannedFault::RestartCommand {
        return false;
    }
    // The clean runs leave no key at all, so all that is left now was meant to be deleted.
    let mut usual_data = case.clean.runs.iter().filter_map(|run| run.data.as_ref());
    if usual_data.all(|data| data.len() == 0) {
        return true;
    }
    // The fault has affected a delete, and keys are left that no clean run leaves.
    difference.change == Change::New && case.site.call.is_removal()
}

/// Whether the single writes of the run count, and not only their lasting effect.
fn are_writes_comparable(case: Case<'_>) -> bool {
    match case.fault {
        // A second start writes everything again, and a late write changes the order.
        PlannedFault::RestartCommand | PlannedFault::LateWrite => false,
        // The write has failed, so a later delete undoes nothing.
        PlannedFault::FailRequest => true,
        _ => !is_put_undone(case),
    }
}

/// A careful client deletes a key whose put has an unknown result.
fn is_put_undone(case: Case<'_>) -> bool {
    let call = case.site.call;
    let Some(next_write) = case.later_calls().find(|one| one.is_write) else { return false };
    !call.is_removal() && next_write.is_removal() && overlap(&next_write.ranges, &call.ranges)
}

/// A test may delete its keys before it ends, so its puts are compared too.
fn in_puts(case: Case<'_>) -> Vec<(Difference, String)> {
    let has_ignored_error = has_ignored_failed_put(case);
    let mut counted = Vec::new();
    for difference in differences_of_puts(case) {
        if !case.run.has_succeeded() && !explains_failure(case, &difference, has_ignored_error) {
            continue;
        }
        if !difference.extra.is_empty() {
            let text = extra_put_text(&difference);
            counted.push((difference, text));
        } else if has_ignored_error && !difference.missing.is_empty() {
            // A program may skip states that it has not seen. So a missing put counts only after an ignored error.
            let text = missing_put_text(&difference);
            counted.push((difference, text));
        }
    }
    counted
}

/// A correct program takes a new lease after an error, and puts its keys again. So of the puts with a lease, only
/// missing ones are a difference.
fn differences_of_puts(case: Case<'_>) -> Vec<Difference> {
    let mut all = case.clean.differences(case.run, |run| Some(&run.written));
    for mut difference in case.clean.differences(case.run, |run| Some(&run.leased)) {
        if difference.change != Change::Renamed {
            difference.extra.clear();
            all.push(difference);
        }
    }
    all
}

fn extra_put_text(Difference { name, is_of_keys, extra, .. }: &Difference) -> String {
    if *is_of_keys {
        format!("Unlike the clean runs, it wrote {extra}.")
    } else {
        format!("Unlike the clean runs, it set {name} to {extra}.")
    }
}

fn missing_put_text(Difference { name, is_of_keys, missing, .. }: &Difference) -> String {
    if *is_of_keys {
        format!("It never wrote {missing}.")
    } else {
        format!("It never set {name} to {missing}.")
    }
}

fn has_ignored_failed_put(case: Case<'_>) -> bool {
    case.fault == PlannedFault::FailRequest && case.site.call.value.is_some() && case.has_gone_on()
}

/// A program that fails may record that in the store. So its other data counts only if it can be the cause of the failure.
fn explains_failure(case: Case<'_>, difference: &Difference, has_ignored_error: bool) -> bool {
    if difference.change == Change::More || is_read_after_last_put(case, difference) {
        return true;
    }
    let lacks_failed_put =
        difference.extra.is_empty() && case.is_same_family(&difference.key, &case.site.call.key);
    has_ignored_error && lacks_failed_put
}

fn is_read_after_last_put(case: Case<'_>, difference: &Difference) -> bool {
    let newest_first = case.site.later.iter().rev().filter(|one| one.has_key(&difference.key));
    newest_first.take_while(|one| one.value.is_none()).any(|one| !one.is_write)
}

/// After a fault of a delete, a program that succeeds must not have deleted more keys than usual.
fn in_deletes(case: Case<'_>) -> Vec<(Difference, String)> {
    if !case.site.call.is_removal() || !case.run.has_succeeded() {
        return Vec::new();
    }
    let mut counted = Vec::new();
    for difference in case.clean.differences(case.run, |run| Some(&run.deleted)) {
        if !difference.extra.is_empty() {
            let text = format!("Unlike the clean runs, it deleted {}.", difference.extra);
            counted.push((difference, text));
        }
    }
    counted
}
