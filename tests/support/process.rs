//! A process of a test or a benchmark, with exactly the given arguments. It can be stopped in every
//! way, and started again. All its runs share one log.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use serde_json::Value;
use tempfile::TempDir;

use super::wait::{POLL, until_blocking};

/// How much of a failing process's log is printed, in lines.
const LOG_SHOWN_LINES: usize = 25;

/// A program and its log. Dropping it kills the process; if the test is failing, the end of the
/// log is printed first.
pub struct Process {
    /// A change counts from the next start on.
    pub program: PathBuf,
    log: PathBuf,
    child: Option<Child>,
    /// A directory that is removed after the process has ended.
    pub owned: Option<TempDir>,
}

impl Process {
    /// A process that is not started yet. It runs in the directory of its log.
    pub fn new(program: &Path, log: PathBuf) -> Process {
        Process { program: program.to_owned(), log, child: None, owned: None }
    }

    /// Starts `command` with the input and output that it has. Only standard error goes to the log.
    pub fn of(command: &mut Command) -> io::Result<Process> {
        let directory = tempfile::tempdir()?;
        let log = directory.path().join("log");
        let mut process = Process::new(command.get_program().as_ref(), log);
        process.owned = Some(directory);
        process.spawn_child(command)?;
        Ok(process)
    }

    /// Starts `program` in `directory`, where its log goes, too.
    pub fn start(program: &Path, directory: &Path, arguments: &[String]) -> Process {
        Process::with_environment(program, directory, arguments, &[])
    }

    /// [`Process::start`] with environment variables added.
    pub fn with_environment(
        program: &Path,
        directory: &Path,
        arguments: &[String],
        environment: &[(&str, &str)],
    ) -> Process {
        let log = directory.join(format!("log-{}", getrandom::u32().unwrap()));
        let mut process = Process::new(program, log);
        process.run(arguments, environment);
        process
    }

    /// Starts the process and returns at once.
    pub fn run(&mut self, arguments: &[String], environment: &[(&str, &str)]) {
        let mut command = Command::new(&self.program);
        command.args(arguments).envs(environment.iter().copied()).current_dir(self.directory());
        self.launch(&mut command).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Starts it with `command`, without input and with all output in the log.
    pub fn launch(&mut self, command: &mut Command) -> io::Result<()> {
        self.spawn_child(command.stdin(Stdio::null()).stdout(self.open_log()?))
    }

    fn spawn_child(&mut self, command: &mut Command) -> io::Result<()> {
        let program = self.program.display();
        assert!(self.child.is_none(), "{program} is running already");
        let failed = |error| io::Error::other(format!("{program} does not start: {error}"));
        self.child = Some(command.stderr(self.open_log()?).spawn().map_err(failed)?);
        Ok(())
    }

    fn open_log(&self) -> io::Result<File> {
        OpenOptions::new().create(true).append(true).open(&self.log)
    }

    /// Takes the pipe to its standard input.
    pub fn take_input(&mut self) -> ChildStdin {
        self.child.as_mut().and_then(|child| child.stdin.take()).expect("the input is a pipe")
    }

    /// Takes the pipe from its standard output.
    pub fn take_output(&mut self) -> ChildStdout {
        self.child.as_mut().and_then(|child| child.stdout.take()).expect("the output is a pipe")
    }

    /// Ends it as a crash would: SIGKILL. Nothing happens if it has ended.
    pub fn kill(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Asks it to stop with SIGTERM and returns how it ended.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.ended()
    }

    /// Sends `signal`, and waits for the end. It does not block, because a server may wait for
    /// clients that run on this thread.
    pub async fn end(&mut self, signal: Signal, limit: Duration) -> Result<(), String> {
        self.signal(signal);
        let began = Instant::now();
        while self.is_running() {
            if began.elapsed() > limit {
                return Err(format!("{} has not ended after {limit:?}", self.program.display()));
            }
            tokio::time::sleep(POLL).await;
        }
        self.child = None;
        Ok(())
    }

    /// Waits for it to end by itself.
    pub fn ended(&mut self) -> ExitStatus {
        let status = until_blocking("the end of the process", || self.exit_status());
        self.child = None;
        status
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(Pid::from_child(self.child()), signal).unwrap();
    }

    /// SIGSTOP, and waits until all its threads stand still.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        let tasks = PathBuf::from(format!("/proc/{}/task", self.pid()));
        until_blocking("all threads to stop", || all_stopped(&tasks).then_some(()));
    }

    /// How the process ended, or `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().unwrap()
    }

    /// Whether it was started and has not ended.
    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.exit_status().is_none()
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child().id()
    }

    fn child(&self) -> &Child {
        self.child.as_ref().expect("the process is running")
    }

    /// Where it runs.
    pub fn directory(&self) -> &Path {
        self.log.parent().expect("the log is in a directory")
    }

    /// Everything it wrote to standard output and standard error since it was first started.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until its log has these words.
    #[track_caller]
    pub fn wait_for_log(&self, words: &str) {
        until_blocking(words, || self.log().contains(words).then_some(()));
    }

    /// The end of its log.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_SHOWN_LINES)..].join("\n")
    }

    /// The next run writes to an empty log.
    pub fn forget_log(&self) {
        let _ = std::fs::remove_file(&self.log);
    }

    /// If the process has ended by itself: how, and the end of its log.
    pub fn last_words(&mut self) -> Option<String> {
        let status = self.exit_status()?;
        Some(format!("ended with {status}; the end of its log:\n{}", self.log_tail()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (program, tail) = (self.program.display(), self.log_tail());
            eprintln!("--- the end of the log of {program} ---\n{tail}\n---");
        }
        self.kill();
    }
}

fn all_stopped(tasks: &Path) -> bool {
    let Ok(tasks) = std::fs::read_dir(tasks) else { return true };
    tasks.flatten().all(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        // pid (name) state …; the name may hold anything.
        stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['T', 't', 'Z', 'X']))
    })
}

/// The messages of a log of JSON lines.
pub fn messages(log: &str) -> Vec<Value> {
    log.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Arguments of a command.
pub fn strings(arguments: &[&str]) -> Vec<String> {
    arguments.iter().map(|argument| (*argument).to_owned()).collect()
}
