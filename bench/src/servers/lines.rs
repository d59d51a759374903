//! A child process that reads commands and prints responses, one per line.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::error::Failure;
use crate::servers::cluster::WAIT_TIMEOUT;
use crate::servers::process::log_tail;

/// A process that is killed when it is dropped.
pub struct Lines {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    log: PathBuf,
}

impl Lines {
    /// Starts `program`, with its standard error in `log`.
    pub fn start(program: &Path, arguments: &[&str], log: PathBuf) -> Result<Lines, Failure> {
        let mut child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("{} does not start: {error}", program.display()))?;
        let input = child.stdin.take().ok_or("the process has no input")?;
        let output = child.stdout.take().ok_or("the process has no output")?;
        Ok(Lines { child, input, output: BufReader::new(output), log })
    }

    /// The process, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Writes a line.
    pub async fn write(&mut self, line: &str) -> Result<(), Failure> {
        Ok(self.input.write_all(format!("{line}\n").as_bytes()).await?)
    }

    /// The next line.
    pub async fn read(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.output.read_line(&mut line)).await;
        match read {
            Ok(Ok(1..)) => Ok(line),
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(0)) => Err(format!("it has ended:\n{}", log_tail(&self.log)).into()),
            Err(_) => {
                Err(format!("no answer in {WAIT_TIMEOUT:?}:\n{}", log_tail(&self.log)).into())
            }
        }
    }

    /// Reads a line, which must begin with `word`. Returns the rest of it.
    pub async fn expect(&mut self, word: &str) -> Result<String, Failure> {
        let line = self.read().await?;
        match line.split_whitespace().next() == Some(word) {
            true => Ok(line.trim_start_matches(word).trim().to_owned()),
            false => {
                Err(format!("{:?} instead of {word:?}:\n{}", line.trim(), log_tail(&self.log))
                    .into())
            }
        }
    }

    /// Writes a line, and returns what follows `word` in the answer.
    pub async fn ask(&mut self, line: &str, word: &str) -> Result<String, Failure> {
        self.write(line).await?;
        self.expect(word).await
    }

    /// Sends SIGTERM, and waits until the process has ended.
    pub async fn stop(&mut self) -> Result<(), Failure> {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        kill_process(pid.ok_or("it has ended")?, Signal::TERM)?;
        tokio::time::timeout(WAIT_TIMEOUT, self.child.wait()).await??;
        Ok(())
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        let _removed = std::fs::remove_file(&self.log);
    }
}
