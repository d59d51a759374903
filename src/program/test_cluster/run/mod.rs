//! `kvorum test-cluster run -- COMMAND`: runs a program on a cluster with faults, until it fails.
//!
//! The program has a process group of its own, which ends with the run. This command writes only to
//! standard error, so standard output is the program's.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use kvorum::testing::{Cluster, Schedule, Timeline};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::watch;

use super::api::Control;
use super::report::check_limit;
use super::{Options, request};
use crate::program::failure::Failure;

/// The name of the client whose endpoints the program gets.
const CLIENT: &str = "command";

/// Kills the process group `$1` when its input closes, which it also does if this process gets a SIGKILL.
const WATCH: &str = r#"trap '' HUP INT TERM; read -r line; kill -9 "-$1""#;

/// The time between two probes, unless a limit needs more precision. The processors are the program's.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// A schedule without faults.
const CALM: &str = "end at 1h";

/// The signals that the program gets too. No further run begins after one of them.
const SIGNALS: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// The exit code if the program does not start, as in a shell.
const EXIT_NOT_FOUND: u8 = 127;
/// The exit code after a signal is this plus its number, as in a shell.
const EXIT_SIGNAL: i32 = 128;

/// What to run, and how often.
pub(crate) struct Runs {
    /// The program and its arguments.
    pub(crate) command: (OsString, Vec<OsString>),
    pub(crate) count: u64,
    /// The seed of the first run.
    pub(crate) seed: u64,
    /// Whether faults begin on request, and not with the program's first request.
    pub(crate) waits_for_start: bool,
}

struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The last one that has arrived.
    last: Option<Signal>,
}

impl Signals {
    fn listen() -> io::Result<Signals> {
        let stream = |one: Signal| Ok((one, unix::signal(SignalKind::from_raw(one.as_raw()))?));
        Ok(Signals {
            streams: SIGNALS.into_iter().map(stream).collect::<io::Result<_>>()?,
            last: None,
        })
    }

    async fn next(&mut self) -> Signal {
        let next =
            self.streams.iter_mut().map(|(one, stream)| Box::pin(stream.recv().map(|_| *one)));
        let (signal, ..) = select_all(next).await;
        *self.last.insert(signal)
    }
}

/// Runs the program with one seed after the other. The failure has the program's exit code.
pub(super) async fn run(options: &Options, runs: &Runs) -> Result<(), Failure> {
    let mut signals =
        Signals::listen().map_err(|error| Failure::new(format!("cannot get signals: {error}")))?;
    for number in 1..=runs.count {
        let seed = runs.seed.wrapping_add(number - 1);
        let cluster = tokio::select! {
            cluster = options.builder.clone().start() => Arc::new(cluster.map_err(Failure::new)?),
            signal = signals.next() => return Err(interrupted(signal)),
        };
        say(&format!("run {number} of {}, seed {seed}", runs.count));
        let (timeline, exit_code) = once(&cluster, options, runs, seed, &mut signals).await?;
        let verdict = timeline.verdict();
        let is_last = !verdict.has_passed || number == runs.count || signals.last.is_some();
        if let Some(report) = options.report.as_ref().filter(|_| is_last) {
            // The exit code is the program's.
            report.write(&timeline).unwrap_or_else(|error| say(&error));
        }
        say(timeline.summary().trim_end());
        if verdict.has_passed {
            say(&verdict.reason);
        }
        if !verdict.has_passed {
            let steps: Vec<&str> = timeline.schedule().lines().collect();
            let repeat = match options.schedule {
                _ if signals.last.is_some() || steps.is_empty() => String::new(),
                Some(_) => format!("\nRepeat it with the same --schedule and --seed {seed}"),
                None => format!(
                    "\nRepeat it with --seed {seed}, or with\n--schedule '{}'",
                    steps.join("; ")
                ),
            };
            return Err(Failure::with_code(format!("{}{repeat}", verdict.reason), exit_code));
        }
        if let Some(signal) = signals.last.filter(|_| number < runs.count) {
            return Err(interrupted(signal));
        }
    }
    Ok(())
}

/// One run. Returns its timeline, and the exit code if it has failed.
async fn once(
    cluster: &Arc<Cluster>,
    options: &Options,
    runs: &Runs,
    seed: u64,
    signals: &mut Signals,
) -> Result<(Timeline, u8), Failure> {
    // Each endpoint has the same role in each run.
    if cluster.leader().await.map_err(Failure::new)? != 0 {
        cluster.move_leader(0).await.map_err(Failure::new)?;
    }
    let endpoints = cluster.add_client(CLIENT).await.map_err(Failure::new)?;
    let control = Control::open(Arc::clone(cluster), 0, false).await.map_err(Failure::new)?;
    let mut command = Command::new(&runs.command.0);
    command.args(&runs.command.1).env("ETCDCTL_ENDPOINTS", endpoints.join(","));
    command.env(request::VARIABLE, &control.url);
    command.envs(
        options.root_password.iter().map(|password| ("ETCDCTL_USER", format!("root:{password}"))),
    );
    if let Some(files) = cluster.certificates() {
        command.envs([
            ("ETCDCTL_CACERT", &files.ca),
            ("ETCDCTL_CERT", &files.cert),
            ("ETCDCTL_KEY", &files.key),
        ]);
    }
    let given = options.schedule.clone().map(|schedule| schedule.with_seed(seed));
    let schedule = given.unwrap_or_else(|| Schedule::mix(seed, endpoints.len()));

    let program = watch::Sender::new(false);
    let ended = || async { drop(program.subscribe().wait_for(|has_ended| *has_ended).await) };
    let (mut has_begun, mut scheduled) = (false, None);
    let faults = async {
        tokio::select! {
            () = control.started() => {}
            () = cluster.first_request(), if !runs.waits_for_start => {}
            () = ended() => return,
        }
        has_begun = true;
        // The probes go on after the schedule.
        for schedule in [&schedule].into_iter().chain(CALM.parse().iter()) {
            let run = cluster.run(schedule).without_keys().until(ended());
            let run =
                if options.max_unavailable.is_some() { run } else { run.every(PROBE_INTERVAL) };
            let verdict = run.await.ok().map(|run| run.verdict());
            scheduled = scheduled.take().or(verdict);
        }
    };
    let supervised = supervise(command, signals).inspect(|_| program.send_modify(|is| *is = true));
    let status = tokio::join!(supervised, faults).0?;

    let mut timeline = cluster.report();
    // An action of the mix can be impossible, for example if the program has removed a member.
    let failed = scheduled.filter(|verdict| !verdict.has_passed && options.schedule.is_some());
    let mut reason = match status.code() {
        Some(code) => format!("the command exited with {code}"),
        None => format!("the command ended with {status}"),
    };
    match timeline.actions().len() {
        0 if signals.last.is_some() => {}
        0 if runs.waits_for_start => {
            reason.push_str(" before any fault; `kvorum test-cluster start` begins them")
        }
        0 if timeline.clients().is_empty() => {
            reason.push_str(" and sent no request; let it use $ETCDCTL_ENDPOINTS")
        }
        0 => reason.push_str(" before the first fault"),
        1 => reason.push_str(" after 1 action"),
        count => reason.push_str(&format!(" after {count} actions")),
    }
    timeline.set_verdict(status.success(), reason);
    if let Some(failed) = failed.filter(|_| status.success()) {
        timeline.set_verdict(false, failed.reason);
    }
    check_limit(&mut timeline, options.max_unavailable);
    // Actions that the program has caused count too, so this can be a few more than have happened.
    let count = if has_begun { timeline.actions().len() } else { 0 };
    let first = options.schedule.is_none().then(|| schedule.first_rounds(count));
    timeline.set_schedule(first.as_ref().unwrap_or(&schedule));
    let code = status.code().or(status.signal().map(|signal| EXIT_SIGNAL + signal));
    Ok((timeline, code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1).max(1)))
}

/// Runs the program to its end, passes signals on, and then ends all that it has started.
async fn supervise(mut command: Command, signals: &mut Signals) -> Result<ExitStatus, Failure> {
    if io::stdin().is_terminal() {
        // The terminal would stop a process of another group that reads.
        command.stdin(Stdio::null());
    }
    let mut program = command.process_group(0).spawn().map_err(|error| {
        Failure::with_code(
            format!(
                "cannot start {:?}: {error}; check the command after --",
                command.get_program()
            ),
            EXIT_NOT_FOUND,
        )
    })?;
    let group = Pid::from_child(&program);
    let mut watcher = Command::new("/bin/sh");
    watcher.args(["-c", WATCH, "kvorum-test-cluster", &program.id().to_string()]).process_group(0);
    let watcher = watcher.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let mut ended = pin!(tokio::task::spawn_blocking(move || {
        let status = program.wait();
        // This fails if nothing is left.
        let _ = kill_process_group(group, Signal::KILL);
        let _ = watcher.and_then(|mut watcher| watcher.kill().and_then(|()| watcher.wait()));
        status
    }));
    loop {
        tokio::select! {
            status = &mut ended => return status.map_err(Failure::new)?.map_err(Failure::new),
            signal = signals.next() => drop(kill_process_group(group, signal)),
        }
    }
}

fn interrupted(signal: Signal) -> Failure {
    let exit_code = u8::try_from(EXIT_SIGNAL + signal.as_raw()).unwrap_or(1);
    Failure::with_code("received a signal; the remaining runs are skipped", exit_code)
}

fn say(text: &str) {
    for line in text.lines() {
        // Standard error may be a closed pipe. Then nobody waits for the text.
        let _ = writeln!(io::stderr(), "kvorum: {line}");
    }
}
