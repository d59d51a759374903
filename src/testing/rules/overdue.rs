//! When a problem has lasted too long, for all commands.

use std::time::Duration;

use crate::model::{Problem, Symptom};

/// A problem counts only when it has this age. The client may be repairing it at this moment.
const PROBLEM_AGE_MIN: Duration = Duration::from_secs(2);

/// Whether a problem is a failure, if the client had until `deadline` to recover.
pub(super) fn is_overdue(problem: &Problem, now: Duration, deadline: Duration) -> bool {
    match problem.symptom {
        // Waiting cannot undo these.
        Symptom::LeaseLost(_) | Symptom::TwoHolders { .. } => true,
        // Requests that fail, unlike one that still waits, count only if one has failed after the deadline.
        Symptom::Requests { waits: false, .. } => {
            let last_failure = problem.since.at;
            last_failure >= deadline
        }
        _ => now >= deadline && now >= problem.since.at + PROBLEM_AGE_MIN,
    }
}
