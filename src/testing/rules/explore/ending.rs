//! The rules about how a run has ended.

use super::case::Case;
use super::symptom::TestSymptom;
use crate::comparison::crash::{Crash, crashes};
use crate::comparison::fault::PlannedFault;
use crate::comparison::mask::without_numbers;
use crate::rules::kind::Kind;
use crate::trace::Raised;

pub(super) fn symptoms(case: Case<'_>) -> Vec<TestSymptom> {
    let mut symptoms = Vec::new();
    symptoms.extend(crashes_after_fault(case));
    symptoms.extend(fails_assertion(case, Raised::Assertion));
    // A crash or an assertion already explains the exit code.
    if symptoms.is_empty() {
        symptoms.extend(fails_after_recovery(case));
    }
    // A panic can be a crash too. After a recovery it stays a late failure, which users may have accepted by that name.
    if symptoms.is_empty() {
        symptoms.extend(fails_assertion(case, Raised::Panic));
    }
    symptoms.extend(hangs(case));
    symptoms.extend(fails_check(case));
    symptoms
}

/// A program may pass an error on, but no error may lead to a mistake that its runtime detects.
fn crashes_after_fault(case: Case<'_>) -> Option<TestSymptom> {
    let printed = printed_crash(case);
    let text = match case.run.raised(Raised::Crash) {
        Some(text) => text,
        None => &printed.as_ref()?.line,
    };
    let symptom = case.symptom(Kind::Crash, format!("It crashed: {text}"));
    let origin = match &case.run.exception {
        Some(exception) => without_numbers(&exception.text),
        None => printed?.place,
    };
    Some(TestSymptom { origin, ..symptom })
}

/// The first crash in the output that no clean run has.
fn printed_crash(case: Case<'_>) -> Option<Crash> {
    let all = crashes(case.run.code, case.run.output.text());
    let crash = all.into_iter().find(|crash| !case.clean.crashes.contains(&crash.place))?;
    // These faults take events or a lease from a correct program too. Its test can then crash instead of failing.
    let is_loss = matches!(case.fault, PlannedFault::Compact | PlannedFault::ExpireLease);
    if crash.is_in_test && is_loss { None } else { Some(crash) }
}

/// The test itself has found a wrong result.
fn fails_assertion(case: Case<'_>, raised: Raised) -> Option<TestSymptom> {
    // A test rarely expects that the keys of a lease are gone.
    if case.fault == PlannedFault::ExpireLease {
        return None;
    }
    let text = case.run.raised(raised)?;
    Some(case.symptom(Kind::Assertion, format!("An assertion failed at {text}")))
}

/// A program that has got past the fault is no longer passing its error on, so a later failure is its own.
fn fails_after_recovery(case: Case<'_>) -> Option<TestSymptom> {
    let code = case.run.code.filter(|code| *code != 0)?;
    let recovery = match case.fault {
        PlannedFault::RestartCommand => "was started again",
        // One successful request does not show that these faults are over for the program.
        PlannedFault::ExpireLease | PlannedFault::Compact | PlannedFault::FailRead => return None,
        _ if case.is_repeated() => "repeated the request without an error",
        _ => return None,
    };
    let failure = match case.run.raised(Raised::Error) {
        Some(place) => format!("at {place}"),
        None => format!("with the exit code {code}."),
    };
    Some(case.symptom(Kind::LateFailure, format!("It {recovery}, and failed later {failure}")))
}

/// Each fault ends, so a program must either go on or fail.
fn hangs(case: Case<'_>) -> Option<TestSymptom> {
    if case.run.code.is_some() {
        return None;
    }
    Some(case.symptom(Kind::Hang, format!("It still ran after {:.0?}.", case.run.length)))
}

/// The user has said that the check must succeed, however the test has ended.
fn fails_check(case: Case<'_>) -> Option<TestSymptom> {
    let output = case.run.failed_check.as_ref()?;
    // A program that has failed to remove something, and says so, has to leave it.
    if case.site.call.is_removal() && !case.run.has_succeeded() {
        return None;
    }
    Some(case.symptom(Kind::Check, format!("The check failed: {output}")))
}
