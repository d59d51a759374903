//! The sentences about each verdict.

use std::fmt;
use std::time::Duration;

use crate::rules::failover::{Cause, Checked, ScenarioVerdict};
use crate::text::Tone;
use crate::trace::InstanceExit;
use crate::trace::seen::Library;

/// A result shows this many lines of a script that has failed.
pub(super) const CHECK_LINES_MAX: usize = 10;

impl ScenarioVerdict {
    pub(super) fn word(&self) -> (Tone, &'static str) {
        match self {
            ScenarioVerdict::Passed(..) => (Tone::Good, "passed"),
            ScenarioVerdict::Failed(_) => (Tone::Bad, "failed"),
            ScenarioVerdict::Unproved(_)
            | ScenarioVerdict::NeedsProbe(_)
            | ScenarioVerdict::Untested(_)
            | ScenarioVerdict::Interrupted => (Tone::Caution, "undecided"),
        }
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.has_answers {
            parts.push("answers".to_owned());
        }
        if self.has_periodic_requests {
            parts.push("regular requests".to_owned());
        }
        parts.extend(counted(self.watches, "watch", "watches"));
        parts.extend(counted(self.keys, "registered key", "registered keys"));
        parts.extend(counted(self.locks, "lock", "locks"));
        if self.has_former_holder {
            parts.push("its former holder".to_owned());
        }
        if self.has_takeover {
            parts.push("a takeover of its Lease".to_owned());
        }
        if self.has_probe {
            parts.push("the probe".to_owned());
        }
        if self.has_invariant {
            parts.push("the invariant".to_owned());
        }
        f.write_str(&parts.join(", "))
    }
}

fn counted(count: usize, singular: &str, plural: &str) -> Option<String> {
    match count {
        0 => None,
        1 => Some(format!("1 {singular}")),
        _ => Some(format!("{count} {plural}")),
    }
}

/// The last line of an output, in parentheses.
pub(super) fn quote_last_line(output: &str) -> String {
    output.trim().lines().last().map(|line| format!(" (last output: {line:?})")).unwrap_or_default()
}

/// Like [`quote_last_line`], with several lines. It is for error messages, which have no field `printed`.
pub(super) fn quote_last_lines(output: &str) -> String {
    let lines = last_lines(output, CHECK_LINES_MAX);
    if lines.is_empty() {
        return String::new();
    }
    let quoted: Vec<String> = lines.iter().map(|line| format!("{line:?}")).collect();
    format!(" (last output: {})", quoted.join(", "))
}

pub(super) fn last_lines(output: &str, count: usize) -> Vec<&str> {
    let mut lines: Vec<&str> = output.trim_end().lines().rev().take(count).collect();
    lines.reverse();
    lines
}

/// Who has exited with which code. The text follows the word "the".
pub(super) fn exited(InstanceExit { name, code }: &InstanceExit) -> String {
    match name {
        Some(name) => format!("instance {name} exited with {code}"),
        None => format!("service exited with {code}"),
    }
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// A sentence about one client, or about the service.
pub(super) fn sentence(client: Option<&str>, rest: &dyn fmt::Display) -> String {
    client.map_or_else(
        || format!("The service {rest}."),
        |client| format!("The client {client} {rest}."),
    )
}

impl Cause {
    /// The sentence names the client if the service has several.
    pub(super) fn text(&self, within: Duration, has_several: bool, library: Library) -> String {
        match self {
            Cause::Client(problem) => sentence(has_several.then_some(&problem.client), problem),
            Cause::Invariant(output) => {
                format!("The check of --invariant failed{}.", quote_last_line(output))
            }
            Cause::Late(time) => {
                format!("The service needed {} to recover, and had {within:?}.", seconds(*time))
            }
            Cause::Exit(exit) => format!("The {}.", exited(exit)),
            Cause::NotReady(output) => {
                format!(
                    "The service was not ready after three times its normal start time plus {within:?}{}.",
                    quote_last_line(output)
                )
            }
            Cause::Silent if library == Library::Operator => {
                "The operator no longer renewed its Lease.".to_owned()
            }
            Cause::Silent => {
                "The members that work no longer got the regular requests of the service."
                    .to_owned()
            }
            Cause::Probe { failed, all, output, .. } => {
                format!(
                    "The probe still failed after {within:?}, in {failed} of {all} runs{}.",
                    quote_last_line(output)
                )
            }
        }
    }
}
