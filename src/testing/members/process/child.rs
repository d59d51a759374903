//! A process that ends with this one, in whatever way this one ends.
//!
//! ```text
//! this process ─┬─ pipe ──▶ shell, then the program     begins when it gets a line
//!               └─ pipe ──▶ watcher, also a shell       kills the program when the pipe closes
//! ```
//!
//! The system closes the pipes when this process ends, also after a SIGKILL. The program begins only
//! when its watcher runs, so there is no moment at which it could be left. Both are in process groups of
//! their own: a signal to the group of the test does not reach them, and signals to the program reach
//! all that it has started.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::sync::watch;

use super::output::Output;

/// Time for the rest of the log after the end of the process. Normally the log ends with it, but the
/// process may have started another one that keeps it open.
const LOG_MAX: Duration = Duration::from_secs(1);
const SHELL: &str = "/bin/sh";
/// Becomes the program after a line of input.
const BEGIN: &str = r#"read -r line && exec "$@""#;
/// Kills the process group `$1` when its input closes.
const WATCH: &str = r#"trap '' HUP INT TERM; read -r line; kill -9 "-$1""#;
/// Variables of etcd, which would change the member or prevent its start, except for one that allows the
/// start on some machines.
const VARIABLES: &str = "ETCD_";
const HARMLESS_VARIABLE: &str = "ETCD_UNSUPPORTED_ARCH";

/// See the module documentation. Dropping it kills the process.
pub(super) struct Child {
    id: Pid,
    /// Whether the ID can belong to another process. Held while a signal is sent.
    is_reaped: Arc<Mutex<bool>>,
    end: watch::Receiver<Option<End>>,
    is_stopping: Arc<AtomicBool>,
    /// Lets the program begin.
    input: Mutex<Option<ChildStdin>>,
    /// Waits for the end.
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// How a process has ended.
#[derive(Debug, Clone)]
pub(super) struct End {
    /// Its exit status.
    pub(super) how: String,
    /// The last lines of its log.
    pub(super) log: String,
}

impl Child {
    /// Creates the process, which waits for [`Child::begin`]. The data of the member is in `directory`,
    /// which is the name of the watcher in lists of processes.
    pub(super) fn prepare(
        member: &str,
        directory: &Path,
        program: &Path,
        arguments: &[String],
    ) -> io::Result<Child> {
        let mut command = shell(BEGIN, directory, program);
        for (name, _) in std::env::vars_os() {
            let is_of_etcd = name.to_string_lossy().starts_with(VARIABLES);
            if is_of_etcd && name != HARMLESS_VARIABLE {
                command.env_remove(name);
            }
        }
        let mut process = command.args(arguments).stderr(Stdio::piped()).spawn()?;
        let (input, log) = (process.stdin.take(), process.stderr.take());
        let id = Pid::from_child(&process);
        // If this fails, `input` closes, and the shell ends.
        let mut watcher = shell(WATCH, directory, Path::new(&process.id().to_string())).spawn()?;
        let is_reaped = Arc::new(Mutex::new(false));
        let (ended, end) = watch::channel(None);
        let output = Output::new(member);
        let is_stopping = Arc::clone(&output.is_stopping);
        let (reads, read) = mpsc::channel::<()>();
        thread::Builder::new().name(format!("log-{member}")).spawn({
            let output = output.clone();
            move || {
                // Dropped at the end of the log.
                let _reads = reads;
                if let Some(log) = log {
                    output.pass_on(log);
                }
            }
        })?;
        let thread = thread::Builder::new().name(format!("process-{member}")).spawn({
            let is_reaped = Arc::clone(&is_reaped);
            move || {
                // Until the process is reaped, its ID belongs to no other process.
                let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                while matches!(waitid(WaitId::Pid(id), options), Err(Errno::INTR)) {}
                let _ = (watcher.kill(), watcher.wait());
                // What it has started ends with it.
                let _ = kill_process_group(id, Signal::KILL);
                let _ = read.recv_timeout(LOG_MAX);
                let mut is_reaped = is_reaped.lock();
                let status = process.wait();
                *is_reaped = true;
                let how = status.map_or_else(|error| error.to_string(), |how| how.to_string());
                ended.send_replace(Some(End { how, log: output.last_lines() }));
            }
        })?;
        let (input, thread) = (Mutex::new(input), Mutex::new(Some(thread)));
        Ok(Child { id, is_reaped, end, is_stopping, input, thread })
    }

    /// Lets the program begin.
    pub(super) fn begin(&self) -> io::Result<()> {
        match self.input.lock().take() {
            Some(mut input) => input.write_all(b"\n"),
            None => Ok(()),
        }
    }

    pub(super) fn id(&self) -> u32 {
        self.id.as_raw_nonzero().get().unsigned_abs()
    }

    /// Sends a signal to the program and all that it has started, unless it has ended.
    pub(super) fn signal(&self, signal: Signal) {
        self.is_stopping.fetch_or(signal == Signal::TERM, Ordering::Relaxed);
        let is_reaped = self.is_reaped.lock();
        if !*is_reaped {
            // An error means that it has ended just now.
            let _ = kill_process_group(self.id, signal);
        }
    }

    /// Whether all threads of the program are stopped by a SIGSTOP.
    pub(super) fn has_stopped(&self) -> bool {
        let is_reaped = self.is_reaped.lock();
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !*is_reaped && matches!(waitid(WaitId::Pid(self.id), options), Ok(Some(_)))
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.borrow().is_some()
    }

    /// How it has ended; `None` before that.
    pub(super) fn end(&self) -> Option<End> {
        self.end.borrow().clone()
    }

    /// Waits until it has ended.
    pub(super) async fn ended(&self) {
        // An error means that the thread is gone, and the process with it.
        let _ = self.end.clone().wait_for(Option::is_some).await;
    }

    /// Blocks the calling thread until it has ended.
    pub(super) fn join(&self) {
        if let Some(thread) = self.thread.lock().take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// A shell script with a name and an argument, in a process group of its own.
fn shell(script: &str, name: &Path, argument: &Path) -> Command {
    let mut command = Command::new(SHELL);
    command.args(["-c", script]).args([name, argument]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    command
}

// Members are processes only on Linux: see `Proxies::check`.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs;

    use super::*;
    use crate::wait::until;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

    /// The state of a process, such as `T` for a stopped one; `None` if it has ended.
    fn state_of(process: Pid) -> Option<char> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero())).ok()?;
        let state = stat.rsplit_once(") ")?.1.chars().next()?;
        if matches!(state, 'Z' | 'X') { None } else { Some(state) }
    }

    /// Waits until a script has written the ID of a process to this file.
    async fn process_in(file: &Path) -> Pid {
        let read = || fs::read_to_string(file).ok()?.strip_suffix('\n')?.parse().ok();
        until(WAIT_TIMEOUT, read).await.and_then(Pid::from_raw).unwrap()
    }

    async fn wait_until(what: &str, condition: impl Fn() -> bool) {
        until(WAIT_TIMEOUT, || condition().then_some(())).await.expect(what);
    }

    fn run(script: &str) -> Child {
        let arguments = ["-c", script].map(str::to_owned);
        let child = Child::prepare("m1", Path::new("m1"), Path::new(SHELL), &arguments).unwrap();
        child.begin().unwrap();
        child
    }

    #[tokio::test]
    async fn the_end_has_the_exit_status_and_the_last_lines() {
        let child = run("echo 'no such flag' >&2; exit 3");
        child.ended().await;
        let end = child.end().unwrap();
        assert_eq!((&*end.how, &*end.log), ("exit status: 3", "no such flag"));
        // This must not reach another process.
        child.signal(Signal::KILL);
    }

    #[tokio::test]
    async fn signals_reach_what_the_program_has_started() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let child = run(&format!("sleep 600 & echo $! >'{}'; wait", file.path().display()));
        let other = process_in(file.path()).await;
        assert!(!child.has_stopped() && !child.has_ended());
        child.signal(Signal::STOP);
        wait_until("both stop", || child.has_stopped() && state_of(other) == Some('T')).await;
        child.signal(Signal::CONT);
        assert!(!child.has_stopped());
        child.signal(Signal::KILL);
        child.join();
        wait_until("the other process ends", || state_of(other).is_none()).await;
        assert!(child.end().unwrap().how.contains("signal: 9"), "{:?}", child.end());
    }

    #[test]
    fn a_process_that_keeps_the_log_open_does_not_delay_the_end() {
        let child = run("setsid sh -c 'echo $$ >&2; kill $PPID; exec sleep 600' & wait");
        child.join();
        let end = child.end().unwrap();
        // The log has the ID of the other process.
        let other = end.log.parse().ok().and_then(Pid::from_raw).unwrap();
        assert!(state_of(other).is_some(), "the end has waited for the other process");
        rustix::process::kill_process(other, Signal::KILL).unwrap();
        assert!(end.how.contains("signal: 15"), "{end:?}");
    }

    #[test]
    fn a_program_that_was_not_begun_ends_with_its_pipe() {
        let arguments = ["-c", "exit 7"].map(str::to_owned);
        let child = Child::prepare("m1", Path::new("m1"), Path::new(SHELL), &arguments).unwrap();
        drop(child.input.lock().take());
        child.join();
        assert_eq!(child.end().unwrap().how, "exit status: 1");
    }
}
