//! Runs a test again and again, each time with one fault at one of its requests, and compares the results.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum::testing::Explorer;
//!
//! let explorer = Explorer::default().faults("lose-response")?;
//! let exploration = explorer.run(async |cluster| {
//!     let etcd = cluster.connect(0);
//!     // The bug: an order that has timed out may exist nevertheless.
//!     for id in 1.. {
//!         if etcd.put(format!("orders/{id}"), "book").await.is_ok() {
//!             break;
//!         }
//!     }
//!     Ok::<_, kvorum::Error>(())
//! });
//! let exploration = exploration.await?;
//! assert_eq!(exploration.reports[0].schedule, "at the 1st put below orders/1: lose-response");
//! # Ok(())
//! # }
//! ```
//!
//! A *clean run* has no fault. A *plan* is one fault at one request. A *symptom* is what a run with a fault shows, and
//! the clean runs do not.
//!
//! | Module | Job |
//! |---|---|
//! | `search` | the order of the runs |
//! | `trial`, `calls` | one run on a new cluster, and what its trace tells |
//! | `plan` | which faults to try at which requests |
//! | `judge` | the symptoms of a run |
//! | `data`, `mask` | compare keys and values, without what varies |
//! | `known` | the file with accepted symptoms and earlier failures |
//! | `outcome`, `render` | the result, and its formats |

mod calls;
mod data;
mod judge;
mod known;
mod mask;
mod outcome;
mod plan;
mod render;
mod search;
#[cfg(test)]
mod tests;
mod trial;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;

pub use self::outcome::{Exploration, Report, Symptom, Verdict};
#[doc(hidden)]
pub use self::trial::End;
use crate::testing::cluster::Cluster;
use crate::testing::cluster::builder::Builder;
use crate::testing::error::Error;
use crate::testing::schedule::select;

const BUDGET: Duration = Duration::from_secs(300);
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
    timeout: Option<Duration>,
    known: Option<PathBuf>,
    progress: Arc<dyn Fn(&str) + Send + Sync>,
}

impl Default for Explorer {
    fn default() -> Explorer {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Explorer {
            builder: Cluster::builder().members(1).kvorum_errors(),
            faults: plan::usual_kinds(),
            parallel: (2 * processors).clamp(PARALLEL.0, PARALLEL.1),
            budget: BUDGET,
            timeout: None,
            known: None,
            progress: Arc::new(|_| {}),
        }
    }
}

impl Explorer {
    /// The kinds of [`Explorer::faults`], each with its group.
    pub const FAULTS: [(&str, &str); 8] = plan::KINDS;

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
        Ok(Explorer { faults: select(list, &plan::KINDS, plan::usual_kinds())?, ..self })
    }

    /// Sets the number of runs at a time.
    pub fn parallel(self, runs: usize) -> Explorer {
        Explorer { parallel: runs.max(1), ..self }
    }

    /// Begins no plan after this time. The default is 5 minutes. A lease expires only if its TTL is at most a tenth of it.
    pub fn budget(self, budget: Duration) -> Explorer {
        Explorer { budget, ..self }
    }

    /// Lets a run count as hanging after this time. The default depends on the length of the clean runs.
    pub fn timeout(self, timeout: Duration) -> Explorer {
        Explorer { timeout: Some(timeout), ..self }
    }

    /// Reads accepted symptoms and earlier failures from this file, and adds new failures. It need not exist.
    pub fn known(self, file: impl Into<PathBuf>) -> Explorer {
        Explorer { known: Some(file.into()), ..self }
    }

    /// Calls this function with each line about the progress.
    pub fn progress(self, say: impl Fn(&str) + Send + Sync + 'static) -> Explorer {
        Explorer { progress: Arc::new(say), ..self }
    }

    /// Explores a test, which fails with an error or a panic. Its requests must use [`Cluster::connect`],
    /// [`Cluster::channel`] or [`Cluster::endpoints`], or with processes [`Cluster::add_client`].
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
        let subject = async |cluster: &Arc<Cluster>, limit: Duration| {
            let ended = loop {
                let test =
                    AssertUnwindSafe(tokio::time::timeout(limit, test(cluster))).catch_unwind();
                tokio::select! {
                    biased;
                    _restart = cluster.restart_request() => {}
                    ended = test => break ended,
                }
            };
            let (code, output) = match ended {
                Ok(Ok(Ok(()))) => (Some(0), String::new()),
                Ok(Ok(Err(error))) => (Some(1), format!("{error:#}")),
                Ok(Err(_)) => (None, String::new()),
                Err(panic) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str);
                    let text = text.or(panic.downcast_ref::<&str>().copied());
                    (Some(1), text.unwrap_or("a panic").to_owned())
                }
            };
            Ok(End { code, output })
        };
        self.run_command(subject, std::future::pending()).await
    }

    /// [`Explorer::run`] for a test that ends itself after the given time. The exploration ends early with `stop`.
    #[doc(hidden)]
    pub async fn run_command(
        &self,
        subject: impl AsyncFn(&Arc<Cluster>, Duration) -> Result<End, Error>,
        stop: impl Future<Output = ()>,
    ) -> Result<Exploration, Error> {
        search::explore(self, subject, stop).await
    }
}
