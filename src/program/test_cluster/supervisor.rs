//! The process between `run` and its command. It ends all that the command has started, when the command ends and
//! when `run` ends, also by a SIGKILL.
//!
//! It ends the command's process group, and then its [orphans](crate::program::orphans). On Linux, those include daemons
//! that have left the group.
//!
//! A command whose input is a terminal stays in the process group that may use the terminal. The processes that have
//! left this group then keep running, such as an editor that the user has started from an interactive shell.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::Command;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use rustix::process::{Pid, Signal, WaitOptions, getppid, kill_process, kill_process_group, wait};
use tokio::signal::unix::{self, SignalKind};

use crate::program::failure::Failure;
use crate::program::open_files;
use crate::program::orphans::{Orphans, Scope};

/// The word of `kvorum test-cluster` that starts it. The ID of its parent and the command follow.
pub(crate) const WORD: &str = "supervise";
/// Tells it to kill the command. It passes the other [`Signals`] on.
pub(super) const KILL: Signal = Signal::USR1;

/// The path of this program. It also works after a build has replaced the file.
pub(crate) const OWN_PROGRAM_ON_LINUX: &str = "/proc/self/exe";

/// The signals that the program gets too.
const SIGNALS: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// The exit code if nothing was tested, or if kvorum itself had trouble, as in timeout(1) and `git bisect run`.
pub(crate) const EXIT_TROUBLE: u8 = 125;
/// The exit code after a signal is this plus its number, as in a shell.
pub(crate) const EXIT_SIGNAL: i32 = 128;
/// The exit code if the command does not start, as in a shell.
const EXIT_NOT_FOUND: u8 = 127;
/// The time between two looks at its parent.
const INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Listens for [`SIGNALS`] and these.
    pub(crate) fn listen(more: &[Signal]) -> io::Result<Signals> {
        let stream = |one: &Signal| Ok((*one, unix::signal(SignalKind::from_raw(one.as_raw()))?));
        SIGNALS.iter().chain(more).map(stream).collect::<io::Result<_>>().map(Signals)
    }

    pub(crate) async fn next(&mut self) -> Signal {
        select_all(self.0.iter_mut().map(|(one, stream)| Box::pin(stream.recv().map(|_| *one))))
            .await
            .0
    }
}

/// Runs the command. The failure has its exit code, and no text.
pub(crate) fn run(words: &[OsString]) -> Result<(), Failure> {
    let [parent, program, arguments @ ..] = words else {
        return Err(Failure::usage("only `kvorum run` can use this word"));
    };
    let parent = parent.to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
    let trouble = |error| {
        Failure::with_code(
            format!(
                "cannot supervise the command: {error}; check the limits on processes and open files"
            ),
            EXIT_TROUBLE,
        )
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(trouble)?;
    let mut child = Command::new(program);
    let orphans = Orphans::track(&mut child);
    let has_terminal = io::stdin().is_terminal();
    let code = runtime.block_on(async {
        let mut signals = Signals::listen(&[KILL, Signal::CHILD]).map_err(trouble)?;

        detach(&mut child, has_terminal);
        open_files::restore(&mut child).map_err(trouble)?;
        let child = child.args(arguments).spawn().map_err(|error| cannot_start(program, &error))?;
        let command = Pid::from_child(&child);
        let status = loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((ended, status))) if ended == command => break status,
                Ok(Some(_)) => continue,
                Ok(None) | Err(_) => {}
            }
            // A signal fails if the group has just ended.
            let _ = match tokio::time::timeout(INTERVAL, signals.next()).await {
                Ok(Signal::CHILD) => Ok(()),
                Err(_) if getppid() == parent => Ok(()),
                Ok(KILL) | Err(_) => kill_process(command, Signal::KILL),
                // The terminal sends these to the command too.
                Ok(Signal::INT | Signal::QUIT) if has_terminal => Ok(()),
                Ok(signal) if has_terminal => kill_process(command, signal),
                Ok(signal) => kill_process_group(command, signal),
            };
        };
        let _ = kill_process_group(command, Signal::KILL);
        let status = std::process::ExitStatus::from_raw(status.as_raw());
        Ok::<_, Failure>(status.code().or(status.signal().map(|signal| EXIT_SIGNAL + signal)))
    })?;
    orphans.kill(if has_terminal { Scope::OwnGroup } else { Scope::All });
    match code {
        Some(0) => Ok(()),
        code => {
            Err(Failure::with_code("", code.and_then(|code| code.try_into().ok()).unwrap_or(1)))
        }
    }
}

pub(crate) fn cannot_start(program: &OsStr, error: &io::Error) -> Failure {
    let message = format!("cannot start {program:?}: {error}; check the command after --");
    Failure::with_code(message, EXIT_NOT_FOUND)
}

/// The command that runs this program.
pub(crate) fn own_program() -> io::Result<Command> {
    let own = if cfg!(target_os = "linux") {
        OWN_PROGRAM_ON_LINUX.into()
    } else {
        std::env::current_exe()?
    };
    let mut command = Command::new(own);
    command.arg0("kvorum");
    Ok(command)
}

/// Gives a command without a terminal a session and a process group of its own. A terminal would stop a mere background group that
/// changes its settings. The command ends with this process, which envtest kills if its API server does not stop in time.
#[allow(
    unsafe_code,
    reason = "the standard library cannot create a session, or set the parent-death signal"
)]
pub(crate) fn detach(command: &mut Command, has_terminal: bool) {
    let set = move || {
        // A restricted system lacks this.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
        // gVisor returns 0 instead of the ID of the session, which rustix takes for impossible.
        // SAFETY: the call has no arguments, and uses no memory.
        if !has_terminal && unsafe { libc::setsid() } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    };
    // SAFETY: these are system calls. They allocate nothing, and take no lock.
    unsafe { command.pre_exec(set) };
}
