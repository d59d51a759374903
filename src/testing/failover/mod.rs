//! `kvorum failover`: tells whether a service survives the lasting loss of a member.
//!
//! A run without faults shows what the service usually does. Then each scenario gets a new cluster and a new start of
//! the service. A stream is on one member, often a random one, so a scenario chooses its member after that start.
//!
//! | Module | Job |
//! |---|---|
//! | `scenario`, `election` | the scenarios, and their faults; the one that tests the election of an operator |
//! | `runner`, `attempt` | the runs and repetitions of each scenario; one run of the service |
//! | `survey` | judges the time before the faults: whether the service works, and what it usually does |
//! | `texts`, `diagnosis`, `advice` | the causes, their times and the hints in words |
//! | `summary`, `document` | the result, and its formats |
//!
//! The verdict of a scenario comes from `testing::rules`.

mod advice;
mod attempt;
mod diagnosis;
mod document;
mod election;
mod runner;
mod scenario;
mod summary;
mod survey;
#[cfg(test)]
mod tests;
mod texts;

use std::time::Duration;

pub use self::attempt::RESTART_PAUSE;
pub use self::scenario::Scenario;
pub use self::summary::Summary;
use crate::cluster::builder::Builder;
use crate::error::Error;
use crate::text::Line;
pub use crate::trace::InstanceExit;

/// The settings of the scenarios.
pub struct Failover {
    /// For a cluster of three members.
    pub builder: Builder,
    /// What to try.
    pub scenarios: Vec<Scenario>,
    /// The number of scenarios at a time.
    pub parallel: usize,
    /// The time that the service has to recover.
    pub within: Duration,
    /// The time that it has to become ready without a fault.
    pub start_max: Duration,
    /// Whether it is started again after an exit.
    pub is_supervised: bool,
    /// A shell command that prepares the store for it.
    pub setup: Option<String>,
    /// A shell command that succeeds when it is ready.
    pub ready: Option<String>,
    /// A shell command that uses it.
    pub probe: Option<String>,
    /// A shell command that must succeed at all times, also during the faults.
    pub invariant: Option<String>,
    /// Gets each line about the progress.
    pub say: fn(Line),
}

impl std::fmt::Debug for Failover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Failover").field("builder", &self.builder).finish_non_exhaustive()
    }
}

/// The processes of a service on one cluster. They end when this is dropped.
pub trait Service {
    /// Starts those that do not run.
    ///
    /// # Errors
    /// [`Error::Io`].
    fn start(&self) -> Result<(), Error>;

    /// One that has ended.
    fn exited(&self) -> Option<InstanceExit>;

    /// Prepares the partition of this instance of an operator. From now on, it is restarted after an exit, which is not
    /// reported, and shell commands use the API server of another instance.
    ///
    /// # Errors
    /// The instance cannot be told.
    fn prepare_cut_off(&self, instance: &str) -> Result<(), Error>;

    /// Runs a shell command with these endpoints.
    fn shell(&self, script: &str, endpoints: Vec<String>)
    -> impl Future<Output = Result<(), Exit>>;

    /// Sends them SIGTERM, kills those that still run after this time, and returns the end of their output.
    fn stop(self, grace: Duration) -> impl Future<Output = String>;
}

/// How a command has failed.
#[derive(Debug)]
pub struct Exit {
    /// `None` if it has not ended.
    pub code: Option<u8>,
    /// The end of its output.
    pub output: String,
}

impl Exit {
    /// The error, if a shell could not run the command at all. Waiting does not help then.
    fn cannot_run(&self, what: &str) -> Option<String> {
        let next = match self.code? {
            126 => "make the file executable with chmod +x",
            127 => {
                "check its path and its mode, write ./ before a file in this directory, and check that it has no Windows line endings"
            }
            _ => return None,
        };
        Some(format!(
            "{what} cannot run: {}; {next}",
            self.output.trim().lines().last()?.trim_start_matches("Error: ")
        ))
    }
}
