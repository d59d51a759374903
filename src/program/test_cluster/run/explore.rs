//! `kvorum test-cluster explore -- COMMAND`: lets an [`Explorer`] run the command, and writes the result.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use kvorum::testing::explore::End;
use kvorum::testing::{Cluster, Error, Exploration, Explorer};

use super::super::process::{Output, Process, command_line};
use super::super::supervisor::Signals;
use super::super::{Options, Report};
use super::environment::{Environment, Slots};
use super::{EXIT_TROUBLE, Runs, cannot_start, interrupted, publish, say, trouble};
use crate::program::failure::{EXIT_ERROR, Failure};

/// What `explore` needs beyond the command.
pub(crate) struct Explore {
    pub(crate) explorer: Explorer,
    pub(crate) reports: Vec<Report<Exploration>>,
    /// The words of `run` with the same cluster and clients.
    pub(crate) repeat: Vec<String>,
}

pub(super) async fn run(
    options: &Options,
    runs: &Runs,
    explore: &Explore,
    mut signals: Signals,
) -> Result<(), Failure> {
    let (slots, signal) = (Slots::default(), Cell::new(None));
    let subject = async |cluster: &Arc<Cluster>, limit| {
        let environment = Environment::new(options, runs, cluster, &slots)
            .await
            .map_err(|failure| Error::Untested(failure.message))?;
        command(runs, cluster, &environment, limit).await
    };
    let explorer = explore.explorer.clone().cluster(options.builder.clone()).progress(say);
    let explored =
        explorer.run_command(subject, async { signal.set(Some(signals.next().await)) }).await;
    let mut exploration =
        explored.map_err(|error| trouble(format!("nothing was tested: {error}")))?;
    exploration.command = command_line(&runs.command);
    exploration.repeat = command_line(&Vec::from_iter(explore.repeat.iter().map(Into::into)));
    publish(&exploration, &explore.reports);
    match signal.get() {
        _ if !exploration.reports.is_empty() => Err(Failure::with_code("", EXIT_ERROR)),
        Some(signal) => Err(interrupted(signal)),
        None if exploration.has_passed() => Ok(()),
        None if exploration.plans.is_empty() => {
            Err(trouble("the command has no request for these --faults"))
        }
        None if exploration.tried() > 0 => {
            Err(trouble("some plans could not run; try a smaller --parallel"))
        }
        None => Err(Failure::with_code(
            "no fault met the command; check --faults and --budget",
            EXIT_TROUBLE,
        )),
    }
}

/// Runs the command until all of its processes have succeeded, or one has failed.
async fn command(
    runs: &Runs,
    cluster: &Cluster,
    environment: &Environment<'_>,
    limit: Duration,
) -> Result<End, Error> {
    let (output, mut restart) = (Output::new(false, true).traced(cluster), None);
    let code = loop {
        let start = |variables| Process::start(&runs.command, variables, &output, false);
        let processes = environment.clients.iter().map(start).collect::<Result<Vec<_>, _>>();
        let mut processes = processes.map_err(cannot_start)?;
        drop(restart.take());
        let codes: FuturesUnordered<_> = processes.iter_mut().map(Process::ended).collect();
        let mut failures = codes.filter(|code| std::future::ready(*code != 0));
        tokio::select! {
            biased;
            request = cluster.restart_request() => restart = Some(request),
            failure = tokio::time::timeout(limit, failures.next()) => break failure.ok().map(Option::unwrap_or_default),
        }
    };
    Ok(End { code, output: output.all().await })
}
