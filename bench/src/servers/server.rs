//! A cluster of one member, with its program's default flags except for the quota.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::error::Failure;
use crate::load::{calls, usage};
use crate::servers::place::Place;
use crate::servers::process::Process;

/// How long a server may take to end, or to start with whatever it has to load.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a starting server is tried.
const START_POLL: Duration = Duration::from_millis(2);
/// More than any scenario stores.
const QUOTA_BYTES: &str = "68719476736";

/// A server that is killed when it is dropped.
pub struct Server {
    // The process must end before its directory is removed, so it is the first field.
    process: Process,
    place: Place,
    program: PathBuf,
    startup: Duration,
}

impl Server {
    /// Starts `program` with a new directory below `parent`, and puts its first key.
    pub async fn start(program: &Path, parent: &Path) -> Result<Server, Failure> {
        Server::start_at(Place::below(parent)?, program, calls::first_put).await
    }

    /// Starts `program` at `place`, and waits until `first` succeeds with its endpoint.
    pub async fn start_at(
        place: Place,
        program: &Path,
        first: impl AsyncFn(&str) -> Result<(), Failure>,
    ) -> Result<Server, Failure> {
        let begun = Instant::now();
        let process = spawn(&place, program)?;
        let mut server =
            Server { process, place, program: program.to_owned(), startup: Duration::ZERO };
        server.wait(begun, first).await?;
        Ok(server)
    }

    /// Ends the process with this signal, starts it with the same data, and waits until its first put
    /// succeeds.
    pub async fn restart(&mut self, signal: Signal) -> Result<(), Failure> {
        self.process.end(signal, START_POLL, START_TIMEOUT).await?;
        let begun = Instant::now();
        self.process = spawn(&self.place, &self.program)?;
        self.wait(begun, calls::first_put).await
    }

    /// Waits until `first` succeeds.
    async fn wait(
        &mut self,
        begun: Instant,
        first: impl AsyncFn(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        while let Err(error) = first(self.place.endpoint()).await {
            self.process.check()?;
            if begun.elapsed() > START_TIMEOUT {
                return Err(format!("the server does not answer: {error}").into());
            }
            tokio::time::sleep(START_POLL).await;
        }
        self.startup = begun.elapsed();
        Ok(())
    }

    /// Its directory and ports.
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> &str {
        self.place.endpoint()
    }

    /// The ID of its process.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Its memory without the pages of files, in bytes.
    pub fn anonymous_bytes(&self) -> Result<u64, Failure> {
        Ok(usage::anonymous_bytes(self.pid()).ok_or("the server has ended")?)
    }

    /// The time from its start to its first response.
    pub fn startup(&self) -> Duration {
        self.startup
    }
}

fn spawn(place: &Place, program: &Path) -> Result<Process, Failure> {
    let mut command = place.command(program, &place.initial_cluster_entry());
    Process::spawn(command.args(["--quota-backend-bytes", QUOTA_BYTES]), place.log())
}
