//! `kvorum test-cluster`: a cluster with faults on demand, for tests in any language.
//!
//! ```text
//! test ──▶ kvorum test-cluster ── members, and the HTTP API of `api`
//!   └────▶ kvorum test-cluster kill-leader      `request`
//! ```
//!
//! With `--program`, each member is a process too, which ends with this one (`kvorum::testing`).
//! `run` runs a program on the cluster, also for `explore`, below `supervisor`. `single` gives an ordinary
//! server the HTTP API, and `balanced` several members. `store` is the cluster below `program::kubernetes`.
//!
//! The cluster is for one run of a test. It ends when the process that started it ends, and leaves no
//! process and no file.

pub(crate) mod api;
mod balanced;
pub(crate) mod certificate_link;
mod control_port;
pub(crate) mod other_clusters;
mod other_stores;
pub(crate) mod process;
mod report;
pub(crate) mod request;
mod run;
pub(crate) mod single;
pub(crate) mod store;
pub(crate) mod supervisor;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum::config::{Config, LogLevel};
use kvorum::testing::{Builder, Cluster, Schedule, Timeline};
use kvorum_testing::text::Line;
use serde_json::{Value, json};

use self::api::Control;
pub(crate) use self::report::Report;
pub(crate) use self::run::{Explore, Runs, Scenarios};
pub(crate) use self::store::refuse_web_pages;
use super::failure::Failure;
use super::ready_file::ReadyFile;
use super::signals::Signals;
use super::terminal::{self, warn};
use super::{logging, open_files, parent};

/// Time for ending the members.
const END_MAX: Duration = Duration::from_millis(500);

/// What to start.
pub(crate) struct Options {
    pub(crate) builder: Builder,
    /// The password that `builder` has.
    pub(crate) root_password: Option<String>,
    /// Whether `builder` saves traces.
    pub(crate) saves_traces: bool,
    /// Where to write the addresses, instead of standard output.
    pub(crate) output: Option<PathBuf>,
    /// Faults to cause. Without `runs`, the cluster ends afterwards.
    pub(crate) schedule: Option<Schedule>,
    /// Where to write what they did to requests.
    pub(crate) reports: Vec<Report>,
    /// The schedule fails if writes or reads are unavailable for longer.
    pub(crate) max_unavailable: Option<Duration>,
    /// The level of the members' log, which goes to standard error.
    pub(crate) log_level: LogLevel,
    /// The program to run on the cluster.
    pub(crate) runs: Option<Runs>,
}

/// The settings of all clusters of this program. Their tests are other processes, which cannot wait for a leader for
/// ever, and which ask for the faults that had no effect.
pub(crate) fn builder() -> Builder {
    Cluster::builder().fail_without_majority().allow_faults_without_effect()
}

/// Starts a cluster and waits for the end of the schedule or the program, for a signal, or for the end of
/// the process that started this one.
///
/// # Errors
/// The text says what to change.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let ended = block_on(options.log_level, async |signals| match &options.runs {
        Some(runs) => run::run(options, runs).await.map(|()| None),
        None => serve(options, signals).await.map_err(Failure::new),
    });
    let Some(mut timeline) = ended? else { return Ok(()) };
    report::check_limit(&mut timeline, options.max_unavailable);
    if options.reports.is_empty() {
        show(&timeline.lines());
    }
    options.reports.iter().try_for_each(|report| report.write(&timeline)).map_err(Failure::new)?;
    // Otherwise a test would pass although its fault never happened.
    let verdict = timeline.verdict();
    if verdict.has_passed { Ok(()) } else { Err(Failure::new(verdict.reason)) }
}

/// Prepares the process for members with this level of their log, and does the work.
pub(crate) fn block_on<T>(
    log_level: LogLevel,
    work: impl AsyncFnOnce(&mut Signals) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let parent = parent::find();
    let config = Config { log_level, ..Config::default() };
    // Must be dropped last: the members write to it.
    let _log = logging::install(&config, logging::Style::Configured).map_err(Failure::new)?;
    open_files::allow_all()
        .unwrap_or_else(|error| tracing::warn!(%error, "cannot raise the limit of open files"));
    // The members have a runtime of their own.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(no_thread)?;
    let ended = runtime.block_on(async {
        let mut signals = Signals::listen()
            .map_err(|error| Failure::new(format!("cannot get signals: {error}")))?;
        parent::exit_with(parent).map_err(no_thread)?;
        work(&mut signals).await
    });
    runtime.shutdown_background();
    ended
}

pub(crate) fn no_thread(error: std::io::Error) -> Failure {
    Failure::new(format!("cannot start a thread: {error}; check the limit on processes"))
}

/// Returns what the schedule did, if there is one.
async fn serve(options: &Options, signals: &mut Signals) -> Result<Option<Timeline>, String> {
    let mut output = options.output.as_deref().map(ReadyFile::prepare).transpose()?;
    let cluster = tokio::select! {
        cluster = options.builder.clone().start() => Arc::new(cluster.map_err(|error| error.to_string())?),
        _ = signals.next() => return Ok(None),
    };
    let control = Control::open(Arc::clone(&cluster), 0, true).await?;
    let ready = api::overview(&cluster, &control.url).to_string();
    match &mut output {
        Some(file) => {
            if let Some(path) = file.path() {
                cluster.remove_after_sigkill(path, &ready);
            }
            file.write(&ready)?;
        }
        // The paths of certificates are only in the JSON.
        None if std::io::stdout().is_terminal() && cluster.certificates().is_none() => {
            write_line(&format!(
                "The cluster is ready, and Ctrl-C stops it. To use it in another terminal, run:\n\nexport ETCDCTL_ENDPOINTS=\\\n{}\nexport {}={}\n\n\
                 Then cause a fault there, for example with `kvorum test-cluster kill leader`.",
                cluster.endpoints().join(","),
                request::VARIABLE,
                control.url
            ))
        }
        None => write_line(&ready),
    }
    let signalled = async {
        signals.next().await;
    };
    let served = match &options.schedule {
        None => {
            signalled.await;
            Ok(None)
        }
        Some(schedule) => cluster.run(schedule).until(signalled).await.map(Some),
    };
    warn_of_unmet_faults(&cluster);
    drop((control, output));
    let _ = tokio::time::timeout(END_MAX, cluster.kill_all()).await;
    served.map_err(|error| error.to_string())
}

/// The cluster would log these warnings at its end, but the usual level of its log hides them.
pub(crate) fn warn_of_unmet_faults(cluster: &Cluster) {
    for warning in cluster.take_warnings(None) {
        warn(&warning);
    }
}

/// Writes a result for a person to standard output.
fn show(lines: &[Line]) {
    write_line(terminal::shown(lines, std::io::stdout()).trim_end());
}

pub(crate) fn write_line(line: &str) {
    use std::io::Write as _;
    // Standard output may be a closed pipe. Then nobody waits for the text.
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// The members as JSON.
fn members(cluster: &Cluster) -> Value {
    let members = cluster.members().into_iter().map(|member| {
        json!({
            "name": member.name,
            "id": format!("{:x}", member.id),
            "client_url": member.client_url,
            "state": member.state.to_string(),
            "is_leader": member.is_leader,
            "term": member.term,
            "faults": member.faults,
        })
    });
    members.collect()
}
