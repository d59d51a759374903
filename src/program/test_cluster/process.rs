//! A process of a run, below its [supervisor](super::supervisor), and the end of the run's output.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum::testing::Cluster;
use kvorum_testing::failover::Exit;
use kvorum_testing::trace::journal::Journal;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::supervisor::{self, EXIT_SIGNAL, EXIT_TROUBLE};
use crate::program::open_files;
use crate::program::terminal::{warn, without_escapes};

/// How much of the output is kept, and how much of it is shown.
const KEPT_BYTES_MAX: usize = 1 << 20;
const SHOWN_BYTES_MAX: usize = 16 << 10;
const SHOWN_LINES_MAX: usize = 30;
/// Time for the rest of the output after the end of the processes.
const REST_MAX: Duration = Duration::from_secs(1);
/// The time between two looks at a process. It is shorter for one that has just begun.
pub(crate) const INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Where the output of a run's processes goes. Clones are the same.
#[derive(Clone)]
pub(crate) struct Output {
    /// Whether it goes to the output of this process.
    pub(super) is_shown: bool,
    /// `None` if the processes write there themselves, so that they see a terminal.
    kept: Option<Arc<Mutex<VecDeque<u8>>>>,
    /// Gets what is kept.
    journal: Journal,
    /// Gets all that is kept, and not only its end.
    file: Option<Arc<File>>,
}

impl Output {
    pub(crate) fn new(is_shown: bool, is_kept: bool) -> Output {
        Output {
            is_shown,
            kept: (is_kept || !is_shown).then(Arc::default),
            journal: Journal::default(),
            file: None,
        }
    }

    /// The same output, which also goes to the trace of this cluster.
    pub(super) fn traced(&self, cluster: &Cluster) -> Output {
        Output { journal: cluster.journal().clone(), ..self.clone() }
    }

    /// The same output, which also goes to this file.
    pub(crate) fn copied_to(self, file: Option<File>) -> Output {
        Output { file: file.map(Arc::new), ..self }
    }

    /// The last lines. Call this after the end of the processes.
    pub(crate) async fn end(&self) -> String {
        let all = self.all().await;
        let text = String::from_utf8_lossy(
            all.as_bytes().split_at(all.len().saturating_sub(SHOWN_BYTES_MAX)).1,
        );
        let lines: Vec<&str> = text.lines().collect();
        lines.split_at(lines.len().saturating_sub(SHOWN_LINES_MAX)).1.join("\n")
    }

    /// All that is kept. Call this after the end of the processes.
    pub(crate) async fn all(&self) -> String {
        let Some(kept) = &self.kept else { return String::new() };
        let began = Instant::now();
        // Each thread that reads has a reference.
        while Arc::strong_count(kept) > 1 && began.elapsed() < REST_MAX {
            sleep(INTERVAL_MIN).await;
        }
        without_escapes(&String::from_utf8_lossy(kept.lock().make_contiguous()))
    }

    fn read(
        &self,
        mut from: impl Read + Send + 'static,
        mut to: impl Write + Send + 'static,
        is_answer: bool,
    ) -> io::Result<()> {
        let (Output { is_shown, kept, journal, mut file }, mut buffer) =
            (self.clone(), vec![0; SHOWN_BYTES_MAX]);
        let reader = move || {
            while let (Ok(len @ 1..), Some(kept)) = (from.read(&mut buffer), &kept) {
                let data = buffer.split_at(len).0;
                // The output may be a closed pipe. Then nobody waits for the text.
                let _ = is_shown.then(|| to.write_all(data).and_then(|()| to.flush()));
                journal.printed(data, is_answer);
                if let Some(Err(error)) = file.as_mut().map(|file| file.write_all(data)) {
                    warn(&format!("cannot write a log file: {error}; check the free space"));
                    file = None;
                }
                let mut kept = kept.lock();
                let excess = (kept.len() + len).saturating_sub(KEPT_BYTES_MAX);
                kept.drain(..excess);
                kept.extend(data);
            }
        };
        std::thread::Builder::new().name("output".to_owned()).spawn(reader).map(drop)
    }
}

/// Dropping it lets the supervisor kill the process, and all that it has started.
pub(crate) struct Process(Child);

/// Variables to set, and without a value to remove.
pub(crate) type Variables = Vec<(String, Option<OsString>)>;

impl Process {
    /// Only a process that `has_input` gets the standard input.
    pub(crate) fn start(
        words: &[OsString],
        variables: &Variables,
        output: &Output,
        has_input: bool,
    ) -> io::Result<Process> {
        let mut command = supervised(words, variables)?;
        // The command has no controlling terminal, so it could take the input of the shell.
        if !has_input || io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        if output.kept.is_some() {
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
        }
        let mut process = Process(command.process_group(0).spawn()?);
        process.0.stdout.take().map(|from| output.read(from, io::stdout(), true)).transpose()?;
        process.0.stderr.take().map(|from| output.read(from, io::stderr(), false)).transpose()?;
        Ok(process)
    }

    /// Starts a shell command.
    pub(crate) fn shell(
        script: &str,
        variables: &Variables,
        output: &Output,
    ) -> io::Result<Process> {
        Process::start(&["/bin/sh", "-c", script].map(OsString::from), variables, output, false)
    }

    /// Runs a shell command.
    pub(crate) async fn passes(script: &str, variables: &Variables) -> Result<(), Exit> {
        let output = Output::new(false, true);
        let started = Process::shell(script, variables, &output);
        let code =
            started.map_err(|error| Exit { code: None, output: error.to_string() })?.ended().await;
        if code == 0 {
            return Ok(());
        }
        let output = Some(output.end().await).filter(|text| !text.is_empty());
        Err(Exit { code: Some(code), output: output.unwrap_or(format!("exit code {code}")) })
    }

    /// Starts a process that can use the terminal, which must be the standard input.
    pub(crate) fn start_on_terminal(
        words: &[OsString],
        variables: &Variables,
    ) -> io::Result<Process> {
        supervised(words, variables)?.spawn().map(Process)
    }

    /// Its exit code, if it has ended.
    pub(crate) fn code(&mut self) -> Option<u8> {
        let code = self.0.try_wait().transpose()?.ok().and_then(|status| {
            status.code().or(Some(EXIT_SIGNAL + status.signal().unwrap_or_default()))
        });
        Some(code.and_then(|code| code.try_into().ok()).unwrap_or(EXIT_TROUBLE))
    }

    pub(crate) async fn ended(&mut self) -> u8 {
        let began = Instant::now();
        loop {
            match self.code() {
                Some(code) => return code,
                None => sleep((began.elapsed() / 20).clamp(INTERVAL_MIN, INTERVAL)).await,
            }
        }
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        // Until `code` has seen its end, the ID is its own.
        if self.code().is_none() {
            let _ = kill_process(Pid::from_child(&self.0), signal);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(supervisor::KILL);
        let _ = self.0.wait();
    }
}

/// The command that starts a supervisor for these words.
fn supervised(words: &[OsString], variables: &Variables) -> io::Result<Command> {
    let mut command = supervisor::own_program()?;
    command.args(["test-cluster", supervisor::WORD, &std::process::id().to_string(), "--"]);
    command.args(words);
    open_files::pass_on(&mut command);
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Ok(command)
}
