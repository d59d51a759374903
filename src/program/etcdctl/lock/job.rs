//! The command of `etcdctl lock`, which must not outlast the lock.
//!
//! ```text
//! etcdctl ── socket ──▶ supervisor ──▶ command ──▶ its children
//! ```
//!
//! A process that gets a SIGKILL stops nothing, but the system closes its end of the socket. So a second process runs
//! the command. A byte on the socket makes it send SIGTERM, and the end of the input SIGKILL. It answers with the
//! command's [`Report`].
//!
//! When a command ends that was told to stop or has got a signal, all that it has started is killed. Otherwise those processes stay, because
//! a command may start a daemon. They are found as its [orphans](crate::program::orphans). Outside Linux, those must be in the
//! caller's process group, so a command without a terminal gets a group of its own instead, which is killed as a whole.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::signal::unix::{SignalKind, signal};

use crate::program::failure::Failure;
use crate::program::orphans::{Orphans, Scope};
use crate::program::signals::Signals;
use crate::program::test_cluster::supervisor::{detach, own_program};

/// The first argument of the supervisor. The command follows.
pub(crate) const WORD: &str = "supervise-lock";

const CANNOT_STOP: &str = "cannot stop the command, because it has changed its user, so it may run \
    without the lock; stop it yourself, and run etcdctl as that user next time";

/// The wait status of the command, or the negated error number if it has not started.
type Report = i32;

/// Stops the command. Dropping it kills the command.
pub(super) struct Stopper(OwnedWriteHalf);

impl Stopper {
    /// Sends SIGTERM to the command.
    pub(super) async fn terminate(&mut self) {
        // An error means that the command has ended.
        let _ = self.0.write_u8(0).await;
    }
}

/// Starts a command. The future ends with it.
pub(super) fn start(
    command: &[OsString],
    variables: [(&str, &OsStr); 2],
) -> io::Result<(Stopper, impl Future<Output = io::Result<ExitStatus>> + use<>)> {
    let (own_end, other_end) = StdStream::pair()?;
    let (reader, writer) = into_async(own_end)?.into_split();
    let supervisor = own_program()?
        .arg(WORD)
        .args(command)
        .envs(variables)
        .stdin(OwnedFd::from(other_end))
        .spawn()?;
    Ok((Stopper(writer), ended(supervisor, reader)))
}

async fn ended(mut supervisor: Child, mut reader: OwnedReadHalf) -> io::Result<ExitStatus> {
    let report = reader.read_i32().await;
    // The supervisor exits directly after its report.
    let own_status = supervisor.wait()?;
    match report {
        Ok(report @ 0..) => Ok(ExitStatus::from_raw(report)),
        Ok(negated) => Err(io::Error::from_raw_os_error(-negated)),
        // A signal has ended the supervisor, and the command with it.
        Err(_) => Ok(own_status),
    }
}

fn into_async(stream: StdStream) -> io::Result<UnixStream> {
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

/// The supervisor. Its standard input is the socket.
pub(crate) fn supervise(command: &[OsString]) -> Result<(), Failure> {
    let [program, arguments @ ..] = command else {
        return Err(Failure::usage("only `etcdctl lock` can use this word"));
    };
    let supervised = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut socket = into_async(io::stdin().as_fd().try_clone_to_owned()?.into())?;
            let report = match run(Command::new(program).args(arguments), &mut socket).await {
                Ok(report) => report,
                Err(error) => -error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error()),
            };
            // An error means that etcdctl has ended.
            let _ = socket.write_i32(report).await;
            Ok::<_, io::Error>(())
        })
    };
    supervised().map_err(|error| {
        Failure::new(format!(
            "cannot supervise {program:?}: {error}; check the limits on processes and open files"
        ))
    })
}

async fn run(command: &mut Command, socket: &mut UnixStream) -> io::Result<Report> {
    let mut signals = Signals::listen()?;
    let mut child_ended = signal(SignalKind::child())?;
    let orphans = Orphans::track(command);
    let keeps_group = cfg!(target_os = "linux") || File::open("/dev/tty").is_ok();
    detach(command, keeps_group);
    let command = Pid::from_child(&command.stdin(Stdio::null()).spawn()?);
    let mut is_stopping = false;
    let mut is_socket_open = true;
    let status = loop {
        match wait(WaitOptions::NOHANG)? {
            Some((ended, status)) if ended == command => break status,
            Some(_orphan) => continue,
            None => {}
        }
        tokio::select! {
            // A request to stop must be noticed also if the command has already obeyed it.
            biased;
            // This signal went to the whole process group.
            _ = signals.next() => {
                is_stopping = true;
                if !keeps_group {
                    let _ = kill_process_group(command, Signal::TERM);
                }
            }
            read = socket.read_u8(), if is_socket_open => {
                is_stopping = true;
                is_socket_open = read.is_ok();
                let signal = if is_socket_open { Signal::TERM } else { Signal::KILL };
                // Any other error means that the command has just ended.
                if kill_process(command, signal) == Err(Errno::PERM) {
                    let _ = writeln!(io::stderr(), "Warning: {CANNOT_STOP}");
                }
            }
            _ = child_ended.recv() => {}
        }
    };
    if is_stopping || status.signaled() {
        if !keeps_group {
            let _ = kill_process_group(command, Signal::KILL);
        }
        orphans.kill(Scope::All);
    }
    Ok(status.as_raw())
}
