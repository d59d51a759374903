//! The kvorum binary: parses flags into a [`Config`], starts a [`Server`], waits for a signal and
//! shuts the server down. Commands that do not start a server (`kvorum help`, `kvorum snapshot …`)
//! are in `program::commands`. Called as `etcdctl` or `etcdutl`, the program is that tool.
//!
//! Exit codes: 0 after a signal (see `program::signals`), or when the member was removed from its
//! cluster; 1 if the configuration is invalid or the server failed; 2 if the command line cannot be
//! parsed. A second signal, more than a second after the first, ends the process at once.

mod program;

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use kvorum::config::{Config, Outcome};
use kvorum::server::OpenSockets;
use kvorum::{Fatal, Server, StartError, config};
use kvorum_server::config::help::flags_help;
use tracing::{error, info, warn};

#[cfg(all(target_os = "linux", target_env = "gnu"))]
use crate::program::memory;
#[cfg(target_os = "linux")]
use crate::program::memory_lock;
use crate::program::ready_file::ReadyFile;
use crate::program::test_cluster::single;
use crate::program::{
    commands, logging, open_files, parent, signals, socket_activation, stdout, systemd,
};

/// Limits the speed of sending a snapshot to a member that fell behind. etcd has no flag for this.
const SNAPSHOT_LIMIT: &str = "KVORUM_SNAPSHOT_SEND_BYTES_PER_SEC";

fn main() -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    program::name_lookup::use_files_and_dns();
    let arguments = arguments();
    if let Some(answer) = commands::answer(&arguments) {
        return stdout::print(answer);
    }
    match config::parse(arguments.clone(), std::env::vars_os()) {
        // The library does not know the commands.
        Outcome::Print(text) if text.ends_with(&flags_help()) => {
            return stdout::print(Ok(commands::overview()));
        }
        Outcome::Print(text) => return stdout::print(Ok(text)),
        Outcome::Fail { message, exit_code } => {
            return fail(
                &(message + &commands::suggestion(&arguments).unwrap_or_default()),
                exit_code,
            );
        }
        Outcome::Run { mut config, notices } => {
            let limit = std::env::var_os(SNAPSHOT_LIMIT);
            match limit.as_deref().map_or(Ok(0), bytes_per_sec) {
                Ok(limit) => config.snapshot_send_bytes_per_sec = limit,
                Err(message) => return fail(&message, 1),
            }
            let style = logging::Style::choose(&arguments, &notices);
            // Must be dropped last: the reason why the program ends is logged just before.
            let _log = match logging::install(&config, style) {
                Ok(log) => log,
                Err(message) => return fail(&format!("{message}\n"), 1),
            };
            notices.iter().for_each(config::Notice::log);
            if cfg!(debug_assertions) {
                info!("this build is not optimized; for full speed, use `cargo run --release`");
            }
            if let Err(error) = run(*config, style != logging::Style::Configured)
                && !is_removal(error.as_ref())
            {
                error!(%error, "server stopped because of an error");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

/// The arguments. If the program is called by the name of one of etcd's tools, as in `/usr/bin/etcdctl`, that name
/// is the first one. The name may have a suffix, as in `etcdctl-3.7`.
fn arguments() -> Vec<OsString> {
    let mut arguments = std::env::args_os();
    let path = arguments.next().unwrap_or_default();
    let name = Path::new(&path).file_name().unwrap_or_default().to_string_lossy();
    let tool = ["etcdctl", "etcdutl"].into_iter().find(|tool| name.starts_with(tool));
    tool.map(OsString::from).into_iter().chain(arguments).collect()
}

fn fail(message: &str, exit_code: u8) -> ExitCode {
    logging::write_to_stderr(message);
    ExitCode::from(exit_code)
}

fn bytes_per_sec(value: &OsStr) -> Result<u64, String> {
    let number = value.to_str().and_then(|value| value.trim().parse().ok());
    number.ok_or_else(|| {
        format!(
            "{SNAPSHOT_LIMIT}={}: give a number of bytes per second, or 0 for no limit\n",
            value.display()
        )
    })
}

fn run(mut config: Config, greets: bool) -> Result<(), Box<dyn std::error::Error>> {
    let parent = config.exit_with_parent.then(parent::find);
    let sockets = socket_activation::take_sockets(&mut config)?;
    #[cfg(target_os = "linux")]
    if config.memory_mlock {
        memory_lock::lock_all().map_err(|error| {
            format!(
                "cannot lock the memory as --memory-mlock demands: {error}; allow it with \
                 LimitMEMLOCK=infinity, ulimit -l unlimited or the capability CAP_IPC_LOCK"
            )
        })?;
    }
    #[cfg(not(target_os = "linux"))]
    if config.memory_mlock {
        return Err("--memory-mlock works only on Linux; remove it".into());
    }
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    memory::trim_from_time_to_time().unwrap_or_else(
        |error| warn!(%error, "cannot start the memory trim thread; memory use will stay higher"),
    );
    open_files::allow_all()
        .unwrap_or_else(|error| warn!(%error, "cannot raise the limit of open files; raise it with ulimit -n or LimitNOFILE="));
    // Tokio workers (one per processor, or TOKIO_WORKER_THREADS) serve the client requests. Raft,
    // log, apply and checkpoint have their own threads.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let ended = runtime.block_on(serve(config, sockets, parent, greets));
    // After an orderly shutdown no task is left. After a second signal the process must end at
    // once.
    runtime.shutdown_background();
    ended
}

async fn serve(
    config: Config,
    sockets: OpenSockets,
    parent: Option<parent::Parent>,
    greets: bool,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut signals = signals::Signals::listen()?;
    if let Some(parent) = parent {
        parent::exit_with(parent)?;
    }
    let urls_file = config.listen_urls_file.as_deref().map(ReadyFile::prepare).transpose();
    let mut urls_file = urls_file.map_err(|error| format!("--listen-urls-file: {error}"))?;
    if !config.listen_control_url.is_empty() || config.test_members > 0 {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        memory::fix_thresholds();
        return Ok(single::serve(config, &sockets, &mut signals, urls_file.as_mut()).await?);
    }
    let server = tokio::select! {
        server = Server::start_in_own_process(sockets, config) => server?,
        name = signals.next() => {
            info!(signal = name, "received signal before the server was ready");
            return Ok(());
        }
    };
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    memory::fix_thresholds();
    logging::count_in(server.engine().metrics());
    if let Some(file) = &mut urls_file {
        file.write(&listen_urls(&server))?;
    }
    systemd::notify_ready();
    if greets {
        logging::readable::greet(server.client_urls(), server.engine().auth_status().enabled);
    }
    let failure = tokio::select! {
        failure = server.wait_for_failure() => Some(failure),
        name = signals.next() => {
            info!(signal = name, "received signal; shutting down");
            None
        }
    };
    tokio::select! {
        stopped = server.shutdown() => stopped?,
        name = signals.next() => warn!(signal = name, "received a second signal; exiting before the shutdown is complete"),
    }
    failure.map_or(Ok(()), |failure| Err(failure.into()))
}

/// Returns the content of `--listen-urls-file`.
fn listen_urls(server: &Server) -> String {
    let texts = |urls: &[url::Url]| {
        let urls = urls.iter().map(|url| url.as_str().trim_end_matches('/'));
        urls.map(str::to_owned).collect::<Vec<_>>()
    };
    let urls = serde_json::json!({
        "pid": std::process::id(),
        "client_urls": texts(server.client_urls()),
        "client_http_urls": texts(server.client_http_urls()),
        "metrics_urls": texts(server.metrics_urls()),
        "peer_urls": texts(server.peer_urls()),
    });
    urls.to_string()
}

/// Returns whether the server stopped because the member was removed from its cluster. That is not
/// a failure, and it is already logged.
fn is_removal(error: &(dyn std::error::Error + 'static)) -> bool {
    let fatal = match error.downcast_ref() {
        Some(StartError::Fatal(fatal)) => Some(fatal),
        Some(_) => None,
        None => error.downcast_ref::<Fatal>(),
    };
    fatal.is_some_and(Fatal::is_removal)
}
