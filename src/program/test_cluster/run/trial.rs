//! One run of the command on a new cluster, and its verdict.

use std::sync::Arc;

use kvorum::testing::{Cluster, Timeline};
use kvorum_member::os::same_user::explain_refusal;
use kvorum_testing::error::advice_without_requests;
use rustix::process::Signal;

use super::super::report::check_limit;
use super::super::warn_of_unmet_faults;
use super::environment::Environment;
use super::running::{self, End};
use super::{EXIT_TROUBLE, Runner, Trial, interrupted, schedule_of, untested};
use crate::program::failure::Failure;
use crate::program::terminal::command_line;

/// Why a mix can cause no fault.
const NEEDS: &str = "some kinds need watchers, leases, tokens or several members";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum RunResult {
    Passed,
    /// It has passed, but no fault has met it.
    Untested,
    /// With this exit code.
    Failed(u8),
}

pub(super) struct Outcome {
    pub(super) timeline: Timeline,
    pub(super) verdict: RunResult,
    /// The end of the output, unless it was shown.
    pub(super) hidden: String,
}

impl Trial<'_> {
    /// The error is trouble of kvorum, or a signal before the command has started.
    pub(super) async fn run(self) -> Result<Outcome, Failure> {
        let Runner { options, runs, slots, signal } = self.runner;
        let mut signals = signal.subscribe();
        let cluster = tokio::select! {
            cluster = options.builder.clone().start() => Arc::new(cluster.map_err(untested)?),
            Ok(signal) = signals.wait_for(Option::is_some) => return Err(interrupted(signal.unwrap_or(Signal::TERM))),
        };
        let environment =
            Environment::new(options, runs, &cluster, slots).await.map_err(untested)?;
        let (mut timeline, end) = running::run(&self, &cluster, &environment).await?;
        let output = self.output.end().await;
        cluster.journal().ended(Some(end.0), output.clone());
        if self.title.is_some() {
            warn_of_unmet_faults(&cluster);
        }
        let verdict = self.judge(&cluster, &environment, &mut timeline, end);
        let check =
            runs.check.as_ref().map(|check| format!("\n$ {check}  # --check")).unwrap_or_default();
        timeline.set_command(command_line(&runs.command) + &check, &output);
        let steps = self.schedule.clone().or_else(|| schedule_of(&timeline.recorded_steps()));
        steps
            .into_iter()
            .for_each(|schedule| timeline.set_schedule(&schedule.with_seed(self.seed)));
        // Its end takes time, in which other runs must go on.
        drop(environment);
        let _ = tokio::task::spawn_blocking(move || drop(cluster)).await;
        Ok(Outcome {
            timeline,
            verdict,
            hidden: if self.output.is_shown { String::new() } else { output },
        })
    }

    fn judge(
        &self,
        cluster: &Cluster,
        environment: &Environment<'_>,
        timeline: &mut Timeline,
        (code, mut reason): End,
    ) -> RunResult {
        let Runner { options, runs, .. } = self.runner;
        if let Some(failure) = cluster.failure() {
            timeline.set_verdict(
                false,
                format!("the cluster had trouble, so the run does not count: {failure}"),
            );
            return RunResult::Failed(EXIT_TROUBLE);
        }
        let faults = timeline
            .actions()
            .iter()
            .filter_map(|action| Some((action.met.as_ref()?, &action.error)));
        // The cluster may have refused one.
        let faults = faults.filter(|(met, error)| met.count > 0 || error.is_none()).count();
        // The requests of `--ready` and `--check` have no name.
        let has_scripts = runs.ready.is_some() || runs.check.is_some();
        let has_client =
            timeline.clients().iter().any(|one| !has_scripts || runs.clients.contains(&one.name));
        let refused_user = timeline.refused_user();
        reason.push_str(&match faults {
            _ if !has_client && environment.has_failed_download() => {
                " after the download of Kubernetes had failed".to_owned()
            }
            _ if !has_client => {
                format!(", but sent no request; {}", advice_without_requests(refused_user))
            }
            0 if runs.waits_for_start => {
                " before any fault; `kvorum test-cluster start` begins them".to_owned()
            }
            0 if code == 0 && self.schedule.is_none() => {
                format!(" before the first fault; {NEEDS}")
            }
            0 => " before the first fault".to_owned(),
            1 => " after 1 fault".to_owned(),
            count => format!(" after {count} faults"),
        });
        match runs.known.remove_accepted(timeline) {
            0 => {}
            1 => reason.push_str(" (1 accepted bug)"),
            count => reason.push_str(&format!(" ({count} accepted bugs)")),
        }
        if has_client
            && code != 0
            && let Some(uid) = refused_user
        {
            reason.push_str(&format!("; {}", explain_refusal(uid)));
        }
        timeline.set_verdict(code == 0, &reason);
        check_limit(timeline, options.max_unavailable);
        let findings = timeline.findings().len();
        let (verdict, reason) = match timeline.failed_step().filter(|_| self.schedule.is_some()) {
            _ if code != 0 => return RunResult::Failed(code),
            Some(failed) => (RunResult::Failed(EXIT_TROUBLE), failed),
            None if !timeline.verdict().has_passed => return RunResult::Failed(1),
            None if findings > 0 => {
                (RunResult::Failed(1), format!("{reason}, but its requests show a bug"))
            }
            None if has_client && timeline.has_met_clients()
                || self.schedule.as_ref().is_some_and(|it| !it.has_faults()) =>
            {
                return RunResult::Passed;
            }
            None if has_client && faults > 0 => {
                (RunResult::Untested, format!("{reason}, and no fault affected it"))
            }
            None => (RunResult::Untested, reason),
        };
        timeline.set_verdict(false, reason);
        verdict
    }
}
