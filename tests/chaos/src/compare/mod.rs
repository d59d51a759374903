//! Runs the same schedules on a server and on a reference, and compares how long their clients wait.
//!
//! Each seed is one [`Scenario`], and each run of it has a new cluster. Elections are random, so a
//! scenario in which the server is behind runs again, and the medians decide.
//!
//! ```text
//!   <dir>/seed-7/server-1/m1.log …       logs of the members in the first run of the server
//!   <dir>/seed-7/server-1/events.log     the roles, the faults, and the failed attempts of the clients
//!   <dir>/seed-7/reference-1/…
//! ```

mod probe;
mod scenario;
mod table;
mod trial;
mod verdict;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use tokio::sync::watch;

use self::scenario::Scenario;
use self::verdict::{Outcome, Sample};
use crate::cluster::{Settings, interrupted};
use crate::faults::Fault;
use crate::schedule::Mix;

/// The heartbeat interval and the election timeout, which are the defaults of etcd.
const TIMING_MS: (u64, u64) = (100, 1_000);
/// Maximum number of attempts of a run that fails, for example because another program has taken a port.
const ATTEMPTS_MAX: usize = 3;

/// What is compared.
#[derive(Debug)]
pub struct Comparison {
    /// The program that is judged.
    pub server: PathBuf,
    /// The program that it is compared with.
    pub reference: PathBuf,
    /// One for each scenario.
    pub seeds: Vec<u64>,
    /// The faults.
    pub mix: Mix,
    /// The size of the clusters, unless the seed decides it.
    pub members: Option<usize>,
    /// How long the faults of a scenario last.
    pub duration: Duration,
    /// How many clusters run at the same time.
    pub jobs: usize,
    /// Maximum number of runs of a scenario on each program.
    pub runs_max: usize,
    /// Where the data and the logs are kept.
    pub dir: PathBuf,
    /// Whether to keep the logs of all scenarios.
    pub keep: bool,
    /// Flags for all members.
    pub flags: Vec<String>,
}

/// Runs a comparison and prints its results. Returns whether the server is never behind.
pub fn run(comparison: &Comparison) -> io::Result<bool> {
    if comparison.mix.faults.is_empty() {
        return Err(io::Error::other("a comparison needs a fault; see --faults"));
    }
    println!(
        "server {}, reference {}",
        comparison.server.display(),
        comparison.reference.display()
    );
    println!("Waits in seconds, as server/reference, during the fault and after its repair.\n");
    fs::create_dir_all(&comparison.dir)?;

    let (cancel, _) = watch::channel(false);
    let signals =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let on_signal = cancel.clone();
    signals.spawn(async move {
        interrupted().await;
        on_signal.send_replace(true);
    });
    let jobs = Jobs { comparison, next: AtomicUsize::new(0), cancel };
    let mut outcomes = jobs.run()?;
    outcomes.sort_by_key(|outcome| outcome.scenario.seed);
    println!("{}", table::Summary(&outcomes));

    // This fails if logs are kept.
    if fs::remove_dir(&comparison.dir).is_err() {
        println!("kept: {}", comparison.dir.display());
    }
    Ok(!outcomes.iter().any(Outcome::is_behind))
}

/// Threads that take one seed after another.
struct Jobs<'a> {
    comparison: &'a Comparison,
    /// The index of the next seed.
    next: AtomicUsize,
    /// Set by a signal or by the first error.
    cancel: watch::Sender<bool>,
}

impl Jobs<'_> {
    fn run(&self) -> io::Result<Vec<Outcome>> {
        let count = self.comparison.jobs.min(self.comparison.seeds.len());
        let results: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = (0..count).map(|_| scope.spawn(|| self.work())).collect();
            threads.into_iter().map(|thread| thread.join()).collect()
        });
        let mut outcomes = Vec::new();
        for result in results {
            outcomes.extend(result.map_err(|_| io::Error::other("a job has panicked"))?);
        }
        if *self.cancel.borrow() {
            let (done, all) = (outcomes.len(), self.comparison.seeds.len());
            return Err(io::Error::other(format!("stopped after {done} of {all} schedules")));
        }
        Ok(outcomes)
    }

    fn work(&self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        while let Some(seed) = self.comparison.seeds.get(self.next.fetch_add(1, Ordering::Relaxed))
        {
            match self.compare(*seed) {
                Ok(outcome) => {
                    println!("{}", table::Line(&outcome));
                    outcomes.push(outcome);
                }
                Err(error) => {
                    if !self.cancel.send_replace(true) {
                        eprintln!("seed {seed}: {error}");
                    }
                    break;
                }
            }
        }
        outcomes
    }

    fn compare(&self, seed: u64) -> io::Result<Outcome> {
        let Comparison { server, reference, mix, members, runs_max, keep, .. } = self.comparison;
        let dir = self.comparison.dir.join(format!("seed-{seed}"));
        let scenario = Scenario::draw(seed, mix, *members);
        let mut outcome = Outcome { scenario, server: Vec::new(), reference: Vec::new() };
        while outcome.needs_run(*runs_max) {
            let run = outcome.server.len() + 1;
            let scenario = &outcome.scenario;
            outcome.server.push(self.sample(
                scenario,
                server,
                dir.join(format!("server-{run}")),
            )?);
            outcome.reference.push(self.sample(
                scenario,
                reference,
                dir.join(format!("reference-{run}")),
            )?);
        }
        if !keep && !outcome.is_behind() && !outcome.has_complaints() {
            fs::remove_dir_all(dir)?;
        }
        Ok(outcome)
    }

    /// Runs a scenario on one program.
    fn sample(&self, scenario: &Scenario, server: &Path, dir: PathBuf) -> io::Result<Sample> {
        let settings = Settings {
            server: server.to_owned(),
            members: scenario.members,
            dir,
            timing_ms: TIMING_MS,
            snapshot_count: scenario.snapshot_count(),
            has_disks: scenario.schedule.faults().any(Fault::needs_disk),
            flags: self.comparison.flags.clone(),
        };
        for _ in 1..ATTEMPTS_MAX {
            match self.attempt(scenario, &settings) {
                Err(error) if !*self.cancel.borrow() => {
                    println!("seed {}: {} runs again: {error}", scenario.seed, server.display());
                }
                result => return result,
            }
        }
        self.attempt(scenario, &settings)
    }

    fn attempt(&self, scenario: &Scenario, settings: &Settings) -> io::Result<Sample> {
        if settings.dir.exists() {
            fs::remove_dir_all(&settings.dir)?;
        }
        // The proxies and clients of the run end with this runtime. The run itself blocks while it
        // changes a disk, so it stays on this thread.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut cancelled = self.cancel.subscribe();
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = cancelled.wait_for(|is_set| *is_set) => Err(io::ErrorKind::Interrupted.into()),
                sample = trial::run(scenario, settings, self.comparison.duration) => sample,
            }
        })
    }
}
