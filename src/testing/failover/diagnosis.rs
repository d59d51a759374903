//! Says when a probe or an invariant has failed, and what it has printed.

use std::time::Duration;

use super::texts::seconds;
use crate::actions::Action;
use crate::report::clock;
use crate::rules::Kind;
use crate::rules::failover::Cause;
use crate::timeline::{CheckRun, Timeline};

/// `None` if the cause is not a check of the user.
pub(super) fn time_of_failure(cause: &Cause, timeline: &Timeline) -> Option<String> {
    match cause {
        Cause::Invariant(_) => {
            let first = failure_times(&timeline.invariant_checks).next()?;
            Some(format!("The check failed {}.", describe(timeline, first)))
        }
        _ if is_shown_by_probe(cause) => {
            let probes = timeline.probes.as_ref()?;
            let first = describe(timeline, failure_times(probes).next()?);
            let last = describe(timeline, failure_times(probes).last()?);
            Some(format!("The probe first failed {first}. It last failed {last}."))
        }
        _ => None,
    }
}

/// The end of what the failed probe or invariant has printed.
pub(super) fn check_output<'a>(cause: &'a Cause, timeline: &'a Timeline) -> Option<&'a str> {
    match cause {
        Cause::Invariant(output) | Cause::NotReady(output) | Cause::Probe { output, .. } => {
            Some(output)
        }
        _ if is_shown_by_probe(cause) => {
            timeline.probes.as_ref()?.iter().rev().find_map(|run| run.failure.as_deref())
        }
        _ => None,
    }
}

/// A gap in a watch fails a scenario only if a probe has failed because of it.
fn is_shown_by_probe(cause: &Cause) -> bool {
    matches!(cause.kind(), Kind::Probe | Kind::WatchGap)
}

fn failure_times(runs: &[CheckRun]) -> impl Iterator<Item = Duration> {
    runs.iter().filter(|run| run.failure.is_some()).map(|run| run.to)
}

/// A time on the clock, and relative to the last action before it.
fn describe(timeline: &Timeline, time: Duration) -> String {
    let clock = clock(timeline, time);
    let mut earlier = timeline.actions().iter().filter(|action| action.at <= time);
    // A leader transfer only prepares a scenario.
    match earlier.rfind(|action| !matches!(action.typed, Action::MoveLeader(_))) {
        Some(action) => {
            format!("at {clock} UTC, {} after `{}`", seconds(time - action.at), action.action)
        }
        None => format!("at {clock} UTC, before the fault"),
    }
}
