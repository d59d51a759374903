//! `kvorum test-cluster`: a cluster with faults on demand, for tests in any language.
//!
//! ```text
//! test ──▶ kvorum test-cluster ── members, and the HTTP API of `api`
//!   └────▶ kvorum test-cluster kill-leader      `request`
//! ```
//!
//! With `--program`, each member is a process too, which ends with this one (`kvorum::testing`).
//!
//! The cluster is for one run of a test. It ends when the process that started it ends, and leaves no
//! process and no file.

mod api;
mod report;
pub(crate) mod request;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum::config::{Config, LogLevel};
use kvorum::testing::{Cluster, Schedule, Timeline};
use serde_json::{Value, json};
use tokio::net::TcpListener;

pub(crate) use self::report::Report;
use super::ready_file::ReadyFile;
use super::signals::Signals;
use super::{logging, open_files, parent};

/// Time for ending the members.
const END_MAX: Duration = Duration::from_millis(500);

/// What to start.
pub(crate) struct Options {
    pub(crate) members: usize,
    /// The program that each member runs as a process of its own. `None`: all run in this process.
    pub(crate) program: Option<PathBuf>,
    /// Where to write the addresses, instead of standard output.
    pub(crate) output: Option<PathBuf>,
    /// Faults to cause. The cluster ends afterwards.
    pub(crate) schedule: Option<Schedule>,
    /// Where to write what they did to requests.
    pub(crate) report: Option<Report>,
    /// The level of the members' log, which goes to standard error.
    pub(crate) log_level: LogLevel,
}

/// Starts a cluster and waits for the end of the schedule, for a signal, or for the end of the process
/// that started this one. Returns the text to print.
///
/// # Errors
/// The text says what to change.
pub(crate) fn run(options: &Options) -> Result<String, String> {
    let parent = parent::find();
    let config = Config { log_level: options.log_level, ..Config::default() };
    // Must be dropped last: the members write to it.
    let _log = logging::install(&config)?;
    open_files::allow_all()
        .unwrap_or_else(|error| tracing::warn!(%error, "cannot raise the limit of open files"));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(no_thread)?;
    let ended = runtime.block_on(serve(options, parent));
    runtime.shutdown_background();
    let Some(timeline) = ended? else { return Ok(String::new()) };
    match &options.report {
        None => write_line(timeline.to_string().trim_end()),
        Some(report) => report.write(&timeline)?,
    }
    // Otherwise a test would pass although its fault never happened.
    let failed = timeline.actions().iter().find_map(|one| Some((one, one.error.as_ref()?)));
    failed.map_or(Ok(String::new()), |(one, error)| {
        Err(format!("the action `{}` of the schedule failed: {error}", one.action))
    })
}

fn no_thread(error: std::io::Error) -> String {
    format!("cannot start a thread: {error}; check the limit on processes")
}

/// Returns what the schedule did, if there is one.
async fn serve(options: &Options, parent: parent::Parent) -> Result<Option<Timeline>, String> {
    let mut signals = Signals::listen().map_err(|error| format!("cannot get signals: {error}"))?;
    parent::exit_with(parent).map_err(no_thread)?;
    let mut output = options.output.as_deref().map(ReadyFile::prepare).transpose()?;
    let mut builder = Cluster::builder().members(options.members).fail_without_majority();
    if let Some(program) = &options.program {
        builder = builder.program(program);
    }
    let cluster = tokio::select! {
        cluster = builder.start() => Arc::new(cluster.map_err(|error| error.to_string())?),
        _ = signals.next() => return Ok(None),
    };
    let listen = |error| format!("cannot listen on 127.0.0.1: {error}");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(listen)?;
    let control = format!("http://{}", listener.local_addr().map_err(listen)?);
    let ready = api::overview(&cluster, &control).to_string();
    let router = api::router(Arc::clone(&cluster), control);
    match &mut output {
        Some(file) => {
            if let Some(path) = file.path() {
                cluster.remove_after_sigkill(path, &ready);
            }
            file.write(&ready)?;
        }
        None => write_line(&ready),
    }
    let signalled = async {
        signals.next().await;
    };
    let scheduled = async {
        match &options.schedule {
            None => {
                signalled.await;
                Ok(None)
            }
            Some(schedule) => {
                let ran = cluster.run(schedule).until(signalled).await;
                ran.map(Some).map_err(|error| error.to_string())
            }
        }
    };
    let served = tokio::select! {
        served = axum::serve(listener, router) => served.map(|()| None).map_err(listen),
        timeline = scheduled => timeline,
    };
    drop(output);
    let _ = tokio::time::timeout(END_MAX, end(&cluster)).await;
    served
}

/// Ends all members. Their data is not needed any more, so this is not an orderly shutdown.
async fn end(cluster: &Cluster) {
    for member in cluster.members() {
        // One that is down already cannot be killed.
        let _ = cluster.kill(member.index).await;
    }
}

fn write_line(line: &str) {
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
