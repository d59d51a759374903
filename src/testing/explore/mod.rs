//! Runs a test many times, each time with one fault, and compares each run with those without faults.
//!
//! `src/doc/explore.md` is the page of `kvorum::testing::explore`, and defines *clean run*, *plan* and *symptom*.
//!
//! | Module | Job |
//! |---|---|
//! | `search`, `clean` | the order of the runs, and of the clean ones |
//! | `trial` | one run on a new cluster, and the reader of its trace |
//! | `panic` | whether a test in Rust has failed an assertion |
//! | `plan` | which faults to try at which requests |
//! | `known` | the file with accepted symptoms and earlier failures, which `kvorum run` reads too |
//! | `results`, `outcome` | group the verdicts; the result |
//! | `document`, `json` | its formats |
//!
//! `comparison` tells how a run differs from the clean ones, and `rules` which differences are bugs.
//!
//! For example, a lost response becomes a verdict in these steps:
//! 1. The clean runs record the program's requests. `plan` makes a schedule with one step for one of the writes.
//! 2. `schedule` runs it on a new cluster. When the write arrives, the request layer gets a rule for it.
//! 3. The layer lets the member apply the write, and replaces the response with etcd's timeout error.
//! 4. The journal records each request, its result, the fault, and the program's output.
//! 5. These events and the final keys are compared with the clean runs. A difference is a bug only if a repetition of
//!    the plan shows it too.

mod clean;
mod document;
mod json;
pub mod known;
mod outcome;
mod panic;
mod plan;
mod results;
mod search;
#[cfg(test)]
mod tests;
pub mod trial;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;

pub use self::outcome::{Exploration, Group, PlanVerdict as Verdict, Report};
use self::plan::Plan;
use self::trial::Test;
use crate::cluster::Cluster;
use crate::cluster::builder::Builder;
use crate::comparison::fault;
use crate::error::Error;
pub use crate::rules::explore::TestSymptom as Symptom;
use crate::schedule::select;
use crate::text::Line;

const BUDGET: Duration = Duration::from_secs(300);
/// A chosen budget has at least this many TTLs of a lease that expires.
const TTLS_IN_BUDGET: u32 = 10;
/// Without a chosen budget, a lease with up to this TTL expires, which is the default of etcd's sessions. A plan can
/// need two runs.
const DEFAULT_TTL_MAX: Duration = Duration::from_secs(60);
const TTLS_IN_DEFAULT_BUDGET: u32 = 2;
/// Limits of the default number of runs at a time. It is twice the number of processors, because tests also wait.
const PARALLEL: (usize, usize) = (4, 16);

/// The settings of an exploration. See the [module](self).
#[derive(Clone)]
#[must_use = "an explorer does nothing until it runs"]
pub struct Explorer {
    builder: Builder,
    faults: BTreeSet<&'static str>,
    parallel: usize,
    budget: Duration,
    is_budget_chosen: bool,
    timeout: Option<Duration>,
    known: Option<PathBuf>,
    test_name: String,
    only: Option<Plan>,
    is_strict: bool,
    progress: Arc<dyn Fn(Line) + Send + Sync>,
}

impl std::fmt::Debug for Explorer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Explorer")
            .field("builder", &self.builder)
            .field("faults", &self.faults)
            .finish_non_exhaustive()
    }
}

impl Default for Explorer {
    fn default() -> Explorer {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Explorer {
            builder: Cluster::builder().members(1),
            faults: fault::usual_kinds(),
            parallel: (2 * processors).clamp(PARALLEL.0, PARALLEL.1),
            budget: BUDGET,
            is_budget_chosen: false,
            timeout: None,
            known: None,
            test_name: String::new(),
            only: None,
            is_strict: false,
            progress: Arc::new(|_| {}),
        }
    }
}

impl Explorer {
    /// The kinds of [`Explorer::faults`], each with its group.
    pub const FAULTS: [(&str, &str); 9] = fault::KINDS;

    /// Starts the cluster of each run with these settings. The default has one member, which starts fastest.
    pub fn cluster(self, builder: Builder) -> Explorer {
        Explorer { builder, ..self }
    }

    /// Selects kinds and groups of faults, or changes the default: `requests`, `-late-write`, `+restart-command`.
    /// The last one drops the test at a write, and runs it again on the same data. The default has all others.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an unknown name.
    pub fn faults(self, list: &str) -> Result<Explorer, Error> {
        Ok(Explorer { faults: select(list, &fault::KINDS, fault::usual_kinds())?, ..self })
    }

    /// Tries only the plan with this schedule, as a [`Report`] has it. If that meets no request, it tries all plans
    /// with the same kind of fault.
    ///
    /// # Errors
    /// [`Error::Invalid`] if no plan has such a schedule.
    pub fn schedule(self, schedule: &str) -> Result<Explorer, Error> {
        let wrong = || {
            Error::Invalid(format!(
                "`{schedule}` is no plan; give the schedule of a report, such as `at the 1st put: lose-response`"
            ))
        };
        Ok(Explorer { only: Some(Plan::read(schedule).ok_or_else(wrong)?), ..self })
    }

    /// Demands that the test survives every fault: an undecided run fails the exploration, and so does a plan that is left.
    pub fn strict(self) -> Explorer {
        Explorer { is_strict: true, ..self }
    }

    /// Sets the number of runs at a time.
    pub fn parallel(self, runs: usize) -> Explorer {
        Explorer { parallel: runs.max(1), ..self }
    }

    /// Begins no plan after this time, and lets the exploration pass although plans are left. Without this call, the
    /// budget is 5 minutes, and all plans must be tried. A lease expires only if its TTL is at most a tenth of this
    /// time, or by default at most a minute.
    pub fn budget(self, budget: Duration) -> Explorer {
        Explorer { budget, is_budget_chosen: true, ..self }
    }

    /// Shortens the default budget, for a test runner that has a deadline.
    #[doc(hidden)]
    pub fn end_within(self, time: Duration) -> Explorer {
        Explorer { budget: time.min(BUDGET), is_budget_chosen: false, ..self }
    }

    /// The longest TTL of a lease that a plan lets expire.
    fn ttl_max(&self) -> Duration {
        if self.is_budget_chosen {
            self.budget / TTLS_IN_BUDGET
        } else {
            DEFAULT_TTL_MAX.min(self.budget / TTLS_IN_DEFAULT_BUDGET)
        }
    }

    /// Lets a run count as hanging after this time. The default depends on the length of the clean runs.
    pub fn timeout(self, timeout: Duration) -> Explorer {
        Explorer { timeout: Some(timeout), ..self }
    }

    /// Reads accepted symptoms and earlier failures from this file, and adds new failures. It need not exist.
    pub fn known(self, file: impl Into<PathBuf>) -> Explorer {
        Explorer { known: Some(file.into()), ..self }
    }

    /// Names the test, so that its lines in the file of [`Explorer::known`] apply to no other test.
    pub fn test_name(self, name: &str) -> Explorer {
        Explorer { test_name: name.trim().replace(char::is_control, " "), ..self }
    }

    /// Calls this function with each line about the progress.
    pub fn progress(self, say: impl Fn(&str) + Send + Sync + 'static) -> Explorer {
        self.progress_lines(move |line| say(&line.to_string()))
    }

    /// The same for a terminal.
    #[doc(hidden)]
    pub fn progress_lines(self, say: impl Fn(Line) + Send + Sync + 'static) -> Explorer {
        Explorer { progress: Arc::new(say), ..self }
    }

    /// Explores a test, which fails with an error or a panic. Its requests must use [`Cluster::connect`],
    /// [`Cluster::channel`] or [`Cluster::endpoints`], or with processes [`Cluster::add_client`].
    ///
    /// A failed assertion is a bug. The test may fail with the error of its client, by returning it or with `unwrap`
    /// or `expect`, and that run is undecided. The message of an `assert!` that has a colon before a formatted word
    /// looks like that of `expect`, so prefer `assert_eq!` for such messages.
    ///
    /// All runs share the caller's task, so the test must not block its thread. It should end the tasks that it spawns.
    ///
    /// # Errors
    /// [`Error::Untested`] if the test fails without faults, or sends no request; [`Error::Invalid`] for a wrong file
    /// of [`Explorer::known`]; those of [`Builder::start`].
    pub async fn run<E: Display>(
        &self,
        test: impl AsyncFn(&Cluster) -> Result<(), E>,
    ) -> Result<Exploration, Error> {
        let set_up = async |cluster: &Arc<Cluster>| {
            Ok(Closure { test: &test, cluster: Arc::clone(cluster) })
        };
        self.run_command(set_up, std::future::pending()).await
    }

    /// [`Explorer::run`] for a test that has a set-up and a clean-up. The exploration ends early with `stop`.
    #[doc(hidden)]
    pub async fn run_command<T: Test>(
        &self,
        set_up: impl AsyncFn(&Arc<Cluster>) -> Result<T, Error>,
        stop: impl Future<Output = ()>,
    ) -> Result<Exploration, Error> {
        search::explore(self, set_up, stop).await
    }
}

/// The test of [`Explorer::run`].
struct Closure<'a, F> {
    test: &'a F,
    cluster: Arc<Cluster>,
}

impl<E: Display, F: AsyncFn(&Cluster) -> Result<(), E>> Test for Closure<'_, F> {
    async fn run(&mut self, limit: Duration) -> Result<Option<u8>, Error> {
        let ended = loop {
            let test = AssertUnwindSafe(tokio::time::timeout(limit, (self.test)(&self.cluster)))
                .catch_unwind();
            tokio::select! {
                biased;
                _restart = self.cluster.restart_request() => {}
                ended = test => break ended,
            }
        };
        let output = match ended {
            Ok(Ok(Ok(()))) => return Ok(Some(0)),
            Ok(Err(_)) => return Ok(None),
            Ok(Ok(Err(error))) => format!("{error:#}"),
            Err(payload) => {
                if let Some(assertion) = panic::failed_assertion(&*payload) {
                    self.cluster.journal.test_ended(Some(assertion));
                }
                format!("the test panicked at one of its steps:\n{}", panic::message(&*payload))
            }
        };
        self.cluster.journal.printed(output.as_bytes(), false);
        Ok(Some(1))
    }

    async fn clean_up(self) {}
}
