//! A child process whose output is read by lines.

use std::path::Path;
use std::process::{Command, Stdio};

use test_support::process::Process;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe;

use crate::error::Failure;
use crate::servers::cluster::WAIT_TIMEOUT;

/// A process that is killed when it is dropped.
pub struct Lines {
    pub process: Process,
    output: BufReader<pipe::Receiver>,
}

impl Lines {
    /// Starts `program`. Errors quote its standard error.
    pub fn start(program: &Path, arguments: &[&str]) -> Result<Lines, Failure> {
        let mut command = Command::new(program);
        let mut process =
            Process::of(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let output = BufReader::new(pipe::Receiver::from_owned_fd(process.take_output().into())?);
        Ok(Lines { process, output })
    }

    /// The next line.
    pub async fn read(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.output.read_line(&mut line)).await;
        match read {
            Ok(Ok(1..)) => Ok(line),
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(0)) => Err(format!("it has ended:\n{}", self.process.log_tail()).into()),
            Err(_) => {
                Err(format!("no answer in {WAIT_TIMEOUT:?}:\n{}", self.process.log_tail()).into())
            }
        }
    }

    /// Reads a line, which must begin with `word`. Returns the rest of it.
    pub async fn expect(&mut self, word: &str) -> Result<String, Failure> {
        let line = self.read().await?;
        match line.split_whitespace().next() == Some(word) {
            true => Ok(line.trim_start_matches(word).trim().to_owned()),
            false => {
                Err(format!("{:?} instead of {word:?}:\n{}", line.trim(), self.process.log_tail())
                    .into())
            }
        }
    }
}
