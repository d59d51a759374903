//! `kvorum failover -- COMMAND`: runs the processes of a [`Failover`], and writes its result.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum::testing::{Cluster, Error};
use kvorum_testing::failover::{self, Exit, Failover, InstanceExit, Summary};
use rustix::process::Signal;
use tokio::sync::watch;

use super::super::process::{Output, Process};
use super::super::store::{DEFAULT_INSTANCE, cut_off_marker_of, for_scripts_of};
use super::super::supervisor::Signals;
use super::super::{Options, Report};
use super::environment::{Environment, Slots, script_on};
use super::{EXIT_TROUBLE, Runs, cannot_start, interrupted, publish, untested};
use crate::program::failure::{EXIT_ERROR, Failure};
use crate::program::terminal::command_line;

/// What `failover` needs beyond the command.
pub(crate) struct Scenarios {
    pub(crate) failover: Failover,
    pub(crate) reports: Vec<Report<Summary>>,
    /// The words of the same command without `--faults`.
    pub(crate) repeat: Vec<String>,
}

struct Service<'a> {
    runs: &'a Runs,
    processes: RefCell<Vec<Process>>,
    /// After an instance was cut off, another one, whose API server the scripts use.
    instance_for_scripts: Cell<Option<&'a str>>,
    environment: Environment<'a>,
    output: Output,
}

pub(super) async fn run(
    options: &Options,
    runs: &Runs,
    scenarios: &Scenarios,
    mut signals: Signals,
) -> Result<(), Failure> {
    let slots = Slots::default();
    let prepare = async |cluster: &Arc<Cluster>| {
        let environment = Environment::new(options, runs, cluster, &slots).await?;
        Ok(Service {
            runs,
            processes: RefCell::default(),
            instance_for_scripts: Cell::new(None),
            environment,
            output: Output::new(false, true).traced(cluster),
        })
    };
    let (first_signal, is_interrupted) = (Cell::new(None), watch::Sender::new(false));
    let signalled = async {
        first_signal.set(Some(signals.next().await));
        is_interrupted.send_replace(true);
        // `timeout` and CI systems send several signals, which must not cost the reports.
        std::future::pending::<std::convert::Infallible>().await
    };
    let mut summary = tokio::select! {
        summary = Box::pin(scenarios.failover.run(prepare, is_interrupted.subscribe())) => {
            summary.map_err(untested)?
        }
        never = signalled => match never {},
    };
    summary.command = command_line(&runs.command);
    summary.repeat = command_line(&Vec::from_iter(scenarios.repeat.iter().map(Into::into)));
    publish(&summary, &summary.lines(), &scenarios.reports);
    if let Some(signal) = first_signal.get() {
        return Err(interrupted(signal));
    }
    match (summary.has_passed(), summary.has_failed()) {
        (true, _) => Ok(()),
        (_, true) => Err(Failure::with_code("", EXIT_ERROR)),
        _ => Err(Failure::with_code("", EXIT_TROUBLE)),
    }
}

impl failover::Service for Service<'_> {
    fn start(&self) -> Result<(), Error> {
        let mut processes = self.processes.borrow_mut();
        for (index, variables) in self.environment.clients.iter().enumerate() {
            if processes.get_mut(index).is_some_and(|process| process.code().is_none()) {
                continue;
            }
            let started = Process::start(&self.runs.command, variables, &self.output, false)
                .map_err(cannot_start)?;
            match processes.get_mut(index) {
                Some(ended) => *ended = started,
                None => processes.push(started),
            }
        }
        Ok(())
    }

    fn exited(&self) -> Option<InstanceExit> {
        let mut processes = self.processes.borrow_mut();
        let mut instances = self.runs.clients.iter().zip(processes.iter_mut());
        let (name, code) = instances.find_map(|(name, process)| Some((name, process.code()?)))?;
        let name = if name == DEFAULT_INSTANCE { None } else { Some(name.clone()) };
        Some(InstanceExit { name, code })
    }

    fn prepare_cut_off(&self, instance: &str) -> Result<(), Error> {
        let mut instances = self.runs.clients.iter().map(String::as_str);
        self.instance_for_scripts.set(instances.find(|name| *name != instance));
        let marker = self.environment.directory.join(cut_off_marker_of(instance));
        std::fs::write(&marker, "").map_err(|error| {
            Error::Untested(format!("cannot write {}: {error}; check its disk", marker.display()))
        })
    }

    async fn shell(&self, script: &str, endpoints: Vec<String>) -> Result<(), Exit> {
        let script = match self.instance_for_scripts.get() {
            Some(instance) => script_on(&for_scripts_of(instance), script),
            None => script.to_owned(),
        };
        let script = self.environment.script(&script).await;
        Process::passes(&script, &self.environment.scripts_with(self.runs, &endpoints)).await
    }

    async fn stop(self, grace: Duration) -> String {
        let mut processes = self.processes.into_inner();
        processes.iter_mut().for_each(|process| process.signal(Signal::TERM));
        let _ =
            tokio::time::timeout(grace, join_all(processes.iter_mut().map(Process::ended))).await;
        drop(processes);
        self.output.end().await
    }
}
