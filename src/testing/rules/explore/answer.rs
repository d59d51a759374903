//! The rules about the standard output of a run.

use super::case::Case;
use super::symptom::TestSymptom;
use crate::comparison::fault::PlannedFault;
use crate::comparison::mask::numbers;
use crate::comparison::output::is_changed;
use crate::rules::kind::Kind;

/// The most missing lines that are compared with the most new ones.
const COMPARED_LINES_MAX: usize = 1000;

/// A program that says that it has succeeded must print what all clean runs print.
pub(super) fn wrong_answer(case: Case<'_>) -> Option<TestSymptom> {
    if !must_answer_as_usual(case) {
        return None;
    }
    let usual = case.clean.answer.as_ref()?;
    let answer = case.run.answer();
    let missing: Vec<_> = usual.difference(&answer).take(COMPARED_LINES_MAX).collect();
    let added: Vec<_> = answer.difference(usual).take(COMPARED_LINES_MAX).collect();
    for line in &missing {
        if let Some(other) = added.iter().find(|other| has_wrong_values(case, line, other)) {
            let text = format!("It printed {other:?}. The clean runs print {line:?}.");
            return Some(case.symptom(Kind::WrongAnswer, text));
        }
    }
    let line = missing.first()?;
    if !has_ignored_missing_data(case) {
        return None;
    }
    let text = format!("It did not print {line:?}. All clean runs print that line.");
    Some(case.symptom(Kind::WrongAnswer, text))
}

fn must_answer_as_usual(case: Case<'_>) -> bool {
    if !case.run.has_succeeded() || case.run.output.is_cut {
        return false;
    }
    // A correct program does less if it loses its lease, or a part of its fixed time.
    if case.fault == PlannedFault::ExpireLease || case.is_ended_by_timer() {
        return false;
    }
    // The retry of a delete finds nothing, in every client.
    !(case.site.call.is_removal() && case.is_repeated())
}

/// A line with the same words and other values is a wrong result, and not another message.
fn has_wrong_values(case: Case<'_>, usual: &str, printed: &str) -> bool {
    if !is_changed(usual, printed) {
        return false;
    }
    // After a fault of a write, a lower number can tell honestly that less was done. The first number that differs decides.
    let is_fault_of_write = case.site.call.is_write && !case.fault.is_of_watch();
    let is_lower = numbers(printed.as_bytes()).lt(numbers(usual.as_bytes()));
    !(is_fault_of_write && is_lower)
}

/// A missing line counts only if the fault has kept data from the program: events that it could have got by resuming its
/// watch, or the result of a read that it has not repeated.
fn has_ignored_missing_data(case: Case<'_>) -> bool {
    if case.fault == PlannedFault::CancelWatch {
        return true;
    }
    !case.site.call.is_write && !case.is_repeated()
}
