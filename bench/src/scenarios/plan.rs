//! What a scenario knows about its run: the programs, the time of a run, and the sizes.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use kvorum_bench_cli::groups::Spec;
use kvorum_bench_cli::options::Options;
use kvorum_member::random::Rng;

use crate::error::Failure;
use crate::load::workload::{self, Kind, Load};
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::servers::server::Server;

/// Idle time before the memory of a server is measured.
pub const SETTLING: Duration = Duration::from_secs(1);

/// The options of a run, with the defaults of one group.
pub struct Plan {
    pub spec: &'static Spec,
    pub options: Rc<Options>,
    kvorum: PathBuf,
    /// Where the servers keep their data.
    pub directory: PathBuf,
    /// How long one run takes.
    pub duration: Duration,
    pub seed: u64,
    random: RefCell<Rng>,
}

impl Plan {
    pub fn new(
        spec: &'static Spec,
        options: &Rc<Options>,
        kvorum: &Path,
        directory: &Path,
    ) -> Result<Plan, Failure> {
        let seed = match options.seed {
            Some(seed) => seed as u64,
            None => u64::from(getrandom::u32()?),
        };
        Ok(Plan {
            spec,
            options: Rc::clone(options),
            kvorum: kvorum.to_owned(),
            directory: directory.to_owned(),
            duration: options.duration.unwrap_or(Duration::from_secs_f64(spec.seconds)),
            seed,
            random: RefCell::new(Rng::new(seed)),
        })
    }

    /// A size, multiplied by `--scale`.
    pub fn scaled(&self, size: usize) -> usize {
        ((size as f64 * self.options.scale).round() as usize).max(1)
    }

    /// A random time below `limit_ms`, which `--seed` decides.
    pub fn random_time(&self, limit_ms: u64) -> Duration {
        Duration::from_millis(self.random.borrow_mut().next() % limit_ms)
    }

    /// The program of a side.
    pub fn program(&self, side: usize) -> &Path {
        if side == KVORUM {
            return &self.kvorum;
        }
        &self.options.baseline(self.spec).expect("only a baseline that exists is measured").path
    }

    /// Starts an empty server.
    pub async fn server(&self, side: usize) -> Result<Server, Failure> {
        self.server_with(side, &[]).await
    }

    /// Starts an empty server with more flags.
    pub async fn server_with(&self, side: usize, flags: &[&str]) -> Result<Server, Failure> {
        Server::start(self.program(side), &self.directory, flags, None).await
    }

    /// The usual run, with ten clients on each connection.
    pub fn load(&self, endpoint: &str, kind: Kind, clients: usize) -> Load {
        Load::new(endpoint, kind, clients, self.duration)
    }
}

/// Runs each load, and records its result.
pub async fn run_all(
    server: &Server,
    runs: &[(&str, Load)],
    figures: &mut Figures,
) -> Result<(), Failure> {
    for (name, load) in runs {
        let outcome = workload::run(load, &[server.pid()]).await;
        figures.run(name, outcome.map_err(|error| format!("{name}: {error}"))?)?;
    }
    Ok(())
}
