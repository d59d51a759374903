//! `kvorum explore -- COMMAND`: lets an [`Explorer`] run the command, and writes the result.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use kvorum::testing::{Cluster, Error, Exploration, Explorer};
use kvorum_testing::explore::trial::Test;
use tokio::time::timeout;

use super::super::api::Turn;
use super::super::process::{Output, Process};
use super::super::supervisor::Signals;
use super::super::{Options, Report};
use super::environment::{Environment, Slots};
use super::{EXIT_TROUBLE, Runs, cannot_start, interrupted, publish, tell, trouble, untested};
use crate::program::failure::{EXIT_ERROR, Failure};
use crate::program::terminal::command_line;

/// The time for the set-up of a test, for its clean-up, and for `--check`, unless there is a `--timeout`.
const STEP_MAX: Duration = Duration::from_secs(120);

const NO_KUBERNETES: &str = "the command starts a Kubernetes control plane, and explore would spend its time on the requests of the API server; \
    use `kvorum failover` or `run` with it, or Explore of the Go package controlplane for a controller";

/// What `explore` needs beyond the command.
pub(crate) struct Explore {
    pub(crate) explorer: Explorer,
    pub(crate) reports: Vec<Report<Exploration>>,
    /// The words of the same command without `--faults` and `--schedule`.
    pub(crate) repeat: Vec<String>,
}

pub(super) async fn run(
    options: &Options,
    runs: &Runs,
    explore: &Explore,
    mut signals: Signals,
) -> Result<(), Failure> {
    if runs.starts_kubernetes {
        return Err(trouble(format!("nothing was tested: {NO_KUBERNETES}")));
    }
    let (slots, signal, checks_failures) = (Slots::default(), Cell::new(None), Cell::new(None));
    let new = async |cluster: &Arc<Cluster>| {
        let environment = Environment::new(options, runs, cluster, &slots).await?;
        let (cluster, output) = (Arc::clone(cluster), Output::new(false, true).traced(cluster));
        Ok::<_, Error>(Command {
            runs,
            cluster,
            environment,
            output,
            processes: Vec::new(),
            code: None,
            checks_failures: false,
        })
    };
    let subject = async |cluster: &Arc<Cluster>| {
        // A check that fails on an empty store needs a result, which a command that fails cannot give.
        if runs.check.is_some() && checks_failures.get().is_none() {
            let empty = new(&Arc::new(options.builder.clone().start().await?)).await?;
            checks_failures.set(Some(empty.check().await.is_ok()));
        }
        let mut command = new(cluster).await?;
        command.checks_failures = checks_failures.get() == Some(true);
        command.set_up().await.map(|()| command)
    };
    let explorer = explore.explorer.clone().cluster(options.builder.clone()).progress_lines(tell);
    let explored =
        explorer.run_command(subject, async { signal.set(Some(signals.next().await)) }).await;
    let mut exploration = explored.map_err(untested)?;
    exploration.command = command_line(&runs.command);
    exploration.repeat = command_line(&Vec::from_iter(explore.repeat.iter().map(Into::into)));
    publish(&exploration, &exploration.lines(), &explore.reports);
    match signal.get() {
        Some(signal) if exploration.reports.is_empty() => Err(interrupted(signal)),
        _ if exploration.has_failed() && exploration.tried() > 0 => {
            Err(Failure::with_code("", EXIT_ERROR))
        }
        _ if exploration.has_passed() => Ok(()),
        _ if exploration.plans.is_empty() => {
            Err(trouble("the command has no request for these --faults"))
        }
        _ if exploration.tried() > 0 && exploration.is_incomplete() => Err(trouble(
            "some plans were not tried; give --budget, with enough time for all or with the time that you accept",
        )),
        _ if exploration.tried() > 0 => Err(trouble(
            "some plans could not run; read the notes above, or try a smaller --parallel",
        )),
        _ if exploration.enough_budget.is_some() => Err(trouble(
            "the budget ran out before a fault had affected the command; raise --budget",
        )),
        _ => Err(Failure::with_code(
            "no fault affected the command; check --faults and --schedule",
            EXIT_TROUBLE,
        )),
    }
}

/// One run of the command.
struct Command<'a> {
    runs: &'a Runs,
    processes: Vec<Process>,
    environment: Environment<'a>,
    cluster: Arc<Cluster>,
    output: Output,
    /// `None` until it has ended.
    code: Option<u8>,
    checks_failures: bool,
}

impl Command<'_> {
    /// Starts its processes, instead of those that run.
    fn start(&mut self) -> Result<(), Error> {
        self.processes.clear();
        let start = |variables| Process::start(&self.runs.command, variables, &self.output, false);
        self.processes = self
            .environment
            .clients
            .iter()
            .map(start)
            .collect::<Result<_, _>>()
            .map_err(cannot_start)?;
        Ok(())
    }

    /// Waits until all processes have succeeded, or one has failed.
    async fn exited(&mut self) -> u8 {
        let codes: FuturesUnordered<_> = self.processes.iter_mut().map(Process::ended).collect();
        codes.filter(|code| std::future::ready(*code != 0)).next().await.unwrap_or_default()
    }

    fn limit(&self) -> Duration {
        self.runs.timeout.unwrap_or(STEP_MAX)
    }

    /// With `--start request`, runs it until that request.
    async fn set_up(&mut self) -> Result<(), Error> {
        if !self.runs.waits_for_start {
            return Ok(());
        }
        let (told, limit) = (Arc::clone(&self.environment.control.told), self.limit());
        told.held.send_replace(Some(Turn::Start));
        self.start()?;
        let why = tokio::select! {
            () = told.start.notified() => return Ok(()),
            code = timeout(limit, self.exited()) => code.map_or(format!("ran for {limit:?}"), |code| format!("exited with {code}")),
        };
        self.processes.clear();
        let output: String =
            self.output.end().await.lines().map(|line| format!("\n| {line}")).collect();
        Err(Error::Untested(format!(
            "the command {why} before its request to start; let it send POST /start{output}"
        )))
    }

    /// The error is the last line of its output.
    async fn check(&self) -> Result<(), String> {
        let Some(script) = &self.runs.check else { return Ok(()) };
        let checked =
            timeout(self.limit(), Process::passes(script, &self.environment.scripts)).await;
        let checked = checked.map_err(|_| format!("it did not exit within {:?}", self.limit()))?;
        checked.map_err(|exit| exit.output.lines().last().unwrap_or_default().to_owned())
    }
}

impl Test for Command<'_> {
    async fn run(&mut self, limit: Duration) -> Result<Option<u8>, Error> {
        let (told, cluster) =
            (Arc::clone(&self.environment.control.told), Arc::clone(&self.cluster));
        told.held.send_replace(Some(Turn::End));
        let mut planes = told.planes.subscribe();
        if self.processes.is_empty() {
            self.start()?;
        }
        let mut has_passed = told.has_passed.subscribe();
        self.code = loop {
            let _restart = tokio::select! {
                biased;
                _ = planes.wait_for(|planes| planes.is_kubernetes) => return Err(Error::Untested(NO_KUBERNETES.to_owned())),
                request = cluster.restart_request() => request,
                Ok(has_passed) = has_passed.wait_for(Option::is_some) => break Some(u8::from(*has_passed != Some(true))),
                code = timeout(limit, self.exited()) => {
                    self.processes.clear();
                    break code.ok();
                }
            };
            self.start()?;
        };
        Ok(self.code)
    }

    async fn clean_up(mut self) {
        if self.code.is_some_and(|code| code == 0 || self.checks_failures)
            && let Err(line) = self.check().await
        {
            self.cluster.journal().check_failed(line);
        }
        self.environment.control.told.held.send_replace(None);
        let _ = timeout(self.limit(), self.exited()).await;
        self.processes.clear();
        self.output.end().await;
    }
}
